//! A proxy that records pull requests, adds latency and resets connections.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep_until};

use crate::support::server::NatsServer;
use crate::support::soon;
use crate::wire::{Frame, read_frame};

/// The parameters of one pull request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pull {
    pub(crate) batch: u64,
    pub(crate) expiry: Duration,
}

/// A proxy that runs until the test ends.
pub(crate) struct Tap {
    pub(crate) address: String,
    latency: Duration,
    pulls: watch::Sender<Vec<Pull>>,
    reset: Notify,
}

impl Tap {
    pub(crate) async fn start(server: &NatsServer, round_trip: Duration) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tap = Arc::new(Self {
            address: listener.local_addr().unwrap().to_string(),
            latency: round_trip / 2,
            pulls: watch::Sender::default(),
            reset: Notify::new(),
        });

        let (server, serving) = (server.address(), Arc::clone(&tap));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&serving).serve(client, server.clone()));
            }
        });
        tap
    }

    /// Returns the pull requests so far, in order.
    pub(crate) fn pulls(&self) -> Vec<Pull> {
        self.pulls.borrow().clone()
    }

    /// Waits until there have been more than `count` pull requests.
    pub(crate) async fn pull_after(&self, count: usize) {
        let mut pulls = self.pulls.subscribe();
        soon(pulls.wait_for(|it| it.len() > count)).await.unwrap();
    }

    /// Resets the open connections.
    pub(crate) fn reset(&self) {
        self.reset.notify_waiters();
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream, server: String) -> io::Result<()> {
        let mut server = TcpStream::connect(server).await?;
        server.set_nodelay(true)?;
        client.set_nodelay(true)?;
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();

        let requests = self.forward(from_client, to_server, |frame| {
            self.record(frame);
            true
        });
        // The server pings at a random time, which must not coincide with a reset.
        let responses = self.forward(from_server, to_client, |frame| frame.verb() != "PING");

        tokio::select! {
            ended = requests => return ended,
            ended = responses => return ended,
            () = self.reset.notified() => {}
        }
        client.set_zero_linger()
    }

    /// Forwards the frames that `passes` accepts, each after the latency.
    async fn forward(
        &self,
        from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        passes: impl Fn(&Frame) -> bool,
    ) -> io::Result<()> {
        let (queue, mut queued) = mpsc::unbounded_channel();
        let reading = async move {
            let mut from = BufReader::new(from);
            while let Some(bytes) = read_frame(&mut from).await? {
                if passes(&Frame::parse(&bytes)) {
                    queue.send((Instant::now() + self.latency, bytes)).unwrap();
                }
            }
            io::Result::Ok(())
        };

        let writing = async {
            while let Some((due, bytes)) = queued.recv().await {
                if due > Instant::now() {
                    sleep_until(due).await;
                }
                to.write_all(&bytes).await?;
            }
            Ok(())
        };
        tokio::try_join!(reading, writing).map(drop)
    }

    fn record(&self, frame: &Frame) {
        if frame.word(1).starts_with("$JS.API.CONSUMER.MSG.NEXT.") {
            let request: Value = serde_json::from_slice(&frame.payload).unwrap();
            let pull = Pull {
                batch: request["batch"].as_u64().unwrap(),
                expiry: Duration::from_nanos(request["expires"].as_u64().unwrap()),
            };
            self.pulls.send_modify(|pulls| pulls.push(pull));
        }
    }
}
