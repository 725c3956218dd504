//! Updates a node's state around a settlement. The parent module defines the terms.
//!
//! The store calls `begin_settlement`, commits the transitions together with the release of the idle
//! lanes, and then calls `end_settlement`. Only that last call ends the node's claims, so the store
//! can repeat a settlement that has failed.

use std::collections::{HashMap, HashSet};

use super::NodeState;
use super::claims::Reconciliation;
use super::handover::HANDOVER_WAIT;
use super::spans::{Basis, Next, Start};
use crate::model::{Cursor, DeliveryState, Lane, Scope, Transition};

/// The ordered lanes that a settlement's transaction must release or read again.
pub(crate) struct OwnedLanes {
    /// The node's id when the settlement began.
    pub(crate) node: i64,
    /// The lanes to release, because the settlement leaves nothing in flight in them.
    pub(crate) released: Vec<Lane>,
    /// The lanes in which `next.sql` looks for the next delivery. That may be a head that this settlement
    /// promotes, or a hook that another node stored but could not claim while this one owned the lane.
    pub(crate) starts: Vec<Start>,
    /// The basis of the spans in `starts`.
    pub(crate) basis: Basis,
}

impl NodeState {
    /// Chooses the owned lanes that the store releases or reads again when it commits `transitions`.
    pub(crate) fn begin_settlement(&self, transitions: &[Transition]) -> OwnedLanes {
        let mut settled: HashMap<Lane, HashSet<i64>> = HashMap::new();
        for transition in transitions {
            settled
                .entry(transition.lane())
                .or_default()
                .insert(transition.key.hook);
        }

        let (mut released, mut starts) = (Vec::new(), Vec::new());
        for lane in self.claims.owned() {
            let settled = settled.get(lane);
            let is_idle = self
                .claims
                .in_flight()
                .get(lane)
                .is_none_or(|hooks| settled.is_some_and(|settled| hooks.is_subset(settled)));
            // Until it has reconciled, the node may hold claims that it does not know of. The lane's
            // next owner would overtake them.
            if is_idle && self.claims.reconciliation() != Reconciliation::Required {
                released.push(lane.clone());
            }
            if is_idle || settled.is_some() {
                starts.push(self.spans.resume(lane));
            }
        }

        OwnedLanes {
            node: self.lease.node(),
            released,
            starts,
            basis: self.spans.basis(self.lease.node()),
        }
    }

    /// Applies a settlement that the store has committed. Returns whether a claim may find something new.
    ///
    /// `owned` comes from `begin_settlement`, and `next` from `next.sql`. `pending` has the deliveries
    /// that `settle.sql` left pending: retries and released claims.
    pub(crate) fn end_settlement(
        &mut self,
        owned: &OwnedLanes,
        transitions: &[Transition],
        mut pending: Vec<Cursor>,
        next: Next,
    ) -> bool {
        if self.lease.live_nodes() > 1 {
            // This node may have caused the failure, so it does not wake the lane for the retry. A poll
            // gives every node the same chance to claim it.
            let retries = transitions.iter().filter(|retry| !retry.backoff.is_zero());
            let retries = HashSet::<i64>::from_iter(retries.map(|retry| retry.key.hook));
            pending.retain(|cursor| !retries.contains(&cursor.hook));
        }

        for released in &pending {
            let Lane { sink, tenant } = &released.lane;
            self.lanes.searches.added(sink, tenant, released.place());
        }

        self.spans.advance(&owned.basis, &owned.starts, &next);
        pending.extend(next.into_cursors().into_values());
        let has_woken = !pending.is_empty();
        pending.into_iter().for_each(|cursor| self.wake(cursor));

        for transition in transitions {
            let lane = transition.lane();
            self.end_delivery(&lane, transition.key.hook);
            if !transition.is_move() {
                self.record_attempt(&lane, transition);
            }
        }

        // Last, because `record_attempt` begins a handover only for an owned lane.
        for lane in &owned.released {
            self.claims.disown(lane);
        }
        has_woken
    }

    /// Begins the handover of an ordered lane when a first attempt fails, and ends it when a delivery
    /// succeeds or is dead-lettered. The caller must not have disowned the lane yet.
    fn record_attempt(&mut self, lane: &Lane, transition: &Transition) {
        match transition.state {
            DeliveryState::Delivered | DeliveryState::Dead if self.handovers.end(lane) => {
                self.rounds.lift_fence(lane);
            }
            // A delivery that has failed before says nothing about this node.
            DeliveryState::Pending
                if transition.failure.is_some()
                    && transition.tries.attempts <= 1
                    && self.lease.live_nodes() > 1
                    && self.claims.owned().contains(lane) =>
            {
                self.handovers.begin(lane);
                // The dispatcher must release the lane's unstarted deliveries, or each would hang in turn.
                if transition.took >= HANDOVER_WAIT {
                    self.lanes.recall(Scope::lane(&lane.sink, &lane.tenant));
                }
            }
            _ => {}
        }
    }
}
