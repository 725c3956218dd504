//! Compares the results of deliveries with the contents of the queues.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use dispatch_api::Envelope;
use dispatch_api::claim::ClaimCheck as _;
use dispatch_api::message::{Content, Message};
use futures_util::FutureExt as _;
use sink_testkit::sqs::{PeekedMessage, SqsServer};

use super::count;
use super::sinks::{INLINE_MAX_BYTES, Model, SlowStore};
use super::steps::{QUEUES, TENANTS};

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) hook: Envelope,
    /// The tenant's sink when the first attempt started.
    pub(super) sink: Model,
    pub(super) fate: Fate,
    /// Whether it goes through the `Sender`, with its tenant in the attribute `owner`.
    pub(super) is_sent: bool,
    /// The tenant's sink at the end of a send that the `Sender` may have retried.
    pub(super) retried_at: Option<Model>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fate {
    Stored,
    /// A dispatcher without a claim check has delivered it, at least once.
    Dispatched,
    NotStored,
    Unknown,
}

struct Stored {
    queue: String,
    position: usize,
    message: PeekedMessage,
}

pub(super) fn all_queues() -> impl Iterator<Item = String> {
    let of_tenants = QUEUES.map(|queue| TENANTS.map(|tenant| format!("{tenant}-{queue}")));
    of_tenants
        .into_iter()
        .flatten()
        .chain(QUEUES.map(String::from))
}

/// Each sequence lists deliveries in the order in which they started.
pub(super) fn check(sequences: &[Vec<Entry>], server: &SqsServer, stores: &[Arc<SlowStore>]) {
    let mut stored = HashMap::<String, Vec<Stored>>::new();
    for queue in all_queues() {
        for (position, message) in server.messages(&queue).unwrap().into_iter().enumerate() {
            let id = message.attributes["ankusa_id"].as_str().unwrap().to_owned();
            let queue = queue.clone();
            stored.entry(id).or_default().push(Stored {
                queue,
                position,
                message,
            });
        }
    }
    for sequence in sequences {
        let (mut last_positions, mut last_sends) = (HashMap::new(), HashMap::new());
        for entry in sequence {
            let copies = stored
                .remove(&entry.hook.id().to_string())
                .unwrap_or_default();
            let (expected, event) = match entry.fate {
                Fate::Stored if entry.retried_at.is_some() => (1..=usize::MAX, "checked: retried"),
                Fate::Unknown if entry.retried_at.is_some() => (
                    0..=usize::MAX,
                    "skipped: arrival of an interrupted send with retries",
                ),
                Fate::Stored => (1..=1, "checked: stored once"),
                Fate::Dispatched if entry.sink.is_fifo() => (1..=1, "checked: dispatched once"),
                Fate::Dispatched => (1..=usize::MAX, "checked: dispatched at least once"),
                Fate::NotStored => (0..=0, "checked: not stored"),
                Fate::Unknown => (
                    0..=1,
                    "skipped: arrival and order of an interrupted delivery",
                ),
            };
            count(event);
            assert!(
                expected.contains(&copies.len()),
                "{} copies of {entry:?}",
                copies.len()
            );
            let mut fifo_queues = HashSet::new();
            for copy in &copies {
                let is_first = !copy.queue.ends_with(".fifo") || fifo_queues.insert(&copy.queue);
                assert!(is_first, "twice in {}: {entry:?}", copy.queue);
                let check = |sink| check_copy(entry, sink, copy, stores);
                let checked =
                    check(entry.sink).or_else(|fault| entry.retried_at.map_or(Err(fault), check));
                assert_eq!(checked, Ok(()), "{entry:?}");

                // Sends keep their order at any FIFO sink, also if they were retried.
                if entry.is_sent && entry.fate == Fate::Stored && copy.queue.ends_with(".fifo") {
                    let group = (copy.queue.clone(), copy.message.group_id.clone());
                    let before = last_sends.insert(group, copy.position);
                    assert!(before < Some(copy.position), "overtaking: {entry:?}");
                    count("checked: order of sends");
                }
            }
            let is_ordered = match entry.fate {
                Fate::Stored => entry.sink.spec.batches && entry.retried_at.is_none(),
                Fate::Dispatched => true,
                Fate::NotStored | Fate::Unknown => false,
            };
            if is_ordered && entry.sink.is_fifo() {
                let tenant = entry.hook.tenant_id().unwrap();
                let group = (entry.sink.queue(tenant), entry.sink.group(tenant));
                // A send can wait for its turn behind another thread's. Only later sends wait with it.
                let (of_sends, of_others) = last_positions.entry(group).or_default();
                let position = Some(copies[0].position);
                let is_behind = position > *of_others && (!entry.is_sent || position > *of_sends);
                assert!(is_behind, "out of order: {entry:?}");
                *(if entry.is_sent { of_sends } else { of_others }) = position;
                count("checked: order");
            }
        }
    }
    assert_eq!(stored.len(), 0, "messages that nobody sent");
}

/// Checks that `sink` has sent this copy, and returns the fault otherwise.
fn check_copy(
    entry: &Entry,
    sink: Model,
    copy: &Stored,
    stores: &[Arc<SlowStore>],
) -> Result<(), &'static str> {
    let (hook, message) = (&entry.hook, &copy.message);
    let tenant = hook.tenant_id().unwrap();
    let owner = message.attributes.get("owner").and_then(|it| it.as_str());
    let is_claim = hook.body().len() > INLINE_MAX_BYTES && entry.fate != Fate::Dispatched;
    let content = Message::decode(message.body.as_bytes()).map(|it| it.content);
    let body = match (content, sink.spec.store.filter(|_| is_claim)) {
        _ if sink.spec.is_raw => Some(message.body.clone().into()),
        (Ok(Content::Inline(body)), None) => Some(body),
        (Ok(Content::Claim(claim)), Some(store)) => {
            stores[store].fetch(&claim).now_or_never().unwrap().ok()
        }
        _ => None,
    };
    match () {
        () if copy.queue != sink.queue(tenant) => Err("misrouted"),
        () if message.group_id != sink.group(tenant) => Err("another sink sent it"),
        () if body.as_ref() != Some(hook.body()) => Err("the body is elsewhere"),
        () if owner != entry.is_sent.then_some(tenant) => Err("another attribute"),
        () => Ok(()),
    }
}
