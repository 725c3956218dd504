//! Makes the server as distant and as unreliable as a situation requires.
//!
//! A relay delays, cuts and shortens the requests, because a `Fault` can neither delay an error nor
//! change a request.

use std::f64::consts::TAU;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde_json::Value;
use sink_testkit::sqs::{Answer, ErrorCode, Fault, SqsServer};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::situation::{Action, Cut, Ending, Point, Requests, Shift, Situation, Sqs, millis};

/// The size of a signed request's head. The loop pays for it too, although it does not sign.
const HEAD_BYTES: usize = 600;
/// Connections take turns on the uplink after this many bytes.
const CHUNK_BYTES: usize = 3_000;

type Connection = BufReader<TcpStream>;

pub(super) struct Network {
    row: Situation,
    server: SocketAddr,
    start: Instant,
    traffic: Mutex<Traffic>,
}

#[derive(Default)]
pub(super) struct Traffic {
    pub(super) requests: usize,
    /// The messages in the responses of SQS.
    pub(super) deliveries: usize,
    /// The requests that count toward the index of a cut.
    candidates: usize,
    uplink_busy_until: Duration,
}

impl Network {
    pub(super) fn new(server: &SqsServer, row: Situation) -> Self {
        if let Some(fault) = fault(row.sqs) {
            server.fault(None, fault);
        }
        Self {
            row,
            server: server.address(),
            start: Instant::now(),
            traffic: Mutex::default(),
        }
    }

    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock().unwrap()
    }

    /// Returns the endpoint for clients.
    pub(super) fn listen(self: Arc<Self>) -> String {
        // The backlog is long, because a connection that overflows it is retried in real time.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let listener = socket.listen(1_024).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());

        tokio::spawn(async move {
            loop {
                let (client, _) = listener.accept().await.unwrap();
                tokio::spawn(Arc::clone(&self).relay(client));
            }
        });
        endpoint
    }

    /// Forwards the requests of one connection until it closes or is cut.
    async fn relay(self: Arc<Self>, client: TcpStream) -> io::Result<()> {
        let mut client = connection(client)?;
        let mut server = connection(TcpStream::connect(self.server).await?)?;

        loop {
            let mut request = Message::read(&mut client).await?;
            let cut = self.count(&request);
            tokio::select! {
                biased;
                () = self.upload(request.body.len()) => {}
                _ = client.fill_buf() => return Ok(()),
            }
            sleep(self.latency()).await;

            request.body = shorten(request.body, self.row.sqs);
            // As on SQS, a poll continues after its client has closed the connection.
            let exchange = self.exchange(request, &mut server);
            let Some(cut) = cut else {
                let response = exchange.await?;
                sleep(self.latency()).await;
                response.write(&mut client).await?;
                continue;
            };

            match cut.point {
                Point::Before => drop(exchange),
                Point::During(time) => drop(timeout(time, exchange).await),
                Point::After => drop(exchange.await),
            }
            drop(server);
            sleep(self.latency()).await;
            return end(client, cut.ending).await;
        }
    }

    async fn exchange(&self, request: Message, server: &mut Connection) -> io::Result<Message> {
        request.write(server).await?;
        let response = Message::read(server).await?;

        let body = String::from_utf8_lossy(&response.body);
        self.traffic().deliveries += body.matches("\"ReceiptHandle\"").count();
        Ok(response)
    }

    /// Counts a request, and returns the cut that applies to it.
    fn count(&self, request: &Message) -> Option<Cut> {
        let mut traffic = self.traffic();
        traffic.requests += 1;

        self.row.cut.filter(|cut| match cut.requests {
            Requests::Until(end) => self.start.elapsed() < end,
            Requests::Random { one_in } => fastrand::u32(..one_in) == 0,
            Requests::One { action, index } if action.is_none_or(|it| request.is(it)) => {
                traffic.candidates += 1;
                traffic.candidates == index + 1
            }
            Requests::One { .. } => false,
        })
    }

    async fn upload(&self, body_bytes: usize) {
        let Some(kbit) = self.row.uplink_kbit else {
            return;
        };

        let total = HEAD_BYTES + body_bytes;
        for offset in (0..total).step_by(CHUNK_BYTES) {
            let time = millis(8 * CHUNK_BYTES.min(total - offset) as u64) / kbit;
            let end = self.traffic().uplink_busy_until.max(self.start.elapsed()) + time;
            self.traffic().uplink_busy_until = end;
            sleep_until(self.start + end).await;
        }
    }

    /// Draws the latency of one direction.
    fn latency(&self) -> Duration {
        let median = match self.row.shift {
            Some(Shift::Rises { at }) if self.start.elapsed() < at => self.row.round_trip / 20,
            Some(Shift::Falls { at }) if self.start.elapsed() >= at => self.row.round_trip / 20,
            _ => self.row.round_trip / 2,
        };
        if self.row.spread == 0.0 {
            return median;
        }

        // The Box-Muller transform.
        let normal = (-2.0 * (1.0 - fastrand::f64()).ln()).sqrt() * (TAU * fastrand::f64()).cos();
        median.mul_f64((self.row.spread * normal).exp())
    }
}

fn connection(stream: TcpStream) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    // Closing then resets the connection, and a long run does not use up the ports.
    stream.set_zero_linger()?;
    Ok(BufReader::new(stream))
}

async fn end(mut client: Connection, ending: Ending) -> io::Result<()> {
    const ERROR: &[u8] = b"HTTP/1.1 500 Error\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

    match ending {
        Ending::Reset => return Ok(()),
        Ending::Error => client.write_all(ERROR).await?,
        Ending::Silence => {}
    }
    client.fill_buf().await.map(drop)
}

/// An HTTP request or response.
struct Message {
    /// Without the content length and the empty line.
    head: String,
    body: Vec<u8>,
}

impl Message {
    async fn read(from: &mut Connection) -> io::Result<Self> {
        let (mut head, mut body) = (String::new(), Vec::new());
        loop {
            let mut line = String::new();
            if from.read_line(&mut line).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match line.strip_prefix("content-length:") {
                Some(length) => body = vec![0; length.trim().parse().unwrap()],
                None if line == "\r\n" => break,
                None => head.push_str(&line),
            }
        }

        from.read_exact(&mut body).await?;
        Ok(Self { head, body })
    }

    async fn write(self, to: &mut Connection) -> io::Result<()> {
        let head = format!("{}content-length: {}\r\n\r\n", self.head, self.body.len());
        to.write_all(&[head.as_bytes(), &self.body].concat()).await
    }

    fn is(&self, action: Action) -> bool {
        self.head.contains(match action {
            Action::Send => "AmazonSQS.SendMessage",
            Action::Receive => "AmazonSQS.ReceiveMessage",
            Action::Delete => "AmazonSQS.DeleteMessage",
            Action::ChangeVisibility => "AmazonSQS.ChangeMessageVisibility",
        })
    }
}

fn fault(sqs: Sqs) -> Option<Fault> {
    let error = |code| Fault::answer(Answer::error(code));
    let start = Instant::now();

    Some(match sqs {
        Sqs::Healthy | Sqs::ShortResponses { .. } => return None,
        Sqs::OneError { after_requests } => error(ErrorCode::InternalFailure).after(after_requests),
        Sqs::Errors { one_in } => {
            let count = AtomicU64::new(1);
            let is_due =
                move |_: &Value| count.fetch_add(1, Ordering::Relaxed).is_multiple_of(one_in);
            error(ErrorCode::InternalFailure).always().when(is_due)
        }
        Sqs::Throttling {
            requests_per_second,
        } => error(ErrorCode::RequestThrottled)
            .always()
            .when(exceeds_rate(requests_per_second)),
        Sqs::Outage { from, until } => error(ErrorCode::ServiceUnavailable)
            .always()
            .when(move |_| (from..until).contains(&start.elapsed())),
    })
}

/// A token bucket that holds one second's requests.
fn exceeds_rate(requests_per_second: u32) -> impl Fn(&Value) -> bool {
    const SECOND: Duration = Duration::from_secs(1);

    let full_at = Mutex::new(Instant::now());
    move |_| {
        let now = Instant::now();
        let mut full_at = full_at.lock().unwrap();
        let is_empty = *full_at >= now + SECOND;
        if !is_empty {
            *full_at = now.max(*full_at) + SECOND / requests_per_second;
        }
        is_empty
    }
}

fn shorten(body: Vec<u8>, sqs: Sqs) -> Vec<u8> {
    let Sqs::ShortResponses { min, max } = sqs else {
        return body;
    };

    let mut request: Value = serde_json::from_slice(&body).unwrap();
    if let Some(count) = request.get_mut("MaxNumberOfMessages") {
        *count = fastrand::u64(min..=max).min(count.as_u64().unwrap()).into();
    }
    request.to_string().into_bytes()
}
