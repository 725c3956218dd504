//! The dispatcher's main loop.
//!
//! Each *round* settles the deliveries that have ended and then claims new ones. While the loop
//! waits for the outbox, it keeps handling events and starting attempts, so that the sinks stay
//! busy.

use std::collections::{BTreeSet, HashMap};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::attempt::Environment;
use super::capacity::Stops;
use super::executor::Executor;
use super::handover::Handover;
use super::outbox::{Claim, DueDelivery, End, Ended, Outbox, OutboxError, Recall};
use super::report::{OpenBreaker, RateShares, SinkReport};
use super::run::Run;
use super::scheduler::{DestinationId, Windows};
use crate::contract::drain::DrainReport;
use crate::contract::error::ErrorChain;
use crate::contract::guarantees::Ordering;
use crate::routes::{Entry, RouteSnapshot, SinkRef, TenantRoutes, telemetry};
use crate::support::rate_limited_log::RateLimitedLog;

/// The backoff after a failed call to the outbox. It doubles up to the maximum.
const OUTBOX_BACKOFF: Duration = Duration::from_millis(100);
const MAX_OUTBOX_BACKOFF: Duration = Duration::from_secs(5);
/// The minimum time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// Each sink or failing lane in a report delays the next report by this much.
const REPORT_INTERVAL_PER_ENTRY: Duration = Duration::from_micros(100);

/// The channels through which a host observes and controls a running dispatcher.
#[derive(Default)]
pub(super) struct Controls {
    pub(super) open: watch::Sender<Vec<OpenBreaker>>,
    pub(super) report: watch::Sender<Arc<[SinkReport]>>,
    pub(super) out_of_files_at: watch::Sender<Option<Instant>>,
    pub(super) rate_shares: watch::Sender<RateShares>,
    pub(super) requests: watch::Sender<Vec<RetryAt>>,
    /// The sink of each `Hold` that has not been dropped.
    pub(super) holds: watch::Sender<Vec<Arc<str>>>,
    pub(super) paused: watch::Sender<bool>,
}

/// The arguments of a call to `Dispatcher::retry_at`.
pub(super) struct RetryAt {
    pub(super) sink: Arc<str>,
    pub(super) tenant: Arc<str>,
    pub(super) until: Option<Instant>,
}

pub(super) struct Driver<'a, O: Outbox> {
    outbox: &'a O,
    routes: &'a TenantRoutes,
    controls: &'a Controls,
    environment: Arc<Environment>,
    executor: Executor<O::Key>,
    claim: Claim<O::Key>,
    snapshot: Arc<RouteSnapshot>,
    /// The snapshot that `claim` was last prepared for.
    claimed_with: Arc<RouteSnapshot>,
    swaps: watch::Receiver<()>,
    requests: watch::Receiver<Vec<RetryAt>>,
    rate_shares: watch::Receiver<RateShares>,
    holds: watch::Receiver<Vec<Arc<str>>>,
    paused: watch::Receiver<bool>,
    handover: Handover,
    /// When a lane that waits for its sink must be claimed again.
    next_expiry: Option<Instant>,
    /// The end of the lease when it was last read.
    leased_until: Option<Instant>,
    /// Whether another round must follow at once, because something has changed that the current
    /// round may not have seen.
    needs_round: bool,
    settled_at: Instant,
    next_report: Instant,
    outbox_errors: RateLimitedLog,
}

impl<'a, O: Outbox> Driver<'a, O> {
    pub(super) fn new(
        outbox: &'a O,
        routes: &'a Arc<TenantRoutes>,
        controls: &'a Controls,
        environment: Environment,
    ) -> Self {
        let environment = Arc::new(environment);
        let mut driver = Self {
            outbox,
            routes,
            controls,
            executor: Executor::new(Arc::clone(&environment), Arc::clone(routes)),
            claim: Claim::new(&environment.settings),
            environment,
            snapshot: Arc::default(),
            claimed_with: Arc::default(),
            swaps: routes.swaps(),
            requests: controls.requests.subscribe(),
            rate_shares: controls.rate_shares.subscribe(),
            holds: controls.holds.subscribe(),
            paused: controls.paused.subscribe(),
            handover: Handover::default(),
            next_expiry: None,
            leased_until: None,
            needs_round: false,
            settled_at: Instant::now(),
            next_report: Instant::now(),
            outbox_errors: RateLimitedLog::new(),
        };

        driver.claim.run = Some(Run::new());
        driver.claim.live_routes = Arc::downgrade(routes);
        telemetry::start();
        driver.load_routes();
        driver.apply_requests();
        driver.share_rates();
        driver
    }

    /// Delivers until a stop is requested.
    pub(super) async fn deliver(&mut self) {
        let (outbox, stop) = (self.outbox, self.environment.stop.clone());
        let mut backoff = OUTBOX_BACKOFF;
        loop {
            self.needs_round = false;
            if self.settlement_delay().is_none() {
                self.settle().await;
            }
            if self.is_stopping() {
                return;
            }

            let is_drained = self.routes.is_drained();
            let mut retry_at = None;
            if !is_drained && let Err(error) = self.claim().await {
                self.log_outbox_error("claim", &*error);
                retry_at = Some(Instant::now() + backoff);
                backoff = (backoff * 2).min(MAX_OUTBOX_BACKOFF);
            } else {
                backoff = OUTBOX_BACKOFF;
            }
            self.publish_breakers();

            let settle_at = self.settlement_delay();
            if self.needs_round || (self.executor.has_unsettled_deliveries() && settle_at.is_none())
            {
                // Yield, so that an outbox that is always ready neither starves other tasks nor
                // keeps this loop from handling events.
                self.serve_until(tokio::task::yield_now()).await;
                continue;
            }

            tokio::select! {
                biased;
                () = stop.requested() => {}
                () = self.serve_event() => {}
                () = outbox.wait(), if retry_at.is_none() && !is_drained => {}
                () = until(retry_at) => {}
                () = until(settle_at) => {}
            }
        }
    }

    /// Returns the time until which settlement is postponed, so that several successful deliveries
    /// share one call to the outbox. Returns `None` if it is not postponed.
    fn settlement_delay(&self) -> Option<Instant> {
        let until = self
            .settled_at
            .checked_add(self.claim.settlement_interval)?;
        let has_ended = |sink: &str, tenant: &str| self.executor.has_ended_in(sink, tenant);
        let may_wait = self.executor.has_unsettled_deliveries()
            && Instant::now() < until
            && !self.claim.capacity.needs_settlement(has_ended)
            && self.executor.has_only_successes();
        may_wait.then_some(until)
    }

    /// Settles every claimed delivery. Attempts end at the stop's deadline at the latest.
    pub(super) async fn finish(mut self) -> DrainReport {
        self.executor.scheduler.release_queued();
        while self.claim.capacity.in_flight() > 0 {
            if !self.executor.has_unsettled_deliveries() {
                self.executor.finish_attempts().await;
            }
            self.settle().await;
        }
        self.executor.report
    }

    async fn claim(&mut self) -> Result<(), OutboxError> {
        self.observe();
        self.prepare_claim();

        // Move the claim out, because `serve_until` borrows `self` while the outbox fills it.
        let mut claim = std::mem::take(&mut self.claim);
        claim.settlement_interval = Duration::ZERO;
        let paused_before = std::mem::take(&mut claim.paused);
        let result = self.serve_until(self.outbox.claim(&mut claim)).await;
        if let Some(time) = claim.time.take() {
            self.executor.policy.clock.follow(time);
        }
        self.observe();

        for sink in claim.paused.difference(&paused_before) {
            let name = self.snapshot.name_of(sink);
            self.executor.scheduler.recall(Some(name), None);
        }
        for Recall { sink, tenant } in claim.recalls.drain(..) {
            let name = sink.as_ref().map(|sink| self.snapshot.name_of(sink));
            self.executor.scheduler.recall(name, tenant.as_deref());
        }

        // The routes may have been swapped while the outbox was claiming.
        let is_current = Arc::ptr_eq(&self.snapshot, &self.claimed_with);
        for due in claim.take_due() {
            let sink = due.claimed_for.clone();
            if !is_current && self.has_changed(&due) {
                // The delivery was claimed under sink options that no longer apply.
                self.executor.release(due);
            } else if self.executor.accept(due, &self.snapshot, &mut claim) != Some(Ordering::None)
            {
                claim.assume_ordered(&sink);
            } else if sink.is_routed() {
                claim.unordered.insert(sink);
            }
        }
        self.next_expiry = claim.capacity.awaited.next_end();

        if claim.capacity.moves_backlogs {
            self.needs_round |= self.handover.leave_to_outbox();
        }
        self.needs_round |= is_current && self.handover.claimed(&claim.capacity, result.is_err());
        self.needs_round |= claim.capacity.end_claim();

        telemetry::in_flight(claim.capacity.in_flight());
        self.claim = claim;
        self.start_attempts();
        result
    }

    /// Whether a swap has changed the sink of a delivery since its claim was prepared.
    fn has_changed(&self, due: &DueDelivery<O::Key>) -> bool {
        let tenant = due.envelope.tenant_id().unwrap_or_default();
        let [old, new] = [&self.claimed_with, &self.snapshot].map(|routes| {
            let entry = routes.named(&due.sink, tenant);
            entry.map(|entry| (&entry.sink.id, &entry.profile))
        });
        old != new
    }

    fn prepare_claim(&mut self) {
        if !Arc::ptr_eq(&self.snapshot, &self.claimed_with) {
            self.update_claim();
        }

        let (claim, now) = (&mut self.claim, Instant::now());
        claim.capacity.awaited.expire(now);
        if claim.capacity.moves_backlogs {
            self.handover.leave_to_outbox();
        }

        let scheduler = &mut self.executor.scheduler;
        let mut windows = scheduler.windows(claim.capacity.is_scarce(), now);
        self.handover.close_windows(&mut windows);
        if !self.outbox.supports_strict_order() {
            let strict = claim.strict.keys();
            windows.extend(strict.map(|sink| (sink.clone(), Windows::uniform(0))));
        }

        let stops = Stops {
            is_paused: *self.paused.borrow(),
            held: self.holds.borrow().clone(),
        };
        let routes = Arc::clone(&self.snapshot);
        claim.capacity.begin_claim(routes, windows, stops);
    }

    /// Brings the claim up to date with the current snapshot.
    fn update_claim(&mut self) {
        let (claim, new) = (&mut self.claim, &self.snapshot);
        let old = std::mem::replace(&mut self.claimed_with, Arc::clone(new));

        for sink in new.changed_sinks(&old) {
            let entry = new.entry(&sink);
            claim.assume_ordered(&sink);
            if old.only(&sink.stored).is_some() && new.only(&sink.stored).is_none() {
                claim.revise_order();
            }
            if entry.is_some_and(|entry| entry.profile.is_unordered) {
                claim.unordered.insert(sink.clone());
            }
            match entry.map(|it| it.sink.options()).filter(|it| it.ordered) {
                Some(strict) => claim.strict.insert(sink, strict.clone()),
                None => claim.strict.remove(&sink),
            };
        }

        claim.capacity.awaited.follow(&old, new);
        if !claim.capacity.moves_backlogs {
            let has_left = |sink: &str, tenant: &str| new.has_vacated(&old, sink, tenant);
            self.executor.scheduler.vacate(has_left);
        }
    }

    /// Settles the deliveries that have ended, and frees their capacity.
    async fn settle(&mut self) {
        let ended = self.executor.take_ended();
        if ended.is_empty() {
            return;
        }

        for ended in &ended {
            self.executor.moves.ended(ended, &self.snapshot);
        }
        self.publish_breakers();

        let is_stored = self.store(&ended).await;
        self.settled_at = Instant::now();

        for Ended {
            delivery,
            end,
            is_filtered,
            ..
        } in &ended
        {
            let (sink, hook) = (&delivery.claimed_for, &delivery.envelope);
            self.claim
                .capacity
                .release(sink, hook.tenant_id(), hook.body().len());
            let sink = &sink.name;
            match end {
                End::Delivered(_) if is_stored && !is_filtered => {
                    self.routes.meters().delivered(sink, hook.tenant_id());
                }
                End::Dead(_) if is_stored => {
                    self.routes.meters().dead_lettered(sink, hook.tenant_id());
                }
                _ => {}
            }
        }
        telemetry::in_flight(self.claim.capacity.in_flight());
    }

    /// Retries a settlement until it succeeds or the shutdown deadline passes. Returns whether it
    /// succeeded.
    async fn store(&mut self, ended: &[Ended<O::Key>]) -> bool {
        let mut backoff = OUTBOX_BACKOFF;
        while let Err(error) = self.serve_until(self.outbox.settle(ended)).await {
            self.log_outbox_error("settle", &*error);
            let stop = self.environment.stop.clone();
            tokio::select! {
                biased;
                () = self.serve_until(sleep(backoff)) => {}
                () = stop.deadline_passed() => {
                    tracing::error!(count = ended.len(), "could not settle deliveries before shutdown; they will be delivered again");
                    return false;
                }
            }
            backoff = (backoff * 2).min(MAX_OUTBOX_BACKOFF);
        }
        true
    }

    /// Handles events until `future` completes.
    async fn serve_until<T>(&mut self, future: impl Future<Output = T>) -> T {
        tokio::pin!(future);
        loop {
            tokio::select! {
                biased;
                output = &mut future => return output,
                () = self.serve_event() => {}
            }
        }
    }

    /// Waits for one event, and then starts the attempts that can now run. This method is cancel
    /// safe.
    async fn serve_event(&mut self) {
        let now = Instant::now();
        let lease_check = self
            .leased_until
            .filter(|until| now < *until)
            .map(|until| until - (until - now) / 2);
        let timer = self
            .executor
            .scheduler
            .next_timer()
            .into_iter()
            .chain(lease_check)
            .chain(self.next_expiry)
            .min();

        loop {
            let is_report_stale = self.executor.scheduler.has_changed();
            if is_report_stale && self.next_report <= Instant::now() {
                self.publish_report();
                continue;
            }
            tokio::select! {
                biased;
                Ok(()) = self.swaps.changed() => self.load_routes(),
                Ok(()) = self.requests.changed() => self.apply_requests(),
                Ok(()) = self.rate_shares.changed() => self.share_rates(),
                Ok(()) = self.holds.changed() => {}
                Ok(()) = self.paused.changed() => {}
                () = self.executor.finish_attempts() => {}
                () = until(timer) => {}
                () = sleep_until(self.next_report), if is_report_stale => continue,
            }
            break;
        }

        self.needs_round = true;
        self.next_expiry.take_if(|at| *at <= Instant::now());
        self.executor.scheduler.fire_timers(Instant::now());
        self.observe();
        self.start_attempts();
    }

    fn start_attempts(&mut self) {
        for held in &*self.holds.borrow() {
            let name = self.snapshot.name_of(held);
            self.executor.scheduler.recall(Some(name), None);
        }
        if *self.paused.borrow() {
            self.executor.scheduler.recall(None, None);
        } else if !self.is_stopping() {
            self.executor.start_attempts();
        }
    }

    /// Reloads the routes and the lease, which other tasks change.
    fn observe(&mut self) {
        if self.swaps.has_changed().unwrap_or(false) {
            self.load_routes();
        }
        // If the last known expiry has passed, the lease may have lapsed, even if the outbox now
        // reports a later one.
        if self
            .leased_until
            .is_some_and(|until| until <= Instant::now())
        {
            self.executor.scheduler.recall(None, None);
        }
        self.leased_until = self.outbox.leased_until();
    }

    fn load_routes(&mut self) {
        self.swaps.mark_unchanged();
        if self.is_stopping() {
            // Keep the old routes: their sinks are draining, and may send what they have queued.
            return;
        }

        let (old, new, now) = (&self.snapshot, self.routes.snapshot(), Instant::now());
        if new.reloads != old.reloads {
            self.executor.scheduler.probe_failing(now);
        }

        let mut changed = Vec::from_iter(new.changed_sinks(old));
        // The number of metric labels is limited. Sort the shared sinks first, so that they get
        // labels before the tenants' own sinks do.
        changed.sort_by_key(|sink| new.entry(sink).is_some_and(|it| it.owner.is_some()));

        let scheduler = &mut self.executor.scheduler;
        let removed = changed.iter().filter(|sink| new.entry(sink).is_none());
        let old_names: HashMap<_, &SinkRef> = removed
            .clone()
            .filter_map(|sink| Some((&old.entry(sink)?.profile.definition.key, sink)))
            .collect();
        for sink in &changed {
            if let Some(entry) = new.entry(sink) {
                scheduler.replaced(sink, false, now);
                if let Some(old_name) = old_names.get(&entry.profile.definition.key) {
                    scheduler.renamed(old_name, sink, now);
                }
            }
        }
        removed.for_each(|sink| scheduler.replaced(sink, true, now));

        for joined in new.joined_since(old) {
            if let Some(namesake) = &joined.namesake {
                scheduler.recall(Some(&namesake.name), joined.tenant.as_deref());
            }
            if new
                .entry(&joined.sink)
                .is_some_and(|it| it.profile.may_order)
            {
                self.handover.begin(joined);
            }
        }

        for id in &changed {
            let Some(Entry { sink, owner, .. }) = new.entry(id) else {
                self.executor.moves.sink_removed(id, old);
                continue;
            };
            self.routes
                .meters()
                .configured(sink.name(), owner.as_deref());
            if sink.options().ordered && !self.outbox.supports_strict_order() {
                tracing::error!(
                    sink = sink.name(),
                    "the outbox does not support strict order; deliveries stay pending"
                );
            }
        }

        self.snapshot = new;
        self.needs_round = true;
    }

    fn apply_requests(&mut self) {
        let mut requests = Vec::new();
        self.controls.requests.send_if_modified(|pending| {
            requests.append(pending);
            false
        });

        for RetryAt {
            sink,
            tenant,
            until,
        } in requests
        {
            for sink in self.snapshot.meant_by(&sink, &tenant) {
                let destination = DestinationId::of(sink, &tenant);
                self.executor
                    .scheduler
                    .retry_at(destination, &tenant, until, Instant::now());
            }
        }
        self.publish_breakers();
    }

    fn share_rates(&mut self) {
        let shares = self.rate_shares.borrow_and_update().clone();
        self.executor.scheduler.share_rates(shares);
    }

    fn publish_report(&mut self) {
        let now = Instant::now();
        let is_routed = |sink: &SinkRef| self.snapshot.entry(sink).is_some();
        let sinks = self.executor.scheduler.report(is_routed, now);
        for sink in &sinks {
            if let Some(limit) = sink.concurrency {
                self.routes.meters().concurrency_limit(&sink.name, limit);
            }
        }
        let entries: usize = sinks.iter().map(|sink| 1 + sink.lanes.len()).sum();
        self.next_report = now + REPORT_INTERVAL + REPORT_INTERVAL_PER_ENTRY * entries as u32;
        self.controls.report.send_replace(sinks.into());
        self.controls
            .out_of_files_at
            .send_replace(self.executor.out_of_files_at);
    }

    fn publish_breakers(&mut self) {
        fn scopes(open: &[OpenBreaker]) -> BTreeSet<(&Arc<str>, Option<&str>)> {
            open.iter()
                .map(|open| (&open.sink, open.tenant.as_deref()))
                .collect()
        }
        let Some(open) = self.executor.scheduler.changed_breakers() else {
            return;
        };
        let before = self.controls.open.send_replace(open.clone());
        let (before, open) = (scopes(&before), scopes(&open));
        for scope @ (sink, tenant) in before.symmetric_difference(&open) {
            let is_open = open.contains(scope);
            self.routes.meters().breaker_changed(sink, is_open);
            self.executor.log.breaker_changed(sink, *tenant, is_open);
        }
    }

    fn is_stopping(&self) -> bool {
        self.environment.stop.deadline().is_some()
    }

    fn log_outbox_error(&self, call: &str, error: &(dyn Error + 'static)) {
        if let Some(count) = self.outbox_errors.due() {
            let error = ErrorChain(error);
            tracing::error!(call, count, %error, "outbox call failed; retrying");
        }
    }
}

impl<O: Outbox> Drop for Driver<'_, O> {
    fn drop(&mut self) {
        // Dropping the executor aborts its attempts one by one. Recall all deliveries first, so
        // that a sink cannot send a later delivery after an earlier one was aborted.
        self.executor.scheduler.recall(None, None);
    }
}

async fn until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}
