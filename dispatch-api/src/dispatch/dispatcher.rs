//! `Dispatcher`: claims due deliveries from an outbox, delivers them, and settles their results.

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use super::attempt::Environment;
use super::driver::{Controls, Driver, RetryAt};
use super::outbox::Outbox;
use super::report::{OpenBreaker, RateShares, SinkReport};
use super::settings::DispatchSettings;
use crate::contract::drain::DrainReport;
use crate::plugin::services::{HostServices, Lease};
use crate::routes::TenantRoutes;
use crate::support::stop::Stop;

/// Delivers the hooks in an [`Outbox`] through the sinks of [`TenantRoutes`].
///
/// # Behavior
///
/// - The dispatcher claims no more deliveries than the sinks can accept. [`DispatchSettings`]
///   limits the total in flight, and no sink or tenant can use all of it.
/// - A failed delivery returns to the outbox, and uses no capacity until the retry policy makes it
///   due again. A `Permanent` error dead-letters it immediately. So does a `Config` error, unless
///   it has a grace period or the circuit breaker is open.
/// - After five consecutive failures of a tenant at a sink, and until its next success, it gets about
///   100 first attempts per second and 30 retries per minute. After a 403 or a throttle, a first
///   attempt counts as a retry. If the retry policy limits the attempts, retries slow down to 4 per
///   minute, and with fewer than three attempts, first attempts slow down to 30.
/// - Five consecutive failures of distinct hooks open the tenant's circuit breaker at that sink. So do
///   five `Config` errors of a hook that holds back others of its ordering key.
/// - A throttle pauses its tenant at that sink for the requested time. If a few hooks keep being
///   throttled while the tenant's new hooks succeed, only their first attempts pause the others.
///   Their retries can do so too if the tenant has few new hooks, or the sink keeps order.
/// - When five tenants in a row fail or are throttled, the breaker of the whole sink opens. Its
///   failing tenants then share one such rate, and the first success closes the breaker.
/// - Tenants that are slow or hang get a limited share of the request slots and of the claims.
/// - Waiting for a request slot, a batch or a rate limit is not an attempt.
/// - A sink that preserves order receives the hooks of one key in the outbox's order. A failed hook
///   delays the later ones of its key until it is delivered or dead-lettered. With an [`Outbox`] of
///   your own, it delays all hooks of its tenant at that sink. Only hooks that were in the same
///   batch, or started together with it, can overtake it, and
///   [strict order](crate::routes::DeliveryOptions::ordered) prevents that too.
/// - Once a hook has run out of retries at such a sink, its key is *exhausted* until one of its hooks
///   succeeds. Each hook that waited is still tried at least once and in order, but is retried only for
///   what remains of its own schedule, counted from its arrival. A failing key therefore holds about one
///   retry limit's worth of hooks. With an [`Outbox`] of your own, the arrival is
///   [`Envelope::received_at`](crate::Envelope::received_at), except in a
///   [replay](super::DueDelivery::with_replay_id).
/// - If your own outbox enforces strict order, a hook that waits for a retry during a swap can be
///   overtaken, unless the new sink has the old one's name in
///   [`Routed::sinks`](crate::routes::Routed::sinks).
/// - Sinks can be replaced while the dispatcher runs. A delivery whose sink is no longer on its
///   route moves to the sinks that replaced it. After [`TenantRoutes::drain`], all deliveries wait
///   for new routes.
/// - A delivery never moves to a shared sink because its tenant is missing from the routes. It
///   [waits](DispatchSettings::route_patience) for the tenant, and is then dead-lettered.
/// - Order, limits and circuit breakers belong to a sink. Different sinks with one name share none.
///
/// # When failures delay healthy hooks
///
/// - **Many hooks of one tenant hang.** Its new hooks wait for a few timeouts, and older ones for the
///   hanging hooks before them.
/// - **Many ordering keys of one tenant fail.** The first attempts of its other keys pass them, but a
///   retry waits for its turn among theirs.
/// - **The deliveries of many tenants hang at a shared sink.** Other hooks wait for the first
///   requests to time out. With 100 such tenants and a `concurrency` of 8, that can take about 15
///   timeouts.
/// - **Many tenants hang at their own destinations.** If they all begin at once, as after a restart
///   with a backlog, their first requests can fill the limits of [`DispatchSettings`]. Other hooks
///   then wait for at most one request timeout. With a `max_inflight` of 4,096, that takes more than
///   40 tenants, or hooks so large that one of each tenant adds up to more than 16 MB.
///
/// # Shutdown
///
/// The dispatcher stops claiming, drains the sinks of its routes, and releases the deliveries that
/// it has not started. Deliveries that are still in flight at the deadline are released too,
/// although the destination may have stored them.
///
/// The routes are empty afterwards. To use them again, [swap](TenantRoutes::swap) a table in. You
/// can use a clone of the earlier table if a registry built its sinks.
pub struct Dispatcher<O: Outbox> {
    outbox: Arc<O>,
    routes: Arc<TenantRoutes>,
    services: HostServices,
    settings: DispatchSettings,
    controls: Controls,
}

impl<O: Outbox> Dispatcher<O> {
    /// Creates a dispatcher for this outbox.
    ///
    /// If a sink requires strict order and the outbox does not support it, the dispatcher logs an
    /// error and leaves that sink's deliveries pending. [`Dispatcher::try_new`] returns an error in
    /// that case instead.
    #[must_use]
    pub fn new(
        outbox: Arc<O>,
        routes: Arc<TenantRoutes>,
        services: HostServices,
        settings: DispatchSettings,
    ) -> Self {
        let controls = Controls {
            paused: watch::Sender::new(settings.paused),
            ..Controls::default()
        };
        Self {
            outbox,
            routes,
            services,
            settings,
            controls,
        }
    }

    /// Like [`Dispatcher::new`], but checks that the outbox supports what the routes require.
    ///
    /// # Errors
    ///
    /// Fails if a sink requires strict order and the outbox does not support it.
    pub fn try_new(
        outbox: Arc<O>,
        routes: Arc<TenantRoutes>,
        services: HostServices,
        settings: DispatchSettings,
    ) -> Result<Self, StrictOrderUnsupported> {
        if !outbox.supports_strict_order()
            && let Some(sink) = routes.sinks().iter().find(|sink| sink.options().ordered)
        {
            return Err(StrictOrderUnsupported {
                sink: sink.name().to_owned(),
            });
        }
        Ok(Self::new(outbox, routes, services, settings))
    }

    /// The circuit breakers that are open now.
    #[must_use]
    pub fn open_breakers(&self) -> Vec<OpenBreaker> {
        self.controls.open.borrow().clone()
    }

    /// Lets a tenant that keeps failing or is throttled at this sink send one request now.
    ///
    /// If the tenants share the sink, an empty `tenant` (`""`) selects the sink's own breaker and
    /// the breakers of all its tenants. A sink with one instance per tenant has no such wildcard.
    pub fn probe(&self, sink: impl Into<Arc<str>>, tenant: impl Into<String>) {
        self.retry_at(sink, tenant, Some(Instant::now()));
    }

    /// Applies the breaker state of another dispatcher: opens a breaker until `until`, or closes it
    /// with `None`. At a shared sink, the tenant `""` stands for the breaker of the whole sink.
    pub fn retry_at(
        &self,
        sink: impl Into<Arc<str>>,
        tenant: impl Into<String>,
        until: Option<Instant>,
    ) {
        let retry = RetryAt {
            sink: sink.into(),
            tenant: Arc::from(tenant.into()),
            until,
        };
        self.controls
            .requests
            .send_modify(|retries| retries.push(retry));
    }

    /// Returns the sink's unsent deliveries to the outbox, so that the caller can change them
    /// there. The deliveries are released shortly after this call, and the dispatcher claims no
    /// more for the sink until the guard is dropped.
    pub fn hold(&self, sink: impl Into<Arc<str>>) -> Hold {
        let (sink, holds) = (sink.into(), self.controls.holds.clone());
        holds.send_modify(|held| held.push(Arc::clone(&sink)));
        Hold { sink, holds }
    }

    /// Pauses or resumes delivery to all sinks, for this dispatcher only.
    ///
    /// Requests in flight finish, and unsent deliveries are released shortly after this call. The
    /// dispatcher keeps calling [`Outbox::claim`], with capacity only for sinks that have no route.
    pub fn set_paused(&self, paused: bool) {
        self.controls
            .paused
            .send_if_modified(|current| std::mem::replace(current, paused) != paused);
    }

    /// Whether delivery is [paused](Dispatcher::set_paused).
    #[must_use]
    pub fn is_paused(&self) -> bool {
        *self.controls.paused.borrow()
    }

    /// Delivers until the dispatcher is stopped, and reports on the deliveries that were in flight
    /// at that time.
    ///
    /// Dropping the future loses nothing that is stored in the outbox, but deliveries in flight may
    /// be delivered twice. A [`MemoryOutbox`](super::MemoryOutbox) makes the claimed deliveries
    /// pending again at once. Any other outbox must do so itself, as it does after a crash.
    pub async fn run(&self, stop: Stop) -> DrainReport {
        if self.routes.is_drained() {
            tracing::warn!(
                "the routes have been drained; nothing is delivered until they are swapped"
            );
        }

        let outbox = Arc::downgrade(&self.outbox);
        let leased_until: Lease = Arc::new(move || outbox.upgrade()?.leased_until());
        self.services.set_lease(Arc::clone(&leased_until));
        let environment = Environment {
            services: self.services.clone(),
            settings: self.settings.clone(),
            stop: stop.clone(),
            leased_until,
            has_unique_ids: self.outbox.has_unique_ids(),
        };

        let mut driver = Driver::new(&*self.outbox, &self.routes, &self.controls, environment);
        driver.deliver().await;

        let draining = async {
            tokio::select! {
                biased;
                _ = self.routes.drain(stop.deadline().unwrap_or_else(Instant::now)) => {}
                // A later shutdown request may have set an earlier deadline.
                () = stop.deadline_passed() => {}
            }
        };
        let ((), report) = tokio::join!(draining, driver.finish());
        report
    }
}

/// The methods that only the programs of this workspace use.
#[easy_ext::ext(DispatcherExt)]
pub impl<O: Outbox> Dispatcher<O> {
    /// The state of the recently used sinks, ordered by name. It lags by about 100 ms.
    fn report(&self) -> Arc<[SinkReport]> {
        Arc::clone(&self.controls.report.borrow())
    }

    /// Sets how many dispatchers divide each shared rate limit.
    fn share_rates(&self, shares: RateShares) {
        self.controls.rate_shares.send_if_modified(|current| {
            let has_changed = *current != shares;
            *current = shares;
            has_changed
        });
    }
}

impl<O: Outbox> fmt::Debug for Dispatcher<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatcher")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

/// The guard of [`Dispatcher::hold`].
#[derive(Debug)]
#[must_use = "the hold ends when this is dropped"]
pub struct Hold {
    sink: Arc<str>,
    holds: watch::Sender<Vec<Arc<str>>>,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.send_modify(|held| {
            if let Some(index) = held.iter().position(|sink| *sink == self.sink) {
                held.swap_remove(index);
            }
        });
    }
}

/// A sink requires [strict order](crate::routes::DeliveryOptions::ordered), and the outbox does not
/// [support](Outbox::supports_strict_order) it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("sink `{sink}` has `ordered = true`, but the outbox does not support strict order")]
#[non_exhaustive]
pub struct StrictOrderUnsupported {
    /// The name of the sink.
    pub sink: String,
}

/// Returns when the dispatcher last deferred a delivery because the process had too many open files.
#[must_use]
pub fn out_of_files_at<O: Outbox>(dispatcher: &Dispatcher<O>) -> Option<Instant> {
    *dispatcher.controls.out_of_files_at.borrow()
}
