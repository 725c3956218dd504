//! Runs a scenario: accepts its hooks, and operates the dispatcher as a host would.

use std::collections::BTreeMap;
use std::num::{NonZeroU32, NonZeroUsize};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{Dispatcher, Stop};
use dispatch_api::message::{HeaderField, HeaderForwarding};
use dispatch_api::plugin::{DrainReport, HostServices};
use dispatch_api::routes::{
    DeliveryOptions, NamedSink, OrderingKey, RateLimit, RouteChange, RouteHistory, RouteId,
    RouteTable, TenantRoutes,
};
use futures_util::FutureExt as _;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::outbox::{BULK, OWN, RENAMED, SHARED, SimulatedOutbox};
use super::scenario::{Action, BURST, OWNER, Scenario};
use super::sink::{Connection, SimulatedSink};
use super::trace::{Destination, Hook, Operation, Recorder, Trace};
use crate::support::{
    SECOND, Scripted, built_from, default_settings, hook, named, services, stored, table,
};

const TIME_LIMIT: Duration = Duration::from_secs(24 * 3_600);

type Histories = BTreeMap<RouteId, RouteHistory>;

struct World {
    recorder: Arc<Recorder>,
    outbox: Arc<SimulatedOutbox>,
    services: HostServices,
    process: Process,
}

struct Process {
    dispatcher: Arc<Dispatcher<SimulatedOutbox>>,
    routes: Arc<TenantRoutes>,
    /// What the host stores, so that a backlog follows a rename across a restart.
    histories: Histories,
    stop: Stop,
    task: JoinHandle<DrainReport>,
}

pub(super) async fn run(scenario: Scenario) -> Trace {
    let recorder = Arc::new(Recorder::new(scenario));
    let outbox = Arc::new(SimulatedOutbox::new(Arc::clone(&recorder)));
    let services = services().with_seed(recorder.scenario.seed);
    let mut world = World {
        process: Process::start(&recorder, &outbox, &services, Histories::new()),
        recorder: Arc::clone(&recorder),
        outbox,
        services,
    };
    for step in &recorder.scenario.steps {
        sleep_until(recorder.started + step.at).await;
        world.watch_breakers();
        world.act(step.action).await;
    }
    while !world.outbox.memory.is_empty() && recorder.now() < TIME_LIMIT {
        sleep(SECOND * (1 + recorder.now().as_secs() as u32 / 4)).await;
        world.watch_breakers();
    }
    world.process.stop.by(Instant::now());
    world.process.task.await.unwrap();
    std::mem::take(&mut *recorder.trace())
}

impl World {
    async fn act(&mut self, action: Action) {
        let began = self.recorder.now();
        match action {
            Action::Accept { tenant, count } => (0..count).for_each(|_| self.accept(tenant, false)),
            Action::AcceptPoison { tenant } => self.accept(tenant, true),
            Action::Pause(duration) => {
                self.outbox.pause(duration);
                self.record(action, began..began + duration);
            }
            Action::RoutingFlood => {
                self.outbox.flood();
                self.record(action, began..began);
            }
            Action::Reload
            | Action::Rebuild
            | Action::Rename
            | Action::SwapOwner
            | Action::RemoveOwner => {
                self.record(action, began..began);
                let (routes, table) = (
                    Arc::clone(&self.process.routes),
                    route_table(&self.recorder),
                );
                store_histories(&routes, &table, &mut self.process.histories);
                let mut swap =
                    Box::pin(async move { routes.swap(table, Instant::now() + 30 * SECOND).await });
                // The first poll swaps the routes; the old sinks drain in the background.
                if (&mut swap).now_or_never().is_none() {
                    tokio::spawn(swap);
                }
            }
            Action::Restart { grace } => {
                self.process.stop.by(Instant::now() + grace);
                (&mut self.process.task).await.unwrap();
                self.recorder.trace().process += 1;
                self.record(action, began..self.recorder.now());
                self.restart();
            }
            Action::Crash => {
                self.recorder.trace().process += 1;
                self.process.task.abort();
                assert!((&mut self.process.task).await.unwrap_err().is_cancelled());
                self.outbox.recover().await;
                self.record(action, began..began);
                self.restart();
            }
        }
    }

    fn restart(&mut self) {
        let histories = std::mem::take(&mut self.process.histories);
        self.process = Process::start(&self.recorder, &self.outbox, &self.services, histories);
    }

    fn accept(&self, tenant: usize, is_poison: bool) {
        let mut trace = self.recorder.trace();
        if tenant == OWNER && trace.time_of(Action::RemoveOwner).is_some() {
            return;
        }
        let number = trace.hooks.len();
        let key = number % self.recorder.scenario.keys;
        trace.hooks.push(Hook {
            tenant,
            key,
            is_poison,
            accepted: self.recorder.now(),
            settlements: Vec::new(),
        });
        let hook = hook(number as u64, &tenant.to_string())
            .with_headers([HeaderField::new("key", key.to_string())]);
        let sinks = self
            .process
            .routes
            .names(hook.source_id(), hook.tenant_id());
        self.outbox.memory.push(&hook, sinks.unwrap());
    }

    fn record(&self, action: Action, during: Range<Duration>) {
        self.recorder
            .trace()
            .operations
            .push(Operation { during, action });
    }

    fn watch_breakers(&self) {
        if !self.process.dispatcher.open_breakers().is_empty() {
            self.recorder
                .trace()
                .breaker_first_seen_open
                .get_or_insert(self.recorder.now());
        }
    }
}

impl Process {
    fn start(
        recorder: &Arc<Recorder>,
        outbox: &Arc<SimulatedOutbox>,
        services: &HostServices,
        mut histories: Histories,
    ) -> Self {
        let (routes, table) = (
            Arc::new(TenantRoutes::new(RouteTable::new())),
            route_table(recorder),
        );
        routes.restore(histories.clone());
        store_histories(&routes, &table, &mut histories);
        drop(routes.apply(&RouteChange::replace_all(table)));

        let dispatcher = Arc::new(Dispatcher::new(
            Arc::clone(outbox),
            Arc::clone(&routes),
            services.clone(),
            default_settings(),
        ));
        let stop = Stop::new();
        let task = tokio::spawn({
            let (dispatcher, stop) = (Arc::clone(&dispatcher), stop.clone());
            async move { dispatcher.run(stop).await }
        });
        Self {
            dispatcher,
            routes,
            histories,
            stop,
            task,
        }
    }
}

fn store_histories(routes: &TenantRoutes, next: &RouteTable, stored: &mut Histories) {
    let plan = routes
        .snapshot()
        .plan(&RouteChange::replace_all(next.clone()));
    stored.extend(plan.updates.into_iter().map(|it| (it.id, it.history)));
}

/// Returns the routes that result from the operations so far.
fn route_table(recorder: &Arc<Recorder>) -> RouteTable {
    let scenario = &recorder.scenario;
    let has_happened = |action| recorder.trace().time_of(action).is_some();
    let is_rebuilt = has_happened(Action::Rebuild);
    let build = {
        let (recorder, process) = (Arc::clone(recorder), recorder.trace().process);
        move |destination| {
            let sink = SimulatedSink::new(Connection {
                recorder: Arc::clone(&recorder),
                destination,
                process,
            });
            built_from(&format!("{destination:?} {is_rebuilt}"), Arc::new(sink))
        }
    };
    let own = NamedSink::new(OWN, build(Destination::Own)).with_options(options(scenario));
    let name = if has_happened(Action::Rename) {
        RENAMED
    } else {
        SHARED
    };
    let built = build(Destination::Shared);
    let shared = match scenario.is_template {
        true => NamedSink::per_tenant(name, built.key, move |tenant| {
            Ok(build(Destination::Instance(tenant.parse().unwrap())))
        }),
        false => NamedSink::new(name, built),
    };
    let bulk = named(BULK, &Scripted::new(|_| (Duration::ZERO, stored())));
    let table = table([shared.with_options(options(scenario))]).with_source(
        BULK,
        [bulk],
        HeaderForwarding::Default,
    );
    if has_happened(Action::SwapOwner) {
        table.with_shared_tenant(OWNER.to_string())
    } else if scenario.has_own_sink && !has_happened(Action::RemoveOwner) {
        table.with_tenant(OWNER.to_string(), [own])
    } else {
        table
    }
}

fn options(scenario: &Scenario) -> DeliveryOptions {
    let mut options = DeliveryOptions::default();
    options.ordering_key = (scenario.keys > 1).then(|| OrderingKey::header("key"));
    options.ordered = scenario.is_strict;
    options.concurrency = NonZeroUsize::new(scenario.concurrency);
    options.rate_limit = scenario.rate_interval.map(|interval| {
        RateLimit::new(
            interval.as_secs_f64().recip(),
            NonZeroU32::new(BURST).unwrap(),
        )
        .unwrap()
    });
    options
}
