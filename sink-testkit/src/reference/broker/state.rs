//! The broker's queues and keys: validates requests, stores messages and moves dead letters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use dispatch_api::message::Redelivery;
use tokio::time::Instant;

use super::queue::{Message, Queue, fault_of};
use super::{
    DEDUP_WINDOW, FIRST_OF_VAULT, KEYS, MAX_BYTES, MAX_ENTRIES, MAX_LEASE, STRANGER, proof,
};
use crate::conformance::{EntryFault, Fault, StoredMessage};
use crate::reference::wire::{
    Entry, FailedEntry, Request, Results, StoredEntry, attributes_digest, body_digest, size_of,
};

#[derive(Debug)]
pub(super) struct State {
    pub(super) queues: BTreeMap<String, Queue>,
    pub(super) begun: Instant,
    /// The wall time at `begun`.
    pub(super) begun_at: SystemTime,
    pub(super) advanced: Duration,
    pub(super) stored: u64,
    /// The number of queues that were ever created.
    pub(super) created: u64,
    pub(super) restarts: u64,
    /// The index of the vault's current key. The keys that the vault held earlier have expired.
    pub(super) in_vault: usize,
    pub(super) is_vault_empty: bool,
}

impl State {
    fn now(&self) -> Duration {
        self.begun.elapsed() + self.advanced
    }

    /// Returns the queue of a request that has passed validation.
    pub(super) fn queue(&mut self, request: &Request) -> &mut Queue {
        let queue = self.queues.get_mut(&request.destination);
        queue.expect("a request is checked first")
    }

    pub(super) fn put(
        &mut self,
        queue: &str,
        stored: StoredMessage,
        copy: Option<Redelivery>,
    ) -> bool {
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
    pub(super) fn redrive(&mut self) {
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
    pub(super) fn check(&self, request: &Request) -> Result<(), &'static str> {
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

    pub(super) fn store(&mut self, request: &Request, fault: Option<&Fault>) -> Results {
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
