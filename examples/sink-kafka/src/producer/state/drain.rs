//! Decides when a sink's records hold back the other sinks of its topic.
//!
//! Only a sink that is being replaced does that. The timeouts of a sink that stays in use would
//! otherwise stop the others again and again.

use std::time::Duration;

use tokio::time::Instant;

use super::State;
use crate::producer::backlog::Backlog;
use crate::producer::client::ProducerClient;
use crate::producer::topic_key::TopicKey;

/// How long a sink counts as draining after an announcement. A host does not say when it gives up.
const ANNOUNCEMENT_PERIOD: Duration = Duration::from_secs(1);

impl<C: ProducerClient> State<C> {
    /// Makes the sink's successor wait for expired records, whose retries it receives. It need not
    /// wait for records whose callers still do.
    pub(in crate::producer) fn announce_drain(&mut self, key: TopicKey, now: Instant) {
        let topic = self.topic(key);
        topic.draining_until = Some(now + ANNOUNCEMENT_PERIOD);
        topic.groups.set_aside();
    }

    /// Notes that a record has outlived its deadline in the client, and can still be stored.
    pub(super) fn leave_expired(&mut self, key: TopicKey, now: Instant) {
        let topic = self.topic(key);
        topic.groups.close();
        if topic.draining_until.is_some_and(|until| now < until) {
            topic.groups.set_aside();
        }
    }

    /// Makes the sink's successor wait for all records that the drain has left.
    pub(in crate::producer) fn end_drain(&mut self, key: TopicKey, backlog: &Backlog) {
        if backlog.records() > 0 {
            self.topic(key).set_aside();
        }
    }

    /// Deals with the records of a sink that is dropped. They are purged if that affects nobody else.
    pub(in crate::producer) fn abandon(&mut self, key: TopicKey, backlog: &Backlog) {
        let records = backlog.records();
        if records == 0 {
            return;
        }

        self.topic(key).set_aside();
        if records == self.unreported && !self.is_shared() {
            self.purge();
        }
    }
}
