//! `Dispatcher`: claims what is due, delivers it, and settles it.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::attempts::{Admitted, Answered, Attempt, Attempts, Event, Group};
use super::capacity::OpenBreaker;
use super::log::FailureLog;
use super::outbox::{Claim, DueDelivery, End, Ended, Outbox, UNROUTED};
use super::settings::DispatchSettings;
use super::telemetry;
use crate::drain::DrainReport;
use crate::error::{ErrorChain, ErrorClass, Outcome, SinkError};
use crate::plugin::services::{HostServices, Lease};
use crate::rate_limited_log::RateLimitedLog;
use crate::routes::{TenantRoutes, no_route};
use crate::sink::{ConcurrencyLimit, Ordering, Receipt};
use crate::stop::Stop;

/// The pause after a call of the outbox that failed; it doubles.
const PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The pause of a hook that waits for a route.
const ROUTE_PAUSE: Duration = Duration::from_secs(3);
/// A sink whose own queue is full gets nothing for so long at least.
const MIN_REST: Duration = Duration::from_millis(10);

/// Delivers what an [`Outbox`] keeps, through the sinks of [`TenantRoutes`].
///
/// # What it does
///
/// - It claims no more than the sinks take: [`DispatchSettings`] bounds what is in flight, and no
///   sink or tenant can have all of it.
/// - A failed delivery goes back to the outbox, due again by the retry policy, and holds nothing
///   while it waits. Errors of class `Permanent` and `Config` make it a dead letter at once.
/// - After 5 failures in a row a sink rests for 30 seconds, at the next such time for twice as long,
///   up to 5 minutes. Its deliveries wait in the outbox, without an attempt. Then one goes through,
///   and with each success one more. What is throttled and what is refused for good does not count.
///   Of a sink [per tenant](crate::routes::NamedSink::per_tenant), each tenant's rests by itself.
/// - A sink that keeps an order gets the hooks of one source and tenant in the outbox's order. A
///   retry is a later send, and holds up nobody.
/// - Sinks can be swapped while it runs. A delivery whose sink has no route any more goes to those
///   that took its place. After [`TenantRoutes::drain`] all wait for new routes.
///
/// # How it stops
///
/// It claims nothing more, drains the sinks of its routes, and gives what it has not begun back to
/// the outbox. What is still unanswered at the deadline goes back too: it may be stored.
pub struct Dispatcher<O: Outbox> {
    outbox: Arc<O>,
    routes: Arc<TenantRoutes>,
    services: HostServices,
    settings: DispatchSettings,
    open: watch::Sender<Vec<OpenBreaker>>,
    retries: watch::Sender<Vec<RetryAt>>,
}

/// A sink and tenant, and when their breaker lets a delivery through; `None`: they work again.
type RetryAt = (Arc<str>, String, Option<Instant>);

impl<O: Outbox> Dispatcher<O> {
    /// A dispatcher over this outbox.
    #[must_use]
    pub fn new(
        outbox: Arc<O>,
        routes: Arc<TenantRoutes>,
        services: HostServices,
        settings: DispatchSettings,
    ) -> Self {
        Self {
            outbox,
            routes,
            services,
            settings,
            open: watch::Sender::default(),
            retries: watch::Sender::default(),
        }
    }

    /// The breakers that are open now: those sinks rest.
    #[must_use]
    pub fn open_breakers(&self) -> Vec<OpenBreaker> {
        self.open.borrow().clone()
    }

    /// Lets a delivery of this tenant through to a sink that rests, as if its time were over. The
    /// tenant matters where each has a sink of its own.
    pub fn probe(&self, sink: impl Into<Arc<str>>, tenant: impl Into<String>) {
        self.retry_at(sink, tenant, Some(Instant::now()));
    }

    /// Another dispatcher found out that a sink fails, and is to rest until then, or, with `None`,
    /// that it works again.
    pub fn retry_at(
        &self,
        sink: impl Into<Arc<str>>,
        tenant: impl Into<String>,
        until: Option<Instant>,
    ) {
        let retry = (sink.into(), tenant.into(), until);
        self.retries.send_modify(|retries| retries.push(retry));
    }

    /// Delivers until it is stopped, and reports what was in flight then. Dropping the future loses
    /// nothing that the outbox keeps, but what is in flight may be delivered twice.
    pub async fn run(&self, stop: Stop) -> DrainReport {
        let (events, mut arrived) = mpsc::unbounded_channel();
        let outbox = Arc::downgrade(&self.outbox);
        let leased_until: Lease = Arc::new(move || outbox.upgrade()?.leased_until());
        self.services.set_lease(Arc::clone(&leased_until));
        let attempts = Attempts {
            routes: Arc::clone(&self.routes),
            services: self.services.clone(),
            settings: self.settings.clone(),
            stop: stop.clone(),
            events,
            leased_until,
        };
        let mut run = Run {
            dispatcher: self,
            attempts: Arc::new(attempts),
            claim: Claim::with_first(&self.settings, self.services.sink_concurrency()),
            behind: HashMap::new(),
            ended: Vec::new(),
            failures: FailureLog::default(),
            troubled: RateLimitedLog::new(),
            clock: (self.services.unix_ms(), Instant::now()),
            tenants: telemetry::Tenants::default(),
            report: DrainReport::default(),
        };
        run.deliver(&mut arrived).await;
        let draining = async {
            tokio::select! {
                _ = self.routes.drain(stop.deadline().unwrap_or_else(Instant::now)) => {}
                // It may have come nearer.
                () = stop.deadline_passed() => {}
            }
        };
        tokio::join!(draining, run.finish(&mut arrived));
        run.report
    }
}

impl<O: Outbox> fmt::Debug for Dispatcher<O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dispatcher")
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

type Arrived<K> = mpsc::UnboundedReceiver<Event<K>>;

struct Run<'a, O: Outbox> {
    dispatcher: &'a Dispatcher<O>,
    attempts: Arc<Attempts<O::Key>>,
    claim: Claim<O::Key>,
    /// What was claimed behind a group whose order its sink does not have yet.
    behind: HashMap<Group, Vec<DueDelivery<O::Key>>>,
    /// To be settled.
    ended: Vec<Ended<O::Key>>,
    failures: FailureLog,
    troubled: RateLimitedLog,
    /// Unix milliseconds, and when it was so late.
    clock: (u64, Instant),
    tenants: telemetry::Tenants,
    /// What came back after the stop.
    report: DrainReport,
}

impl<O: Outbox> Run<'_, O> {
    async fn deliver(&mut self, arrived: &mut Arrived<O::Key>) {
        let Dispatcher { outbox, routes, .. } = self.dispatcher;
        let stop = self.attempts.stop.clone();
        let mut swaps = routes.swaps();
        let mut retries = self.dispatcher.retries.subscribe();
        let mut events = Vec::new();
        let mut pause = PAUSE;
        while stop.deadline().is_none() {
            // Before the claim, so that nothing grows unseen while it runs.
            let mut next = self.claim.capacity.next_growth(Instant::now());
            let is_drained = routes.is_drained();
            let strict = routes
                .sinks()
                .into_iter()
                .filter(|sink| sink.options().ordered);
            self.claim.strict = strict
                .map(|sink| (sink.name().into(), sink.options().clone()))
                .collect();
            let claimed = match is_drained {
                true => Ok(()),
                false => outbox.claim(&mut self.claim).await,
            };
            let is_more_left = self.start();
            if !self.ended.is_empty() {
                while let Ok(event) = arrived.try_recv() {
                    self.take(event);
                }
                self.settle().await;
                continue;
            }
            let waits = claimed.is_ok() && !is_drained;
            match claimed {
                Ok(()) if is_more_left => continue,
                Ok(()) => pause = PAUSE,
                Err(error) => {
                    self.trouble("claim", &*error);
                    let again = Instant::now() + pause;
                    next = Some(next.map_or(again, |next| next.min(again)));
                    pause = (pause * 2).min(MAX_PAUSE);
                }
            }
            tokio::select! {
                () = stop.requested() => return,
                _ = arrived.recv_many(&mut events, usize::MAX) => {
                    events.drain(..).for_each(|event| self.take(event));
                    self.settle().await;
                }
                Ok(()) = swaps.changed() => {
                    let capacity = &mut self.claim.capacity;
                    capacity.swapped(Instant::now(), |sink| routes.is_routed(sink));
                    self.tell_open_breakers();
                }
                Ok(()) = retries.changed() => {
                    let mut asked = Vec::new();
                    self.dispatcher.retries.send_if_modified(|sinks| {
                        asked.append(sinks);
                        false
                    });
                    for (sink, tenant, until) in &asked {
                        self.claim.capacity.retry_at(sink, tenant, *until);
                    }
                    self.tell_open_breakers();
                }
                () = outbox.wait(), if waits => {}
                () = until(next) => {}
            }
        }
    }

    /// Settles what is in flight, which ends at the deadline at the latest.
    async fn finish(&mut self, arrived: &mut Arrived<O::Key>) {
        let mut events = Vec::new();
        self.settle().await;
        while self.claim.capacity.in_flight() > 0 {
            arrived.recv_many(&mut events, usize::MAX).await;
            events.drain(..).for_each(|event| self.take(event));
            self.settle().await;
        }
    }

    /// Starts what was claimed. Returns whether a sink takes more than the claim knew.
    fn start(&mut self) -> bool {
        let mut groups: BTreeMap<Group, Vec<DueDelivery<O::Key>>> = BTreeMap::new();
        for due in self.claim.take_due() {
            let tenant = due.envelope.tenant_id().map(str::to_owned);
            let source = due.envelope.source_id().to_owned();
            let group = groups.entry((Arc::clone(&due.sink), tenant, source));
            group.or_default().push(due);
        }
        let mut is_more_left = false;
        for (group, deliveries) in groups {
            is_more_left |= self.start_group(group, deliveries);
        }
        telemetry::in_flight(self.claim.capacity.in_flight());
        is_more_left
    }

    fn start_group(&mut self, group: Group, deliveries: Vec<DueDelivery<O::Key>>) -> bool {
        if let Some(behind) = self.behind.get_mut(&group) {
            behind.extend(deliveries);
            return false;
        }
        let (sink, tenant, source) = &group;
        let routes = &self.dispatcher.routes;
        let capacity = &mut self.claim.capacity;
        let selection = routes.select_one(source, tenant.as_deref(), sink);
        let Some(guard) = selection.as_ref().and_then(|found| found.sinks.first()) else {
            if routes.is_drained() {
                self.ended.extend(deliveries.into_iter().map(not_tried));
                return false;
            }
            let is_removed = tenant
                .as_deref()
                .is_some_and(|tenant| routes.is_of_removed_tenant(tenant, sink));
            let others = routes
                .names(source, tenant.as_deref())
                .filter(|_| !is_removed)
                .unwrap_or_default();
            let error = match others.is_empty() {
                true if is_removed => SinkError::config("TenantRemoved", "the tenant was removed"),
                true => no_route(source),
                false => route_removed(sink),
            };
            let is_first_routing = **sink == *UNROUTED && !others.is_empty();
            let end = match others.is_empty() {
                true => End::Dead(error.clone()),
                false => End::Moved(others, error.clone()),
            };
            let patience = self.dispatcher.settings.route_patience.as_millis() as i64;
            let now = self.dispatcher.services.unix_ms().cast_signed();
            for delivery in deliveries {
                let is_young = now - delivery.envelope.received_at() < patience;
                let end = match is_young && !is_first_routing {
                    true => End::Retry(ROUTE_PAUSE, error.clone()),
                    false => end.clone(),
                };
                if !matches!(end, End::Retry(..)) && !is_first_routing {
                    self.failures.failed(&delivery, &end, None);
                }
                self.ended.push(Ended::new(delivery, end));
            }
            if !routes.is_routed(sink) {
                capacity.learn(sink, usize::MAX, false);
            }
            return false;
        };
        let most = match guard.concurrency_limit() {
            ConcurrencyLimit::HostLimited => self.dispatcher.services.sink_concurrency().get(),
            ConcurrencyLimit::SelfLimited => usize::MAX,
        };
        let ordering = guard.guarantees().ordering;
        let is_more_left = capacity.learn(sink, most, guard.is_per_tenant());
        capacity.learn_order(sink, ordering);
        if ordering != Ordering::None {
            self.behind.insert(group.clone(), Vec::new());
        }
        tokio::spawn(Arc::clone(&self.attempts).run(group, deliveries, ordering));
        is_more_left
    }

    fn take(&mut self, event: Event<O::Key>) {
        let Answered {
            mut delivery,
            began,
            attempt,
        } = match event {
            Event::Answered(answered) => answered,
            Event::Admitted(admitted) => return self.admitted(admitted),
        };
        let mut took = began.elapsed();
        let end = match attempt {
            Attempt::None => {
                took = Duration::ZERO;
                End::NotTried
            }
            Attempt::Full(pause) => {
                took = Duration::ZERO;
                let until = Instant::now() + pause.max(MIN_REST);
                let tenant = delivery.envelope.tenant_id();
                self.claim.capacity.rest(&delivery.sink, tenant, until);
                End::NotTried
            }
            Attempt::Ended(result) => {
                self.report.answered += u64::from(self.attempts.stop.deadline().is_some());
                self.end(&mut delivery, began, result, true)
            }
            Attempt::Unclaimed(error) => self.end(&mut delivery, began, Err(error), false),
            Attempt::Interrupted => {
                self.report.unanswered += 1;
                let text = "the dispatcher stopped before the sink answered";
                let error = SinkError::transient(Outcome::Unknown, "Interrupted", text);
                self.count(&mut delivery, took, Some(&error));
                End::Retry(Duration::ZERO, error)
            }
        };
        self.ended.push(Ended {
            delivery,
            end,
            took,
        });
    }

    /// Goes on with what is behind, or gives all of it back.
    fn admitted(&mut self, admitted: Admitted<O::Key>) {
        let Admitted {
            group,
            mut rest,
            goes_back,
        } = admitted;
        rest.extend(self.behind.remove(&group).unwrap_or_default());
        let (sink, tenant, _) = &group;
        let breaker = self.claim.capacity.breaker(sink, tenant.as_deref());
        if goes_back || !breaker.is_closed() || self.attempts.stop.deadline().is_some() {
            self.ended.extend(rest.into_iter().map(not_tried));
        } else if !rest.is_empty() {
            self.start_group(group, rest);
        }
    }

    /// What becomes of a delivery after an attempt that began then. The breaker learns what
    /// happened `at_sink`.
    fn end(
        &mut self,
        delivery: &mut DueDelivery<O::Key>,
        began: Instant,
        result: Result<Receipt, SinkError>,
        at_sink: bool,
    ) -> End {
        self.tenants
            .attempted(&delivery.sink, &delivery.envelope, &result);
        let tried_for = self.count(delivery, began.elapsed(), result.as_ref().err());
        let (sink, tenant) = (&delivery.sink, delivery.envelope.tenant_id());
        let breaker = self.claim.capacity.breaker(sink, tenant);
        let error = match result {
            Ok(receipt) => {
                if breaker.succeeded(began) {
                    telemetry::breaker_changed(sink, false);
                    self.failures.recovered(sink, tenant);
                    self.tell_open_breakers();
                }
                return End::Delivered(receipt);
            }
            Err(error) => error,
        };
        let Dispatcher {
            routes,
            services,
            settings,
            ..
        } = self.dispatcher;
        let counts = settings.breaker && at_sink && error.code() != "ClaimCheckMissing";
        let was_open = breaker.open_until().is_some();
        let now = Instant::now();
        let opened = match error.class() {
            ErrorClass::Transient if counts => breaker.failed(began, now, false, services.draw()),
            ErrorClass::Config if counts => breaker.failed(began, now, true, services.draw()),
            _ => None,
        };
        // While a sink rests, its configuration may be mended: its hooks wait.
        let class = match error.class() {
            ErrorClass::Config if !breaker.is_closed() => ErrorClass::Transient,
            class => class,
        };
        if let Some(pause) = opened {
            self.claim.capacity.grows_at(now + pause);
            if !was_open {
                telemetry::breaker_changed(sink, true);
            }
            self.tell_open_breakers();
        }
        let number = NonZeroU32::new(delivery.tries.attempts).unwrap_or(NonZeroU32::MIN);
        let retry = routes.retry(delivery.envelope.source_id());
        let retry = retry.unwrap_or(settings.retry);
        let pause = retry.pause(number, tried_for, class, services.draw());
        let end = match pause {
            Some(pause) => End::Retry(pause, error),
            None => End::Dead(error),
        };
        self.failures.failed(delivery, &end, opened);
        end
    }

    /// Counts an attempt. Returns for how long the delivery has been tried.
    fn count(
        &self,
        delivery: &mut DueDelivery<O::Key>,
        took: Duration,
        error: Option<&SinkError>,
    ) -> Duration {
        // As this run began: a clock that is set meanwhile ages nothing.
        let now = self.clock.0 + self.clock.1.elapsed().as_millis() as u64;
        let tries = &mut delivery.tries;
        tries.attempts = tries.attempts.saturating_add(1);
        tries.maybe_stored |= error.is_some_and(|error| error.outcome() == Outcome::Unknown);
        let began = now.saturating_sub(took.as_millis() as u64);
        let first_at = *tries.first_at.get_or_insert(began);
        Duration::from_millis(now.saturating_sub(first_at))
    }

    /// Settles what has ended, and repeats that until the outbox takes it or the deadline of a stop
    /// has come: what is not settled then is delivered again.
    async fn settle(&mut self) {
        let mut pause = PAUSE;
        while !self.ended.is_empty() {
            let Err(error) = self.dispatcher.outbox.settle(&self.ended).await else {
                for Ended { delivery, end, .. } in &self.ended {
                    let outcome = match end {
                        End::Delivered(_) => "delivered",
                        End::Dead(_) => "dead_lettered",
                        End::Retry(..) | End::NotTried | End::Moved(..) => continue,
                    };
                    self.tenants
                        .ended(&delivery.sink, &delivery.envelope, outcome);
                }
                break;
            };
            self.trouble("settle", &*error);
            tokio::select! {
                () = sleep(pause) => {}
                () = self.attempts.stop.deadline_passed() => {
                    let count = self.ended.len();
                    tracing::error!(count, "not settled: these are delivered again");
                    break;
                }
            }
            pause = (pause * 2).min(MAX_PAUSE);
        }
        for Ended { delivery, .. } in self.ended.drain(..) {
            let (hook, capacity) = (&delivery.envelope, &mut self.claim.capacity);
            capacity.give_back(&delivery.sink, hook.tenant_id(), hook.body().len());
        }
        telemetry::in_flight(self.claim.capacity.in_flight());
    }

    fn tell_open_breakers(&mut self) {
        let open = self.claim.capacity.open_breakers();
        self.dispatcher.open.send_replace(open);
    }

    fn trouble(&self, call: &str, error: &(dyn std::error::Error + 'static)) {
        if let Some(count) = self.troubled.due() {
            let error = ErrorChain(error);
            tracing::error!(call, count, %error, "the outbox fails; trying again");
        }
    }
}

fn not_tried<K>(delivery: DueDelivery<K>) -> Ended<K> {
    Ended::new(delivery, End::NotTried)
}

async fn until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

fn route_removed(sink: &str) -> SinkError {
    SinkError::config(
        "RouteRemoved",
        format!("no route leads to the sink `{sink}` any more"),
    )
}
