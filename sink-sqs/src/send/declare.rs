//! What the sink declares about itself.

use std::time::Duration;

use dispatch_api::batch::BatchSettings;
use dispatch_api::message::Format;
use dispatch_api::plugin::{Capacity, Description, Guarantees, Ordering};

use super::SqsSink;
use crate::options::attributes::MAX_ATTRIBUTES;

/// The interval within which a FIFO queue deduplicates messages.
const DEDUP_WINDOW: Duration = Duration::from_secs(300);

impl SqsSink {
    pub(super) fn queue_guarantees(&self) -> Guarantees {
        let (config, is_fifo) = (&self.config, self.config.queue.is_fifo());
        let mut guarantees = Guarantees::new(true)
            .with_attribute_support(true)
            .with_group_support(true)
            .with_delay_support(!is_fifo)
            .with_deduplication_id_support(is_fifo)
            .with_timeout(config.connection.timeout)
            .with_max_message_bytes(config.max_message_bytes)
            .with_max_attributes(MAX_ATTRIBUTES);
        guarantees.supports_reserved_attributes = config.is_plain;
        guarantees.inline_max_bytes = self.is_wrapped().then_some(config.inline_max_bytes);
        if let Some(batch) = config.batch {
            guarantees.capacity = self.capacity(batch);
        }
        if !is_fifo {
            return guarantees;
        }

        let ordering = match self.batcher {
            Some(_) => Ordering::PerKey,
            None => Ordering::PerKeyWhenAwaited,
        };
        guarantees
            .with_ordering(ordering)
            .with_dedup_window(DEDUP_WINDOW)
            .with_dedup_scope(self.dedup_scope)
    }

    fn capacity(&self, mut batch: BatchSettings) -> Capacity {
        // A message that the batcher rejects after a wait for the claim check has lost its position.
        if self.services.claim_check().is_some() && self.config.queue.is_fifo() && self.is_wrapped()
        {
            let fitting = batch.queue_max_bytes / self.largest_message();
            if let Some(awaited) = &mut batch.awaited {
                awaited.queue_max_entries = awaited.queue_max_entries.min(fitting);
            }
        }
        batch.capacity()
    }

    /// Whether bodies are sent in the message format, which can refer to the claim check.
    pub(super) fn is_wrapped(&self) -> bool {
        self.config.format == Format::Message
    }

    pub(super) fn description(&self) -> Description {
        let (queue, connection) = (&self.config.queue, &self.config.connection);
        let queue_type = match queue.is_fifo() {
            true => "fifo",
            false => "standard",
        };
        Description::new("sqs", connection.endpoint(), queue.name())
            .with_property("queue_type", queue_type)
            .with_property("queue_url", queue.as_str())
            .with_property("region", &*connection.region)
    }
}
