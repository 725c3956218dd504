//! A sink that records its hooks.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::__private::build_keyed;
use dispatch_api::plugin::{DrainReport, Fingerprint, Guarantees, Ordering, SinkCore, SinkKey};
use dispatch_api::routes::NamedSink;
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use tokio::sync::watch;
use tokio::time::Instant;

/// A sink that records its hooks in memory, in order. Clones share the same record.
///
/// It declares itself durable, and neither batches nor deduplicates.
#[derive(Clone, Debug, Default)]
pub struct RecordingSink {
    record: Arc<watch::Sender<Record>>,
    core: SinkCore,
}

#[derive(Debug, Default)]
struct Record {
    hooks: Vec<Envelope>,
    failures: VecDeque<SinkError>,
}

impl RecordingSink {
    /// Creates a sink with an empty record.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a named sink, for use in a route, that records its hooks in this sink. Like a sink
    /// from a registry, it can be swapped out and back in.
    #[must_use]
    pub fn named(&self, name: &str) -> NamedSink {
        let record = Arc::clone(&self.record);
        let address = Arc::as_ptr(&record).addr().into();
        let key = SinkKey::new("(recording)", &address, Fingerprint::default());
        let built = build_keyed(key, move || {
            Ok(Arc::new(Self {
                record: Arc::clone(&record),
                core: SinkCore::default(),
            }))
        });
        NamedSink::new(name, built.expect("the closure cannot fail"))
    }

    /// Fails one delivery with this error, without recording its hook. Several calls fail several
    /// deliveries, in order.
    pub fn fail_next(&self, error: SinkError) {
        self.record.send_modify(|it| it.failures.push_back(error));
    }

    /// Returns the hooks delivered so far, oldest first.
    #[must_use]
    pub fn hooks(&self) -> Vec<Envelope> {
        self.record.borrow().hooks.clone()
    }

    /// Waits without a timeout until at least `count` hooks are delivered, and returns all of them.
    pub async fn wait_for(&self, count: usize) -> Vec<Envelope> {
        let mut record = self.record.subscribe();
        // The channel stays open, because `self` holds the sender.
        let _ = record.wait_for(|it| it.hooks.len() >= count).await;
        self.hooks()
    }
}

#[async_trait]
impl Sink for RecordingSink {
    async fn deliver(&self, hook: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        let _running = self.core.in_flight().enter()?;
        let mut result = Ok(Receipt::new());
        self.record.send_modify(|it| match it.failures.pop_front() {
            Some(error) => result = Err(error),
            None => it.hooks.push(hook.clone()),
        });
        result
    }

    fn guarantees(&self) -> Guarantees {
        self.core
            .declare(Guarantees::new(true).with_ordering(Ordering::PerKey))
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.core.in_flight().drain(deadline).await
    }
}
