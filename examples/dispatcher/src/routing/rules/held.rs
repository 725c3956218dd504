//! Decides which deliveries stay at a paused sink that has left their route.
//!
//! A successor to which the pause cannot pass gets no transfer. The transfers of other routes from
//! the same sink must then leave its deliveries alone.
//!
//! When a paused sink is replaced, the pause passes on if that stops no unrelated deliveries:
//!
//! - If the new sink is on no other route, the new sink is paused.
//! - If only one tenant's route changed, that tenant is paused.
//! - Otherwise the backlog stays at the old sink until that sink is resumed, and new hooks overtake
//!   it. A delivery that is requeued later follows its route regardless of this pause.
//!
//! Pausing or resuming a sink begins an epoch, so neither can race with a swap.

use super::view::View;
use crate::model::{Delivery, OpenTransfer, Outcome, Scope, SinkId};
use crate::routing::table::lookup::Routes as _;

impl View {
    /// Whether a delivery of a paused sink would move to a successor that no transfer leads to.
    pub(crate) fn is_held(
        &self,
        delivery: &Delivery,
        outcome: &Outcome,
        open: &[OpenTransfer],
    ) -> bool {
        let route = self.routes().resolve(&delivery.source, &delivery.tenant);
        let (Outcome::Replace { targets, .. }, Some(lineage)) =
            (outcome, route.lineage(&delivery.sink))
        else {
            return false;
        };
        let reached = reached_sinks(delivery, open);
        let mut successors = lineage.successors.all();
        successors.any(|id| !reached.contains(&id) && targets.iter().any(|it| it.sink == *id))
    }
}

/// The delivery's sink, and those to which a chain of transfers leads from its lane.
fn reached_sinks<'a>(delivery: &'a Delivery, open: &'a [OpenTransfer]) -> Vec<&'a SinkId> {
    let (mut reached, mut examined) = (vec![&delivery.sink], 0);
    while let Some(sink) = reached.get(examined) {
        let lane = Scope::lane(sink, &delivery.tenant);
        let leaving = open.iter().filter(|it| it.transfer.from.overlaps(&lane));
        for successor in leaving.filter_map(|it| it.transfer.successor.as_ref()) {
            if !reached.contains(&successor) {
                reached.push(successor);
            }
        }
        examined += 1;
    }
    reached
}
