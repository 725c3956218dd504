//! The rounds of a claim: what their rows mean for the cursors, and which deliveries are handed out.

use std::collections::{HashMap, HashSet};

use dispatch_api::__private::{Candidate, choose_retry};
use serde::Serialize;

use super::NodeState;
use super::claims::Ordering;
use super::plan::{LaneRead, Plan};
use super::spans::{Basis, Next};
use crate::model::{Cursor, Delivery, Lane, Outcome, Place, Result, Transition};
use crate::routing::Gate;
use crate::store::newest::Reached;

/// How many deliveries each further round of a claim reads from the lanes in which blocked keys
/// used up the previous round. The next claim continues from there.
const READ_AHEAD: [usize; 2] = [32, 256];

/// A search for the newest untried deliveries of a lane.
#[derive(Serialize)]
pub(crate) struct Search {
    #[serde(flatten)]
    pub(crate) first_skipped: Cursor,
    last_skipped_due: i64,
    pub(crate) max_rows: usize,
    /// Whether it is the turn of a retry.
    pub(crate) wants_retry: bool,
    #[serde(skip)]
    began_at: i64,
}

/// A delivery that a search has found. The newest comes first.
pub(crate) struct NewestRow {
    pub(crate) cursor: Cursor,
    pub(crate) is_retry: bool,
}

/// The deliveries of a lane that became due last.
pub(crate) struct Recent {
    pub(crate) lane: Lane,
    pub(crate) candidates: Vec<Candidate<Place>>,
}

/// The result of one round.
#[derive(Default)]
pub(crate) struct Response {
    /// Otherwise the database has assigned nothing to the node.
    pub(crate) has_lease: bool,
    /// The ordered lanes among the reads that the node owns now.
    pub(crate) owned: HashSet<Lane>,
    /// Each with the index of its read.
    pub(crate) rows: Vec<(usize, ClaimRow)>,
    pub(crate) next: Next,
}

#[allow(clippy::large_enum_variant, reason = "most rows are deliveries")]
pub(crate) enum ClaimRow {
    Found {
        delivery: Delivery,
        /// Whether any key of its lane has a queue.
        has_key_queues: bool,
    },
    /// The delivery's hook cannot be decoded.
    Corrupt(Box<Transition>),
    /// The database withholds the lane.
    Fenced,
}

impl Plan {
    /// Lets the read of each of these lanes take only its retry, if one takes precedence.
    pub(crate) fn skip_to_retries(&mut self, recent: Vec<Recent>) {
        let recent = recent.into_iter().map(|it| (it.lane, it.candidates));
        let mut recent = HashMap::<_, _>::from_iter(recent);
        for read in &mut self.reads {
            let cursor = &mut read.start.cursor;
            if let Some(retry) = recent.remove(&cursor.lane).and_then(choose_retry) {
                (cursor.due, cursor.hook) = (retry.due, retry.hook);
                read.max_rows = 1;
            }
        }
    }
}

impl NodeState {
    /// The searches for the lanes whose oldest deliveries keep failing.
    pub(crate) fn searches(&self, plan: &Plan, claim: &Gate) -> Vec<Search> {
        let now = self.clock.now();
        let searches = plan.reads.iter().filter_map(|read| {
            let lane = &read.start.cursor.lane;
            if read.ordering != Ordering::None || !claim.wants_newest(&lane.sink, &lane.tenant) {
                return None;
            }
            let skip = self.lanes.searches.skip(lane, now);
            Some(Search {
                first_skipped: Cursor {
                    lane: lane.clone(),
                    due: skip.first.due,
                    hook: skip.first.hook,
                },
                last_skipped_due: skip.last_due,
                max_rows: read.max_rows,
                wants_retry: claim.wants_newest_retry(&lane.sink, &lane.tenant),
                began_at: now,
            })
        });
        searches.collect()
    }

    /// Lets the reads of those lanes start at their newest untried deliveries.
    pub(crate) fn skip_to_newest(
        &mut self,
        plan: &mut Plan,
        searches: &[Search],
        rows: Vec<NewestRow>,
    ) {
        let Some(&Search { began_at, .. }) = searches.first() else {
            return;
        };

        let reads = plan.reads.iter_mut();
        let mut reads =
            HashMap::<_, _>::from_iter(reads.map(|read| (read.start.cursor.lane.clone(), read)));
        let mut reached = HashMap::new();
        for NewestRow { cursor, is_retry } in rows {
            let is_first = !reached.contains_key(&cursor.lane);
            reached
                .entry(cursor.lane.clone())
                .or_insert(match is_retry {
                    true => Reached::Bound(cursor.place()),
                    false => Reached::Untried(cursor.place()),
                });

            if is_retry {
                // The run of untried deliveries ends here.
                reads.remove(&cursor.lane);
            } else if let Some(read) = reads.get_mut(&cursor.lane) {
                read.max_rows = if is_first { 1 } else { read.max_rows + 1 };
                read.start.cursor = cursor;
            }
        }

        for lane in searches.iter().map(|search| &search.first_skipped.lane) {
            let reached = reached.remove(lane).unwrap_or(Reached::Beginning);
            self.lanes
                .searches
                .passed_retries(lane.clone(), reached, began_at);
        }
    }

    /// Gives the ordered reads their spans. Without any, the basis is empty and no changes are read.
    pub(crate) fn begin_read(&mut self, plan: &mut Plan) -> Basis {
        self.poll.begin_claim();
        if !plan.is_any_ordered() {
            return Basis::default();
        }
        for LaneRead {
            start, ordering, ..
        } in &mut plan.reads
        {
            start.spans = (*ordering != Ordering::None).then(|| self.spans.to_read(start));
        }
        self.spans.basis(plan.node)
    }

    /// Adds the rows to their reads, and advances the cursors. Call it also if the round has failed.
    pub(crate) fn end_read(
        &mut self,
        plan: &mut Plan,
        basis: &Basis,
        response: Result<Response>,
    ) -> Result<()> {
        let woken = self.poll.take_woken_during_claim();
        let Response {
            has_lease,
            owned,
            rows,
            next,
        } = response?;
        if !has_lease || self.lease.node() != plan.node {
            self.claims.require_reconciliation();
            return Ok(());
        }

        let reads = &mut plan.reads;
        let starts = reads.iter().map(|read| &read.start);
        self.spans.advance(basis, starts, &next);
        let mut cursors = next.into_cursors();

        let mut counts = vec![0; reads.len()];
        for (index, row) in rows {
            let read = &mut reads[index];
            match row {
                ClaimRow::Found {
                    delivery,
                    has_key_queues,
                } => {
                    read.found.push(delivery);
                    read.has_key_queues = has_key_queues;
                }
                ClaimRow::Corrupt(transition) => plan.unused.push(*transition),
                ClaimRow::Fenced => {
                    read.quota = 0;
                    self.rounds.fence(read.start.cursor.lane.clone());
                    continue;
                }
            }
            counts[index] += 1;
        }

        let has_rows = counts.iter().any(|count| *count > 0);
        for (read, count) in reads.iter_mut().zip(counts) {
            let lane = &read.start.cursor.lane;
            // A poll would find the skipped deliveries again, and the owner has missed no others.
            if read.start.skipped.is_empty() || !owned.contains(lane) {
                self.poll.record_read(&read.start.cursor);
            }

            let mut next = cursors.remove(lane);
            if owned.contains(lane) {
                self.claims.own(lane.clone());
            } else if read.ordering != Ordering::None {
                // Its owner serves it. If that node stops, a poll finds the lane again.
                self.claims.disown(lane);
                (next, read.start.passes_heads) = (None, false);
            }

            read.if_unclaimed = None;
            read.has_more = next
                .as_ref()
                .is_some_and(|next| next.due <= self.clock.now());
            if read.retry_delay > 0 && read.has_more && count == 0 {
                self.rounds.fence(lane.clone());
            }

            if read.start.passes_heads {
                // The heads that it has passed are still there.
                next = Some(read.start.cursor.clone());
            }

            // This read has not seen what a poll found before its start.
            let unread = self
                .lanes
                .cursor(lane)
                .filter(|first| *first < read.start.cursor.place());
            // A lane that the byte limit has left out keeps its turn.
            match count == 0 && read.has_more && has_rows && !read.is_restricted {
                true => self.lanes.set_cursor(lane, unread),
                false => self.lanes.served(lane, count, unread),
            }
            if let Some(next) = next {
                self.wake(next);
            }
        }

        for cursor in woken {
            self.wake(cursor);
        }
        Ok(())
    }

    /// Passes the deliveries that a round found to the dispatcher, and leaves the next round in `plan`.
    pub(crate) fn hand_out(&mut self, plan: &mut Plan, claim: &mut Gate) {
        let reads = &mut plan.reads;
        if !self.lease.is_held_by(plan.node) {
            // Should the lease turn out to be renewed in time, these claims must be released.
            self.claims.require_reconciliation();
            plan.unused.clear();
            return reads.clear();
        }

        for read in &mut *reads {
            self.hand_out_lane(read, claim, &mut plan.unused);
        }

        let Some(rows) = READ_AHEAD.get(plan.finished_rounds) else {
            return reads.clear();
        };
        plan.finished_rounds += 1;
        reads.retain(|read| {
            read.quota > 0 && (read.start.passes_heads || read.must_check_keys() && read.has_more)
        });
        let lanes = reads.len();
        for read in reads {
            // If nothing else is due, it is the turn of the heads.
            read.start.passes_heads &= read.has_more;
            read.max_rows = read.quota.max(if read.has_more { rows / lanes } else { 0 });
        }
    }

    fn hand_out_lane(
        &mut self,
        read: &mut LaneRead,
        claim: &mut Gate,
        unused: &mut Vec<Transition>,
    ) {
        let lane = &read.start.cursor.lane;
        read.found
            .sort_unstable_by_key(|found| (found.due, found.key.hook));
        for delivery in read.found.drain(..) {
            let (hook, due) = (delivery.key.hook, delivery.due);
            if self.claims.is_in_flight(lane, hook) {
                // A failover lost the first claim, and this one restores it.
                continue;
            }
            if read.quota == 0 {
                unused.push(Transition::of(&delivery, &Outcome::Stay));
                continue;
            }
            self.begin_delivery(lane, hook, due, delivery.tries.attempts > 0);
            read.quota -= 1;
            claim.push(delivery);
        }
    }
}
