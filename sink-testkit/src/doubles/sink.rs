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
/// It declares itself durable, and neither batches nor deduplicates. It accepts a message's own
/// attributes, group, deduplication id and delay, and only [records](Self::contexts) them.
#[derive(Clone, Debug, Default)]
pub struct RecordingSink {
    record: Arc<watch::Sender<Record>>,
    core: SinkCore,
    is_bare: bool,
}

#[derive(Debug, Default)]
struct Record {
    hooks: Vec<Envelope>,
    contexts: Vec<DeliveryContext>,
    failures: VecDeque<SinkError>,
}

impl RecordingSink {
    /// Creates a sink with an empty record.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a sink that supports no attributes, group, deduplication id or delay, for tests of
    /// the error `Unsupported`.
    #[must_use]
    pub fn bare() -> Self {
        Self {
            is_bare: true,
            ..Self::default()
        }
    }

    /// Returns a named sink, for use in a route, that records its hooks in this sink. Like a sink
    /// from a registry, it can be swapped out and back in.
    #[must_use]
    pub fn named(&self, name: &str) -> NamedSink {
        let (record, is_bare) = (Arc::clone(&self.record), self.is_bare);
        let address = Arc::as_ptr(&record).addr().into();
        let key = SinkKey::new("(recording)", &address, Fingerprint::default());
        let built = build_keyed(key, move || {
            Ok(Arc::new(Self {
                record: Arc::clone(&record),
                core: SinkCore::default(),
                is_bare,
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

    /// Returns the context of each of the [`hooks`](Self::hooks), in the same order.
    #[must_use]
    pub fn contexts(&self) -> Vec<DeliveryContext> {
        self.record.borrow().contexts.clone()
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
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> Result<Receipt, SinkError> {
        let _running = self.core.in_flight().enter()?;
        let mut result = Ok(Receipt::new());
        self.record.send_modify(|it| match it.failures.pop_front() {
            Some(error) => result = Err(error),
            None => {
                it.hooks.push(hook.clone());
                it.contexts.push(ctx.clone());
            }
        });
        result
    }

    fn guarantees(&self) -> Guarantees {
        self.core
            .declare(Guarantees::new(true).with_ordering(Ordering::PerKey))
            .with_attribute_support(!self.is_bare)
            .with_group_support(!self.is_bare)
            .with_deduplication_id_support(!self.is_bare)
            .with_delay_support(!self.is_bare)
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.core.in_flight().drain(deadline).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dispatch_api::{Outgoing, Sender};

    use super::*;

    #[tokio::test]
    async fn additions_are_recorded_unless_the_sink_is_bare() {
        type IsRecorded = fn(&DeliveryContext) -> bool;
        let message = || Outgoing::text("an order");
        let rows: [(Outgoing, IsRecorded); 4] = [
            (message().attribute("a", "1"), |it| {
                it.attributes().len() == 1
            }),
            (message().group("g"), |it| it.group() == Some("g")),
            (
                message().deduplication_id("d"),
                DeliveryContext::has_deduplication_id,
            ),
            (message().delay(Duration::from_secs(5)), |it| {
                it.delay() == Some(Duration::from_secs(5))
            }),
        ];

        for (message, is_recorded) in rows {
            let (sink, bare) = (RecordingSink::new(), RecordingSink::bare());
            let sender = |sink: &RecordingSink| Sender::new(sink.clone());

            sender(&sink).send(message.clone()).await.unwrap();
            assert!(is_recorded(&sink.contexts()[0]), "{message:?}");

            let error = sender(&bare).send(message).await.unwrap_err();
            assert_eq!((error.code(), bare.contexts().len()), ("Unsupported", 0));
        }
    }
}
