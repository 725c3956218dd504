//! Decides when a sink's records hold back the other sinks of its topic.
//!
//! Only a sink that is being replaced does that. The timeouts of a sink that stays in use would
//! otherwise stop the others again and again.

use super::State;
use crate::producer::backlog::Backlog;
use crate::producer::client::ProducerClient;
use crate::producer::topic_key::TopicKey;

impl<C: ProducerClient> State<C> {
    /// Makes the sink's successor wait for expired records, whose retries it receives. It need not
    /// wait for records whose callers still do.
    pub(in crate::producer) fn begin_drain(&mut self, key: TopicKey) {
        let topic = self.topic(key);
        topic.drains += 1;
        topic.groups.set_aside();
    }

    /// Notes that a record has outlived its deadline in the client, and can still be stored.
    pub(super) fn leave_expired(&mut self, key: TopicKey) {
        let topic = self.topic(key);
        topic.groups.close();
        if topic.drains > 0 {
            topic.groups.set_aside();
        }
    }

    /// Makes the sink's successor wait for all records that the drain has left.
    pub(in crate::producer) fn end_drain(&mut self, key: TopicKey, backlog: &Backlog) {
        let topic = self.topic(key);
        topic.drains -= 1;
        if backlog.records() > 0 {
            topic.set_aside();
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
