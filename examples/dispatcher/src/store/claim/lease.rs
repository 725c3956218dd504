//! A node's in-memory record of its lease, its leadership and its contact with the database.
//!
//! `postgres/lease.rs` renews the lease. `postgres/recovery.rs` uses this record to decide when it
//! may release the claims of other nodes.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// How long a node's claims stay exclusive after a renewal.
pub(crate) const LEASE_MS: i64 = 15_000;
pub(crate) const RENEW_INTERVAL: Duration = crate::jobs::RENEW_LEASE.interval;

#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// `nodes.id` of the current lease. Each lease has a new one.
    node: i64,
    leased_until: Option<Instant>,
    is_leader: bool,
    /// The number of nodes with a lease, including this one, as of the last renewal.
    live_nodes: u32,
    /// The id of this process in `presences`: the `node` of its first lease, or 0 before that.
    process: i64,
    /// Whether this process votes on which version of the routes is active. If so, each renewal
    /// refreshes its row in `presences`, even while the process claims nothing.
    has_vote: bool,
    contact: Contact,
    /// The time at which each other node was first seen without a database session, by node id.
    sessionless_since: HashMap<i64, Instant>,
}

impl Lease {
    pub(crate) fn node(&self) -> i64 {
        self.node
    }

    pub(crate) fn process(&self) -> i64 {
        self.process
    }

    pub(crate) fn leased_until(&self) -> Option<Instant> {
        self.leased_until
    }

    pub(crate) fn live_nodes(&self) -> u32 {
        self.live_nodes
    }

    pub(crate) fn contact(&self) -> Contact {
        self.contact
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.is_leader && self.is_held()
    }

    /// The row of `presences` that a renewal keeps alive.
    pub(crate) fn voter(&self) -> Option<i64> {
        self.has_vote.then_some(self.process)
    }

    pub(crate) fn set_vote(&mut self, has_vote: bool) {
        self.has_vote = has_vote;
    }

    pub(crate) fn set_live_nodes(&mut self, count: u32) {
        self.live_nodes = count;
    }

    pub(crate) fn record_contact(&mut self, has_succeeded: bool) {
        self.contact.record(has_succeeded, Instant::now());
    }

    /// Records a renewal or registration that was requested at `started`.
    pub(crate) fn renew(&mut self, node: i64, leader: Option<i64>, started: Instant) {
        if self.process == 0 {
            self.process = node;
        }
        self.node = node;
        self.is_leader = leader == Some(node);
        self.leased_until = Some(started + Duration::from_millis(LEASE_MS as u64));
    }

    pub(crate) fn end(&mut self, at: Instant) {
        self.leased_until = Some(at);
    }

    /// Removes and returns all entries. The caller records again the nodes that still have no
    /// session, so a node that has reconnected is forgotten.
    pub(crate) fn take_sessionless(&mut self) -> HashMap<i64, Instant> {
        std::mem::take(&mut self.sessionless_since)
    }

    pub(crate) fn record_sessionless(&mut self, node: i64, since: Instant) {
        self.sessionless_since.insert(node, since);
    }

    pub(crate) fn is_held(&self) -> bool {
        self.is_held_by(self.node)
    }

    /// Whether claims made under this node id are still exclusive.
    pub(crate) fn is_held_by(&self, node: i64) -> bool {
        self.node == node && Some(Instant::now()) < self.leased_until
    }
}

/// Tracks how long this node has reached the database without interruption. Another node's lease
/// may have expired only because the database was down, so recovery waits after an outage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contact {
    /// The first successful renewal query since startup or the last outage.
    since: Option<Instant>,
    /// The latest successful renewal query.
    last: Option<Instant>,
    /// Whether a renewal query has ever failed, or a gap has exceeded `MAX_GAP`.
    was_lost: bool,
}

impl Contact {
    /// A longer gap between two renewals is an outage.
    const MAX_GAP: Duration = RENEW_INTERVAL.saturating_mul(2);

    fn record(&mut self, has_succeeded: bool, now: Instant) {
        let is_unbroken = self.last.is_none_or(|last| now - last <= Self::MAX_GAP);
        if !(has_succeeded && is_unbroken) {
            (self.since, self.was_lost) = (None, true);
        }
        if has_succeeded {
            self.since.get_or_insert(now);
            self.last = Some(now);
        }
    }

    /// Whether the current contact has lasted a lease period, so that every live node has had time
    /// to renew its lease.
    pub(crate) fn is_steady(self, now: Instant) -> bool {
        self.since
            .is_some_and(|since| (now - since).as_millis() >= LEASE_MS as u128)
            && self.last.is_some_and(|last| now - last <= Self::MAX_GAP)
    }

    /// Whether the node has reached the database ever since it started.
    pub(crate) fn is_unbroken(self, now: Instant) -> bool {
        !self.was_lost && self.last.is_some_and(|last| now - last <= Self::MAX_GAP)
    }
}
