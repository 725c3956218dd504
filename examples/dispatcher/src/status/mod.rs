//! The one status behind the API, the commands, the dashboard, the metrics and the notifications.
//!
//! # Terms
//!
//! - A *lane* is the deliveries of one tenant at one sink.
//! - A *report* is one node's view of a sink: its circuit breakers, last errors and limits. It is
//!   prompt, but ends with the node's process.
//! - A *history* is the store's record of a lane: its failures and its last success on any node.
//! - A node's *notes* are facts about the node itself, such as a failed reload.
//! - A *snapshot* has all of these and the store's counts. `gather` reads it, and `assess` derives
//!   the status from it without I/O.
//! - Each lane and sink has one *state*, such as `failing`.
//! - A *problem* describes a cause to the operator, with a level, the affected names and a remedy.
//!
//! # Example
//!
//! The sink `main` has a queue per tenant. It delivers for `globex`, but the queue of `acme` has
//! throttled every hook for four minutes.
//!
//! 1. `gather` reads this node's report, in which `acme` is throttled, and the history of that lane:
//!    several pending hooks, and no success since the oldest one first failed.
//! 2. `down` finds that this has lasted for over three minutes, so `lanes` gives the lane the state
//!    `down` instead of `throttled`.
//! 3. `sinks` gives `main` the state `failing`, because it still serves another tenant.
//! 4. `sink_problems` reports the smallest scope that explains this, as a critical problem with the
//!    lane's last error: "1 tenant is down at main: acme."

mod advice;
mod assess;
mod down;
mod gather;
mod lanes;
mod metrics;
mod nodes;
mod problem;
mod problems;
mod rejections;
mod routing;
mod scoped;
mod sink_problems;
mod sinks;
mod snapshot;
mod tenants;
#[cfg(test)]
mod tests;
pub(crate) mod text;
mod types;

use std::sync::Arc;

use dispatch_api::dispatch::Dispatcher;
use dispatch_api::plugin::HostServices;
use tokio::sync::Mutex;

pub(crate) use self::advice::advise;
use self::assess::assess;
use self::gather::Caches;
use self::metrics::Gauges;
pub(crate) use self::problem::{Level, Problem, ProblemKind};
pub(crate) use self::types::{Lane, SinkHealth, SinkStatus, Status};
use crate::health::Health;
use crate::model::Tenant;
use crate::reload::Live;
use crate::store::{Store, StoreError};

/// How long a rejected request is reported, unless its cause is unresolved.
pub(crate) const REJECTION_WINDOW_MS: i64 = 3_600_000;
const LAGGING_AFTER_MS: i64 = 60_000;
const SERIES_MINUTES: usize = 60;
/// The most sinks, sources and tenants that the API lists for a problem.
const MAX_NAMES: usize = 1_000;

/// Reads the state of a running node.
#[derive(Debug)]
pub(crate) struct Inspector {
    pub(crate) store: Store,
    pub(crate) services: HostServices,
    pub(crate) live: Live,
    dispatcher: Arc<Dispatcher<Store>>,
    health: Health,
    caches: Caches,
    gauges: Mutex<Gauges>,
}

impl Inspector {
    pub(crate) fn new(
        store: Store,
        dispatcher: Arc<Dispatcher<Store>>,
        services: HostServices,
        health: Health,
        live: Live,
    ) -> Self {
        Self {
            store,
            services,
            live,
            dispatcher,
            health,
            caches: Caches::default(),
            gauges: Mutex::default(),
        }
    }

    /// The status of a tenant contains no data of any other tenant.
    pub(crate) async fn status(&self, tenant: Option<&str>) -> Result<Status, StoreError> {
        let mut status = assess(&self.gather(tenant).await?).status;
        for problem in &mut status.problems {
            problem.truncate(MAX_NAMES);
        }
        Ok(status)
    }

    /// The problems of the status, with separate ones for each sink and source.
    pub(crate) async fn scoped_problems(&self) -> Result<Vec<Problem>, StoreError> {
        Ok(scoped::problems(&self.gather(None).await?))
    }

    pub(crate) async fn sink_status(&self, name: &str) -> Result<Option<SinkStatus>, StoreError> {
        let snapshot = self.gather_sinks(Some(name)).await?;
        let sink = sinks::assess(&snapshot).pop();
        Ok(sink.map(|sink| nodes::with_notifications(sink.status, &snapshot.notes)))
    }

    /// The lanes of one sink or of all, the most urgent first.
    pub(crate) async fn lanes(&self, sink: Option<&str>) -> Result<Vec<Lane>, StoreError> {
        let sinks = sinks::assess(&self.gather_sinks(sink).await?).into_iter();
        let mut lanes = Vec::from_iter(sinks.flat_map(|sink| sink.findings.lanes));
        lanes.sort_by_key(|lane| (lane.state, !lane.lagging));
        Ok(lanes)
    }

    /// Removes from the status of a tenant's own sink what a predecessor's sink with that name left.
    pub(crate) async fn limit_to_owner(
        &self,
        sink: &mut SinkStatus,
        owner: &Tenant,
    ) -> Result<(), StoreError> {
        let dead_letters = self
            .own_dead_letters(owner, &sink.name, sink.dead_letters)
            .await?;
        tenants::limit_to_life(
            sink,
            owner.life,
            dead_letters,
            self.services.unix_ms() as i64,
        );
        Ok(())
    }

    /// Updates the gauges of the problems, unless they are recent or being updated.
    pub(crate) async fn measure(&self) {
        let Some(mut gauges) = self.gauges.try_lock().ok().filter(|it| it.is_stale()) else {
            return;
        };
        match self.status(None).await {
            Ok(status) => gauges.set(&status.problems),
            Err(_) => gauges.set(&[problems::incomplete()]),
        }
    }
}
