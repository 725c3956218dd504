//! Routing on one node: the locks around its state, and the I/O that applies the rules to a store.
//!
//! Routing runs inside the dispatcher's claims, so it applies to every program that uses a built-in
//! store. Embedding programs and `send` take no part in the agreement of a rollout, and do not
//! replace the routes of `serve`. They use trial lanes, which are rolled back when the program
//! leaves. Order is therefore guaranteed only if all programs on a store have the same routes.
//! Hooks for a tenant's own sink wait for a program that has the tenant, as `rules/absence.rs` says.
//! While no `serve` node is running, an embedding program that has the active routes takes them
//! over.
//!
//! A custom `Outbox` does not use this module. Its deliveries move when they are claimed, so they
//! first wait for their backoff, and can be overtaken.

mod admit;
mod again;
mod gate;
mod preview;
mod progress;
mod renames;
mod report;
mod requeued;
mod router;
mod selectivity;
mod skipped;
mod store;
mod sync;
mod work;

use std::collections::{BTreeSet, HashMap};
use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak,
};
use std::time::Duration;

use dispatch_api::__private::Membership;
use dispatch_api::__private::prelude::*;
use dispatch_api::routes::TenantRoutes;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

#[cfg(any(test, feature = "postgres"))]
pub(crate) use self::admit::Written;
use self::gate::Claims;
pub(crate) use self::gate::Gate;
pub(crate) use self::preview::{BacklogMove, MoveOutcome};
use self::progress::Work;
pub(crate) use self::renames::{Reference, RenameCache, Renames, reused_names};
pub(crate) use self::report::Rollout;
pub(crate) use self::router::{Change, File, Router};
pub(crate) use self::selectivity::AllFiltered;
use self::selectivity::Selectivity;
pub(crate) use self::store::{PAGE, RouteRecords, RouteStore};
use self::work::Steps;
use crate::model::{Delivery, Life, Lives, Outcome, SinkId, SinkNames};
use crate::routing::rules::agreement::Role;
use crate::routing::rules::mover::Tally;
use crate::routing::rules::view::View;
use crate::routing::table::lookup::Routes as _;

/// A node's routing state. Its store owns it.
///
/// Of its synchronous locks, `view` is taken first.
#[derive(Debug, Default)]
pub(crate) struct RouterState {
    view: RwLock<View>,
    claims: Mutex<Claims>,
    host: Mutex<Host>,
    selectivity: Mutex<Selectivity>,
    /// Locked while the node reads or changes the active routes.
    work: tokio::sync::Mutex<Work>,
    synchronized_at: Mutex<Option<Instant>>,
    steps: Mutex<Steps>,
    wake: Notify,
}

/// What the program around the store has told routing.
#[derive(Debug, Default)]
struct Host {
    role: Role,
    routes: Weak<TenantRoutes>,
    /// How long a hook waits for a route. Absent until a dispatcher runs.
    patience: Option<Duration>,
    failing: BTreeSet<Arc<str>>,
    /// Since when some node has had routes that are not active.
    differs_since: Option<i64>,
    /// Since when this node has seen, without a gap, that all have the active routes.
    agreed_since: Option<Instant>,
    /// The deliveries that routing has ended and `send` has yet to report.
    ended: Vec<Rerouted>,
    /// The names of the trial lanes that the node has seen.
    trial_names: HashMap<SinkId, Arc<str>>,
}

/// A delivery that routing has ended without an attempt.
#[derive(Debug)]
pub(crate) struct Rerouted {
    /// The name of its sink.
    pub(crate) sink: Arc<str>,
    pub(crate) delivery: Delivery,
    pub(crate) outcome: Outcome,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl RouterState {
    pub(super) fn view(&self) -> RwLockReadGuard<'_, View> {
        self.view.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn view_mut(&self) -> RwLockWriteGuard<'_, View> {
        self.view.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn claims(&self) -> MutexGuard<'_, Claims> {
        lock(&self.claims)
    }

    fn host(&self) -> MutexGuard<'_, Host> {
        lock(&self.host)
    }

    fn synchronized_at(&self) -> MutexGuard<'_, Option<Instant>> {
        lock(&self.synchronized_at)
    }

    fn steps(&self) -> MutexGuard<'_, Steps> {
        lock(&self.steps)
    }

    /// Names the routes of the node before a dispatcher shows them. The highest role stays.
    pub(crate) fn attach(&self, routes: &Arc<TenantRoutes>, role: Role) {
        let mut host = self.host();
        host.routes = Arc::downgrade(routes);
        host.role = host.role.max(role);
    }

    fn attached(&self) -> Option<Arc<TenantRoutes>> {
        self.host().routes.upgrade()
    }

    /// Sets the sinks that fail on this node, for the other nodes to show.
    pub(crate) fn set_failing(&self, sinks: BTreeSet<Arc<str>>) {
        self.host().failing = sinks;
    }

    /// Returns when routing needs another claim.
    pub(crate) async fn wait(&self) {
        // Only the claims of a dispatcher do steps.
        let has_dispatcher = self.host().patience.is_some();
        let (step, review) = (self.steps().next, self.claims().skipped.next_review());
        let next = step
            .into_iter()
            .chain(review)
            .min()
            .filter(|_| has_dispatcher);
        tokio::select! {
            biased;
            () = self.wake.notified() => {}
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
        }
    }

    /// Whether the tenant with this name was deleted, and none has been created since.
    pub(crate) fn is_vacant(&self, tenant: &str) -> bool {
        self.view().active.is_vacant(tenant)
    }

    /// What the active routes know about a tenant that is not declared.
    pub(crate) fn membership_of_absent(&self, source: &str, tenant: &str) -> Membership {
        let view = self.view();
        view.membership_of_absent(view.routes().resolve(source, tenant), tenant)
    }

    /// Whether the active routes have or once had a tenant with this name.
    pub(crate) fn has_known(&self, tenant: &str) -> bool {
        self.view().active.table.tenant(tenant).since != 0
    }

    /// Whether the active routes give this tenant no sinks of its own.
    pub(crate) fn lacks_sinks(&self, tenant: &str) -> bool {
        self.view().routes().tenant(tenant).sinks().is_empty()
    }

    /// The active epoch, if its file sets the tenant's sinks.
    pub(crate) fn owned_by_file(&self, tenant: &str) -> Option<i64> {
        let active = &self.view().active;
        active
            .is_owned_by_file(tenant)
            .then_some(active.epoch.number)
    }

    /// Whether the hook belongs to a tenant that has been deleted since.
    pub(crate) fn has_ended(&self, tenant: &str, hook: i64) -> bool {
        self.view().active.has_ended(tenant, hook)
    }

    /// Whether this outcome is reported with its hook.
    fn needs_hook(&self, outcome: &Outcome) -> bool {
        let is_final = matches!(
            MoveOutcome::of(outcome),
            Some(MoveOutcome::Filtered | MoveOutcome::DeadLettered)
        );
        is_final && self.host().role == Role::Send
    }

    /// Counts the outcomes that have been stored.
    fn report(&self, outcomes: Vec<(Delivery, Outcome)>) -> Tally {
        let (routes, mut tally) = (self.attached(), Tally::default());
        for (delivery, outcome) in outcomes {
            if let Outcome::Replace {
                routed: Some(routed),
                ..
            } = &outcome
            {
                routed.count();
            }

            match MoveOutcome::of(&outcome) {
                Some(MoveOutcome::Moved) => tally.moved += 1,
                Some(MoveOutcome::Filtered) => tally.filtered += 1,
                Some(MoveOutcome::DeadLettered) => {
                    tally.dead_lettered += 1;
                    let tenant = Some(&*delivery.tenant).filter(|tenant| !tenant.is_empty());
                    if let Some(routes) = &routes {
                        routes.count_dead_letter(&self.label(&delivery.sink), tenant);
                    }
                }
                None => {}
            }

            if self.needs_hook(&outcome) {
                let sink = self.label(&delivery.sink);
                self.host().ended.push(Rerouted {
                    sink,
                    delivery,
                    outcome,
                });
            }
        }
        tally
    }

    /// The deliveries that routing has dead-lettered or filtered out for `send`.
    pub(crate) fn take_ended(&self) -> Vec<Rerouted> {
        std::mem::take(&mut self.host().ended)
    }
}

impl Lives for RouterState {
    fn life(&self, tenant: &str) -> Life {
        self.view().active.life(tenant)
    }
}

impl SinkNames for RouterState {
    fn label(&self, id: &SinkId) -> Arc<str> {
        let name = Arc::clone(self.view().label(id));
        if id.as_trial().is_none() {
            return name;
        }
        // The name outlives the version that had it.
        let names = &mut self.host().trial_names;
        if name != *id.text() {
            names.insert(id.clone(), Arc::clone(&name));
        }
        names.get(id).cloned().unwrap_or(name)
    }

    fn ids(&self, name: &str) -> Vec<SinkId> {
        let mut ids = self.view().ids(name);
        let host = self.host();
        let trials = host
            .trial_names
            .iter()
            .filter(|(_, known)| &***known == name);
        ids.extend(trials.map(|(id, _)| id.clone()));
        ids
    }

    fn ids_in_use(&self, name: &str) -> Vec<SinkId> {
        let view = self.view();
        let mut ids = view.ids(name);
        if ids.first().is_some_and(|id| view.active.uses(id) > 0) {
            ids.retain(|id| view.active.uses(id) > 0);
        }
        ids
    }

    fn id(&self, name: &str) -> SinkId {
        let id = self.view().ids(name).into_iter().next();
        id.unwrap_or_else(|| SinkId::first_named(&name.into()))
    }
}
