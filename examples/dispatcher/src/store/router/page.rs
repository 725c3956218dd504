//! Decides where each delivery of a page belongs, for a transfer and for its preview alike.

use std::sync::Arc;

use dispatch_api::Envelope;
use dispatch_api::routes::{Reroute, RouteSnapshot};

use super::operations::{PendingDelivery, Routing};
use crate::store::figures::Failure;
use crate::store::lanes::optional;
use crate::store::model::{DeliveryState, Key, Result, Transition};

/// About the most body bytes that are in memory for filters.
const MAX_BODY_BYTES: i64 = 8 << 20;

/// The transitions of those deliveries to `sink` that the routes send elsewhere.
pub(super) async fn reroute(
    db: &dyn Routing,
    routes: &RouteSnapshot,
    sink: &Arc<str>,
    page: &[PendingDelivery],
) -> Result<Vec<Transition>> {
    let (mut transitions, mut to_read, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (index, delivery) in page.iter().enumerate() {
        let tenant = optional(&delivery.tenant);
        if routes.needs_request(&delivery.source, tenant, sink) {
            to_read.push(delivery);
            bytes += delivery.body_bytes;
        } else {
            let hook = Envelope::new(delivery.id, &delivery.source, 0, "");
            let hook = tenant.into_iter().fold(hook, Envelope::with_tenant);
            transitions.extend(transition(delivery, sink, routes.reroute(&hook, sink)));
        }
        if bytes >= MAX_BODY_BYTES || index + 1 == page.len() {
            let numbers: Vec<_> = to_read.iter().map(|delivery| delivery.hook).collect();
            let hooks = db.read_hooks(&numbers).await?;
            // A corrupt hook stays, and a claim dead-letters it.
            transitions.extend(to_read.drain(..).filter_map(|delivery| {
                transition(
                    delivery,
                    sink,
                    routes.reroute(hooks.get(&delivery.hook)?, sink),
                )
            }));
            bytes = 0;
        }
    }
    exclude_served_sinks(db, &mut transitions).await?;
    Ok(transitions)
}

/// An orphaned delivery moves only to sinks that its hook lacks. Without any it is a dead letter.
async fn exclude_served_sinks(db: &dyn Routing, transitions: &mut [Transition]) -> Result<()> {
    let orphans: Vec<_> = transitions
        .iter()
        .filter(|change| !change.is_replaced && !change.moved_to.is_empty())
        .map(|change| change.key.hook)
        .collect();
    let served = db.sinks_of_hooks(&orphans).await?;
    for change in transitions {
        if let Some(served) = served.get(&change.key.hook) {
            change.moved_to.retain(|sink| !served.contains(sink));
        }
    }
    Ok(())
}

fn transition(delivery: &PendingDelivery, sink: &Arc<str>, reroute: Reroute) -> Option<Transition> {
    let (moved_to, failure) = match reroute {
        Reroute::Replace(sinks) => (sinks, None),
        Reroute::Filtered => (Vec::new(), None),
        Reroute::Orphaned(sinks, error) => (sinks, Some(Failure::new(delivery.id, &error))),
        _ => return None,
    };
    let key = Key {
        hook: delivery.hook,
        node: 0,
    };
    let lane = (Arc::clone(sink), Arc::clone(&delivery.tenant));
    Some(Transition {
        state: DeliveryState::Dead,
        is_replaced: failure.is_none(),
        failure,
        moved_to,
        ..Transition::release(key, lane, delivery.tries, delivery.replay.clone())
    })
}
