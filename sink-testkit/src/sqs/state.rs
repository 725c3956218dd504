//! All queues of a server.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use super::answer::{ErrorCode, ServiceError, invalid_parameter, queue_does_not_exist};
use super::clock::Timestamp;
use super::limits::{COOL_DOWN, FIFO_SUFFIX};
use super::message::StoredMessage;
use super::queue::{Queue, ReceiptHandle, bad_handle};
use super::queue_attributes::QueueAttributes;
use super::queue_url::Site;
use super::realism::{Realism, Treatment};
use super::tags::Tags;

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) site: Site,
    pub(crate) queues: BTreeMap<String, Queue>,
    /// The maximum number of in-flight messages per queue.
    pub(crate) in_flight_limit: usize,
    /// The maximum total size of the messages in a batch, in bytes.
    pub(crate) batch_limit: usize,
    deleted: HashMap<String, Timestamp>,
    handle_key: u64,
    last_number: u64,
    /// Seeds the realistic mode of each queue.
    random: fastrand::Rng,
}

impl State {
    pub(crate) fn new(site: Site, in_flight_limit: usize, batch_limit: usize, seed: u64) -> Self {
        Self {
            site,
            queues: BTreeMap::new(),
            in_flight_limit,
            batch_limit,
            deleted: HashMap::new(),
            handle_key: fastrand::u64(..),
            last_number: 0,
            random: fastrand::Rng::with_seed(seed),
        }
    }

    /// Returns an existing queue, after removing its expired messages.
    pub(crate) fn queue(&mut self, name: &str, now: Timestamp) -> Result<&mut Queue, ServiceError> {
        let queue = self.queues.get_mut(name).ok_or_else(queue_does_not_exist)?;
        queue.expire(now);
        Ok(queue)
    }

    pub(crate) fn insert_queue(
        &mut self,
        name: &str,
        attributes: QueueAttributes,
        tags: Tags,
        now: Timestamp,
    ) {
        let realism = Realism::new(self.random.fork());
        let queue = Queue::new(self.next_number(), attributes, tags, realism, now);
        self.queues.insert(name.to_owned(), queue);
    }

    pub(crate) fn remove_queue(&mut self, name: &str, now: Timestamp) {
        self.queues.remove(name);
        self.deleted.retain(|_, at| now.since(*at) < COOL_DOWN);
        self.deleted.insert(name.to_owned(), now);
    }

    pub(crate) fn was_deleted_recently(&self, name: &str, now: Timestamp) -> bool {
        let deleted_at = self.deleted.get(name);
        deleted_at.is_some_and(|at| now.since(*at) < COOL_DOWN)
    }

    /// Returns a number that increases with every call.
    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Sequence numbers have 20 digits and grow with gaps.
    pub(crate) fn next_sequence_number(&mut self) -> String {
        (10_000_000_000_000_000_000 + 256 * self.next_number()).to_string()
    }

    /// Decodes a receipt handle, and checks that this queue issued it.
    pub(crate) fn handle(&self, queue: &str, text: &str) -> Result<ReceiptHandle, ServiceError> {
        let queue = self.queues.get(queue).ok_or_else(queue_does_not_exist)?;
        ReceiptHandle::decode(text, self.handle_key)
            .filter(|handle| handle.queue == queue.uid)
            .ok_or_else(bad_handle)
    }

    /// Returns the body of the message that a handle refers to, if the message is still stored.
    pub(crate) fn message_body(&self, queue: &str, handle: &str) -> Option<String> {
        let handle = self.handle(queue, handle).ok()?;
        let message = self.queues.get(queue)?.message(handle)?;
        Some(message.body.clone())
    }

    /// Checks a redrive policy against the queue that it names.
    pub(crate) fn check_redrive(
        &self,
        name: &str,
        attributes: &QueueAttributes,
    ) -> Result<(), ServiceError> {
        let Some(policy) = attributes.redrive() else {
            return Ok(());
        };

        let rejected = |problem| Err(invalid_parameter(format!("RedrivePolicy: {problem}")));
        let Some(target) = self.site.name_in_arn(&policy.target_arn) else {
            return rejected("the target is no queue of this region and account");
        };
        if target.ends_with(FIFO_SUFFIX) != name.ends_with(FIFO_SUFFIX) {
            return rejected("the target must be of the same type as the queue");
        }
        let is_source = |arn: &str| self.site.name_in_arn(arn) == Some(name);
        match self.queues.get(target) {
            _ if target == name => Ok(()),
            None => rejected("the target does not exist"),
            Some(target) if target.attributes.allows_source(is_source) => Ok(()),
            Some(_) => rejected("the target does not allow this queue"),
        }
    }

    /// Receives messages with their handles, and moves those that were received too often to the
    /// dead-letter queue. Fails with `OverLimit` if too many messages are in flight.
    pub(crate) fn receive(
        &mut self,
        name: &str,
        maximum: usize,
        visibility: Duration,
        attempt_id: Option<&str>,
        treatment: Treatment,
        now: Timestamp,
    ) -> Result<Vec<(String, StoredMessage)>, ServiceError> {
        let number = self.next_number();
        let (key, limit) = (self.handle_key, self.in_flight_limit);
        // If the dead-letter queue was deleted, messages stay in this queue.
        let policy = self.queue(name, now)?.attributes.redrive();
        let policy = policy.and_then(|policy| {
            let target = self.site.name_in_arn(&policy.target_arn)?;
            let exists = self.queues.contains_key(target);
            exists.then(|| (target.to_owned(), policy.max_receive_count))
        });
        let max_receives = policy.as_ref().map(|(_, count)| *count);

        let queue = self.queue(name, now)?;
        let repeated = match attempt_id {
            Some(id) => queue.repeat_attempt(id, now, visibility)?,
            None => None,
        };
        let (handles, exhausted) = match repeated {
            Some(handles) => (handles, Vec::new()),
            None => {
                let maximum = queue.room_in_flight(maximum, limit, now);
                if maximum == 0 {
                    return Err(ServiceError::new(
                        ErrorCode::OverLimit,
                        "the queue has too many messages in flight",
                    ));
                }
                let received =
                    queue.receive(number, maximum, max_receives, treatment, now, visibility);
                if let Some(id) = attempt_id
                    && !received.0.is_empty()
                {
                    queue.remember_attempt(id, received.0.clone(), now);
                }
                received
            }
        };

        let messages = handles.into_iter().filter_map(|handle| {
            let message = queue.message(handle)?.clone();
            Some((handle.encode(key), message))
        });
        let messages = messages.collect();

        let is_fifo = queue.is_fifo;
        for mut message in exhausted {
            message.visible_at = now;
            message.receipt = None;
            message.source_queue = Some(name.to_owned());
            // On a standard queue, the retention period still counts from the original send.
            if is_fifo {
                message.sequence_number = Some(self.next_sequence_number());
                message.sent_at = now;
                message.retained_from = now;
                if treatment == Treatment::Realistic {
                    message.deduplication_id = Some(message.id.clone());
                }
            }
            if let Some((target, _)) = &policy {
                self.queue(target, now)?.push(message);
            }
        }
        Ok(messages)
    }
}

/// A random id in the form of a version 4 UUID.
pub(crate) fn random_id() -> String {
    let random = fastrand::u128(..).to_be_bytes();
    let id = uuid::Builder::from_random_bytes(random).into_uuid();
    id.to_string()
}
