//! Applies the limits of librdkafka's queue to each sink, instead of to their shared producer.

use std::sync::{Arc, Mutex};

use rdkafka::ClientConfig;
use tokio::sync::Notify;

use super::lock;

#[derive(Clone, Copy)]
pub(super) struct Size {
    records: usize,
    /// Like librdkafka, this counts only the payloads.
    bytes: usize,
}

impl Size {
    /// Reads the limits of the queue, and lifts them in `config`.
    pub(super) fn take_limits(config: &mut ClientConfig) -> Self {
        let records = take_limit(config, "queue.buffering.max.messages");
        let kbytes = take_limit(config, "queue.buffering.max.kbytes");
        Self {
            records: records.unwrap_or(usize::MAX),
            bytes: kbytes.unwrap_or(usize::MAX).saturating_mul(1_024),
        }
    }
}

/// Returns `None` if the property sets no limit. librdkafka parses it, because it accepts several
/// notations.
fn take_limit(config: &mut ClientConfig, name: &str) -> Option<usize> {
    let mut alone = ClientConfig::new();
    alone.set(name, config.get(name)?);
    config.set(name, i32::MAX.to_string());

    let limit = alone.create_native_config().ok()?.get(name).ok()?;
    limit.parse().ok().filter(|limit| *limit > 0)
}

/// The records of one sink that have no result yet, including those whose callers have left.
pub(super) struct Backlog {
    limits: Size,
    used: Mutex<Size>,
    emptied: Notify,
}

/// Counts one record until it is dropped.
pub(super) struct Slot {
    backlog: Arc<Backlog>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn new(limits: Size) -> Arc<Self> {
        Arc::new(Self {
            limits,
            used: Mutex::new(Size {
                records: 0,
                bytes: 0,
            }),
            emptied: Notify::new(),
        })
    }

    /// Returns `None` if the record does not fit.
    pub(super) fn try_add(self: &Arc<Self>, bytes: usize) -> Option<Slot> {
        let mut used = lock(&self.used);
        // A record that exceeds the whole queue is left to the check of its size.
        let fits = used.records < self.limits.records && used.bytes + bytes <= self.limits.bytes;
        if !fits && used.records > 0 {
            return None;
        }

        used.records += 1;
        used.bytes += bytes;
        Some(Slot {
            backlog: Arc::clone(self),
            bytes,
        })
    }

    pub(super) fn records(&self) -> usize {
        lock(&self.used).records
    }

    pub(super) async fn emptied(&self) {
        let emptied = self.emptied.notified();
        if self.records() > 0 {
            emptied.await;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut used = lock(&self.backlog.used);
        used.records -= 1;
        used.bytes -= self.bytes;
        if used.records == 0 {
            self.backlog.emptied.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_applies_until_a_record_leaves() {
        for (messages, kbytes, fitting) in [("2", "9", 2), ("0x3", "9", 3), ("0", "4", 4)] {
            let mut config = ClientConfig::new();
            config.set("queue.buffering.max.messages", messages);
            config.set("queue.buffering.max.kbytes", kbytes);
            let backlog = Backlog::new(Size::take_limits(&mut config));

            let mut slots = Vec::from_iter((0..20).map_while(|_| backlog.try_add(1_024)));
            assert_eq!(slots.len(), fitting, "{messages} records, {kbytes} KiB");
            slots.pop();
            assert!(backlog.try_add(1_024).is_some());
        }
    }
}
