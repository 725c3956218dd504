//! The queue of a batcher, which decides when a batch is sent and which entries it contains.
//!
//! The queue is a state machine without a task, a lock or a clock. Entries wait in *lanes*: one for
//! each ordering key, and one for each tenant's entries without a key. The oldest entry of a lane
//! is its *head*. The lane of an ordering key is *locked* while a request with its entries is in
//! flight. An entry is *unanswered* from its admission until it has a result.

mod forming;
mod gathering;
mod limit;
mod listing;
mod quota;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use foldhash::fast::RandomState;
use tokio::time::Instant;

use self::gathering::{Gathering, GatheringId};
use self::quota::Spacing;
use super::feedback::Feedback;
use super::settings::{BatchSettings, FlushReason, QueueFull};
use crate::contract::departure::BatchLimit;
use crate::support::adaptive::{AdaptiveLimit, Signal};
use crate::support::open_files::FileBudget;

/// A map with a fast hasher, because each entry is looked up about a dozen times. The seed is
/// random, and outsiders cannot observe the timing in order to construct collisions.
type Map<K, V> = HashMap<K, V, RandomState>;

/// An entry to be admitted.
#[derive(Debug)]
pub(super) struct Arrival<T> {
    pub(super) tenant: Arc<str>,
    /// Entries with the same ordering key are sent in order, one request at a time.
    pub(super) ordering_key: Option<Arc<str>>,
    pub(super) bytes: usize,
    /// A direct entry is sent alone, and waits only for the earlier entries of its ordering key.
    pub(super) is_direct: bool,
    /// A sender's caller waits for the entry.
    pub(super) is_awaited: bool,
    pub(super) entry: T,
}

/// Identifies a waiting entry: its lane, and its number in the order of admission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EntryId {
    lane: LaneKey,
    number: u64,
}

impl EntryId {
    pub(super) fn number(&self) -> u64 {
        self.number
    }
}

pub(super) struct Admitted {
    pub(super) id: EntryId,
    /// Whether the entry starts a linger time or completes a batch.
    pub(super) wakes_worker: bool,
}

/// The entries of one request, in the order in which they are sent.
#[derive(Debug)]
pub(super) struct Batch<T> {
    pub(super) entries: Vec<T>,
    pub(super) bytes: usize,
    pub(super) reason: FlushReason,
    pub(super) oldest: Instant,
    pub(super) limit: BatchLimit,
    pub(super) reserved: Reserved,
}

/// The lanes and the queue capacity that a request holds until it finishes. Pass it to
/// [`Queue::answered`] to release them.
#[derive(Debug, Default)]
pub(super) struct Reserved {
    lanes: Vec<LaneKey>,
    tenants: Vec<Arc<str>>,
    /// The number of its entries that callers wait for.
    awaited: usize,
    bytes: usize,
    /// The number of requests in flight when this one was sent, including itself.
    in_flight: usize,
    /// A direct request takes no request slot.
    is_direct: bool,
}

impl Reserved {
    /// Whether its end unlocks lanes that do not gather their callers themselves.
    pub(super) fn unlocks_lanes(&self) -> bool {
        !self.lanes.is_empty() && self.awaited == 0
    }
}

/// The next action of a worker.
#[derive(Debug)]
pub(super) enum Next<T> {
    /// Send this batch, and call [`Queue::next`] again.
    Send(Batch<T>),
    /// Wait until an entry is admitted, a request finishes, or this time is reached.
    Wait(Option<Instant>),
}

/// Identifies a lane: by its ordering key or, for entries without one, by its tenant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum LaneKey {
    Ordered(Arc<str>),
    Unordered(Arc<str>),
    /// One direct entry without a key, by its number.
    Single(u64),
}

#[derive(Debug)]
struct EntryLane<T> {
    waiting: VecDeque<Waiting<T>>,
    bytes: usize,
    /// A request with entries of this lane is in flight, or the lane is gathering, so no other entry
    /// of it may be sent.
    locked: bool,
    /// The number of its entries in that request.
    sent: usize,
    gathering: Option<Gathering>,
    /// When a request with its entries last succeeded.
    succeeded_at: Option<Instant>,
}

#[derive(Debug)]
struct Waiting<T> {
    number: u64,
    tenant: Arc<str>,
    bytes: usize,
    admitted_at: Instant,
    is_direct: bool,
    is_awaited: bool,
    entry: T,
}

/// A number of entries and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

/// The queue of one destination.
///
/// A lane that is neither locked nor empty is *listed*: it is indexed by its head in `heads`, and
/// under the head's tenant in `tenants`. If the head is direct, the lane is only in `direct_heads`.
#[derive(Debug)]
pub(super) struct Queue<T> {
    settings: BatchSettings,
    lanes: Map<LaneKey, EntryLane<T>>,
    /// The listed lanes, keyed by the admission number of their head. The first lane has the oldest
    /// head, and is therefore due first.
    heads: BTreeMap<u64, LaneKey>,
    direct_heads: BTreeMap<u64, LaneKey>,
    /// The listed lanes by the tenant and the number of their head.
    tenants: Map<Arc<str>, BTreeMap<u64, LaneKey>>,
    /// The round-robin order of the tenants. It contains every tenant with a listed lane once, and
    /// may contain stale tenants that no longer have one.
    turns: VecDeque<Arc<str>>,
    /// The tenants in `turns`.
    in_turns: HashSet<Arc<str>, RandomState>,
    /// The entries that wait in listed lanes.
    ready: Load,
    /// The admitted entries that have no result yet.
    unanswered: Load,
    unanswered_by_tenant: Map<Arc<str>, usize>,
    /// The number of unanswered entries that callers wait for.
    awaited: usize,
    /// Whether the queue has ever had such an entry.
    has_served_sender: bool,
    /// The lanes that are gathering, by the end of their wait.
    gathering: BTreeMap<GatheringId, LaneKey>,
    gatherings: u64,
    requests: usize,
    /// The total size of those requests.
    request_bytes: usize,
    adaptive: Option<AdaptiveLimit>,
    pub(super) files: Option<FileBudget>,
    /// When a full batch last had to wait for a request to end.
    limit_reached_at: Option<Instant>,
    last_batch_at: Option<Instant>,
    spacing: Option<Spacing>,
    next_number: u64,
    /// Entries whose admission number is below this value are sent without waiting for the linger
    /// time.
    flush_below: u64,
}

impl<T> Queue<T> {
    pub(super) fn new(settings: BatchSettings) -> Self {
        Self {
            settings,
            lanes: Map::default(),
            heads: BTreeMap::new(),
            direct_heads: BTreeMap::new(),
            tenants: Map::default(),
            turns: VecDeque::new(),
            in_turns: HashSet::default(),
            ready: Load::default(),
            unanswered: Load::default(),
            unanswered_by_tenant: Map::default(),
            awaited: 0,
            has_served_sender: false,
            gathering: BTreeMap::new(),
            gatherings: 0,
            requests: 0,
            request_bytes: 0,
            adaptive: None,
            files: None,
            limit_reached_at: None,
            last_batch_at: None,
            spacing: None,
            next_number: 0,
            flush_below: 0,
        }
    }

    /// Admits an entry, or returns the limit that it would exceed. An empty queue admits any entry,
    /// because one that is larger than a limit could otherwise never be sent.
    pub(super) fn admit(
        &mut self,
        arrival: Arrival<T>,
        now: Instant,
    ) -> Result<Admitted, QueueFull> {
        let Arrival {
            tenant,
            ordering_key,
            bytes,
            is_direct,
            is_awaited,
            entry,
        } = arrival;
        let is_awaited = is_awaited && self.settings.awaited.is_some();

        let of_tenant = self.unanswered_by_tenant.get(&tenant).copied().unwrap_or(0);
        if self.unanswered.entries > 0 && !is_direct {
            self.check_room(of_tenant, bytes, is_awaited)?;
        }

        self.awaited += usize::from(is_awaited);
        self.has_served_sender |= is_awaited;
        self.unanswered.entries += 1;
        self.unanswered.bytes += bytes;
        self.unanswered_by_tenant
            .insert(Arc::clone(&tenant), of_tenant + 1);

        let number = self.next_number;
        self.next_number += 1;
        let key = match ordering_key {
            Some(key) => LaneKey::Ordered(key),
            None if is_direct => LaneKey::Single(number),
            None => LaneKey::Unordered(Arc::clone(&tenant)),
        };
        let lane = self.lanes.entry(key.clone()).or_insert_with(|| EntryLane {
            waiting: VecDeque::new(),
            bytes: 0,
            locked: false,
            sent: 0,
            gathering: None,
            succeeded_at: None,
        });

        if is_direct && lane.waiting.back().is_some_and(|last| !last.is_direct) {
            // A direct entry must not wait for the linger time of the entries before it.
            self.flush_below = number;
        }
        lane.bytes += bytes;
        lane.waiting.push_back(Waiting {
            number,
            tenant,
            bytes,
            admitted_at: now,
            is_direct,
            is_awaited,
            entry,
        });

        let (is_head, locked) = (lane.waiting.len() == 1, lane.locked);
        if !locked {
            self.ready.entries += 1;
            self.ready.bytes += bytes;
            if is_head {
                self.list(&key);
            }
        }

        let has_gathered = locked && self.end_gathering_if_complete(&key);
        let may_be_due = has_gathered || (is_awaited && self.awaited == 1);
        let wakes_worker =
            self.has_slot() && (may_be_due || self.ready.entries == 1 || self.is_full());
        Ok(Admitted {
            id: EntryId { lane: key, number },
            wakes_worker,
        })
    }

    /// `of_tenant` is the number of unanswered entries of the new entry's tenant.
    fn check_room(
        &self,
        of_tenant: usize,
        bytes: usize,
        is_awaited: bool,
    ) -> Result<(), QueueFull> {
        let (settings, for_senders) = (&self.settings, self.settings.for_senders());
        // A sender's backlog must not keep a dispatcher's other tenants out.
        let is_full = self.unanswered.entries >= for_senders.queue_max_entries
            || !is_awaited && self.unanswered.entries - self.awaited >= settings.queue_max_entries;
        let tenant_max = match is_awaited {
            true => for_senders.queue_max_tenant_entries,
            false => settings.queue_max_tenant_entries,
        };

        if is_full {
            Err(QueueFull::Entries)
        } else if of_tenant >= tenant_max {
            Err(QueueFull::TenantEntries)
        } else if bytes
            > settings
                .queue_max_bytes
                .saturating_sub(self.unanswered.bytes)
        {
            Err(QueueFull::Bytes)
        } else {
            Ok(())
        }
    }

    /// Returns the later of two times: when the waiting entry was admitted, and when a request of
    /// its lane last succeeded. A direct entry's timeout counts from that time.
    pub(super) fn last_progress(&self, id: &EntryId) -> Option<Instant> {
        let lane = self.lanes.get(&id.lane)?;
        let index = lane
            .waiting
            .binary_search_by_key(&id.number, |waiting| waiting.number)
            .ok()?;
        lane.succeeded_at.max(Some(lane.waiting[index].admitted_at))
    }

    /// Removes a waiting entry. Returns `None` if it has already left the queue.
    pub(super) fn cancel(&mut self, id: &EntryId) -> Option<T> {
        let lane = self.lanes.get_mut(&id.lane)?;
        let index = lane
            .waiting
            .binary_search_by_key(&id.number, |waiting| waiting.number)
            .ok()?;

        // A lane is listed by its head, so it must be listed again if the head is removed.
        let locked = lane.locked;
        if index == 0 && !locked {
            self.unlist(&id.lane);
        }

        let lane = self.lanes.get_mut(&id.lane)?;
        let waiting = lane.waiting.remove(index)?;
        lane.bytes -= waiting.bytes;
        if !locked {
            self.ready.entries -= 1;
            self.ready.bytes -= waiting.bytes;
            if index == 0 {
                self.list(&id.lane);
            }
        }

        self.forget_if_empty(&id.lane);
        self.settle(&waiting.tenant, waiting.bytes);
        self.awaited -= usize::from(waiting.is_awaited);
        self.prune_turns();
        Some(waiting.entry)
    }

    /// Returns a batch if one is due and may be sent, and otherwise how long to wait.
    ///
    /// `filter` is called for each entry that is not direct, and returns the entry to add it to the
    /// batch. If `filter` returns `None`, it must give the entry its result, and the batch takes
    /// another entry instead. A batch can thus be empty.
    pub(super) fn next(&mut self, now: Instant, filter: impl Fn(T) -> Option<T>) -> Next<T> {
        self.configure_limit(now);
        let gathered_at = self.end_gatherings(now);
        match self.next_batch(now, filter) {
            Next::Wait(due) => Next::Wait(due.into_iter().chain(gathered_at).min()),
            send @ Next::Send(_) => send,
        }
    }

    fn next_batch(&mut self, now: Instant, filter: impl Fn(T) -> Option<T>) -> Next<T> {
        // A direct request takes no request slot, so it is sent even at the limit.
        if let Some((_, key)) = self.direct_heads.pop_first() {
            return Next::Send(self.form_direct(key, now));
        }

        if !self.has_slot() {
            return Next::Wait(None);
        }
        let Some((&number, key)) = self.heads.first_key_value() else {
            return Next::Wait(None);
        };

        let oldest = self.head(key).admitted_at;
        let mut due = oldest
            + match self.awaited {
                0 => self.settings.linger,
                _ => self.settings.for_senders().linger,
            };
        if let Some(last) = self.last_batch_at.filter(|_| self.requests > 0) {
            due = due.max(last + self.settings.partial_interval);
        }
        let spaced_until = self.spaced_until(now);
        let max_partial = self.settings.max_inflight_partial;
        let reason = if self.ready.entries >= self.settings.max_entries.get() {
            FlushReason::Entries
        } else if self.ready.bytes >= self.settings.max_bytes {
            FlushReason::Bytes
        } else if max_partial.is_some_and(|max| self.requests >= max.get()) {
            return Next::Wait(None);
        } else if spaced_until.is_some() {
            return Next::Wait(spaced_until);
        } else if number < self.flush_below {
            FlushReason::Requested
        } else if now >= due {
            FlushReason::Linger
        } else {
            return Next::Wait(Some(due));
        };

        Next::Send(self.form_batch(reason, now, filter))
    }

    /// Until when recent throttles hold back a batch that is not full, if that is still ahead.
    fn spaced_until(&mut self, now: Instant) -> Option<Instant> {
        let base = self.settings.partial_interval;
        self.spacing.take_if(|it| it.interval(now) <= base);
        Some(self.last_batch_at? + self.spacing?.interval(now)).filter(|until| now < *until)
    }

    /// Releases the reservation of a finished request.
    pub(super) fn answered(
        &mut self,
        reserved: Reserved,
        feedback: Option<Feedback>,
        now: Instant,
    ) {
        if !reserved.is_direct {
            self.free_slot(&reserved, feedback, now);
        }

        let base = self.settings.partial_interval;
        if let Some(Feedback { departed, .. }) =
            feedback.filter(|it| it.signal == Signal::Throttled)
            && !base.is_zero()
        {
            self.spacing = Some(Spacing::after_throttle(self.spacing, base, departed, now));
        }

        let success = feedback.filter(Feedback::is_success);
        for key in reserved.lanes {
            if let Some(lane) = self.lanes.get_mut(&key) {
                lane.succeeded_at = success.map(|_| now).or(lane.succeeded_at);
                let sent = std::mem::take(&mut lane.sent);
                match success.filter(|_| reserved.awaited > 0) {
                    Some(success) => self.gather(key, sent, now - success.departed, now),
                    None => self.unlock(&key),
                }
            }
        }

        self.awaited -= reserved.awaited;
        self.unanswered.bytes -= reserved.bytes;
        for tenant in reserved.tenants {
            self.settle(&tenant, 0);
        }
    }

    /// Replaces the settings, and returns the previous ones.
    pub(super) fn reconfigure(&mut self, settings: BatchSettings) -> BatchSettings {
        std::mem::replace(&mut self.settings, settings)
    }

    /// Ends the linger time of all entries that are waiting now.
    pub(super) fn flush(&mut self) {
        self.flush_below = self.next_number;
    }

    /// The waiting entries, in no particular order.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &T> {
        let waiting = self.lanes.values().flat_map(|lane| &lane.waiting);
        waiting.map(|waiting| &waiting.entry)
    }

    /// Removes the waiting entries that `is_selected` matches, and returns them in the order of
    /// admission.
    pub(super) fn take_waiting(&mut self, is_selected: impl Fn(&T) -> bool) -> Vec<T> {
        let mut ids = Vec::new();
        for (key, lane) in &self.lanes {
            for waiting in lane
                .waiting
                .iter()
                .filter(|waiting| is_selected(&waiting.entry))
            {
                ids.push(EntryId {
                    lane: key.clone(),
                    number: waiting.number,
                });
            }
        }

        ids.sort_unstable_by_key(|id| id.number);
        ids.iter().filter_map(|id| self.cancel(id)).collect()
    }

    /// Returns the number and size of the admitted entries that have no result yet.
    pub(super) fn unanswered(&self) -> Load {
        self.unanswered
    }

    /// Returns the number of requests in flight, without direct ones.
    pub(super) fn requests(&self) -> usize {
        self.requests
    }

    /// Whether the waiting entries fill a batch.
    pub(super) fn is_full(&self) -> bool {
        self.ready.entries >= self.settings.max_entries.get()
            || self.ready.bytes >= self.settings.max_bytes
    }

    /// Removes one entry of a tenant from the counts of unanswered entries.
    fn settle(&mut self, tenant: &Arc<str>, bytes: usize) {
        self.unanswered.entries -= 1;
        self.unanswered.bytes -= bytes;
        if let Some(count) = self.unanswered_by_tenant.get_mut(tenant) {
            *count -= 1;
            if *count == 0 {
                self.unanswered_by_tenant.remove(tenant);
            }
        }
    }
}
