//! Plans the claims of a node that shares its store with others. It does no I/O.
//!
//! [`NodeState`] is what the node knows without a query. A store asks it what to read, runs the
//! statements, and passes their rows back:
//!
//! | Operation | Before the statements | After them |
//! |---|---|---|
//! | Claim | `plan`, then `begin_read` for each round | `end_read`, `Plan::drop_parked` and `hand_out`, then `end_claim` |
//! | Settlement | `begin_settlement` | `end_settlement` |
//! | Poll | `PollState::begin_poll` | `apply_changes` or `replace_cursors` |
//!
//! The PostgreSQL store and the routing simulation both drive it. The store's side is in
//! `postgres/claim.rs`, `postgres/settle.rs` and `postgres/poll.rs`.
//!
//! # Terms
//!
//! - **Lease**: a node's time-limited right to claim. Each lease has a new node id.
//! - **Lane**: the deliveries of one sink and tenant, sorted by due time and then by hook.
//! - **Cursor**: the first position in a lane at which the node expects an unclaimed delivery. To
//!   *wake* a lane is to give it a cursor, or to move its cursor back.
//! - **Poll**: a periodic query that updates the cursors with the changes of other nodes.
//! - **Claim**: sets `deliveries.node` on due deliveries, in up to three *rounds* of reads. Those
//!   that the node hands out to the dispatcher are *in flight* until they are settled.
//! - **Preclaim**: a claim of an unordered delivery by the statement that stores it.
//! - **Settlement**: stores the outcomes (*transitions*) of claimed deliveries, and ends their claims.
//! - **Owner**: the only node that may claim from an ordered lane. It releases the lane when it has
//!   nothing in flight there. An unordered lane needs no owner.
//! - **Head**: the delivery for which the later ones of its ordering key wait. They are *parked* with
//!   the due time `BLOCKED`. When a head ends, a trigger *promotes* the next one. Without strict
//!   order, a key gets a head when a delivery fails, and the head's success releases many at once.
//! - **Span**: a range of due times in which an ordered lane may have unclaimed pending deliveries.
//! - **Basis**: the database snapshot for which the spans are complete, and a *mark*. A statement
//!   widens the spans by the rows of `lane_changes` that this snapshot does not see.
//! - **Mark**: a row of `lane_changes` whose presence proves that no later row has been lost. Without
//!   it, a statement reads ordered lanes from their beginning.
//! - **Fence**: a time until which the node leaves a lane out of its claims, for example because
//!   `claim.sql` found the tenant paused. It is a local backoff, not a fencing token.
//! - **Handover**: a period in which a node leaves an ordered lane to its peers after a failure.
//! - **Reconciliation**: releases the claims that the database assigns to the node but that are not
//!   in flight, for example because a response was lost.
//!
//! # Example
//!
//! A strict lane has hooks 7 and 8, which share an ordering key and are due at times 100 and 105.
//!
//! 1. `plan` chooses the lane because its cursor is due. The node has not read the lane before, so
//!    `begin_read` gives it one span that covers all due times.
//! 2. In one transaction, `own.sql` makes the node the owner, `claim.sql` claims both deliveries, and
//!    `next.sql` finds no others. `end_read` leaves the lane without spans or a cursor, and moves the
//!    basis to the snapshot of `next.sql`.
//! 3. `enter_keys.sql` makes 7 the head, and parks and releases 8. `hand_out` passes 7 to the
//!    dispatcher, which delivers it and reports the outcome to `Postgres::settle`.
//! 4. `begin_settlement` lists the lane for release, because only 7 is in flight there.
//! 5. In one durable transaction, `settle_delivered.sql` marks 7 as delivered, provided that the node
//!    still holds its claim. Triggers promote 8, restore its due time of 105, and record that time in
//!    `lane_changes`. The store releases the lane. `next.sql` finds 8, because the basis does not see
//!    that change.
//! 6. `end_settlement` stores a span at 105, wakes the lane there, and records that 7 is no longer in
//!    flight and the lane no longer owned. The next claim can take 8 without waiting for a poll.
//!
//! If 7 needed a retry, `settle.sql` would leave it pending until its backoff ends, and 8 would stay
//! parked. If step 5 returns an error, step 6 does not run, and the next claim reconciles first.

#![cfg_attr(
    not(feature = "postgres"),
    allow(unused_imports, reason = "the simulation needs only some names")
)]

mod claims;
mod handover;
mod keys;
mod lease;
mod plan;
mod poll;
mod preclaims;
mod read;
mod rotation;
mod rounds;
mod settle;
mod spans;

use std::sync::Arc;

use tokio::time::Instant;

use self::claims::Claims;
pub(crate) use self::claims::Reconciliation;
use self::handover::Handovers;
use self::lease::Lease;
pub(crate) use self::lease::{LEASE_MS, RENEW_INTERVAL};
pub(crate) use self::plan::{Plan, SETTLEMENT_INTERVAL};
pub(crate) use self::poll::LaneChange;
use self::poll::PollState;
use self::preclaims::Preclaims;
pub(crate) use self::read::{ClaimRow, NewestRow, Recent, Response, Search};
use self::rotation::Rotation;
use self::rounds::Rounds;
use self::spans::LaneSpans;
pub(crate) use self::spans::{Basis, Mark, Next};
#[cfg(test)]
pub(crate) use self::{
    claims::Ordering,
    keys::KeyEntry,
    plan::LaneRead,
    spans::{SpanRow, Start},
};
use crate::model::{BLOCKED, Cursor, Lane};
use crate::store::clock::Clock;
use crate::store::lanes::{Claimed, Lanes};

/// One lock covers all parts, because a claim changes several of them atomically.
#[derive(Debug, Default)]
pub(crate) struct NodeState {
    pub(crate) lease: Lease,
    pub(super) clock: Clock,

    pub(crate) lanes: Lanes,
    pub(crate) poll: PollState,
    pub(crate) spans: LaneSpans,
    pub(crate) rounds: Rounds,
    pub(crate) claims: Claims,
    handovers: Handovers,
    rotation: Rotation,
    pub(crate) preclaims: Preclaims,
}

impl NodeState {
    /// Sets the node's clock to the time that the database showed at `since`, or later.
    pub(crate) fn set_clock(&mut self, began: i64, since: Instant) {
        let since = Some(since);
        self.clock = Clock { began, since };
    }

    /// Records a renewal or a new lease that was requested at `started`.
    pub(crate) fn renew_lease(&mut self, node: i64, leader: Option<i64>, started: Instant) {
        if self.lease.node() == node {
            self.claims.schedule_reconciliation();
        } else {
            self.claims.disown_all();
        }
        self.lease.renew(node, leader, started);
    }

    /// Records that a delivery is pending at this position.
    pub(crate) fn wake(&mut self, at: Cursor) {
        if at.due == BLOCKED {
            return;
        }
        self.lanes.found(&at.lane.sink, &at.lane.tenant, at.place());
        self.poll.record_wake(&at);
    }

    fn begin_delivery(&mut self, lane: &Lane, hook: i64, due: i64, had_failed: bool) {
        let delivery = (hook, lane.sink.clone());
        let claimed = Claimed {
            tenant: Arc::clone(&lane.tenant),
            due,
            had_failed,
        };
        self.lanes.claimed.insert(delivery, claimed);
        self.claims.begin(lane, hook);
    }

    fn has_first_attempt_in_flight(&self, lane: &Lane) -> bool {
        let mut hooks = self.claims.in_flight().get(lane).into_iter().flatten();
        hooks.any(|hook| {
            let claimed = self.lanes.claimed.get(&(*hook, lane.sink.clone()));
            claimed.is_some_and(|claimed| !claimed.had_failed)
        })
    }

    fn end_delivery(&mut self, lane: &Lane, hook: i64) {
        self.lanes.claimed.remove(&(hook, lane.sink.clone()));
        self.claims.end(lane, hook);
    }
}
