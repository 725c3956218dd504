//! One queue: which messages it accepts, and how each consumer group leases and settles them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use dispatch_api::message::Redelivery;
use tokio::time::Instant;

use super::{Alphabet, MAX_ATTRIBUTES, QueueKind, is_key};
use crate::conformance::{EntryFault, Fault, Operation, StoredMessage};
use crate::reference::wire::{Handed, Handle, Request, StoredEntry, body_digest, size_of};

#[derive(Debug)]
pub(super) struct Queue {
    /// Distinguishes the queue from earlier ones of its name.
    pub(super) id: u64,
    pub(super) kind: QueueKind,
    pub(super) alphabet: Alphabet,
    pub(super) max_bytes: usize,
    pub(super) is_full: bool,
    /// The maximum number of deliveries of a message, and the name of the dead-letter queue.
    pub(super) redrive: Option<(u32, String)>,
    /// The consumer groups that have subscribed.
    pub(super) groups: BTreeSet<String>,
    pub(super) messages: Vec<Message>,
    pub(super) repeats: HashMap<String, (Duration, StoredEntry)>,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) number: u64,
    pub(super) sent_at: SystemTime,
    /// The time at which the message's delay ends.
    pub(super) visible_at: Instant,
    pub(super) stored: StoredMessage,
    /// The redelivery details, if this message is a copy that was published as a retry.
    pub(super) copy: Option<Redelivery>,
    /// The message's delivery state in each consumer group that has seen it.
    pub(super) turns: BTreeMap<String, Turn>,
}

#[derive(Debug)]
pub(super) struct Turn {
    pub(super) receives: u32,
    pub(super) is_leased: bool,
    pub(super) is_consumed: bool,
    /// The time at which the lease or the delay ends.
    pub(super) ready_at: Instant,
}

impl Message {
    pub(super) fn turn(&mut self, group: &str) -> &mut Turn {
        let (turns, ready_at) = (&mut self.turns, self.visible_at);
        turns.entry(group.to_owned()).or_insert_with(|| Turn {
            receives: 0,
            is_leased: false,
            is_consumed: false,
            ready_at,
        })
    }

    /// Returns whether the consumer group has yet to consume this message.
    pub(super) fn is_left(&self, group: &str) -> bool {
        let only_for = self.copy.as_ref().and_then(|copy| copy.group.as_deref());
        let turn = self.turns.get(group);
        only_for.is_none_or(|only_for| only_for == group)
            && turn.is_none_or(|turn| !turn.is_consumed)
    }
}

impl Queue {
    /// Returns the error code with which the queue rejects this message, if it does.
    pub(super) fn refusal(&self, message: &StoredMessage) -> Option<&'static str> {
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
        } else if !self.alphabet.takes_body(&message.body) {
            Some("InvalidBody")
        } else if message.dedup_id.is_some() != is_ordered {
            Some("DedupMisplaced")
        } else if is_ordered && !message.key.as_deref().is_some_and(is_key) {
            Some("InvalidKey")
        } else {
            None
        }
    }

    pub(super) fn receive(&mut self, request: &Request) -> Vec<Handed> {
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
    pub(super) fn change(
        &mut self,
        request: &Request,
        fault: Option<&Fault>,
    ) -> Vec<Result<(), String>> {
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

/// Returns the entry fault that `fault` specifies for this message, if any.
pub(super) fn fault_of<'f>(
    fault: Option<&'f Fault>,
    message: &StoredMessage,
) -> Option<&'f EntryFault> {
    let Some(Fault::Entries(faults)) = fault else {
        return None;
    };
    let id = message.envelope_id();
    let found = faults.iter().find(|(of, _)| of.to_string() == id);
    found.map(|(_, fault)| fault)
}
