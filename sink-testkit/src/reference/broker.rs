//! The in-memory broker of the reference plugin. It holds the queues that sinks send to and sources
//! consume from, and injects faults into their requests.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use dispatch_api::message::Redelivery;
use dispatch_api::plugin::HostServices;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use super::wire::{
    Entry, FailedEntry, Handed, Handle, Refusal, Replied, Reply, Request, Results, StoredEntry,
    Wire, attributes_digest, body_digest, size_of,
};
use crate::conformance::{
    EntryFault, Fault, Operation, ProxyRequest, Script, SeenRequest, StoredMessage,
};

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
/// The interval at which a waiting receive polls for messages.
const LOOK: Duration = Duration::from_millis(20);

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
    /// ASCII characters except control characters.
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

#[derive(Debug)]
struct State {
    queues: BTreeMap<String, Queue>,
    begun: Instant,
    /// The wall time at `begun`.
    begun_at: SystemTime,
    advanced: Duration,
    stored: u64,
    /// The index of the vault's current key. The keys that the vault held earlier have expired.
    in_vault: usize,
    is_vault_empty: bool,
}

#[derive(Debug)]
struct Queue {
    kind: QueueKind,
    alphabet: Alphabet,
    max_bytes: usize,
    is_full: bool,
    /// The maximum number of deliveries of a message, and the name of the dead-letter queue.
    redrive: Option<(u32, String)>,
    /// The consumer groups that have subscribed.
    groups: BTreeSet<String>,
    messages: Vec<Message>,
    repeats: HashMap<String, (Duration, StoredEntry)>,
}

#[derive(Debug)]
struct Message {
    number: u64,
    sent_at: SystemTime,
    /// The time at which the message's delay ends.
    visible_at: Instant,
    stored: StoredMessage,
    /// The redelivery details, if this message is a copy that was published as a retry.
    copy: Option<Redelivery>,
    /// The message's delivery state in each consumer group that has seen it.
    turns: BTreeMap<String, Turn>,
}

#[derive(Debug)]
struct Turn {
    receives: u32,
    is_leased: bool,
    is_consumed: bool,
    /// The time at which the lease or the delay ends.
    ready_at: Instant,
}

impl Message {
    fn turn(&mut self, group: &str) -> &mut Turn {
        let (turns, ready_at) = (&mut self.turns, self.visible_at);
        turns.entry(group.to_owned()).or_insert_with(|| Turn {
            receives: 0,
            is_leased: false,
            is_consumed: false,
            ready_at,
        })
    }

    /// Returns whether the consumer group has yet to consume this message.
    fn is_left(&self, group: &str) -> bool {
        let only_for = self.copy.as_ref().and_then(|copy| copy.group.as_deref());
        let turn = self.turns.get(group);
        only_for.is_none_or(|only_for| only_for == group)
            && turn.is_none_or(|turn| !turn.is_consumed)
    }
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
        let queue = Queue {
            kind,
            alphabet,
            max_bytes,
            is_full: false,
            redrive: None,
            groups: BTreeSet::new(),
            messages: Vec::new(),
            repeats: HashMap::new(),
        };
        self.state().queues.insert(name.to_owned(), queue);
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

    /// Closes all connections, so that the next request fails. Messages and leases are preserved.
    pub(super) fn restart(&self) {
        self.has_stale_connection.store(true, Ordering::SeqCst);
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

    /// Executes a request, except for the entries that `fault` rejects.
    async fn carry_out(&self, request: &Request, fault: Option<&Fault>) -> Replied {
        let begun = Instant::now();
        loop {
            {
                let mut state = self.state();
                state.check(request).map_err(Refusal::new)?;
                match request.operation {
                    Operation::Send => return Ok(Reply::Results(state.store(request, fault))),
                    Operation::Receive => {
                        let messages = state.queue(request).receive(request);
                        if !messages.is_empty() || begun.elapsed() >= request.wait {
                            return Ok(Reply::Messages(messages));
                        }
                    }
                    _ => return Ok(Reply::Answers(state.queue(request).change(request, fault))),
                }
            }
            sleep(LOOK.min(request.wait)).await;
        }
    }

    /// Describes a request for the suite's fault script.
    fn seen(&self, request: &Request) -> ProxyRequest {
        let mut seen = SeenRequest::new();
        seen.signed_by = Some(request.key_id.clone());
        for Entry { id, message } in &request.entries {
            seen.envelopes.push(message.envelope_id());
            seen.entry_ids.push(id.clone());
            seen.bytes += size_of(message);
            seen.dedup_ids.push(message.dedup_id.clone());
            seen.keys.push(message.key.clone());
        }

        let state = self.state();
        let queue = state.queues.get(&request.destination);
        let messages = queue.map_or(&[][..], |queue| &queue.messages);
        let numbers: Vec<u64> = request
            .handles
            .iter()
            .map(|handle| handle.message)
            .collect();
        let changed = messages
            .iter()
            .filter(|message| numbers.contains(&message.number));
        seen.envelopes
            .extend(changed.map(|message| message.stored.envelope_id()));

        let mut played = ProxyRequest::default();
        played.destination.clone_from(&request.destination);
        played.operation = request.operation;
        played.seen = seen;
        played
    }

    /// Handles a request with `fault` injected.
    async fn play(&self, fault: &Fault, request: &Request) -> Replied {
        let refusal = |code: &str| Err(Refusal::new(code));
        match fault {
            Fault::HoldRequest(gate) => {
                gate.pass().await;
                return self.carry_out(request, None).await;
            }
            Fault::LoseRequest => return refusal("ConnectionLost"),
            Fault::Silence => return std::future::pending().await,
            Fault::Row(name) => return refusal(name),
            Fault::UnknownError(_) => return refusal("NeverSeenBefore"),
            Fault::Throttle(hint) => {
                return Err(Refusal {
                    retry_after: hint.clone(),
                    ..Refusal::new("Throttled")
                });
            }
            Fault::ForeignError(_, page) => {
                return Err(Refusal {
                    page: page.clone(),
                    ..Refusal::new("NotTheBroker")
                });
            }
            Fault::Redirect => {
                return Err(Refusal {
                    location: Some("elsewhere.internal".to_owned()),
                    ..Refusal::new("Redirect")
                });
            }
            Fault::Gone => {
                let gone = request.handles.iter().map(|_| Err("Gone".to_owned()));
                return Ok(Reply::Answers(gone.collect()));
            }
            _ => {}
        }

        let mut reply = self.carry_out(request, Some(fault)).await?;
        match (fault, &mut reply) {
            (Fault::HoldReply(gate), _) => gate.pass().await,
            (Fault::LoseReply, _) => return refusal("ConnectionLost"),
            (Fault::Garbage(_), reply) => *reply = Reply::Garbage,
            (Fault::WrongBodyDigest, Reply::Messages(messages)) => {
                messages.iter_mut().for_each(|it| it.body_digest.clear());
            }
            (fault, Reply::Results(results)) => spoil(results, fault, request),
            _ => {}
        }
        Ok(reply)
    }
}

/// Corrupts the results of a send as `fault` specifies.
fn spoil(results: &mut Results, fault: &Fault, request: &Request) {
    let Results { stored, failed } = results;
    match fault {
        Fault::WrongBodyDigest => stored.iter_mut().for_each(wrong_digest),
        Fault::WrongAttributesDigest => {
            stored
                .iter_mut()
                .for_each(|it| it.attributes_digest.clear());
        }
        Fault::MissingDigests => stored.iter_mut().for_each(|it| it.body_digest = None),
        Fault::ReversedResults => stored.reverse(),
        Fault::ForeignResult => {
            let mut foreign = stored[0].clone();
            "nobodys".clone_into(&mut foreign.id);
            stored.insert(0, foreign);
        }
        _ => {}
    }

    for Entry { id, message } in &request.entries {
        let own = stored.iter().position(|it| it.id == *id);
        match (own, fault_of(Some(fault), message)) {
            (Some(own), Some(EntryFault::Unmentioned)) => drop(stored.remove(own)),
            (Some(own), Some(EntryFault::Twice)) => stored.push(stored[own].clone()),
            (Some(own), Some(EntryFault::WrongBodyDigest)) => wrong_digest(&mut stored[own]),
            (Some(_), Some(EntryFault::InBothLists)) => failed.push(FailedEntry {
                id: id.clone(),
                code: "Internal".to_owned(),
            }),
            _ => {}
        }
    }
}

fn wrong_digest(entry: &mut StoredEntry) {
    entry.body_digest = Some("0".repeat(64));
}

/// Returns the entry fault that `fault` specifies for this message, if any.
fn fault_of<'f>(fault: Option<&'f Fault>, message: &StoredMessage) -> Option<&'f EntryFault> {
    let Some(Fault::Entries(faults)) = fault else {
        return None;
    };
    let id = message.envelope_id();
    let found = faults.iter().find(|(of, _)| of.to_string() == id);
    found.map(|(_, fault)| fault)
}

#[async_trait]
impl Wire for Broker {
    async fn call(&self, request: Request) -> Replied {
        // Yield to the scheduler, as a request over a real connection would.
        tokio::task::yield_now().await;
        if self.has_stale_connection.swap(false, Ordering::SeqCst) {
            return Err(Refusal::new("NotSent"));
        }
        match &*request.host {
            HOST => {}
            NAMELESS | CLOSED => return Err(Refusal::new("NotSent")),
            SILENT => return std::future::pending().await,
            _ => {
                self.script.note_stray();
                return Err(Refusal::new("NotTheBroker"));
            }
        }

        match self.script.fault_at(self.seen(&request)) {
            Some(fault) => self.play(&fault, &request).await,
            None => self.carry_out(&request, None).await,
        }
    }
}

impl State {
    fn now(&self) -> Duration {
        self.begun.elapsed() + self.advanced
    }

    /// Returns the queue of a request that has passed validation.
    fn queue(&mut self, request: &Request) -> &mut Queue {
        let queue = self.queues.get_mut(&request.destination);
        queue.expect("a request is checked first")
    }

    fn put(&mut self, queue: &str, stored: StoredMessage, copy: Option<Redelivery>) -> bool {
        self.stored += 1;
        let message = Message {
            number: self.stored,
            sent_at: self.begun_at + self.begun.elapsed(),
            visible_at: Instant::now() + stored.delay.unwrap_or_default().min(MAX_LEASE),
            stored,
            copy,
            turns: BTreeMap::new(),
        };
        let queue = self.queues.get_mut(queue);
        queue.map(|queue| queue.messages.push(message)).is_some()
    }

    /// Dead-letters the messages that have used up their deliveries and are no longer leased. They
    /// stay in their queue while its dead-letter queue is full.
    fn redrive(&mut self) {
        let now = Instant::now();
        let full = self.queues.iter().filter(|(_, queue)| queue.is_full);
        let full: BTreeSet<String> = full.map(|(name, _)| name.clone()).collect();

        let mut spent = Vec::new();
        for queue in self.queues.values_mut() {
            let redrive = queue.redrive.as_ref();
            let Some((cap, dead)) = redrive.filter(|(_, dead)| !full.contains(dead)) else {
                continue;
            };
            for message in &mut queue.messages {
                for turn in message.turns.values_mut() {
                    if turn.receives >= *cap && !turn.is_consumed && turn.ready_at <= now {
                        turn.is_consumed = true;
                        let mut stored = message.stored.clone();
                        stored.delay = None;
                        spent.push((dead.clone(), stored));
                    }
                }
            }
        }

        for (dead, message) in spent {
            self.put(&dead, message, None);
        }
    }

    /// Validates a request, and returns the error code if it is invalid.
    fn check(&self, request: &Request) -> Result<(), &'static str> {
        let key = KEYS
            .iter()
            .position(|(key_id, _)| *key_id == request.key_id);
        let key = key.ok_or("UnknownKey")?;
        if proof(KEYS[key]) != request.proof {
            return Err("BadProof");
        } else if (FIRST_OF_VAULT..self.in_vault).contains(&key) {
            return Err("ExpiredKey");
        } else if key == STRANGER {
            return Err("AccessDenied");
        }

        let queue = self.queues.get(&request.destination);
        let queue = queue.ok_or("DestinationMissing")?;
        let ids: BTreeSet<&str> = request.entries.iter().map(|entry| &*entry.id).collect();
        let sizes = request.entries.iter().map(|entry| size_of(&entry.message));
        match &*request.entries {
            all if ids.len() != all.len() => Err("EntryIdsNotDistinct"),
            // If a request's only message is rejected, the whole request is rejected.
            [alone] => queue.refusal(&alone.message).map_or(Ok(()), Err),
            all if all.len() > MAX_ENTRIES => Err("TooManyEntries"),
            _ if sizes.sum::<usize>() > MAX_BYTES => Err("RequestTooLong"),
            _ => Ok(()),
        }
    }

    fn store(&mut self, request: &Request, fault: Option<&Fault>) -> Results {
        let now = self.now();
        let mut results = Results::default();
        for Entry { id, message } in &request.entries {
            let queue = self.queue(request);
            let code = match fault_of(fault, message) {
                Some(EntryFault::Row(name)) => Some(&**name),
                _ => queue.refusal(message),
            };
            if let Some(code) = code {
                let (id, code) = (id.clone(), code.to_owned());
                results.failed.push(FailedEntry { id, code });
                continue;
            }

            let known = message.dedup_id.as_ref();
            let known = known.and_then(|known| queue.repeats.get(known));
            if let Some((_, first)) = known.filter(|(since, _)| now - *since < DEDUP_WINDOW) {
                // As at SQS, the digests are those of the duplicate.
                results.stored.push(StoredEntry {
                    id: id.clone(),
                    body_digest: Some(body_digest(message)),
                    attributes_digest: attributes_digest(message),
                    ..first.clone()
                });
                continue;
            }

            let number = self.stored + 1;
            let entry = StoredEntry {
                id: id.clone(),
                message_id: format!("message-{number:08}"),
                sequence: format!("{number:020}"),
                body_digest: Some(body_digest(message)),
                attributes_digest: attributes_digest(message),
            };
            if let Some(dedup_id) = message.dedup_id.clone() {
                let repeats = &mut self.queue(request).repeats;
                repeats.insert(dedup_id, (now, entry.clone()));
            }

            let mut stored = message.clone();
            stored.provider_id = Some(entry.message_id.clone());
            stored.sequence = Some(entry.sequence.clone());
            stored.sent_by = Some(request.key_id.clone());
            self.put(&request.destination, stored, None);
            results.stored.push(entry);
        }
        results
    }
}

impl Queue {
    /// Returns the error code with which the queue rejects this message, if it does.
    fn refusal(&self, message: &StoredMessage) -> Option<&'static str> {
        let is_ordered = self.kind == QueueKind::Ordered;
        let mut values = message.attributes.iter().map(|(_, value)| value);
        if self.is_full {
            Some("QueueFull")
        } else if size_of(message) > self.max_bytes {
            Some("MessageTooLarge")
        } else if message.attributes.len() > MAX_ATTRIBUTES {
            Some("TooManyAttributes")
        } else if !values.all(|value| self.alphabet.takes(value)) {
            Some("InvalidAttribute")
        } else if message.dedup_id.is_some() != is_ordered {
            Some("DedupMisplaced")
        } else if is_ordered && !message.key.as_deref().is_some_and(is_key) {
            Some("InvalidKey")
        } else {
            None
        }
    }

    fn receive(&mut self, request: &Request) -> Vec<Handed> {
        let (now, group, kind) = (Instant::now(), &*request.group, self.kind);
        let cap = self.redrive.as_ref().map_or(u32::MAX, |(cap, _)| *cap);
        let left = self.messages.iter_mut();
        let mut left: Vec<&mut Message> = left.filter(|message| message.is_left(group)).collect();
        // A key is blocked while one of its messages is leased or delayed.
        let busy = left.iter_mut().filter_map(|message| {
            let is_waiting = kind != QueueKind::Plain && message.turn(group).ready_at > now;
            message.stored.key.clone().filter(|_| is_waiting)
        });
        let busy: BTreeSet<String> = busy.collect();

        let ready = left.into_iter().filter_map(|message| {
            let key = message.stored.key.as_ref();
            let is_busy = key.is_some_and(|key| busy.contains(key));
            let copied = message.copy.as_ref().map_or(0, |copy| copy.count.get() - 1);
            let turn = message.turn(group);
            if is_busy || turn.ready_at > now || turn.receives >= cap {
                return None;
            }

            turn.receives += 1;
            turn.is_leased = true;
            turn.ready_at = now + request.time;
            let (receive, until) = (turn.receives, turn.ready_at);
            Some(Handed {
                handle: Handle {
                    message: message.number,
                    receive,
                },
                until: (kind != QueueKind::Log).then_some(until),
                count: copied + receive,
                sent_at: message.sent_at,
                body_digest: body_digest(&message.stored),
                message: message.stored.clone(),
            })
        });
        ready.take(request.max).collect()
    }

    /// Settles or extends deliveries.
    fn change(&mut self, request: &Request, fault: Option<&Fault>) -> Vec<Result<(), String>> {
        let changed = request.handles.iter().map(|handle| {
            let mut messages = self.messages.iter_mut();
            let message = messages.find(|message| message.number == handle.message);
            let message = message.ok_or("Gone")?;
            if let Some(EntryFault::Row(name)) = fault_of(fault, &message.stored) {
                return Err(name.clone());
            }

            let turn = message.turn(&request.group);
            if !turn.is_leased || turn.is_consumed || turn.receives != handle.receive {
                return Err("Gone".to_owned());
            }

            if request.operation == Operation::Ack {
                turn.is_consumed = true;
            } else {
                turn.ready_at = Instant::now() + request.time;
                turn.is_leased = request.operation == Operation::Extend;
            }
            Ok(())
        });
        changed.collect()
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
