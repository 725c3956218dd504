//! Restarts a dispatcher while its tenants have backlogs. Tenants are then missing or late, and
//! different sinks have the same name.

mod endpoint;
mod jobs;

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::{DispatchSettings, Dispatcher, MemoryOutbox, Stop};
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::{BuiltSink, HostServices};
use dispatch_api::routes::{
    DeliveryOptions, NamedSink, RateLimit, RouteChange, RouteTable, TenantRoutes,
};
use fastrand::Rng;
use tokio::time::{Instant, sleep, sleep_until};

use self::endpoint::{Connection, Endpoint, LATENCY};
use self::jobs::{Jobs, Table};
use super::count;
use crate::test_size::sized;

const SECOND: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(300);
/// Enough for the backoffs of the first run, and for the hooks of a sink with a rate limit.
const SETTLING_TIME: Duration = Duration::from_secs(45);
const BACKLOG: u64 = 20;
/// The hooks that a tenant gets as soon as it appears.
const NEW_HOOKS: u64 = 3;
const RATE: f64 = 5.0;
const SHARED: usize = 0;

#[derive(Debug)]
struct Restart {
    is_in_memory: bool,
    /// The first is the source's.
    sinks: Vec<Sink>,
    tenants: Vec<Tenant>,
}

#[derive(Clone, Copy, Debug)]
struct Sink {
    name: &'static str,
    order: Order,
    concurrency: Option<usize>,
    has_rate_limit: bool,
    /// It fails every request, also after the restart.
    is_dead: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Order {
    None,
    Declared,
    Strict,
}

#[derive(Clone, Copy, Debug)]
struct Tenant {
    /// Several tenants can list one sink. With `SHARED`, the table lacks the tenant.
    sink: usize,
    after_restart: Return,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Return {
    After(Duration),
    /// Its sink has another name.
    RenamedAfter(Duration),
    /// It is moved to the shared sink, just after it has returned with its own.
    SharedAfter(Duration),
    Never,
}

pub(super) fn run_drawn(seed: u64, trace: &mut Vec<String>) {
    let restart = Restart::draw(seed);
    trace.push(format!("  {restart:?}"));
    assert_eq!(restart.run(), Ok(()));
    count("checked: restart");
}

/// This part needs no sockets, so it can afford more seeds than the others.
#[test]
fn a_backlog_stays_with_its_tenants_sink_through_a_restart() {
    let failures = (1_000..1_000 + sized(40, 1_000)).filter_map(|seed| {
        let restart = Restart::draw(seed);
        let violation = restart.run().err()?;
        Some(format!("API_SEEDS={seed}: {violation}: {restart:?}"))
    });
    let failures = Vec::from_iter(failures);
    assert!(failures.is_empty(), "{failures:#?}");
}

impl Restart {
    fn draw(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let is_in_memory = rng.bool();
        // The jobs table of the manual does not support strict order.
        let orders = [Order::None, Order::Declared, Order::Strict];
        let orders = &orders[..2 + usize::from(is_in_memory)];

        let sinks = Vec::from_iter((0..rng.usize(2..5)).map(|index| Sink {
            name: match index {
                SHARED => "main",
                _ => rng.choice(["events", "events", "main", "own"]).unwrap(),
            },
            order: *rng.choice(orders).unwrap(),
            concurrency: rng.choice([None, Some(1), Some(3)]).unwrap(),
            has_rate_limit: rng.u8(..3) == 0,
            is_dead: index != SHARED && rng.u8(..5) == 0,
        }));

        let tenants = (0..rng.usize(2..6)).map(|_| {
            let delay = Duration::from_millis(rng.choice([0, 100, 20_000, 290_000]).unwrap());
            let returns = [
                Return::After(delay),
                Return::After(delay),
                Return::RenamedAfter(delay),
                Return::SharedAfter(delay),
                Return::Never,
            ];
            match rng.usize(..sinks.len()) {
                SHARED => Tenant {
                    sink: SHARED,
                    after_restart: Return::Never,
                },
                sink => Tenant {
                    sink,
                    after_restart: rng.choice(returns).unwrap(),
                },
            }
        });

        Self {
            is_in_memory,
            tenants: tenants.collect(),
            sinks,
        }
    }

    fn run(&self) -> Result<(), String> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        match self.is_in_memory {
            true => runtime.block_on(self.play(Arc::new(MemoryOutbox::new()))),
            false => runtime.block_on(self.play(Arc::new(Jobs::default()))),
        }
    }

    async fn play<O: Table>(&self, outbox: Arc<O>) -> Result<(), String> {
        // Every sink is down during the first run.
        let endpoints = Vec::from_iter(self.sinks.iter().map(|_| Arc::new(Endpoint::default())));
        let first = Process::start(self, &outbox, &endpoints, |_| true);
        for number in 0..BACKLOG {
            (0..self.tenants.len()).for_each(|tenant| first.publish(tenant, number));
        }
        sleep(2 * SECOND).await;
        first.stop().await;

        for (endpoint, sink) in endpoints.iter().zip(&self.sinks) {
            endpoint.restart(!sink.is_dead);
        }
        let is_early = |it: &Tenant| it.after_restart == Return::After(Duration::ZERO);
        let second = Process::start(self, &outbox, &endpoints, is_early);
        let restarted_at = Instant::now();

        let returns = self.tenants.iter().enumerate();
        let returns = returns.filter_map(|(index, it)| Some((it.after_restart.delay()?, index)));
        for (delay, tenant) in BTreeSet::from_iter(returns) {
            sleep_until(restarted_at + delay).await;
            second.add(tenant, self.tenants[tenant]);
            (BACKLOG..BACKLOG + NEW_HOOKS).for_each(|number| second.publish(tenant, number));
        }

        sleep_until(restarted_at + PATIENCE - SECOND).await;
        if let Some((tenant, code)) = outbox.dead_letters().first() {
            return Err(format!("a hook of tenant {tenant} is dead early: {code}"));
        }
        sleep(SECOND + SETTLING_TIME).await;
        second.stop().await;

        self.check_tenants(&endpoints, &outbox.dead_letters(), restarted_at)?;
        self.check_limits(&endpoints)
    }

    fn check_tenants(
        &self,
        endpoints: &[Arc<Endpoint>],
        dead: &[(String, String)],
        restarted_at: Instant,
    ) -> Result<(), String> {
        for (index, tenant) in self.tenants.iter().enumerate() {
            let (name, delay) = (index.to_string(), tenant.after_restart.delay());
            let (sink, hooks) = match tenant.after_restart {
                _ if tenant.sink == SHARED => (SHARED, BACKLOG),
                Return::Never => (tenant.sink, 0),
                Return::SharedAfter(_) => (SHARED, BACKLOG + NEW_HOOKS),
                _ if self.sinks[tenant.sink].is_dead => (tenant.sink, 0),
                _ => (tenant.sink, BACKLOG + NEW_HOOKS),
            };

            for (at, endpoint) in endpoints.iter().enumerate() {
                let arrivals = endpoint.arrivals(&name);
                let mut numbers = Vec::from_iter(arrivals.iter().map(|it| it.number));
                // The backoffs of a sink that keeps no order have already changed it.
                if [at, tenant.sink]
                    .iter()
                    .any(|it| self.sinks[*it].order == Order::None)
                {
                    numbers.sort_unstable();
                }
                if !numbers
                    .iter()
                    .copied()
                    .eq(0..if at == sink { hooks } else { 0 })
                {
                    return Err(format!("sink {at} has {numbers:?} of tenant {index}"));
                }

                let deadline = restarted_at + delay.unwrap_or_default() + SETTLING_TIME;
                if arrivals.iter().any(|it| it.at > deadline) {
                    return Err(format!("the hooks of tenant {index} are late"));
                }
            }

            let codes = dead.iter().filter(|(tenant, _)| *tenant == name);
            let codes = Vec::from_iter(codes.map(|(_, code)| code.as_str()));
            let is_missing = tenant.sink != SHARED && delay.is_none();
            if codes != vec!["TenantRemoved"; if is_missing { BACKLOG as usize } else { 0 }] {
                return Err(format!("tenant {index} has the dead letters {codes:?}"));
            }
        }
        Ok(())
    }

    fn check_limits(&self, endpoints: &[Arc<Endpoint>]) -> Result<(), String> {
        // A sink has its own limits under each of its names.
        let renamed = |sink| {
            let mut tenants = self.tenants.iter().filter(|it| it.sink == sink);
            tenants.any(|it| matches!(it.after_restart, Return::RenamedAfter(_)))
        };

        for (index, (sink, endpoint)) in self.sinks.iter().zip(endpoints).enumerate() {
            let (starts, names) = (endpoint.starts(), 1 + usize::from(renamed(index)));
            let most_within = |time: Duration, tenant: Option<&str>| {
                let of_tenant = starts
                    .iter()
                    .filter(|it| tenant.is_none_or(|t| it.tenant == t));
                let times = Vec::from_iter(of_tenant.map(|it| it.at));
                let since =
                    |at: Instant| times.iter().filter(move |it| (at..at + time).contains(it));
                times.iter().map(|at| since(*at).count()).max().unwrap_or(0)
            };

            if sink
                .concurrency
                .is_some_and(|limit| most_within(LATENCY, None) > limit * names)
            {
                return Err(format!("sink {index} exceeds its concurrency"));
            }
            if sink.has_rate_limit && most_within(SECOND, None) > (RATE as usize + 1) * names {
                return Err(format!("sink {index} exceeds its rate limit"));
            }
            let mut tenants = starts.iter().map(|it| &*it.tenant);
            if sink.order == Order::Strict && tenants.any(|it| most_within(LATENCY, Some(it)) > 1) {
                return Err(format!("sink {index} has two hooks of a key in flight"));
            }
        }
        Ok(())
    }
}

impl Return {
    fn delay(self) -> Option<Duration> {
        match self {
            Self::After(delay) | Self::RenamedAfter(delay) | Self::SharedAfter(delay) => {
                Some(delay)
            }
            Self::Never => None,
        }
    }
}

/// One run of the application.
struct Process<O: Table> {
    outbox: Arc<O>,
    routes: Arc<TenantRoutes>,
    sinks: Vec<NamedSink>,
    /// The same sinks under other names.
    renamed: BTreeMap<usize, NamedSink>,
    stop: Stop,
    task: tokio::task::JoinHandle<()>,
}

impl<O: Table> Process<O> {
    fn start(
        restart: &Restart,
        outbox: &Arc<O>,
        endpoints: &[Arc<Endpoint>],
        is_loaded: impl Fn(&Tenant) -> bool,
    ) -> Self {
        let build = |index: usize, name| restart.sinks[index].build(name, &endpoints[index]);
        let indexes = 0..endpoints.len();
        let sinks = Vec::from_iter(indexes.clone().map(|it| build(it, restart.sinks[it].name)));

        let mut table =
            RouteTable::new().with_source("shop", [sinks[SHARED].clone()], Default::default());
        for (index, tenant) in restart.tenants.iter().enumerate() {
            if tenant.sink != SHARED && is_loaded(tenant) {
                table = table.with_tenant(index.to_string(), [sinks[tenant.sink].clone()]);
            }
        }

        let (routes, stop) = (Arc::new(TenantRoutes::new(table)), Stop::new());
        let (services, settings) = (
            HostServices::new().with_seed(1),
            DispatchSettings::default(),
        );
        let dispatcher =
            Dispatcher::try_new(Arc::clone(outbox), Arc::clone(&routes), services, settings);
        let (dispatcher, stopping) = (dispatcher.unwrap(), stop.clone());
        Self {
            outbox: Arc::clone(outbox),
            routes,
            sinks,
            renamed: indexes.map(|it| (it, build(it, "renamed"))).collect(),
            stop,
            task: tokio::spawn(async move { _ = dispatcher.run(stopping).await }),
        }
    }

    fn add(&self, index: usize, tenant: Tenant) {
        let sink = match tenant.after_restart {
            Return::RenamedAfter(_) => &self.renamed[&tenant.sink],
            _ => &self.sinks[tenant.sink],
        };
        let apply = |table| drop(self.routes.apply(&RouteChange::set(table)));

        apply(RouteTable::new().with_tenant(index.to_string(), [sink.clone()]));
        if let Return::SharedAfter(_) = tenant.after_restart {
            apply(RouteTable::new().with_shared_tenant(index.to_string()));
        }
    }

    /// The time of each hook is its number, so the hooks are decades old.
    fn publish(&self, tenant: usize, number: u64) {
        let id = EnvelopeId::v7(number, &[tenant as u8; 10]);
        let hook = Envelope::new(id, "shop", number.cast_signed(), "{}");
        let hook = hook.with_tenant(tenant.to_string());
        self.outbox
            .insert(&hook, self.routes.route(&hook).unwrap().sinks);
    }

    async fn stop(self) {
        self.stop.by(Instant::now() + SECOND);
        self.task.await.unwrap();
    }
}

impl Sink {
    fn build(self, name: &str, endpoint: &Arc<Endpoint>) -> NamedSink {
        let mut options = DeliveryOptions::default();
        options.ordered = self.order == Order::Strict;
        options.concurrency = self.concurrency.and_then(NonZeroUsize::new);
        options.rate_limit = RateLimit::new(RATE, NonZeroU32::MIN).filter(|_| self.has_rate_limit);

        let connection = Connection {
            endpoint: Arc::clone(endpoint),
            keeps_order: self.order == Order::Declared,
        };
        NamedSink::new(name, BuiltSink::new(Arc::new(connection))).with_options(options)
    }
}
