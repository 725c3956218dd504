//! The statements that the claim planner asks for, on the rows of the fake database.
//!
//! Each follows the file of its name in `store/postgres/queries/`, except that it ignores the size of
//! bodies. A snapshot is the number of changes that it sees.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::time::Duration;

use dispatch_api::__private::KeyEffect;
use dispatch_api::dispatch::{End, Ended};

use super::database::{Database, Queued, Row, RowId};
use super::model::{Hook, Time};
use crate::model::{BLOCKED, Cursor, Key, Lane, Place, SinkId, Transition};
use crate::routing::Precedence;
use crate::store::claim::{
    Basis, ClaimRow, KeyEntry, LaneChange, LaneRead, NewestRow, Next, Ordering, Recent, Response,
    Search, SpanRow, Start,
};
use crate::store::newest::candidate;

/// How many followers leave the queue with a head.
const PORTION: usize = 3;

/// The tables that only claims and polls use.
#[derive(Default)]
pub(super) struct LaneTables {
    /// The lease that owns each ordered lane.
    pub(super) owners: BTreeMap<Lane, i64>,
    /// The pending deliveries that are neither claimed nor parked, as of the last of `changes`.
    unclaimed: BTreeMap<RowId, (Hook, Time)>,
    changes: Vec<Change>,
}

/// A delivery has joined or left the unclaimed ones.
struct Change {
    at: Cursor,
    has_joined: bool,
}

fn cursor((number, sink): &RowId, &(hook, due): &(Hook, Time)) -> Cursor {
    Cursor {
        lane: Lane::new(sink, &hook.tenant.into()),
        due,
        hook: *number,
    }
}

impl Database {
    /// Does the work of the triggers for all writes since the last call, and returns the snapshot.
    pub(super) fn run_triggers(&mut self) -> usize {
        self.promote_heads();
        self.record_changes();
        self.lanes.changes.len()
    }

    fn promote_heads(&mut self) {
        let mut queues = BTreeMap::<_, Vec<_>>::new();
        for ((_, sink), row) in &mut self.pending {
            if let Some(Queued { key, .. }) = &row.entry {
                let queue = queues.entry((sink, row.hook.tenant, key.clone()));
                queue.or_default().push(row);
            }
        }
        for mut queue in queues.into_values() {
            if queue.iter().all(|row| row.is_follower()) {
                let row = queue.swap_remove(0);
                let entry = row.entry.as_mut().expect("it is in a queue");
                entry.is_head = true;
                if std::mem::take(&mut row.is_parked) {
                    row.due = entry.due;
                }
            }
        }
    }

    fn record_changes(&mut self) {
        let rows = self.pending.iter();
        let rows = rows.filter(|(_, row)| row.lease.is_none() && !row.is_parked);
        let dues = rows.clone().map(|(id, row)| (id, row.due));
        if dues.eq(self.lanes.unclaimed.iter().map(|(id, row)| (id, row.1))) {
            return;
        }
        let new = BTreeMap::from_iter(rows.map(|(id, row)| (id.clone(), (row.hook, row.due))));
        let old = &self.lanes.unclaimed;
        for (these, others, has_joined) in [(old, &new, false), (&new, old, true)] {
            for (id, row) in these {
                if others.get(id).is_none_or(|other| other.1 != row.1) {
                    let at = cursor(id, row);
                    self.lanes.changes.push(Change { at, has_joined });
                }
            }
        }
        self.lanes.unclaimed = new;
    }

    /// Runs a write, and returns the deliveries that it leaves unclaimed, as `RETURNING` does.
    pub(super) fn returning(&mut self, write: impl FnOnce(&mut Self)) -> Vec<Cursor> {
        let before = self.run_triggers();
        write(self);
        self.record_changes();
        let joined = self.lanes.changes[before..]
            .iter()
            .filter(|it| it.has_joined);
        joined.map(|change| change.at.clone()).collect()
    }

    /// The unclaimed deliveries of a lane in order, without those of these sources.
    fn unclaimed(&self, lane: &Lane, skipped: &[String]) -> Vec<Place> {
        let rows = self
            .lanes
            .unclaimed
            .iter()
            .filter(|((_, sink), (hook, _))| {
                *sink == lane.sink
                    && *hook.tenant == *lane.tenant
                    && !skipped.iter().any(|it| it == hook.source)
            });
        let mut places = Vec::from_iter(rows.map(|(&(hook, _), &(_, due))| Place { due, hook }));
        places.sort_unstable();
        places
    }

    /// The first unclaimed delivery of every lane.
    pub(super) fn first_of_lanes(&self) -> Vec<Cursor> {
        let mut all = Vec::from_iter(self.lanes.unclaimed.iter().map(|(id, row)| cursor(id, row)));
        all.sort();
        all.dedup_by(|later, first| later.lane == first.lane);
        all
    }

    pub(super) fn changed_lanes(&self, snapshot: usize, reads: &[Cursor]) -> Vec<LaneChange> {
        let changes = self.lanes.changes[snapshot..]
            .iter()
            .map(|change| &change.at);
        let mut changes = Vec::from_iter(changes.chain(reads));
        changes.sort();
        changes.dedup_by(|later, first| later.lane == first.lane);
        let change = |at: &Cursor| LaneChange {
            lane: at.lane.clone(),
            since: at.due,
            first: self
                .unclaimed(&at.lane, &[])
                .into_iter()
                .find(|first| first.due >= at.due),
        };
        changes.into_iter().map(change).collect()
    }

    /// The deliveries that have become unclaimed since the snapshot of a basis.
    fn unseen(&self, basis: &Basis) -> impl Iterator<Item = &Cursor> {
        let snapshot = basis.mark.as_ref().and(basis.snapshot.as_ref());
        let seen = snapshot.map_or(self.lanes.changes.len(), |it| it.parse().expect("a number"));
        let unseen = self.lanes.changes[seen..].iter().filter(|it| it.has_joined);
        unseen.map(|change| &change.at).filter(|at| {
            let sinks = basis.sinks.as_ref();
            sinks.is_none_or(|sinks| sinks.contains(&at.lane.sink))
        })
    }

    /// The due times at which a lane is read, and its unclaimed deliveries at those times.
    fn start(&self, start: &Start, basis: &Basis) -> (Vec<Range<Time>>, Vec<Place>) {
        let lane = &start.cursor.lane;
        let mut places = self.unclaimed(lane, &start.skipped);
        places.retain(|place| {
            let row = &self.pending[&(place.hook, lane.sink.clone())];
            let is_head = row.entry.as_ref().is_some_and(|entry| entry.is_head);
            !(start.passes_heads && is_head && row.tries.attempts > 0)
        });

        let mut spans = Vec::new();
        match &start.spans {
            None => {
                places.retain(|place| *place >= start.cursor.place());
                spans.push(start.cursor.due..BLOCKED);
            }
            Some(_) if basis.mark.is_none() => spans.push(0..BLOCKED),
            Some(known) => {
                let unseen = self.unseen(basis).filter(|at| at.lane == *lane);
                spans.extend(unseen.map(|at| at.due..at.due + 1));
                spans.extend(known.0.iter().cloned());
            }
        }
        places.retain(|place| spans.iter().any(|span| span.contains(&place.due)));
        (spans, places)
    }

    pub(super) fn next<'a>(
        &mut self,
        starts: impl IntoIterator<Item = &'a Start>,
        basis: &Basis,
    ) -> Next {
        let snapshot = self.run_triggers();
        let mut found = Vec::new();
        for start in starts {
            let (spans, places) = self.start(start, basis);
            found.extend(spans.iter().filter_map(|span| {
                let &Place { due, hook } = places.iter().find(|it| span.contains(&it.due))?;
                let lane = start.cursor.lane.clone();
                Some(SpanRow {
                    first: Cursor { lane, due, hook },
                    until: span.end,
                })
            }));
        }
        let changed = self.unseen(basis).map(|at| SpanRow {
            first: at.clone(),
            until: at.due + 1,
        });
        Next {
            found,
            changed: changed.collect(),
            snapshot: basis.mark.as_ref().map(|_| snapshot.to_string()),
        }
    }

    /// No lane has enough retries to bound a search.
    pub(super) fn newest(&mut self, searches: &[Search]) -> Vec<NewestRow> {
        self.run_triggers();
        let mut rows = Vec::new();
        for search in searches {
            let lane = &search.first_skipped.lane;
            let places = self.unclaimed(lane, &[]).into_iter().rev();
            let due = places.filter(|place| place.due <= self.now());
            let due = due.map(|Place { due, hook }| NewestRow {
                is_retry: self.pending[&(hook, lane.sink.clone())].tries.attempts > 0,
                cursor: Cursor {
                    lane: lane.clone(),
                    due,
                    hook,
                },
            });
            rows.extend(due.skip_while(|row| row.is_retry).take(search.max_rows));
        }
        rows
    }

    /// No lane has more deliveries than the statement returns.
    pub(super) fn recent(&mut self, searches: &[Search]) -> Vec<Recent> {
        self.run_triggers();
        let searches = searches.iter().filter(|search| search.wants_retry);
        let recent = searches.map(|search| {
            let lane = search.first_skipped.lane.clone();
            let places = self.unclaimed(&lane, &[]).into_iter();
            let due = places.filter(|place| place.due <= self.now());
            let candidates = Vec::from_iter(due.map(|place| {
                let row = &self.pending[&(place.hook, lane.sink.clone())];
                candidate(place, row.tries.attempts)
            }));
            Recent { lane, candidates }
        });
        recent.collect()
    }

    /// Returns whether the lease owns the lane afterward.
    fn own(&mut self, read: &LaneRead, lease: i64) -> bool {
        let lane = &read.start.cursor.lane;
        let is_unclaimed = |hook| {
            let row = self.pending.get(&(hook, lane.sink.clone()));
            row.is_some_and(|row| row.lease.is_none())
        };
        if read.if_unclaimed.is_none_or(is_unclaimed) {
            self.lanes.owners.entry(lane.clone()).or_insert(lease);
        }
        self.lanes.owners.get(lane) == Some(&lease)
    }

    fn has_earlier_lane(&self, read: &LaneRead) -> bool {
        let lane = &read.start.cursor.lane;
        let Some(Precedence {
            own_lanes,
            left_sinks,
        }) = &read.precedence
        else {
            return false;
        };
        let source_of = |id: &SinkId| Some(id.as_trial()?.source.to_owned());
        let mut rows = self
            .pending
            .iter()
            .filter(|(_, row)| *row.hook.tenant == *lane.tenant);
        rows.any(|((_, sink), _)| {
            left_sinks.contains(sink)
                || source_of(sink) == source_of(&lane.sink) && !own_lanes.contains(sink)
        })
    }

    fn is_fenced(&self, read: &LaneRead, revision: Option<i64>) -> bool {
        let Lane { sink, tenant } = &read.start.cursor.lane;
        let unapplied = revision.map_or(&[][..], |it| &self.config_log[it as usize..]);
        let mut moving = self.transfers.iter().map(|open| &open.transfer);
        unapplied.iter().any(|it| *it.tenant == **tenant)
            || self.has_earlier_lane(read)
            || moving.any(|transfer| {
                let from = &transfer.from;
                transfer.is_ordered
                    && from.tenant.as_ref().is_none_or(|it| it == tenant)
                    && (from.sink == *sink || transfer.successor.as_ref() == Some(sink))
            })
    }

    /// One round of a claim.
    pub(super) fn claim(
        &mut self,
        reads: &[LaneRead],
        basis: &Basis,
        lease: i64,
        revision: Option<i64>,
    ) -> Response {
        let mut response = Response::default();
        if !self.has_lease(lease) {
            return response;
        }
        self.run_triggers();
        for (index, read) in reads.iter().enumerate() {
            if read.ordering != Ordering::None {
                if !self.own(read, lease) {
                    continue;
                }
                response.owned.insert(read.start.cursor.lane.clone());
            }
            let rows = match self.is_fenced(read, revision) {
                true => vec![ClaimRow::Fenced],
                false => self.claim_lane(read, basis, lease),
            };
            response
                .rows
                .extend(rows.into_iter().map(|row| (index, row)));
        }
        Response {
            has_lease: true,
            next: self.next(reads.iter().map(|read| &read.start), basis),
            ..response
        }
    }

    fn claim_lane(&mut self, read: &LaneRead, basis: &Basis, lease: i64) -> Vec<ClaimRow> {
        let (now, (_, places)) = (self.now(), self.start(&read.start, basis));
        let lane = &read.start.cursor.lane;
        let has_key_queues = self.pending.iter().any(|((_, sink), row)| {
            (sink, row.hook.tenant) == (&lane.sink, &*lane.tenant) && row.entry.is_some()
        });
        let mut rows = Vec::new();
        for Place { due, hook } in places {
            let id = (hook, read.start.cursor.lane.sink.clone());
            let row = self.pending.get_mut(&id).expect("it is pending");
            let is_delayed = row.tries.attempts > 0 && read.ordering != Ordering::PerKey;
            let delay = if is_delayed { read.retry_delay } else { 0 };
            if due + delay > now || rows.len() == read.max_rows {
                continue;
            }
            (row.lease, row.claimed_at) = (Some(lease), now);
            let is_head = row.entry.as_ref().is_some_and(|entry| entry.is_head);
            let mut delivery = self.delivery(&id, &self.pending[&id]);
            delivery.key.is_head = is_head;
            rows.push(ClaimRow::Found {
                delivery,
                has_key_queues,
            });
        }
        rows
    }

    /// The deliveries in the queue of a key, oldest first.
    fn key_queue(&self, lane: &Lane, key: &str) -> Vec<RowId> {
        let rows = self.pending.iter().filter(|((_, sink), row)| {
            (sink, row.hook.tenant) == (&lane.sink, &*lane.tenant)
                && row.entry.as_ref().is_some_and(|it| it.key == key)
        });
        rows.map(|(id, _)| id.clone()).collect()
    }

    fn key_head(&self, lane: &Lane, key: &str) -> Option<RowId> {
        let mut queue = self.key_queue(lane, key).into_iter();
        queue.find(|id| !self.pending[id].is_follower())
    }

    fn row(&mut self, id: &RowId) -> &mut Row {
        self.pending.get_mut(id).expect("it is pending")
    }

    /// Parks the claimed deliveries that are behind the head of their key, and returns the others.
    pub(super) fn enter_keys(&mut self, entries: &[KeyEntry], lease: i64) -> HashSet<RowId> {
        let id = |entry: &KeyEntry| (entry.hook, entry.lane.sink.clone());
        self.run_triggers();
        let (mut claimed, mut joined, mut free) = (Vec::new(), Vec::new(), Vec::new());
        for entry in entries {
            let head = self.key_head(&entry.lane, &entry.key);
            let row = self.pending.get_mut(&id(entry));
            let Some(row) = row.filter(|row| row.lease == Some(lease)) else {
                continue;
            };
            let is_head = row.entry.as_ref().is_some_and(|it| it.is_head);
            if !entry.is_strict && (is_head || head.is_none_or(|(head, _)| entry.hook <= head)) {
                free.push(id(entry));
                continue;
            }
            joined.extend(row.entry.is_none().then_some(entry));
            row.enter(&entry.key);
            claimed.push(id(entry));
        }
        for entry in joined {
            let mut queue = self.pending.iter_mut().filter(|((_, sink), row)| {
                (sink, row.hook.tenant) == (&entry.lane.sink, &*entry.lane.tenant)
                    && row.entry.as_ref().is_some_and(|it| it.key == entry.key)
            });
            let is_oldest = queue.next().is_some_and(|(oldest, _)| *oldest == id(entry));
            for (id, row) in queue.filter(|_| is_oldest) {
                if let Some(queued) = row.entry.as_mut().filter(|it| it.is_head)
                    && (row.lease.is_none() || claimed.contains(id))
                {
                    (queued.is_head, row.is_parked) = (false, true);
                }
            }
        }
        self.promote_heads();
        claimed.retain(|id| {
            let row = self.pending.get_mut(id).expect("it is pending");
            if row.is_follower() {
                (row.lease, row.is_parked) = (None, true);
            }
            !row.is_parked
        });
        claimed.into_iter().chain(free).collect()
    }

    /// Follows `release_keys.sql` and `block_keys.sql`. Its portion is short, so that small backlogs
    /// need several.
    pub(super) fn apply_key_effects(&mut self, transitions: &[Transition]) {
        self.run_triggers();
        let claimed = transitions
            .iter()
            .filter(|it| self.is_claimed(it.key, &it.sink));
        let mut claimed = Vec::from_iter(claimed);
        claimed.sort_by_key(|it| it.key_effect != KeyEffect::Release);

        for transition in claimed {
            let (id, lane) = (
                (transition.key.hook, transition.sink.clone()),
                transition.lane(),
            );
            match (&transition.key_effect, self.row(&id).entry.clone()) {
                (KeyEffect::Release, Some(head)) if head.is_head => {
                    self.row(&id).entry = None;
                    let followers = self.key_queue(&lane, &head.key).into_iter();
                    for (index, id) in followers.enumerate().take(PORTION + 1) {
                        let row = self.row(&id);
                        let mut entry = row.entry.take().expect("it is in a queue");
                        (row.due, row.is_parked, entry.is_head) = (entry.due, false, true);
                        row.entry = (index == PORTION).then_some(entry);
                    }
                }
                (KeyEffect::Block(key), None) => {
                    let head = self.key_head(&lane, key);
                    let is_head = head.as_ref().is_none_or(|head| id < *head);
                    if let Some(head) = head {
                        self.row(&head).enter(key).is_head = !is_head;
                    }
                    self.row(&id).enter(key).is_head = is_head;
                }
                _ => {}
            }
        }
    }

    /// Releases the deliveries and lanes of a lease that are not in flight.
    pub(super) fn reconcile(&mut self, lease: i64, in_flight: &[(Lane, i64)]) {
        for ((hook, sink), row) in &mut self.pending {
            let is_in_flight = || {
                in_flight
                    .iter()
                    .any(|it| (&it.0.sink, it.1) == (sink, *hook))
            };
            row.lease
                .take_if(|holder| *holder == lease && !is_in_flight());
        }
        let is_busy = |lane: &Lane| in_flight.iter().any(|it| it.0 == *lane);
        self.lanes
            .owners
            .retain(|lane, owner| *owner != lease || is_busy(lane));
    }

    /// Whether the delivery is still claimed under the lease in its key.
    pub(super) fn is_claimed(&self, key: Key, sink: &SinkId) -> bool {
        let row = self.pending.get(&(key.hook, sink.clone()));
        row.is_some_and(|row| row.lease == Some(key.node))
    }

    pub(super) fn settle(&mut self, id: &RowId, ended: &Ended<Key>) {
        let tries = ended.delivery.tries;
        match &ended.end {
            End::NotTried => self.retry(id, tries, Duration::ZERO),
            End::Retry(backoff, _) => self.retry(id, tries, *backoff),
            End::Dead(error) => {
                assert_eq!(error.code(), super::destination::REJECTED);
                self.dead_letter(id, error.code());
            }
            End::Delivered(_) => {
                self.pending.remove(id);
                self.delivered.insert(id.clone());
                self.history.hook(id.0).confirmed += 1;
                self.log(Some(id.0), format!("delivered at {}", id.1));
            }
            End::Moved(..) => panic!("the dispatcher moved a delivery"),
        }
    }
}
