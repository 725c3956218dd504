//! One SQS queue: its messages, receipt handles, and FIFO deduplication state.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::answer::{ErrorCode, ServiceError, invalid_parameter};
use super::clock::Timestamp;
use super::limits::{DEDUPLICATION_WINDOW, VISIBILITY};
use super::message::{Receipt, StoredMessage, Visibility};
use super::queue_attributes::QueueAttributes;
use super::realism::{Counts, LARGE_BACKLOG, Realism, Treatment};
use super::record::Operation;
use super::tags::Tags;

#[derive(Debug)]
pub(crate) struct Queue {
    /// Distinguishes the queue from earlier and later queues with the same name.
    pub(crate) uid: u64,
    pub(crate) attributes: QueueAttributes,
    pub(crate) tags: Tags,
    pub(crate) is_fifo: bool,
    /// Whether deduplication ids are scoped to a message group. This is fixed when the queue is
    /// created.
    pub(crate) deduplicates_by_group: bool,
    pub(crate) created_at: Timestamp,
    pub(crate) modified_at: Timestamp,
    pub(crate) purged_at: Option<Timestamp>,
    pub(crate) sent: DeduplicationCache,
    pub(crate) realism: Realism,
    attempts: HashMap<String, Attempt>,
    /// The messages, by arrival number.
    messages: BTreeMap<u64, StoredMessage>,
    /// Arrival numbers by delivery position. A send and a receive both move a message to the end,
    /// so a returned message neither starves the backlog nor is starved by later sends.
    delivery_order: BTreeMap<u64, u64>,
    next_position: u64,
    /// Arrival numbers, ordered by the time at which their messages become visible.
    schedule: BTreeSet<(Timestamp, u64)>,
    /// Arrival numbers by message group. Only FIFO queues use this.
    groups: BTreeMap<String, BTreeSet<u64>>,
    /// The entries of `delivery_order` that are the oldest message of their group.
    group_heads: BTreeMap<u64, u64>,
    /// The earliest time at which a message can exceed the retention period.
    next_expiry: Timestamp,
}

/// The result of a receive that had an attempt id.
#[derive(Debug)]
struct Attempt {
    at: Timestamp,
    handles: Vec<ReceiptHandle>,
}

/// The content of a receipt handle: the queue's uid, the message's arrival number and the number of
/// the receive.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ReceiptHandle {
    pub(crate) queue: u64,
    pub(crate) arrival: u64,
    pub(crate) receive: u64,
}

impl ReceiptHandle {
    /// Encodes the handle with a digest, so that a truncated, altered or invented handle is
    /// rejected.
    pub(crate) fn encode(self, key: u64) -> String {
        let content = format!("{}-{}-{}", self.queue, self.arrival, self.receive);
        let digest = Sha256::digest(format!("{key}-{content}"));
        format!("{content}-{}", hex::encode(digest))
    }

    /// Decodes a handle. Returns `None` if this server did not issue it.
    pub(crate) fn decode(text: &str, key: u64) -> Option<Self> {
        let mut numbers = text.split('-').map(|number| number.parse().ok());
        let handle = Self {
            queue: numbers.next()??,
            arrival: numbers.next()??,
            receive: numbers.next()??,
        };
        (handle.encode(key) == text).then_some(handle)
    }
}

/// The deduplication ids of the last five minutes, each with the response to its first send.
/// Receives and deletes do not affect them.
#[derive(Debug, Default)]
pub(crate) struct DeduplicationCache {
    answers: HashMap<String, (String, Option<String>)>,
    by_age: VecDeque<(Timestamp, String)>,
}

impl DeduplicationCache {
    /// Returns the message id and sequence number of an earlier send with this key, if it is within
    /// the deduplication window.
    pub(crate) fn find(&mut self, key: &str, now: Timestamp) -> Option<(String, Option<String>)> {
        while let Some((at, oldest)) = self.by_age.front() {
            // The window starts at the accepted send. Setting the clock back extends it.
            if now.since(*at) < DEDUPLICATION_WINDOW {
                break;
            }
            self.answers.remove(oldest);
            self.by_age.pop_front();
        }
        self.answers.get(key).cloned()
    }

    pub(crate) fn remember(&mut self, key: String, message: &StoredMessage) {
        self.by_age.push_back((message.sent_at, key.clone()));
        let answer = (message.id.clone(), message.sequence_number.clone());
        self.answers.insert(key, answer);
    }
}

impl Queue {
    pub(crate) fn new(
        uid: u64,
        attributes: QueueAttributes,
        tags: Tags,
        realism: Realism,
        now: Timestamp,
    ) -> Self {
        Self {
            uid,
            is_fifo: attributes.is_fifo(),
            deduplicates_by_group: attributes.is("DeduplicationScope", "messageGroup"),
            attributes,
            tags,
            created_at: now,
            modified_at: now,
            purged_at: None,
            sent: DeduplicationCache::default(),
            realism,
            attempts: HashMap::new(),
            messages: BTreeMap::new(),
            delivery_order: BTreeMap::new(),
            next_position: 0,
            schedule: BTreeSet::new(),
            groups: BTreeMap::new(),
            group_heads: BTreeMap::new(),
            next_expiry: Timestamp::MAX,
        }
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = &StoredMessage> {
        self.messages.values()
    }

    pub(crate) fn message(&self, handle: ReceiptHandle) -> Option<&StoredMessage> {
        self.messages.get(&handle.arrival)
    }

    pub(crate) fn push(&mut self, message: StoredMessage) {
        let arrival = self.next_position;
        self.next_position += 1;
        self.delivery_order.insert(arrival, arrival);
        self.schedule.insert((message.visible_at, arrival));
        if self.is_fifo
            && let Some(group) = &message.group_id
        {
            let group = self.groups.entry(group.clone()).or_default();
            if group.is_empty() {
                self.group_heads.insert(arrival, arrival);
            }
            group.insert(arrival);
        }
        let expiry = message.retained_from.plus(self.retention());
        self.next_expiry = self.next_expiry.min(expiry);
        self.messages.insert(arrival, message);
    }

    fn remove(&mut self, arrival: u64) -> Option<StoredMessage> {
        let message = self.messages.remove(&arrival)?;
        self.delivery_order.remove(&message.position(arrival));
        self.schedule.remove(&(message.visible_at, arrival));
        if let Some(group) = &message.group_id
            && let Some(members) = self.groups.get_mut(group)
        {
            members.remove(&arrival);
            self.group_heads.remove(&message.position(arrival));
            if let Some(&oldest) = members.first()
                && let Some(head) = self.messages.get(&oldest)
            {
                self.group_heads.insert(head.position(oldest), oldest);
            } else {
                self.groups.remove(group);
            }
        }
        Some(message)
    }

    /// Removes all messages, deduplication ids and receive attempts.
    pub(crate) fn purge(&mut self, now: Timestamp) {
        self.messages.clear();
        self.delivery_order.clear();
        self.schedule.clear();
        self.groups.clear();
        self.group_heads.clear();
        self.attempts.clear();
        self.sent = DeduplicationCache::default();
        self.next_expiry = Timestamp::MAX;
        self.purged_at = Some(now);
    }

    /// Replaces the attributes. A changed delay affects existing messages only on a FIFO queue
    /// ("CreateQueue").
    pub(crate) fn set_attributes(&mut self, attributes: QueueAttributes, now: Timestamp) {
        let delay = attributes.seconds("DelaySeconds");
        let delay_changed = self.attributes.seconds("DelaySeconds") != delay;
        self.attributes = attributes;
        self.modified_at = now;
        self.next_expiry = Timestamp::default();
        if self.is_fifo && delay_changed {
            self.reschedule(|message| {
                let waits = message.receipt.is_none() && message.source_queue.is_none();
                waits.then(|| message.sent_at.plus(delay))
            });
        }
    }

    fn retention(&self) -> Duration {
        self.attributes.seconds("MessageRetentionPeriod")
    }

    /// Removes the messages that are older than the retention period.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        if now < self.next_expiry {
            return;
        }
        let retention = self.retention();
        let ends = self.messages.iter();
        let ends = ends.map(|(arrival, message)| (message.retained_from.plus(retention), *arrival));
        let (old, kept): (Vec<_>, Vec<_>) = ends.partition(|(end, _)| *end <= now);
        for (_, arrival) in old {
            self.remove(arrival);
        }
        let next = kept.into_iter().map(|(end, _)| end).min();
        self.next_expiry = next.unwrap_or(Timestamp::MAX);
    }

    fn hidden(&self, now: Timestamp) -> impl Iterator<Item = &(Timestamp, u64)> {
        self.schedule.range((Excluded((now, u64::MAX)), Unbounded))
    }

    /// Returns the time at which the next hidden message becomes visible.
    pub(crate) fn next_visible(&self, now: Timestamp) -> Timestamp {
        let next = self.hidden(now).next();
        next.map_or(Timestamp::MAX, |(at, _)| *at)
    }

    /// Prepares for a request in the realistic mode. Fails if the request exceeds the quota.
    pub(crate) fn admit(
        &mut self,
        operation: Operation,
        now: Timestamp,
    ) -> Result<(), ServiceError> {
        if self.realism.needs_counts(now) {
            let counts = self.counts(now);
            self.realism.set_counts(counts, now);
        }

        if self.attributes.is("FifoThroughputLimit", "perQueue") {
            self.realism.use_quota(operation, now)?;
        }
        Ok(())
    }

    pub(crate) fn counts(&self, now: Timestamp) -> Counts {
        let hidden = self.hidden(now).count();
        let in_flight = self.in_flight(now);
        Counts {
            visible: self.messages.len() - hidden,
            delayed: hidden - in_flight,
            in_flight,
        }
    }

    /// Returns how many of `wanted` messages a receive may take within the in-flight `limit`.
    pub(crate) fn room_in_flight(&self, wanted: usize, limit: usize, now: Timestamp) -> usize {
        // Counting is slow, and the limit is rarely near.
        if self.messages.len() < limit {
            return wanted;
        }
        wanted.min(limit.saturating_sub(self.in_flight(now)))
    }

    fn in_flight(&self, now: Timestamp) -> usize {
        let hidden = self.hidden(now);
        hidden
            .filter_map(|(_, arrival)| self.messages.get(arrival))
            .filter(|message| message.visibility(now) == Visibility::InFlight)
            .count()
    }

    /// Returns the arrival numbers of the deliverable messages, in delivery order.
    ///
    /// A FIFO queue orders its groups by the position of their oldest messages, and delivers each
    /// group up to its first hidden message.
    fn deliverable(&self, now: Timestamp) -> Box<dyn Iterator<Item = u64> + '_> {
        let is_visible = move |arrival: &u64| {
            let message = self.messages.get(arrival);
            message.is_some_and(|message| message.visible_at <= now)
        };
        if !self.is_fifo {
            return Box::new(self.delivery_order.values().copied().filter(is_visible));
        }
        let groups = self.group_heads.values().filter_map(move |head| {
            let group = self.messages.get(head)?.group_id.as_ref()?;
            self.groups.get(group)
        });
        Box::new(groups.flat_map(move |members| members.iter().copied().take_while(is_visible)))
    }

    /// Receives up to `maximum` messages and hides them. Messages that were already received
    /// `max_receives` times are removed and returned separately.
    pub(crate) fn receive(
        &mut self,
        receive: u64,
        maximum: usize,
        max_receives: Option<u64>,
        treatment: Treatment,
        now: Timestamp,
        visibility: Duration,
    ) -> (Vec<ReceiptHandle>, Vec<StoredMessage>) {
        let visible = self.schedule.range(..=(now, u64::MAX));
        if visible.clone().next().is_none() {
            return (Vec::new(), Vec::new());
        }

        let is_sampled = treatment == Treatment::Realistic && !self.is_fifo;
        let mut maximum = maximum;
        let mut shuffled = Vec::new();
        if is_sampled {
            let backlog = visible.take(LARGE_BACKLOG).count();
            maximum = self.realism.response_size(maximum, backlog);
            // Only the front of the queue is shuffled, so that no message starves.
            shuffled.extend(self.deliverable(now).take(backlog.min(2 * maximum + 1)));
            self.realism.shuffle(&mut shuffled);
        }

        let rest = self.deliverable(now).skip(shuffled.len());
        let (mut received, mut exhausted) = (Vec::new(), Vec::new());
        for arrival in shuffled.into_iter().chain(rest) {
            if received.len() == maximum {
                break;
            }
            let receives = self.messages.get(&arrival).map_or(0, |m| m.receive_count);
            if max_receives.is_some_and(|max| u64::from(receives) >= max) {
                exhausted.push(arrival);
            } else {
                received.push(arrival);
            }
        }

        let exhausted = exhausted.into_iter();
        let exhausted = exhausted
            .filter_map(|arrival| self.remove(arrival))
            .collect();

        let received = received.into_iter().map(|arrival| {
            if is_sampled && self.realism.draws_duplicate() {
                self.duplicate(arrival);
            }
            if let Some(message) = self.messages.get_mut(&arrival) {
                let position = self.next_position;
                self.next_position += 1;
                self.delivery_order.remove(&message.position(arrival));
                self.delivery_order.insert(position, arrival);
                if self
                    .group_heads
                    .remove(&message.position(arrival))
                    .is_some()
                {
                    self.group_heads.insert(position, arrival);
                }
                message.receive_count = message.receive_count.saturating_add(1);
                message.first_received_at.get_or_insert(now);
                message.receipt = Some(Receipt {
                    number: receive,
                    position,
                    received_at: now,
                    changed: false,
                });
            }
            self.set_visible_at(arrival, now.plus(visibility));
            ReceiptHandle {
                queue: self.uid,
                arrival,
                receive,
            }
        });
        (received.collect(), exhausted)
    }

    /// Stores a copy of a message, which is received and deleted independently.
    fn duplicate(&mut self, arrival: u64) {
        if let Some(mut copy) = self.messages.get(&arrival).cloned() {
            copy.receipt = None;
            self.push(copy);
        }
    }

    /// Stores the result of a receive that had an attempt id.
    pub(crate) fn remember_attempt(
        &mut self,
        id: &str,
        handles: Vec<ReceiptHandle>,
        at: Timestamp,
    ) {
        let attempt = Attempt { at, handles };
        self.attempts.insert(id.to_owned(), attempt);
    }

    /// Repeats a receive: returns the same handles, and restarts the messages' visibility timeouts.
    pub(crate) fn repeat_attempt(
        &mut self,
        id: &str,
        now: Timestamp,
        visibility: Duration,
    ) -> Result<Option<Vec<ReceiptHandle>>, ServiceError> {
        let attempts = &mut self.attempts;
        attempts.retain(|_, attempt| now.since(attempt.at) < DEDUPLICATION_WINDOW);
        let Some(handles) = attempts.get(id).map(|attempt| attempt.handles.clone()) else {
            return Ok(None);
        };

        let is_untouched = |handle: &ReceiptHandle| {
            let receipt = self.message(*handle).and_then(|message| message.receipt);
            receipt.is_some_and(|receipt| receipt.number == handle.receive && !receipt.changed)
        };
        if !handles.iter().all(is_untouched) {
            return Err(invalid_parameter(
                "a message of this receive attempt was changed or deleted since",
            ));
        }

        for handle in &handles {
            self.set_visible_at(handle.arrival, now.plus(visibility));
        }
        Ok(Some(handles))
    }

    /// Removes the message that a handle refers to ("DeleteMessage").
    ///
    /// On a standard queue, a handle remains valid after its visibility timeout. Once the message
    /// has been received again, a delete with the old handle succeeds but leaves the message. A
    /// FIFO queue rejects the handle in both cases.
    pub(crate) fn delete(
        &mut self,
        handle: ReceiptHandle,
        now: Timestamp,
    ) -> Result<(), ServiceError> {
        self.check_expiry(handle, now)?;
        if self.is_newest(handle) {
            self.remove(handle.arrival);
        }
        Ok(())
    }

    /// Restarts a message's visibility timeout with a new duration ("ChangeMessageVisibility").
    ///
    /// A standard queue also accepts the handle of an earlier receive.
    pub(crate) fn change_visibility(
        &mut self,
        handle: ReceiptHandle,
        visibility: Duration,
        now: Timestamp,
    ) -> Result<(), ServiceError> {
        self.check_expiry(handle, now)?;
        let message = self.messages.get_mut(&handle.arrival);
        let receipt = message.and_then(|message| message.receipt.as_mut());
        let receipt = receipt.ok_or_else(|| {
            invalid_parameter(
                "the message does not exist or is not available for visibility timeout change",
            )
        })?;

        let limit = Duration::from_secs(*VISIBILITY.end());
        if now.since(receipt.received_at).saturating_add(visibility) > limit {
            return Err(invalid_parameter(format!(
                "the total visibility timeout is beyond the limit of {} seconds from the receive on",
                VISIBILITY.end()
            )));
        }

        receipt.changed = true;
        self.set_visible_at(handle.arrival, now.plus(visibility));
        Ok(())
    }

    /// Returns whether a handle is from the latest receive of its message.
    fn is_newest(&self, handle: ReceiptHandle) -> bool {
        let receipt = self.message(handle).and_then(|message| message.receipt);
        receipt.is_some_and(|receipt| receipt.number == handle.receive)
    }

    /// On a FIFO queue, a handle expires with its visibility timeout.
    fn check_expiry(&self, handle: ReceiptHandle, now: Timestamp) -> Result<(), ServiceError> {
        if self.is_fifo
            && let Some(message) = self.message(handle)
            && (message.visible_at <= now || !self.is_newest(handle))
        {
            return Err(invalid_parameter("the receipt handle has expired"));
        }
        Ok(())
    }

    /// Ends the visibility timeout of every message that is in flight.
    pub(crate) fn end_holds(&mut self, now: Timestamp) {
        self.reschedule(|message| (message.visibility(now) == Visibility::InFlight).then_some(now));
    }

    /// Reschedules each message for which `visible_at` returns a time.
    fn reschedule(&mut self, visible_at: impl Fn(&StoredMessage) -> Option<Timestamp>) {
        let changes = self.messages.iter();
        let changes: Vec<_> = changes
            .filter_map(|(arrival, message)| Some((*arrival, visible_at(message)?)))
            .collect();
        for (arrival, visible_at) in changes {
            self.set_visible_at(arrival, visible_at);
        }
    }

    fn set_visible_at(&mut self, arrival: u64, visible_at: Timestamp) {
        if let Some(message) = self.messages.get_mut(&arrival) {
            self.schedule.remove(&(message.visible_at, arrival));
            message.visible_at = visible_at;
            self.schedule.insert((visible_at, arrival));
        }
    }
}

pub(crate) fn bad_handle() -> ServiceError {
    ServiceError::new(
        ErrorCode::ReceiptHandleIsInvalid,
        "the receipt handle is not valid for this queue",
    )
}
