//! Forwards the bytes of one connection, and applies the transport faults to them.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::{sleep, timeout};

use super::connect;
use super::network::Direction::{Request, Response};
use super::network::TransportFault::{
    Cut, Drip, Latency, Limit, OnAccept, SlowRead, Split, Stall, Stutter,
};
use super::network::{Break, Direction, Network};

const CHUNK: usize = 16 * 1024;
/// The delay between pieces, which lets the peer read one piece before the next arrives.
const GAP: Duration = Duration::from_millis(1);

/// A connection that is counted as open until this value is dropped.
struct Connection {
    network: Arc<Network>,
    is_dead: bool,
}

/// The reason why forwarding in one direction has ended.
enum End {
    Eof,
    ReadFailed,
    WriteFailed,
    Cut { how: Break, has_lost_data: bool },
}

pub(super) async fn serve(mut client: TcpStream, server: String, network: Arc<Network>) {
    let mut breaker = network.breaker();
    let mut connection = Connection::new(network);
    let how = tokio::select! {
        biased;
        how = breaker.wait_for(Option::is_some) => how.ok().and_then(|how| *how),
        how = connection.relay(&mut client, &server) => how.ok(),
    };

    // An error below means that the client has already closed the connection.
    match how.unwrap_or(Break::Close) {
        Break::Close => return drop(client),
        Break::Reset => {
            let _ = SockRef::from(&client).set_linger(Some(Duration::ZERO));
            return drop(client);
        }
        Break::HalfClose => drop(client.shutdown().await),
        Break::BlackHole => {}
    }

    drop(breaker);
    let mut discarded = vec![0; CHUNK];
    while let Ok(1..) = client.read(&mut discarded).await {
        connection.mark_dead();
    }
}

impl Connection {
    fn new(network: Arc<Network>) -> Self {
        network.traffic().accepted += 1;
        network.traffic().open += 1;
        Self {
            network,
            is_dead: false,
        }
    }

    fn mark_dead(&mut self) {
        self.network.traffic().dead += usize::from(!self.is_dead);
        self.is_dead = true;
    }

    /// Forwards in both directions, and returns how the client's side must end.
    async fn relay(&mut self, client: &mut TcpStream, server: &str) -> io::Result<Break> {
        let rejection = match *self.network.fault().borrow() {
            Some(OnAccept(how)) => Some(how),
            Some(Limit(limit)) if self.network.traffic().open > limit => Some(Break::Reset),
            _ => None,
        };
        if let Some(how) = rejection {
            self.network.traffic().hits += 1;
            return Ok(how);
        }

        let mut server = connect(server).await?;
        // Close with a reset. After an orderly close, a `Wire` could mistake a partial frame for a
        // complete one.
        SockRef::from(&server).set_linger(Some(Duration::ZERO))?;

        let (from_client, mut to_client) = client.split();
        let (from_server, mut to_server) = server.split();
        let requests = async {
            match self.forward(Request, from_client, &mut to_server).await {
                // The server's last responses are still forwarded.
                End::Eof | End::WriteFailed => {
                    let _ = to_server.shutdown().await;
                    pending().await
                }
                end => end,
            }
        };
        let end = tokio::select! {
            end = requests => end,
            end = self.forward(Response, from_server, &mut to_client) => end,
        };

        Ok(match end {
            End::Eof | End::WriteFailed => Break::Close,
            End::ReadFailed => Break::Reset,
            End::Cut { how, has_lost_data } => {
                self.network.traffic().hits += 1;
                if has_lost_data {
                    self.mark_dead();
                }
                how
            }
        })
    }

    async fn forward(&self, way: Direction, mut from: ReadHalf<'_>, to: &mut WriteHalf<'_>) -> End {
        let mut faults = self.network.fault();
        let mut buffer = vec![0; CHUNK];
        let (mut start, mut end) = (0, 0);
        // The bytes forwarded under the current fault.
        let mut passed: usize = 0;

        loop {
            if start == end {
                (start, end) = match from.read(&mut buffer).await {
                    Ok(0) => return End::Eof,
                    Ok(count) => (0, count),
                    Err(_) => return End::ReadFailed,
                };
            }

            let fault = {
                let fault = faults.borrow_and_update();
                passed = if fault.has_changed() { 0 } else { passed };
                *fault
            };
            if let (Some(Split | Latency(_) | Drip(_)), Response) | (Some(SlowRead), Request) =
                (fault, way)
            {
                self.network.traffic().count_delay();
            }

            let left = end - start;
            let count = match (fault, way) {
                (Some(Split), Response) => {
                    sleep(GAP).await;
                    // Lengths and terminators are at the ends of a frame.
                    if start < 12 || left < 12 { 1 } else { left / 4 }
                }
                (Some(Latency(delay)), Response) => {
                    sleep(delay).await;
                    end += from.try_read(&mut buffer[end..]).unwrap_or(0);
                    end - start
                }
                (Some(SlowRead), Request) => {
                    sleep(GAP).await;
                    CHUNK / 2
                }
                (Some(Drip(interval)), Response) => {
                    usize::from(timeout(interval, faults.clone().changed()).await.is_err())
                }
                (Some(Stutter(stall, interval)), Response) => {
                    let since_stall = passed % interval;
                    if passed > 0 && since_stall == 0 {
                        self.network.traffic().count_delay();
                        sleep(stall).await;
                    }
                    interval.get() - since_stall
                }
                (Some(Stall(at, after)), _) if at == way && passed == after => {
                    self.network.traffic().hits += 1;
                    // The sender lives as long as this connection.
                    let _ = faults.clone().changed().await;
                    continue;
                }
                (Some(Stall(at, after) | Cut(at, after, _)), _) if at == way => after - passed,
                _ => left,
            };
            let count = count.min(end - start);

            self.network.traffic().bytes[way as usize] += count;
            if to.write_all(&buffer[start..][..count]).await.is_err() {
                return End::WriteFailed;
            }
            start += count;
            passed += count;

            if let Some(Cut(at, after, how)) = fault
                && (at, after) == (way, passed)
            {
                let has_lost_data = start < end;
                return End::Cut { how, has_lost_data };
            }
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut traffic = self.network.traffic();
        traffic.open -= 1;
        traffic.dead -= usize::from(self.is_dead);
    }
}
