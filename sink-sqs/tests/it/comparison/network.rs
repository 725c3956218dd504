//! Makes the server as distant and as unreliable as a situation requires.
//!
//! A relay adds the latency and shortens the receives, because a `Fault` can neither delay an error
//! nor change a request.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::Value;
use sink_testkit::sqs::{Answer, ErrorCode, Fault, SqsServer};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep};

use super::situation::{Situation, Sqs};

/// Returns the endpoint for clients.
pub(super) fn start(server: &SqsServer, row: Situation) -> String {
    if let Some(fault) = fault(row.sqs) {
        server.fault(None, fault);
    }

    // The backlog is long, because a connection that overflows it is retried in real time.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let listener = socket.listen(1_024).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());

    let server = server.address();
    tokio::spawn(async move {
        loop {
            let (client, _) = listener.accept().await.unwrap();
            tokio::spawn(relay(client, server, row));
        }
    });
    endpoint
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

async fn relay(mut client: TcpStream, server: SocketAddr, row: Situation) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;

    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let delay = row.round_trip / 2;
    tokio::select! {
        biased;
        ended = forward(from_client, to_server, delay, |body| shorten(body, row.sqs)) => ended,
        ended = forward(from_server, to_client, delay, |body| body) => ended,
    }
}

/// Forwards HTTP messages in one direction until the connection closes.
async fn forward(
    from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    delay: Duration,
    change_body: impl Fn(Vec<u8>) -> Vec<u8>,
) -> io::Result<()> {
    let mut from = BufReader::new(from);
    loop {
        let mut head = String::new();
        let mut body = Vec::new();
        loop {
            let mut line = String::new();
            if from.read_line(&mut line).await? == 0 {
                return Ok(());
            }
            match line.strip_prefix("content-length:") {
                Some(length) => body = vec![0; length.trim().parse().unwrap()],
                None if line == "\r\n" => break,
                None => head.push_str(&line),
            }
        }
        from.read_exact(&mut body).await?;

        sleep(delay).await;

        let body = change_body(body);
        let head = format!("{head}content-length: {}\r\n\r\n", body.len());
        to.write_all(&[head.as_bytes(), &body].concat()).await?;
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
