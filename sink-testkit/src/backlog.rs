//! Delivers one source's hooks to its sinks through a [`Dispatcher`] with default settings.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{DispatchSettings, Dispatcher, MemoryOutbox, Stop};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{BuiltSink, HostServices};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const SINK: &str = "main";
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An in-memory outbox and its dispatcher, which runs until this value is dropped.
#[derive(Debug)]
pub struct Backlog {
    outbox: Arc<MemoryOutbox>,
    sinks: Vec<String>,
    dispatcher: JoinHandle<()>,
}

impl Backlog {
    /// Starts a dispatcher that routes the hooks of `source` to `sink`.
    #[must_use]
    pub fn start(source: &str, sink: BuiltSink) -> Self {
        Self::fan_out(source, vec![NamedSink::new(SINK, sink)])
    }

    /// Starts a dispatcher that routes each hook of `source` to all of `sinks`.
    #[must_use]
    pub fn fan_out(source: &str, sinks: Vec<NamedSink>) -> Self {
        let names = sinks.iter().map(|sink| sink.name().to_owned()).collect();
        let table = RouteTable::new().with_source(source, sinks, HeaderForwarding::Default);
        let outbox = Arc::new(MemoryOutbox::new());
        let dispatcher = Dispatcher::new(
            Arc::clone(&outbox),
            Arc::new(TenantRoutes::new(table)),
            HostServices::new().with_seed(1),
            DispatchSettings::default(),
        );

        let dispatcher = tokio::spawn(async move {
            dispatcher.run(Stop::new()).await;
        });
        Self {
            outbox,
            sinks: names,
            dispatcher,
        }
    }

    /// Accepts `hooks` in order.
    pub fn push(&self, hooks: &[Envelope]) {
        for hook in hooks {
            self.outbox
                .push(hook, self.sinks.iter().map(String::as_str));
        }
    }

    /// Waits until every accepted hook is delivered.
    ///
    /// # Panics
    ///
    /// If a hook is dead-lettered, or is still pending after two minutes.
    pub async fn delivered(&self) {
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        while !self.outbox.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        let dead = self.outbox.take_dead();
        assert!(dead.is_empty(), "dead letters: {dead:?}");
        assert_eq!(self.outbox.len(), 0, "hooks are still pending");
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.dispatcher.abort();
    }
}

/// The throughput of one source, in hooks per second.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Rates {
    /// Each delivery is awaited before the next one starts.
    pub sequential: f64,
    /// A dispatcher delivers a backlog.
    pub pipelined: f64,
}

impl Rates {
    /// Delivers `hooks` in order: one to connect, 25 sequentially, and the rest as a [`Backlog`].
    ///
    /// # Panics
    ///
    /// If there are fewer than 26 hooks, or if one is not delivered.
    pub async fn measure(sink: BuiltSink, hooks: &[Envelope]) -> Self {
        let (first, rest) = hooks.split_first().expect("there are hooks to deliver");
        let (awaited, queued) = rest.split_at(25);
        let ctx = DeliveryContext::direct();
        let connected = sink.sink.deliver(first, &ctx).await;
        connected.expect("the first hook is delivered");

        let start = Instant::now();
        for hook in awaited {
            let result = sink.sink.deliver(hook, &ctx).await;
            result.expect("an awaited hook is delivered");
        }
        let sequential = awaited.len() as f64 / start.elapsed().as_secs_f64();

        let start = Instant::now();
        let backlog = Backlog::start(first.source_id(), sink);
        backlog.push(queued);
        backlog.delivered().await;
        let pipelined = queued.len() as f64 / start.elapsed().as_secs_f64();
        Self {
            sequential,
            pipelined,
        }
    }
}

impl fmt::Display for Rates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "sequential: {:.0} hooks/s, pipelined: {:.0} hooks/s, ratio: {:.1}",
            self.sequential,
            self.pipelined,
            self.pipelined / self.sequential
        )
    }
}
