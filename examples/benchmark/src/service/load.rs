//! A closed-loop load generator. It shares its cores with the system, so it uses plain sockets.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::ledger::Ledger;
use super::traffic::Traffic;
use crate::Failure;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const FILL_TIMEOUT: Duration = Duration::from_mins(30);
/// Senders wait while this many accepted hooks are undelivered, which keeps a trial short.
const MAX_UNDELIVERED: u64 = 2_000;

#[derive(Clone)]
pub(super) struct Sender {
    pub(super) addr: SocketAddr,
    pub(super) traffic: Arc<Traffic>,
    pub(super) ledger: Arc<Ledger>,
}

#[derive(Default)]
pub(super) struct Load {
    pub(super) accepted: u64,
    /// Of the response times of accepted hooks.
    pub(super) p99: Option<Duration>,
    /// The total size of the accepted bodies.
    pub(super) body_bytes: u64,
    /// Requests that the system shed with a 429 or 503.
    pub(super) rejected: u64,
}

/// What one connection has sent.
#[derive(Default)]
struct Sent {
    /// The response time of each accepted hook.
    latencies: Vec<Duration>,
    body_bytes: u64,
    rejected: u64,
}

/// When the senders stop.
#[derive(Clone, Copy)]
pub(super) enum Extent {
    Time(Duration),
    /// After this many hooks, rounded up to a multiple of the number of connections.
    Backlog(u64),
}

/// Keeps one request in flight on each connection, then awaits the last responses.
pub(super) fn generate(
    sender: &Sender,
    connections: usize,
    extent: Extent,
) -> Result<Load, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let (duration, hooks, max_undelivered) = match extent {
            Extent::Time(duration) => (duration, u64::MAX, MAX_UNDELIVERED),
            Extent::Backlog(hooks) => (FILL_TIMEOUT, hooks.div_ceil(connections as u64), u64::MAX),
        };
        let until = Instant::now() + duration;
        let senders: JoinSet<_> = (0..connections)
            .map(|_| send(sender.clone(), until, hooks, max_undelivered))
            .collect();
        let loads = timeout(duration + RESPONSE_TIMEOUT, senders.join_all())
            .await
            .map_err(|_| "the system stopped responding")?;
        let mut total = Sent::default();
        for load in loads {
            let load = load?;
            total.latencies.extend(load.latencies);
            total.body_bytes += load.body_bytes;
            total.rejected += load.rejected;
        }
        total.latencies.sort_unstable();
        Ok(Load {
            accepted: total.latencies.len() as u64,
            p99: total
                .latencies
                .get(total.latencies.len() * 99 / 100)
                .copied(),
            body_bytes: total.body_bytes,
            rejected: total.rejected,
        })
    })
}

async fn send(
    sender: Sender,
    until: Instant,
    hooks: u64,
    max_undelivered: u64,
) -> Result<Sent, Failure> {
    let mut stream = TcpStream::connect(sender.addr).await?;
    stream.set_nodelay(true)?;
    let mut random = fastrand::Rng::new();
    let mut buffer = Vec::new();
    let mut load = Sent::default();
    while Instant::now() < until && (load.latencies.len() as u64) < hooks {
        if sender.ledger.undelivered() >= max_undelivered {
            sleep(Duration::from_millis(5)).await;
            continue;
        }
        buffer.clear();
        let serial = sender.ledger.issue();
        let body_bytes = sender.traffic.write(serial, &mut random, &mut buffer)?;
        let start = Instant::now();
        stream.write_all(&buffer).await?;
        match read_response(&mut stream, &mut buffer).await? {
            200..300 => {
                load.latencies.push(start.elapsed());
                load.body_bytes += body_bytes;
                sender.ledger.accept(serial);
            }
            429 | 503 => load.rejected += 1,
            status => return Err(format!("the system responded with status {status}").into()),
        }
    }
    Ok(load)
}

/// Reads a whole response and returns its status.
async fn read_response(
    stream: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> Result<u16, Failure> {
    buffer.clear();
    while stream.read_buf(buffer).await? > 0 {
        let mut headers = [httparse::EMPTY_HEADER; 16];
        let mut response = httparse::Response::new(&mut headers);
        let httparse::Status::Complete(head_bytes) = response.parse(buffer)? else {
            continue;
        };
        let length = response
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case("content-length"))
            .ok_or("a response has no Content-Length")?;
        if buffer.len() >= head_bytes + str::from_utf8(length.value)?.parse::<usize>()? {
            return Ok(response.code.ok_or("a response has no status")?);
        }
    }
    Err("the system closed a connection".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_response_counts_only_when_it_is_complete() {
        let response = b"HTTP/1.1 202 Accepted\r\ncontent-length: 2\r\n\r\n{}";
        let buffer = &mut Vec::new();
        for cut in 0..response.len() {
            let (mut head, tail) = response.split_at(cut);
            let status = read_response(&mut head.chain(tail), buffer).await;
            assert_eq!(status.unwrap(), 202);
            assert!(read_response(&mut head, buffer).await.is_err());
        }
    }
}
