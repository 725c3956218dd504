//! The table of alarms: what an operator receives for each kind of outage.
//!
//! A real dispatcher delivers from a real store on a paused clock, and its status feeds the notifier.
//! The tenants `acme` and `globex` send a hook every 20 seconds. The node restarts in mid-outage.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use dispatch_api::dispatch::{Dispatcher, Stop};
use dispatch_api::plugin::{
    Clock, DrainReport, Guarantees, HostServices, InFlight, Problems, Registry, SinkPlugin,
};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Receipt, Sink, SinkError};
use schemars::{JsonSchema, schema_for};
use serde::Deserialize;
use serde_json::Value;
use tokio::task::{JoinHandle, spawn_blocking, yield_now};
use tokio::time::{Instant, advance};

use super::world::World;
use crate::config::{ConfigFile, SinkFactory};
use crate::health::Health;
use crate::notify::notice::Event;
use crate::reload::Live;
use crate::status::{Inspector, Level, Problem, ProblemKind as Kind};
use crate::store::{Location, NewHook, Settings, Store};
use crate::test_size::sized;

const START_MS: u64 = 1_800_000_000_000;
/// This and the following times are in seconds.
const OUTAGE: Range<u64> = 30..500;
/// The next hook, three minutes of failures, `notify.after`, and two observations.
const REPORTED_BY: u64 = OUTAGE.start + 10 + 180 + 60 + 2 * OBSERVATION_INTERVAL;
const RESTART_AT: u64 = 340;
const END: u64 = 700;
const HOOK_INTERVAL: u64 = 20;
const OBSERVATION_INTERVAL: u64 = 10;
const STEP: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, JsonSchema)]
enum Fault {
    InternalError,
    Unavailable,
    Throttle,
    MissingQueue,
    DeniedKey,
    Rejection,
    /// It accepts a hook every 30 seconds, which is less than a tenant sends.
    ThrottleButDeliver,
}

/// Where the fault is. Only the first affects `globex`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    SharedSink,
    TenantAtSharedSink,
    Template,
    OwnSink,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    fault: Fault,
    place: Place,
    is_ordered: bool,
}

#[tokio::test(start_paused = true)]
async fn every_outage_is_reported_once_and_ends_with_its_cause() {
    check_table(|case| !case.is_ordered).await;
}

#[tokio::test(start_paused = true)]
async fn every_outage_of_an_ordered_sink_is_reported_once_and_ends_with_its_cause() {
    check_table(|case| case.is_ordered).await;
}

async fn check_table(is_selected: fn(&Case) -> bool) {
    // A blocking task keeps the clock from advancing by itself while the store's thread works.
    let (_running, finished) = std::sync::mpsc::channel::<()>();
    spawn_blocking(move || finished.recv());

    let mut wrong = Vec::new();
    for case in Case::all()
        .into_iter()
        .filter(is_selected)
        .step_by(sized(5, 1))
    {
        let observed = case.observe().await;
        for level in [Level::Critical, Level::Warning] {
            if let Err(messages) = case.check(&observed, level) {
                wrong.push(format!("{case:?} at {level:?}: {messages}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

impl Case {
    fn all() -> Vec<Self> {
        let faults = [
            Fault::InternalError,
            Fault::Unavailable,
            Fault::Throttle,
            Fault::MissingQueue,
            Fault::DeniedKey,
            Fault::Rejection,
            Fault::ThrottleButDeliver,
        ];
        let places = [
            Place::SharedSink,
            Place::TenantAtSharedSink,
            Place::Template,
            Place::OwnSink,
        ];

        let mut cases = Vec::new();
        for fault in faults {
            for place in places {
                cases.extend([false, true].map(|is_ordered| Self {
                    fault,
                    place,
                    is_ordered,
                }));
            }
        }
        cases
    }

    fn config(self) -> String {
        let Self {
            fault,
            place,
            is_ordered,
        } = self;
        let (queue, shared, of_acme) = match place {
            Place::SharedSink | Place::TenantAtSharedSink => ("hooks", "main", ""),
            Place::Template => ("{tenant_id}", "main", ""),
            Place::OwnSink => ("acme", "ops", "sinks = ['main']"),
        };
        format!(
            "sources.shop.sinks = ['{shared}']
             tenants = {{ acme = {{ {of_acme} }}, globex = {{}} }}
             dispatch.retry = {{ max_ms = 60000, jitter = false }}
             notify.sinks = ['ops']
             sinks.ops.kind = 'log'
             [sinks.main]
             kind = 'faulty'
             ordered = {is_ordered}
             queue = '{queue}'
             fault = '{fault:?}'
             is_total = {}",
            place == Place::SharedSink
        )
    }

    /// The problems at each observation.
    async fn observe(self) -> Vec<Vec<Problem>> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, self.config()).unwrap();
        let services = HostServices::new().with_clock(Arc::new(PausedClock(Instant::now())));
        let settings = Settings {
            location: Location::Memory,
            ..Settings::default()
        };
        let store = Store::open(&settings, &services).await.unwrap();

        let mut node = Node::start(file.path(), &store, &services).await;
        let mut observed = Vec::new();
        for second in (0..END).step_by(STEP as usize) {
            if second == RESTART_AT {
                node.stop().await;
                node = Node::start(file.path(), &store, &services).await;
            }
            if second.is_multiple_of(HOOK_INTERVAL) {
                node.accept("acme").await;
                node.accept("globex").await;
            }
            node.work().await;
            if second.is_multiple_of(OBSERVATION_INTERVAL) {
                observed.push(node.problems().await);
            }
            advance(Duration::from_secs(STEP)).await;
        }

        node.stop().await;
        store.close().await.unwrap();
        observed
    }

    /// Returns the messages at this `notify.level` if they are wrong.
    fn check(self, observed: &[Vec<Problem>], level: Level) -> Result<(), String> {
        let mut world = World::new(1);
        world.rules.level = level;
        for problems in observed {
            if world.history.len() as u64 == RESTART_AT {
                world.stop_node(0);
                world.start_node();
            }
            world.problems.clone_from(problems);
            world.run(OBSERVATION_INTERVAL);
        }

        // Dead letters need an action of their own.
        let notices = world.received.iter().map(|it| &it.notice);
        let notices = Vec::from_iter(notices.filter(|it| it.subject.kind != Kind::DeadLetters));
        let is_right = match notices.as_slice() {
            _ if self.fault == Fault::ThrottleButDeliver => observed
                .iter()
                .flatten()
                .all(|it| it.level < Level::Critical),
            // This destination also delivers, but only for `globex`.
            all if (self.fault, self.place) == (Fault::Throttle, Place::TenantAtSharedSink) => {
                let expected: &[Event] = match level {
                    Level::Critical => &[],
                    _ => &[Event::Opened, Event::Resolved],
                };
                all.iter().map(|it| &it.event).eq(expected)
            }
            [warnings @ .., opened, resolved] => {
                let problem = &opened.subject;
                warnings.len() <= 1
                    && warnings.iter().all(|it| it.subject.level == Level::Warning)
                    && notices.iter().all(|it| it.problem_id == opened.problem_id)
                    && (opened.event, resolved.event) == (Event::Opened, Event::Resolved)
                    && opened.at as u64 / 1_000 <= REPORTED_BY
                    && resolved.at as u64 / 1_000 >= OUTAGE.end
                    && problem.level == Level::Critical
                    && problem.advice.contains(&format!("{:?}", self.fault))
                    && problem.tenants.contains("acme")
                    && problem.tenants.contains("globex") == (self.place == Place::SharedSink)
            }
            _ => false,
        };

        let lines = notices.iter().map(|it| {
            let Problem { level, summary, .. } = &it.subject;
            format!(
                "\n  {} s: {:?}, {level:?}: {summary}",
                it.at / 1_000,
                it.event
            )
        });
        is_right.then_some(()).ok_or_else(|| lines.collect())
    }
}

struct Node {
    inspector: Inspector,
    stop: Stop,
    delivery: JoinHandle<()>,
}

impl Node {
    async fn start(file: &Path, store: &Store, services: &HostServices) -> Self {
        let registry = Registry::with([&PLUGIN, &crate::log_sink::PLUGIN]).unwrap();
        let config = ConfigFile::read(file, services.clone()).unwrap();
        let mut config = config.build(&SinkFactory::new(&registry)).unwrap();
        let live = Live::start(file, &mut config, store.clone()).await.unwrap();
        live.join().await.unwrap();

        let (outbox, routes) = (Arc::new(store.clone()), Arc::clone(live.routes()));
        let dispatcher = Arc::new(Dispatcher::new(
            outbox,
            routes,
            services.clone(),
            config.settings,
        ));
        let stop = Stop::new();
        let health = Health::new("test", store.clone(), stop.clone());
        Self {
            inspector: Inspector::new(
                store.clone(),
                Arc::clone(&dispatcher),
                services.clone(),
                health,
                live,
            ),
            stop: stop.clone(),
            delivery: tokio::spawn(async move { _ = dispatcher.run(stop).await }),
        }
    }

    async fn accept(&self, tenant: &str) {
        let Inspector {
            store,
            services,
            live,
            ..
        } = &self.inspector;
        let (id, now) = (services.new_envelope_id(), services.unix_ms() as i64);
        let hook = Envelope::new(id, "shop", now, "{}".to_owned()).with_tenant(tenant);
        let sinks = live.reachable_sinks(tenant).into_iter().collect();
        store.keep(NewHook::new(hook, sinks)).await.unwrap();
    }

    /// The store responds in order, so each query waits for a claim or settlement of the dispatcher.
    async fn work(&self) {
        for _ in 0..8 {
            yield_now().await;
            self.inspector
                .store
                .backend()
                .pending_lanes()
                .await
                .unwrap();
        }
    }

    async fn problems(&self) -> Vec<Problem> {
        let settings = self.inspector.live.notify_settings().unwrap();
        self.inspector
            .store
            .backend()
            .flush_activity()
            .await
            .unwrap();
        self.inspector
            .scoped_problems(&settings.separate_sinks)
            .await
            .unwrap()
    }

    async fn stop(self) {
        self.stop.by(Instant::now() + Duration::from_secs(1));
        while !self.delivery.is_finished() {
            self.work().await;
            advance(Duration::from_millis(10)).await;
        }
        self.delivery.await.unwrap();
    }
}

#[derive(Debug)]
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(START_MS) + self.0.elapsed()
    }
}

static PLUGIN: SinkPlugin = SinkPlugin::new(
    "faulty",
    "fails during the outage",
    || schema_for!(Options).to_value(),
    |options: &Value, services: &HostServices| -> Result<Arc<dyn Sink>, Problems> {
        Ok(Arc::new(FaultySink {
            options: Options::deserialize(options).unwrap(),
            services: services.clone(),
            accepts_at: AtomicU64::new(0),
        }))
    },
);

#[derive(Debug, Deserialize, JsonSchema)]
struct Options {
    #[schemars(extend("x-destination" = "address", "x-template" = "tenant"))]
    queue: String,
    fault: Fault,
    is_total: bool,
}

#[derive(Debug)]
struct FaultySink {
    options: Options,
    services: HostServices,
    accepts_at: AtomicU64,
}

#[async_trait]
impl Sink for FaultySink {
    async fn deliver(&self, hook: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        let Options {
            queue,
            fault,
            is_total,
        } = &self.options;
        let second = (self.services.unix_ms() - START_MS) / 1_000;
        if !(OUTAGE.contains(&second) && (*is_total || hook.tenant_id() == Some("acme"))) {
            return Ok(Receipt::new());
        }

        let (code, text, outcome) = (format!("{fault:?}"), queue.clone(), Outcome::NotStored);
        Err(match fault {
            Fault::ThrottleButDeliver if second >= self.accepts_at.load(Ordering::Relaxed) => {
                self.accepts_at.store(second + 30, Ordering::Relaxed);
                return Ok(Receipt::new());
            }
            Fault::Throttle | Fault::ThrottleButDeliver => {
                SinkError::retry_after(Duration::from_secs(5), outcome, code, text)
            }
            Fault::InternalError => SinkError::transient(outcome, code, text).with_status(500),
            Fault::Unavailable => SinkError::transient(outcome, code, text).with_status(503),
            Fault::MissingQueue => SinkError::config(code, text),
            Fault::DeniedKey => SinkError::config(code, text).with_grace_period(),
            Fault::Rejection => SinkError::permanent(code, text),
        })
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        InFlight::new().drain(deadline).await
    }
}
