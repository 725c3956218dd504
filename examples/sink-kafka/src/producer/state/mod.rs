//! Decides when a topic is looked up, and when its records enter the producer.
//!
//! A record enters at once if its topic has been found and the [`Window`] has room. Otherwise it
//! waits outside, where it can still fail as not stored, and its topic joins the line. When a topic
//! reaches the front, the records of several partitions enter together.
//!
//! The state does no I/O and reads no clock, so that a simulation can drive it.

mod drain;
mod entry;
mod line;
mod lookups;
mod reports;
mod topic;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::SinkError;
use tokio::time::Instant;

pub(super) use self::line::Next;
pub(super) use self::lookups::Lookup;
use self::topic::Topic;
use super::client::{Leftovers, ProducerClient};
use super::topic_key::TopicKey;
use super::wear::Wear;
use super::window::Window;
use crate::client::HandshakeErrors;

pub(super) struct State<C> {
    timeout: Duration,
    handshake_errors: HandshakeErrors,
    /// Created on first use, and again after it has been replaced.
    client: Option<Arc<C>>,
    wear: Wear,
    window: Window,
    topics: BTreeMap<TopicKey, Topic<C>>,
    /// The topics that need a turn, by rank.
    line: BTreeMap<u64, TopicKey>,
    /// The topics that wait for their records in another producer.
    held: BTreeSet<TopicKey>,
    /// The number of records in the current client and in replaced ones.
    unreported: usize,
    /// The source of keys, ranks and the numbers of records, which thereby have one order.
    last_number: u64,
    /// The value of `last_number` when the brokers last responded.
    responded_after: u64,
    needs_task: bool,
}

impl<C: ProducerClient> State<C> {
    pub(super) fn new(
        timeout: Duration,
        linger: Duration,
        handshake_errors: HandshakeErrors,
        now: Instant,
    ) -> Self {
        Self {
            timeout,
            handshake_errors,
            client: None,
            wear: Wear::default(),
            window: Window::new(timeout, linger, now),
            topics: BTreeMap::new(),
            line: BTreeMap::new(),
            held: BTreeSet::new(),
            unreported: 0,
            last_number: 0,
            responded_after: 0,
            needs_task: false,
        }
    }

    pub(super) fn topics(&self) -> usize {
        self.topics.len()
    }

    pub(super) fn add_topic(&mut self, name: &str, leftovers: Arc<Leftovers<C>>) -> TopicKey {
        let key = TopicKey(self.next_number());
        self.topics.insert(key, Topic::new(name, leftovers));
        key
    }

    pub(super) fn remove_topic(&mut self, key: TopicKey) {
        self.topics.remove(&key);
        self.wear.forget_timeouts(key);
        self.needs_task |= !self.line.is_empty() && self.has_room();
        self.replace_worn_client();
    }

    /// Returns whether the task has been given work since the last call.
    pub(super) fn take_needs_task(&mut self) -> bool {
        take(&mut self.needs_task)
    }

    pub(super) fn hurry(&self) {
        if let Some(client) = &self.client {
            client.hurry();
        }
    }

    /// Fails all records in the client, which cannot be used afterwards.
    pub(super) fn purge(&mut self) {
        if let Some(client) = &self.client {
            client.purge();
        }
        self.replace_client();
    }

    /// Gives up the client. It stays open until it has reported its records.
    pub(super) fn replace_client(&mut self) {
        self.client = None;
        self.wear.reset();
        self.window.reset();

        for key in Vec::from_iter(self.topics.keys().copied()) {
            self.topic(key).leave_client();
            self.join_line(key);
        }
    }

    /// Fails everything that waits, because there is no client.
    pub(super) fn fail_all(&mut self, error: &SinkError) {
        for topic in self.topics.values_mut() {
            topic.fail_waiting(error);
            for check in take(&mut topic.checks) {
                let _ = check.send(Err(error.clone()));
            }
        }
        self.line.clear();
    }

    pub(super) fn finish_opening(&mut self, opened: Result<C, SinkError>) {
        match opened {
            Ok(client) => self.client = Some(Arc::new(client)),
            Err(error) => self.fail_all(&error),
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn topic(&mut self, key: TopicKey) -> &mut Topic<C> {
        let topic = self.topics.get_mut(&key);
        topic.expect("a topic exists while a sink uses it")
    }

    /// A topic that has the producer to itself has no neighbors to protect, and needs no window.
    fn is_shared(&self) -> bool {
        self.topics.len() > 1
    }

    fn has_room(&self) -> bool {
        !self.is_shared() || self.window.has_room()
    }

    pub(super) fn client(&self) -> Option<Arc<C>> {
        self.client.clone()
    }

    fn is_current(&self, client: &Arc<C>) -> bool {
        let current = self.client.as_ref();
        current.is_some_and(|current| Arc::ptr_eq(current, client))
    }

    fn replace_worn_client(&mut self) {
        if self.wear.is_worn(self.topics.len()) {
            self.replace_client();
        }
    }
}
