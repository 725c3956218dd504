//! Chooses the lanes that a claim reads, round-robin, and how much of each.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use super::NodeState;
use super::claims::Ordering;
use super::handover::Turn;
use super::spans::Start;
use crate::model::{Cursor, Delivery, Lane, Place, SinkId, Transition};
use crate::routing::{Gate, Precedence};
use crate::store::lanes::LONGEST_TURN;

/// The most lanes that one claim reads.
const MAX_LANES: usize = 256;
/// The size of the bodies after which a claim reads no more.
const MAX_BYTES: usize = 32 << 20;
/// Few lanes share this many rows, so that the round trips of a claim do not limit their rate.
const ROWS_PER_CLAIM: usize = 512;
/// A node on which a lane fails leaves its retries to the other nodes for more than one of their polls.
const HEAD_START_MS: i64 = 1_000;
/// How long successful deliveries may wait to share a commit. A crash repeats them.
pub(crate) const SETTLEMENT_INTERVAL: Duration = Duration::from_millis(50);

/// A claim in progress.
pub(crate) struct Plan {
    pub(super) node: i64,
    /// The next round. The claim ends when there is none.
    pub(crate) reads: Vec<LaneRead>,
    pub(super) finished_rounds: usize,
    /// For corrupt deliveries, and for those that were read beyond the quota.
    pub(super) unused: Vec<Transition>,
    has_reads: bool,
}

/// A request for the deliveries of one lane.
#[derive(Serialize)]
pub(crate) struct LaneRead {
    #[serde(flatten)]
    pub(crate) start: Start,
    pub(crate) ordering: Ordering,
    #[serde(flatten)]
    pub(crate) precedence: Option<Precedence>,
    pub(crate) max_rows: usize,
    /// How long a retry must have been due, in milliseconds.
    pub(crate) retry_delay: i64,
    /// The node acquires the ordered lane only if the delivery of this hook is still unclaimed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) if_unclaimed: Option<i64>,
    /// The lane is slow or failing.
    pub(super) is_restricted: bool,
    /// It gets no delivery once the claim has read bodies of this size, for any lane that is
    /// restricted as it is.
    pub(super) max_bytes: usize,
    /// How many deliveries may still be handed out.
    #[serde(skip)]
    pub(super) quota: usize,
    /// The deliveries that the database has assigned to this node.
    #[serde(skip)]
    pub(crate) found: Vec<Delivery>,
    #[serde(skip)]
    pub(super) has_key_queues: bool,
    /// Whether the lane may have more due deliveries than were found.
    #[serde(skip)]
    pub(super) has_more: bool,
}

impl LaneRead {
    /// Whether some of its deliveries may have to be parked.
    pub(super) fn must_check_keys(&self) -> bool {
        match self.ordering {
            Ordering::None => false,
            Ordering::PerKey => self.has_key_queues,
            Ordering::Strict => true,
        }
    }
}

impl Plan {
    pub(crate) fn is_any_ordered(&self) -> bool {
        self.reads
            .iter()
            .any(|read| read.ordering != Ordering::None)
    }
}

impl NodeState {
    /// Begins a claim under the lease `node`.
    pub(crate) fn plan(&mut self, node: i64, claim: &mut Gate) -> Plan {
        let reads = self.choose_reads(node, claim);
        Plan {
            node,
            has_reads: !reads.is_empty(),
            reads,
            finished_rounds: 0,
            unused: Vec::new(),
        }
    }

    /// Collects the preclaims, last so that they do not take a backlog's capacity. Returns what the
    /// store must settle. That also releases the lanes in which nothing was due, even if it is empty.
    pub(crate) fn end_claim(&mut self, mut plan: Plan, claim: &mut Gate) -> Vec<Transition> {
        plan.unused.extend(self.collect_preclaims(claim));
        // The rate of an ordered lane depends on prompt settlements.
        if !plan.has_reads && self.claims.owned().is_empty() {
            claim.set_settlement_interval(SETTLEMENT_INTERVAL);
        }
        plan.unused
    }

    /// Chooses the lanes to read, and divides each sink's capacity among them.
    fn choose_reads(&mut self, node: i64, claim: &mut Gate) -> Vec<LaneRead> {
        self.lanes.report_recalls(claim);
        if !self.lease.is_held_by(node) {
            self.rounds.suspend();
            return Vec::new();
        }

        let now = self.clock.now();
        let left = |sink: &SinkId, tenant: &str| claim.left(sink, tenant);
        self.rounds.expire_fences();
        let is_fenced = |sink: &SinkId, tenant: &str| self.rounds.is_fenced(sink, tenant);
        let left_unfenced = |sink: &SinkId, tenant: &str| match is_fenced(sink, tenant) {
            true => 0,
            false => left(sink, tenant),
        };
        let (due, next) = self
            .lanes
            .due(now, |sink| claim.left_at(sink), left_unfenced);
        let delay = |due: i64| Duration::from_millis((due - now).max(0) as u64);
        let mut next = next.map(|due| Instant::now() + delay(due));

        // The first lane of every sink, then the second of every sink, and so on.
        let mut lanes_at: HashMap<SinkId, usize> = HashMap::new();
        let mut ranked = Vec::new();
        let mut contested = HashSet::new();
        for (lane, first @ Place { due, hook }) in due {
            let is_busy = self.has_first_attempt_in_flight(&lane);
            let turn = self.handovers.turn(&lane, first, is_busy);
            if turn != Turn::Now
                && self.lease.live_nodes() > 1
                && claim.is_ordered(&lane.sink, &lane.tenant)
            {
                if let Turn::NotBefore(until) = turn {
                    self.rounds.fence_until(lane, until);
                    // It may have displaced another lane.
                    next = Some(Instant::now());
                    continue;
                }
                contested.insert(lane.clone());
            }
            let rank = lanes_at.entry(lane.sink.clone()).or_default();
            *rank += 1;
            ranked.push((*rank, Cursor { lane, due, hook }));
        }
        self.rounds.schedule(next);

        self.limit_lanes(&mut ranked, claim);
        ranked.sort_by_key(|(rank, first)| (*rank, first.due));
        let longest_turn = LONGEST_TURN.max(ROWS_PER_CLAIM / ranked.len().max(1));

        let reads = ranked.into_iter().map(|(_, first)| {
            let Lane { sink, tenant } = &first.lane;
            let share = claim.left_at(sink) / lanes_at[sink];
            let quota = share.clamp(1, longest_turn).min(left(sink, tenant));
            let quota = self.lanes.turn(sink, quota);

            let ordering = match (
                claim.is_strict(sink, tenant),
                claim.is_ordered(sink, tenant),
            ) {
                (true, _) => Ordering::Strict,
                (false, true) => Ordering::PerKey,
                (false, false) => Ordering::None,
            };
            if ordering == Ordering::None {
                self.preclaims.allow(sink);
            }

            let skipped = claim.skipped_sources(sink, tenant);
            LaneRead {
                max_bytes: claim.bytes_left(sink, tenant).clamp(1, MAX_BYTES),
                precedence: claim.precedence(sink, tenant),
                if_unclaimed: contested.contains(&first.lane).then_some(first.hook),
                start: Start {
                    passes_heads: skipped.is_empty() && claim.passes_blocked_keys(sink, tenant),
                    skipped,
                    cursor: first,
                    spans: None,
                },
                ordering,
                max_rows: quota,
                retry_delay: 0,
                is_restricted: false,
                quota,
                found: Vec::new(),
                has_key_queues: false,
                has_more: false,
            }
        });
        let reads = reads.collect();
        let has_peers = self.lease.live_nodes() > 1;
        restrict(reads, claim, if has_peers { HEAD_START_MS } else { 0 })
    }

    /// Keeps the lanes that fit into one claim. Within a rank, those chosen longest ago go first.
    fn limit_lanes(&mut self, ranked: &mut Vec<(usize, Cursor)>, claim: &Gate) {
        let candidates = ranked.len();
        ranked.sort_by_cached_key(|(rank, first)| {
            (*rank, self.rotation.last_chosen(&first.lane), first.due)
        });

        // Slow and failing lanes may get nothing, and must not displace the others.
        let mut restricted = 0;
        ranked.retain(|(_, Cursor { lane, .. })| {
            let is_restricted = claim.restricted_room(&lane.sink, &lane.tenant).is_some();
            restricted += usize::from(is_restricted);
            !is_restricted || restricted <= MAX_LANES / 2
        });
        ranked.truncate(MAX_LANES);

        if ranked.len() < candidates {
            let chosen = ranked.iter().map(|(_, first)| first.lane.clone());
            self.rotation.record(chosen);
        }
    }
}

/// Keeps the reads of slow and failing lanes within the room that they share. The most
/// restricted one comes first, because `claim.sql` counts the bytes of all earlier reads.
fn restrict(reads: Vec<LaneRead>, claim: &Gate, retry_delay: i64) -> Vec<LaneRead> {
    let (mut restricted, mut others) = (Vec::new(), Vec::new());
    for read in reads {
        match claim.restricted_room(&read.start.cursor.lane.sink, &read.start.cursor.lane.tenant) {
            Some(room) => restricted.push((room, read)),
            None => others.push(read),
        }
    }
    restricted.sort_by_key(|(room, _)| (room.bytes.min(MAX_BYTES), room.deliveries));

    let mut planned: HashMap<SinkId, usize> = HashMap::new();
    let restricted = restricted.into_iter().filter_map(|(room, read)| {
        let planned = planned
            .entry(read.start.cursor.lane.sink.clone())
            .or_default();
        // Each delivery takes its own room, and as much again for the other sinks.
        let quota = read
            .quota
            .min(room.deliveries.div_ceil(2).saturating_sub(*planned));
        *planned += quota;
        (quota > 0).then(|| LaneRead {
            quota,
            max_rows: quota,
            retry_delay,
            is_restricted: true,
            max_bytes: room.bytes.div_ceil(2).min(read.max_bytes),
            ..read
        })
    });
    restricted.chain(others).collect()
}

#[cfg(test)]
mod tests {
    use dispatch_api::dispatch::{Claim, DispatchSettings};

    use super::*;
    use crate::store::claim::Response;

    const NODE: i64 = 1;

    /// Runs a claim that obtains nothing, as if a peer owned the lanes. Returns the lanes it read.
    fn claim(state: &mut NodeState) -> Vec<Lane> {
        let mut gate = Gate::unrouted(Claim::new(&DispatchSettings::default()));
        let mut plan = state.plan(NODE, &mut gate);
        let basis = state.begin_read(&mut plan);
        let response = Response {
            has_lease: true,
            ..Response::default()
        };
        state.end_read(&mut plan, &basis, Ok(response)).unwrap();
        Vec::from_iter(plan.reads.into_iter().map(|read| read.start.cursor.lane))
    }

    #[tokio::test(start_paused = true)]
    async fn older_lanes_that_each_poll_restores_do_not_starve_a_newer_one() {
        let cursors = Vec::from_iter((0..=1_000).map(|due| {
            let tenant = format!("t{due}");
            let lane = Lane::new(&SinkId::from_text(format!("{tenant}:out")), &tenant.into());
            Cursor { lane, due, hook: 1 }
        }));
        let claims_per_pass = cursors.len().div_ceil(MAX_LANES);

        for claims_per_poll in (1..=claims_per_pass).rev() {
            let mut state = NodeState::default();
            state.set_clock(2_000, Instant::now());
            state.renew_lease(NODE, None, Instant::now());

            let reads = Vec::from_iter((0..3 * claims_per_pass).map(|index| {
                if index.is_multiple_of(claims_per_poll) {
                    state.replace_cursors(cursors.clone(), Vec::new());
                }
                claim(&mut state)
            }));

            for pass in reads.chunks(claims_per_pass) {
                let lanes = HashSet::<_>::from_iter(pass.iter().flatten());
                assert_eq!(lanes.len(), cursors.len(), "{claims_per_poll} per poll");
            }
        }
    }
}
