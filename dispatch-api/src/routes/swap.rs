//! Opens the sinks that a change adds, and drains those that it removes.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::lifetime::Use;
use super::sink::NamedSink;
use super::slot::Slot;
use super::snapshot::RouteSnapshot;
use super::table::RouteChange;
use crate::contract::drain::DrainReport;
use crate::plugin::built::BuildError;

/// Keeps the sinks of one set of routes open. The key is the address of a sink's slot.
#[derive(Debug, Default)]
pub(super) struct OpenSinks(HashMap<usize, Use>);

/// A change that is computed, but not in effect yet.
pub(super) struct Staged {
    pub(super) routes: RouteSnapshot,
    pub(super) opened: OpenSinks,
    retired: Vec<NamedSink>,
    pub(super) unusable: BTreeMap<String, BuildError>,
}

fn address(sink: &NamedSink) -> usize {
    Arc::as_ptr(&sink.slot).addr()
}

impl Staged {
    pub(super) fn new(mut routes: RouteSnapshot, change: &RouteChange) -> Self {
        let (mut opened, mut unusable) = (OpenSinks::default(), BTreeMap::new());
        let retired = routes.apply(change, &mut |sink| match Slot::acquire(&mut sink.slot) {
            Ok(in_use) => drop(opened.0.insert(address(sink), in_use)),
            Err(error) => drop(unusable.insert(sink.name().to_owned(), error)),
        });

        for (sink, error) in &unusable {
            tracing::error!(sink, %error, "cannot route to a drained sink");
        }

        Self {
            routes,
            opened,
            retired,
            unusable,
        }
    }

    /// Passes the new routes to `publish`, unless one of their sinks is unusable.
    pub(super) fn commit(
        self,
        open: &mut OpenSinks,
        publish: impl FnOnce(RouteSnapshot),
    ) -> Retired {
        let (mut sinks, rejected) = (Vec::new(), self.unusable);
        if rejected.is_empty() {
            sinks = self.retired;
            let unused = Vec::from_iter(sinks.iter().map(|sink| open.0.remove(&address(sink))));
            open.0.extend(self.opened.0);
            publish(self.routes);

            // End the uses of the retired sinks only after the new routes are published. Otherwise
            // another `TenantRoutes` could close a sink that the current routes still lead to.
            drop(unused);
        }

        Retired { sinks, rejected }
    }
}

/// The sinks that a change left without a route.
#[derive(Debug)]
#[must_use = "drain the sinks, so that they flush their batches and close their connections"]
pub struct Retired {
    sinks: Vec<NamedSink>,
    rejected: BTreeMap<String, BuildError>,
}

impl Retired {
    /// The sinks that made the change fail, as in [`SwapReport::rejected`]. If there are any, nothing
    /// has changed, and there is nothing to drain.
    #[must_use]
    pub fn rejected(&self) -> &BTreeMap<String, BuildError> {
        &self.rejected
    }

    /// Waits for the sinks' deliveries in flight, until the deadline at the latest, and closes the
    /// sinks.
    ///
    /// A sink stays open if it has been routed again, if other routes use it, or if it wraps or is
    /// wrapped by a sink that is in use.
    pub async fn drain(self, deadline: Instant) -> SwapReport {
        let Self {
            mut sinks,
            rejected,
        } = self;
        sinks.sort_by(|one, other| one.name.cmp(&other.name));
        sinks.retain(|named| named.slot.lifetime.close_if_unused());

        let drained = join_all(sinks.into_iter().map(|named| async move {
            let in_flight = named.slot.lifetime.in_flight();
            let routed = in_flight.drain_hurrying(deadline, || named.flush()).await;
            let rest = named.drain(deadline).await;

            // Both reports count the routed deliveries, so they must not be added. The sink's own
            // report may also include other callers.
            let report = DrainReport::new(
                routed.answered.max(rest.answered),
                routed.unanswered.max(rest.unanswered),
            );
            (named.name.to_string(), report)
        }))
        .await;

        SwapReport { drained, rejected }
    }
}

/// The result of a swap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SwapReport {
    /// The name and drain report of each sink that is no longer on any route.
    pub drained: Vec<(String, DrainReport)>,
    /// The sinks that were drained earlier and cannot be built again, by name. If there are any,
    /// the swap has changed nothing.
    pub rejected: BTreeMap<String, BuildError>,
}

impl SwapReport {
    /// Returns the sum of the reports of all drained sinks.
    #[must_use]
    pub fn total(&self) -> DrainReport {
        self.drained
            .iter()
            .fold(DrainReport::default(), |total, (_, report)| {
                total.and(*report)
            })
    }
}
