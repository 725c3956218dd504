//! The in-memory broker of the reference plugin. It holds the queues that sinks send to and sources
//! consume from, and injects faults into their requests.

mod channel;
mod queue;
mod requests;
mod state;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dispatch_api::consume::AttemptLimit;
use dispatch_api::message::Redelivery;
use dispatch_api::plugin::HostServices;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

pub(super) use self::channel::{Channel, ChannelEnd, Tag};
use self::queue::{Message, Queue};
use self::state::State;
use super::wire::{Entry, Request, Results, StoredEntry};
use crate::conformance::{Script, StoredMessage};

/// The log target to which a client library of this broker would log its requests.
pub(super) const WIRE_LOG: &str = "reference_wire";

/// The maximum size of a message, and of a request, in bytes.
pub(super) const MAX_BYTES: usize = 16_384;
/// The maximum number of messages in a request.
pub(super) const MAX_ENTRIES: usize = 10;
/// The maximum number of attributes on a message.
pub(super) const MAX_ATTRIBUTES: usize = 10;
/// The period during which the broker deduplicates a message.
pub(super) const DEDUP_WINDOW: Duration = Duration::from_secs(300);
/// The maximum duration of a lease or a delay.
pub(super) const MAX_LEASE: Duration = Duration::from_secs(12 * 3_600);

/// The host name of the broker.
pub(super) const HOST: &str = "memory.internal";
/// A host name that does not resolve.
pub(super) const NAMELESS: &str = "nobody.invalid";
/// A host that refuses connections.
pub(super) const CLOSED: &str = "closed.internal";
/// A host that accepts requests and never responds.
pub(super) const SILENT: &str = "silent.internal";

/// The key ids that the broker knows, with their secrets.
pub(super) const KEYS: [(&str, &str); 8] = [
    ("key-harbor", "harbor-s3cret-7f2c9d41aa"),
    ("key-depot", "depot-s3cret-b60e88d2c1"),
    ("key-stranger", "stranger-s3cret-19ce34f07b"),
    ("key-quay-1", "quay-s3cret-58a1f0b3c7"),
    ("key-quay-2", "quay-s3cret-e90d4c12ab"),
    ("key-quay-3", "quay-s3cret-07b6d83f5e"),
    ("key-quay-4", "quay-s3cret-c1e7952ad8"),
    ("key-quay-5", "quay-s3cret-3f80b46e91"),
];
/// The index in [`KEYS`] of the key that has no permissions.
pub(super) const STRANGER: usize = 2;
/// The index in [`KEYS`] of the vault's first key. Each rotation advances to the next key.
const FIRST_OF_VAULT: usize = 3;

/// The ordering behaviour of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueKind {
    /// The queue does not preserve order.
    Plain,
    /// The queue preserves the order of messages with the same key, and deduplicates messages.
    Ordered,
    /// The queue preserves order, and its messages stay leased until a subscription opens. A new
    /// subscription starts at the first unacknowledged message.
    Log,
}

/// The characters that a queue accepts in attribute values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Alphabet {
    /// Every character.
    Any,
    /// Every character except control characters.
    Text,
    /// ASCII characters except control characters. As at SQS, a body must also be text.
    Ascii,
}

impl Alphabet {
    pub(super) fn takes(self, value: &[u8]) -> bool {
        let text = std::str::from_utf8(value).ok();
        let is_text = text.is_some_and(|text| !text.chars().any(char::is_control));
        match self {
            Self::Any => true,
            Self::Text => is_text,
            Self::Ascii => is_text && value.is_ascii(),
        }
    }

    pub(super) fn takes_body(self, body: &[u8]) -> bool {
        self != Self::Ascii || (!body.is_empty() && std::str::from_utf8(body).is_ok())
    }
}

/// An in-memory broker that runs on Tokio's clock. Like a real service, it validates keys and
/// proofs, sizes, counts, entry ids and attributes.
#[derive(Debug)]
pub(super) struct Broker {
    state: Mutex<State>,
    pub(super) script: Script,
    /// Whether the next request will fail because its connection was closed.
    has_stale_connection: AtomicBool,
}

impl Broker {
    /// Creates a broker without queues.
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::new(State {
                queues: BTreeMap::new(),
                begun: Instant::now(),
                begun_at: HostServices::new().now(),
                advanced: Duration::ZERO,
                stored: 0,
                created: 0,
                restarts: 0,
                in_vault: FIRST_OF_VAULT,
                is_vault_empty: false,
            }),
            script: Script::default(),
            has_stale_connection: AtomicBool::new(false),
        }
    }

    /// Locks the state, and dead-letters the messages that have used up their deliveries.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.redrive();
        state
    }

    /// Creates an empty queue that accepts messages of at most `max_bytes`.
    pub(super) fn create(&self, name: &str, kind: QueueKind, alphabet: Alphabet, max_bytes: usize) {
        let mut state = self.state();
        state.created += 1;
        let queue = Queue {
            id: state.created,
            kind,
            alphabet,
            max_bytes,
            is_full: false,
            redrive: None,
            groups: BTreeSet::new(),
            messages: Vec::new(),
            repeats: HashMap::new(),
        };
        state.queues.insert(name.to_owned(), queue);
    }

    /// Deletes a queue with its messages.
    pub(super) fn delete(&self, name: &str) {
        self.state().queues.remove(name);
    }

    /// Makes a queue reject every message, or accept messages again.
    pub(super) fn set_full(&self, name: &str, is_full: bool) {
        if let Some(queue) = self.state().queues.get_mut(name) {
            queue.is_full = is_full;
        }
    }

    /// Returns the names of all queues.
    pub(super) fn queues(&self) -> Vec<String> {
        self.state().queues.keys().cloned().collect()
    }

    /// Returns all messages in a queue, including the consumed ones.
    pub(super) fn stored(&self, name: &str) -> Vec<StoredMessage> {
        let state = self.state();
        let messages = state.queues.get(name).map(|queue| queue.messages.iter());
        let messages = messages.into_iter().flatten();
        messages.map(|message| message.stored.clone()).collect()
    }

    /// Returns the messages that the consumer group has not consumed.
    pub(super) fn unconsumed(&self, queue: &str, group: &str) -> Vec<StoredMessage> {
        let state = self.state();
        let messages = state.queues.get(queue).map(|queue| queue.messages.iter());
        let left = messages.into_iter().flatten();
        let left = left.filter(|message| message.is_left(group));
        left.map(|message| message.stored.clone()).collect()
    }

    /// Checks and stores one message in an existing queue, without credentials or faults. Returns
    /// the error's code if the queue rejects it.
    pub(super) fn send(&self, queue: &str, message: StoredMessage) -> Result<StoredEntry, String> {
        let id = String::new();
        let request = Request {
            destination: queue.to_owned(),
            entries: vec![Entry { id, message }],
            ..Request::default()
        };
        let Results { mut stored, failed } = self.state().store(&request, None);
        let code = || failed.into_iter().map(|entry| entry.code).collect();
        stored.pop().ok_or_else(code)
    }

    /// Stores a message without validating it. Returns `false` if the queue does not exist.
    pub(super) fn put(
        &self,
        queue: &str,
        message: StoredMessage,
        copy: Option<Redelivery>,
    ) -> bool {
        self.state().put(queue, message, copy)
    }

    /// Discards all but the newest `keep` messages of a queue.
    pub(super) fn trim(&self, queue: &str, keep: usize) {
        if let Some(queue) = self.state().queues.get_mut(queue) {
            let excess = queue.messages.len().saturating_sub(keep);
            queue.messages.drain(..excess);
        }
    }

    /// Advances the clock that the deduplication window uses.
    pub(super) fn advance(&self, by: Duration) {
        self.state().advanced += by;
    }

    /// Closes all connections, so that the next request fails. Messages are preserved, but a plain
    /// queue forgets its leases.
    pub(super) fn restart(&self) {
        self.has_stale_connection.store(true, Ordering::SeqCst);
        let mut state = self.state();
        state.restarts += 1;

        let queues = state.queues.values_mut();
        let plain = queues.filter(|queue| queue.kind == QueueKind::Plain);
        let messages = plain.flat_map(|queue| &mut queue.messages);
        let turns = messages.flat_map(|message| message.turns.values_mut());
        for turn in turns.filter(|turn| turn.is_leased) {
            turn.ready_at = turn.ready_at.min(Instant::now());
        }
    }

    /// Returns the vault's current key id and secret, or `None` if the vault is empty.
    pub(super) fn vault(&self) -> Option<(&'static str, &'static str)> {
        let state = self.state();
        (!state.is_vault_empty).then(|| KEYS[state.in_vault])
    }

    /// Empties the vault.
    pub(super) fn empty_vault(&self) {
        self.state().is_vault_empty = true;
    }

    /// Puts the next key into the vault, expires the previous key, and returns the new key's id.
    pub(super) fn rotate(&self) -> &'static str {
        let mut state = self.state();
        state.in_vault += 1;
        state.is_vault_empty = false;
        let (key_id, _) = KEYS[state.in_vault];
        key_id
    }

    /// Returns whether the consumer group has ever subscribed to the queue.
    pub(super) fn has_group(&self, queue: &str, group: &str) -> bool {
        let state = self.state();
        let queue = state.queues.get(queue);
        queue.is_some_and(|queue| queue.groups.contains(group))
    }

    /// Returns the number of deliveries after which the queue dead-letters a message. An earlier
    /// subscription may have set it.
    pub(super) fn attempt_limit(&self, queue: &str) -> AttemptLimit {
        let state = self.state();
        let redrive = state.queues.get(queue).and_then(|it| it.redrive.as_ref());
        redrive.map_or(AttemptLimit::Unlimited, |(cap, _)| AttemptLimit::Max(*cap))
    }

    /// Marks all current messages as consumed by the consumer group.
    pub(super) fn skip_to_end(&self, queue: &str, group: &str) {
        if let Some(queue) = self.state().queues.get_mut(queue) {
            for message in &mut queue.messages {
                message.turn(group).is_consumed = true;
            }
        }
    }

    /// Starts a subscription for a consumer group. Returns `false` if the queue does not exist.
    pub(super) fn open(&self, queue: &str, group: &str, redrive: Option<(u32, String)>) -> bool {
        let mut state = self.state();
        let Some(queue) = state.queues.get_mut(queue) else {
            return false;
        };
        queue.redrive = redrive.or(queue.redrive.take());
        queue.groups.insert(group.to_owned());
        if queue.kind == QueueKind::Log {
            let messages = queue.messages.iter_mut();
            // Acknowledgements after the first unacknowledged message are not committed.
            for message in messages.skip_while(|message| !message.is_left(group)) {
                let turn = message.turn(group);
                turn.is_consumed = false;
                turn.is_leased = false;
                turn.ready_at = Instant::now();
            }
        }
        true
    }

    /// Returns the number of messages that the group has not consumed, and the number of those that
    /// are leased.
    pub(super) fn left(&self, queue: &str, group: &str) -> (usize, usize) {
        let state = self.state();
        let messages = state.queues.get(queue).map(|queue| queue.messages.iter());
        let messages = messages.into_iter().flatten();
        let left: Vec<&Message> = messages.filter(|message| message.is_left(group)).collect();
        let is_leased = |message: &&&Message| {
            let turn = message.turns.get(group);
            turn.is_some_and(|turn| turn.is_leased && turn.ready_at > Instant::now())
        };
        (left.len(), left.iter().filter(is_leased).count())
    }

    /// Expires every lease in a queue.
    pub(super) fn expire(&self, queue: &str) {
        if let Some(queue) = self.state().queues.get_mut(queue) {
            let turns = queue.messages.iter_mut();
            for turn in turns.flat_map(|message| message.turns.values_mut()) {
                turn.ready_at = turn.ready_at.min(Instant::now());
            }
        }
    }
}

/// Returns whether an ordered queue accepts `key` as an ordering key.
pub(super) fn is_key(key: &str) -> bool {
    (1..=128).contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Computes the value that proves to the broker that the client knows the secret.
pub(super) fn proof((key_id, secret): (&str, &str)) -> String {
    hex::encode(Sha256::digest(format!("{key_id}:{secret}")))
}
