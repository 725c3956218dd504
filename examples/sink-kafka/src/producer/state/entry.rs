//! Gives a record to the client, or lets it wait.

use std::sync::Arc;

use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::State;
use super::topic::Waiting;
use crate::errors;
use crate::producer::backlog::Slot;
use crate::producer::client::{ProducerClient, Rejected, Report, Ticket};
use crate::producer::record::Record;
use crate::producer::topic_key::TopicKey;
use crate::producer::window::Admission;

impl<C: ProducerClient> State<C> {
    /// Accepts a record. If it has to wait, returns its number.
    pub(in crate::producer) fn submit(
        &mut self,
        key: TopicKey,
        record: &Record,
        slot: Slot,
        caller: oneshot::Sender<Report>,
        deadline: Instant,
        now: Instant,
    ) -> Option<u64> {
        let (slot, caller) = match self.ready_client(key, record) {
            Some(client) => {
                // The task deals with a rejection, when it has repeated it.
                let rejected = self.enter(key, &client, record, slot, caller, now).err()?;
                (rejected.ticket.slot, rejected.ticket.caller)
            }
            None => (slot, caller),
        };

        let waiting = Waiting {
            record: record.clone(),
            slot,
            caller,
            since: now,
            deadline,
            was_rejected: false,
        };
        let number = self.next_number();
        self.topic(key).waiting.insert(number, waiting);
        self.join_line(key);
        Some(number)
    }

    /// Removes a record whose caller has left, unless it has entered the producer.
    pub(in crate::producer) fn withdraw(&mut self, key: TopicKey, number: u64) {
        self.topic(key).waiting.remove(&number);
    }

    /// Ends a record's wait at its deadline. If it has not entered, its caller gets an error.
    pub(in crate::producer) fn expire(&mut self, key: TopicKey, number: Option<u64>, now: Instant) {
        let Some(number) = number.filter(|it| self.topic(key).waiting.contains_key(it)) else {
            self.leave_expired(key, now);
            self.topic(key).found = None;
            return self.join_line(key);
        };

        self.fail_if_late(key, now);
        // The caller's own deadline was short, which says nothing about the other records.
        if let Some(waiting) = self.topic(key).waiting.remove(&number) {
            waiting.fail(self.still_waiting(key, number));
        }
    }

    /// Returns the client if the record need not wait.
    fn ready_client(&self, key: TopicKey, record: &Record) -> Option<Arc<C>> {
        let (client, topic) = (self.client.as_ref()?, &self.topics[&key]);
        let has_turn = !self.is_shared()
            || (self.line.is_empty() && self.window.has_room())
            || topic.has_turn_for(record);

        let is_next =
            topic.found.is_some() && topic.waiting.is_empty() && !topic.is_held_back(client);
        (has_turn && is_next).then(|| Arc::clone(client))
    }

    /// Like [`State::enter`], for a record that has waited.
    pub(super) fn enter_waiting(
        &mut self,
        key: TopicKey,
        client: &Arc<C>,
        number: u64,
        waiting: Waiting,
        now: Instant,
    ) {
        let (record, slot, caller) = (&waiting.record, waiting.slot, waiting.caller);
        if let Err(Rejected { code, ticket }) = self.enter(key, client, record, slot, caller, now) {
            let waiting = Waiting {
                slot: ticket.slot,
                caller: ticket.caller,
                ..waiting
            };
            self.handle_rejection(key, client, number, waiting, code);
        }
    }

    /// Gives a record to the client.
    fn enter(
        &mut self,
        key: TopicKey,
        client: &Arc<C>,
        record: &Record,
        slot: Slot,
        caller: oneshot::Sender<Report>,
        now: Instant,
    ) -> Result<(), Rejected<C>> {
        let admission = self.take_turn(key, record, now);
        let topic = self.topic(key);
        let ticket = Ticket {
            topic: key,
            slot,
            caller,
            unreported: topic.groups.join(client),
            admission,
        };

        let sent = client.send(&topic.name, record, ticket);
        match (&sent, admission) {
            (Ok(()), _) => self.unreported += 1,
            (Err(_), Some(admission)) => self.close_turn(key, admission),
            (Err(_), None) => {}
        }
        sent
    }

    /// Adds a record to its partition's turn, or begins one. librdkafka batches such records.
    fn take_turn(&mut self, key: TopicKey, record: &Record, now: Instant) -> Option<Admission> {
        if !self.is_shared() {
            return None;
        }
        let topic = self.topics.get_mut(&key)?;
        let partition = record.likely_partition(topic.found?.partitions);

        let turn = topic.turns.entry(partition);
        let turn = turn.and_modify(|turn| self.window.join(*turn));
        let turn = *turn.or_insert_with(|| self.window.begin(1, now));
        Some(Admission {
            turn,
            partition,
            at: now,
        })
    }

    pub(super) fn close_turn(&mut self, key: TopicKey, admission: Admission) {
        self.window.finish(admission.turn);
        if let Some(topic) = self.topics.get_mut(&key)
            && topic.turns.get(&admission.partition) == Some(&admission.turn)
        {
            topic.turns.remove(&admission.partition);
        }
    }

    /// Fails a record that the client did not accept, unless a lookup or a new client may help.
    fn handle_rejection(
        &mut self,
        key: TopicKey,
        client: &C,
        number: u64,
        mut waiting: Waiting,
        code: Code,
    ) {
        let fatal = client.fatal();
        if fatal.is_some() {
            self.purge();
        }
        // A fatal error need not be caused by this record.
        let is_curable = fatal.is_some_and(|it| !errors::is_config(it));
        let code = fatal.filter(|it| errors::is_config(*it)).unwrap_or(code);

        let topic = self.topic(key);
        if errors::is_config(code) {
            topic.found = None;
        }
        if is_curable && !waiting.was_rejected {
            waiting.was_rejected = true;
            topic.waiting.insert(number, waiting);
        } else {
            waiting.fail(errors::failed(code, &topic.name, false));
        }
    }
}
