//! A source that reads its messages from a socket, for the case [`STALLS`] only.
//!
//! The server sends each connection one line `<attempt> <body>` for every unsettled message, and
//! closes it. Settlements bypass the network.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    Delivery, Lease, Received, SettleError, Settlement, Source, SourceError, Subscription,
    SubscriptionPlan,
};
use sink_testkit::conformance::{
    Adapter, Capability, Destination, FaultProxy, Fixture, FixtureError, Profile, SourceOptions,
    StoredMessage,
};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::time::timeout;

pub(crate) const STALLS: &str = "brief_stalls_cost_no_attempt";

/// The number of attempts of each unsettled message, by its body.
type Attempts = Arc<Mutex<BTreeMap<String, u32>>>;

/// The event that the source takes for the end of a response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResponseEnd {
    Close,
    /// The defect: a short silence after a message.
    Silence,
}

pub(crate) struct StreamingAdapter(pub(crate) ResponseEnd);

#[async_trait]
impl Adapter for StreamingAdapter {
    fn name(&self) -> &str {
        "streaming"
    }

    fn profiles(&self) -> Vec<Profile> {
        let capabilities = [Capability::SourceProxy, Capability::Count];
        vec![Profile::source("streaming").with_capabilities(capabilities)]
    }

    async fn fixture(&self, _: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let proxy = FaultProxy::tcp(listener.local_addr()?.to_string())?;
        let client = Client {
            address: proxy.address(),
            attempts: Attempts::default(),
            end: self.0,
        };

        tokio::spawn(serve(listener, Arc::clone(&client.attempts)));
        Ok(Box::new(Server { proxy, client }))
    }
}

async fn serve(listener: TcpListener, attempts: Attempts) -> io::Result<()> {
    loop {
        let (mut client, _) = listener.accept().await?;
        let mut lines = Vec::new();
        for (body, attempt) in attempts.lock().await.iter_mut() {
            *attempt += 1;
            lines.push(format!("{attempt} {body}\n"));
        }

        // The mutant may close the connection early.
        let _ = client.write_all(lines.concat().as_bytes()).await;
    }
}

struct Server {
    proxy: FaultProxy,
    client: Client,
}

#[async_trait]
impl Fixture for Server {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        Ok(Destination::new(name))
    }

    fn missing(&self) -> Destination {
        Destination::new("missing")
    }

    async fn stored(&self, _: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        Err(FixtureError::new("this fixture lists no messages"))
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        Ok(Vec::new())
    }

    fn proxy(&self) -> Option<&FaultProxy> {
        Some(&self.proxy)
    }

    fn source(&self, _: &Destination, _: &SourceOptions) -> Result<Arc<dyn Source>, String> {
        Ok(Arc::new(self.client.clone()))
    }

    async fn put(&self, _: &Destination, messages: &[StoredMessage]) -> Result<(), FixtureError> {
        let mut attempts = self.client.attempts.lock().await;
        for message in messages {
            attempts.insert(String::from_utf8(message.body.to_vec())?, 0);
        }
        Ok(())
    }
}

#[derive(Clone, Debug)]
struct Client {
    address: String,
    attempts: Attempts,
    end: ResponseEnd,
}

#[async_trait]
impl Source for Client {
    async fn open(&self, _: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Subscription for Client {
    async fn receive(&self, _: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let failed = |error: io::Error| SourceError::transient("Io", error.to_string());
        let socket = TcpStream::connect(&self.address).await.map_err(failed)?;
        let mut lines = BufReader::new(socket).lines();

        let mut deliveries: Vec<Box<dyn Delivery>> = Vec::new();
        loop {
            let line = match self.end {
                ResponseEnd::Silence if !deliveries.is_empty() => {
                    let line = timeout(Duration::from_millis(20), lines.next_line());
                    line.await.unwrap_or(Ok(None))
                }
                _ => lines.next_line().await,
            };
            let line = line.map_err(failed)?.unwrap_or_default();
            let Some((attempt, body)) = line.split_once(' ') else {
                return Ok(deliveries);
            };

            let received = Received::new(body, body.to_owned(), Lease::unlimited())
                .with_redelivery_count(attempt.parse().ok());
            let attempts = Arc::clone(&self.attempts);
            deliveries.push(Box::new(Line { received, attempts }));
        }
    }

    fn name(&self) -> &str {
        "streaming"
    }

    async fn close(&self) {}
}

#[derive(Debug)]
struct Line {
    received: Received,
    attempts: Attempts,
}

#[async_trait]
impl Delivery for Line {
    fn received(&self) -> &Received {
        &self.received
    }

    async fn settle(self: Box<Self>, _: Settlement) -> Result<(), SettleError> {
        self.attempts.lock().await.remove(self.received.id());
        Ok(())
    }
}
