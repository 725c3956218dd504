//! A seeded simulation of route changes, with real stores, routers and dispatchers.
//!
//! One tenant is swapped again and again under traffic, and the nodes apply each change one by one.
//! Every hook must arrive once, in order, and at a sink of its tenant. `SWAP_SEEDS=N` runs N seeds.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::__private::build_keyed;
use dispatch_api::__private::prelude::*;
use dispatch_api::dispatch::{DispatchSettings, Dispatcher, Stop, UNROUTED};
use dispatch_api::filter::Filter;
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{DrainReport, Fingerprint, Guarantees, HostServices, Ordering, SinkKey};
use dispatch_api::routes::{
    DeliveryOptions, NamedSink, RateLimit, RouteChange, RouteId, RouteTable,
};
use dispatch_api::{DeliveryContext, Envelope, Field, Outcome, Receipt, Sink, SinkError};
use fastrand::Rng;
use serde_json::{Map, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::fixture::{Fixture, HOUR, hook_of, new_id, transient};
use super::routes::Serving;
use crate::model::{ConfigKey, Expect, Revision, Selection};
use crate::routing::Change;
use crate::store::{NewHook, Store};
use crate::wait::until;

const SWAPS: usize = 6;
const SWAPPED: &str = "acme";
const BYSTANDER: &str = "globex";

/// The numbers of the hooks that arrived, by tenant.
type Arrivals = Arc<Mutex<BTreeMap<String, Vec<usize>>>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Endpoint {
    arrivals: Arrivals,
    /// It rejects the hooks of any other tenant.
    owner: Option<&'static str>,
    fault: Option<Fault>,
    keeps_order: bool,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Throttled,
    Down,
}

impl Endpoint {
    pub(super) fn named(self, name: &str, destination: &str) -> NamedSink {
        named(Arc::new(self), name, destination)
    }
}

pub(super) fn named(sink: Arc<dyn Sink>, name: &str, destination: &str) -> NamedSink {
    let key = SinkKey::new("test", &json!({"to": destination}), Fingerprint::default());
    let built = build_keyed(key, move || Ok(Arc::clone(&sink))).unwrap();
    NamedSink::new(name, built)
}

#[async_trait]
impl Sink for Endpoint {
    async fn deliver(&self, hook: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        let number: usize = serde_json::from_slice(hook.body()).unwrap();
        sleep(Duration::from_millis(if number.is_multiple_of(7) {
            80
        } else {
            2
        }))
        .await;
        if self.owner.is_some() && self.owner != hook.tenant_id() {
            return Err(SinkError::permanent("WrongTenant", "of another tenant"));
        }
        if let Some(fault) = self.fault {
            return Err(match fault {
                Fault::Throttled => {
                    SinkError::retry_after(HOUR, Outcome::NotStored, "Throttled", "later")
                }
                Fault::Down => transient(),
            });
        }
        let mut arrivals = self.arrivals.lock().unwrap();
        arrivals
            .entry(hook.tenant_id().unwrap().to_owned())
            .or_default()
            .push(number);
        Ok(Receipt::new())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true).with_ordering(match self.keeps_order {
            true => Ordering::PerKeyWhenAwaited,
            false => Ordering::None,
        })
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

/// The swapped tenant's own sink.
#[derive(Clone, Copy, Debug)]
struct Own {
    name: &'static str,
    destination: usize,
    fault: Option<Fault>,
}

pub(super) struct Node {
    store: Store,
    pub(super) serving: Serving,
    pub(super) dispatcher: Arc<Dispatcher<Store>>,
    _tasks: JoinSet<()>,
}

impl Node {
    pub(super) async fn start(store: Store, table: RouteTable) -> Self {
        Self::start_with(store, table, DispatchSettings::default()).await
    }

    pub(super) async fn start_with(
        store: Store,
        table: RouteTable,
        mut settings: DispatchSettings,
    ) -> Self {
        let serving = Serving::start(&store, table).await;
        // Waiting for a route would hide the mistakes of a node that lags.
        settings.route_patience = Duration::ZERO;
        let dispatcher = Arc::new(Dispatcher::new(
            Arc::new(store.clone()),
            Arc::clone(&serving.routes),
            HostServices::new(),
            settings,
        ));
        let mut tasks = JoinSet::new();
        let (shared, reporting) = (store.clone(), Arc::clone(&dispatcher));
        tasks.spawn(async move {
            if let Some(cluster) = shared.backend().cluster() {
                cluster.share_reports(&reporting).await;
            }
        });
        let running = Arc::clone(&dispatcher);
        tasks.spawn(async move { _ = running.run(Stop::new()).await });
        Self {
            store,
            serving,
            dispatcher,
            _tasks: tasks,
        }
    }
}

struct World {
    rng: Rng,
    is_strict: bool,
    /// Changes come from the nodes' files, and not from the store.
    is_by_file: bool,
    nodes: Vec<Node>,
    arrivals: Arrivals,
    accepted: usize,
}

impl World {
    fn table(&self, own: Option<Own>) -> RouteTable {
        let mut options = DeliveryOptions::default();
        options.ordered = self.is_strict;
        let mut endpoint = Endpoint {
            arrivals: Arc::clone(&self.arrivals),
            keeps_order: !self.is_strict,
            ..Endpoint::default()
        };
        let main = endpoint
            .clone()
            .named("main", "shared")
            .with_options(options.clone());
        let table = RouteTable::new().with_source("github", [main], HeaderForwarding::Default);
        let Some(own) = own else {
            return table.with_shared_tenant(SWAPPED);
        };
        (endpoint.owner, endpoint.fault) = (Some(SWAPPED), own.fault);
        let sink = endpoint.named(own.name, &own.destination.to_string());
        table.with_tenant(SWAPPED, [sink.with_options(options)])
    }

    async fn change(&self, store: &Store, table: RouteTable) -> Change {
        let changes = store.backend().config_changes(Revision::default()).await;
        let managed = (!self.is_by_file).then(|| RouteId::Tenant(SWAPPED.to_owned()));
        Change {
            routes: RouteChange::set(table),
            managed: managed.into_iter().collect(),
            revision: changes.unwrap().revision,
            file: None,
        }
    }

    async fn traffic(&mut self) {
        for _ in 0..self.rng.usize(2..6) {
            for tenant in [SWAPPED, BYSTANDER] {
                let node = self.rng.choice(&self.nodes).unwrap();
                let hook = Envelope::new(new_id(), "github", 0, self.accepted.to_string())
                    .with_tenant(tenant);
                let routes = node.serving.routes.snapshot();
                let sinks = routes.route(&hook, &[]).unwrap().sinks;
                let mut hook = NewHook::new(hook, sinks);
                *hook.selection = Some(Selection { routes });
                node.store.keep(hook).await.unwrap();
            }
            self.accepted += 1;
        }
        sleep(Duration::from_millis(
            self.rng.choice([0, 0, 30, 300]).unwrap(),
        ))
        .await;
    }

    async fn swap(&mut self, own: Option<Own>) {
        if !self.is_by_file {
            let spec = Map::from_iter([("sinks".to_owned(), json!(format!("{own:?}")))]);
            let backend = self.nodes[0].store.backend();
            backend
                .put_config(&ConfigKey::tenant(SWAPPED), &spec, Expect::Any)
                .await
                .unwrap();
        }
        self.rng.shuffle(&mut self.nodes);
        for index in 0..self.nodes.len() {
            let (node, table) = (&self.nodes[index], self.table(own));
            let change = self.change(&node.store, table).await;
            let router = node.store.router();
            router.apply(&node.serving.routes, &change).await.unwrap();
            self.traffic().await;
        }
    }
}

async fn simulate(fixture: Fixture, seed: u64) {
    let mut world = World {
        rng: Rng::with_seed(seed),
        is_strict: seed & 1 == 0,
        is_by_file: seed & 2 != 0,
        nodes: Vec::new(),
        arrivals: Arrivals::default(),
        accepted: 0,
    };
    let mut stores = vec![fixture.store.clone()];
    while fixture.cluster().is_some() && stores.len() < 3 {
        stores.push(
            Store::open(&fixture.settings, &HostServices::new())
                .await
                .unwrap(),
        );
    }
    for store in stores {
        world
            .nodes
            .push(Node::start(store, world.table(None)).await);
    }
    world.traffic().await;
    let mut story = format!("seed {seed}");
    for destination in 1..=SWAPS {
        let name = world
            .rng
            .choice([None, Some("a"), Some("a"), Some("b"), Some("c")])
            .unwrap();
        let faults = [None, Some(Fault::Throttled), Some(Fault::Down)];
        let fault = world
            .rng
            .choice(faults)
            .flatten()
            .filter(|_| destination < SWAPS);
        let own = name.map(|name| Own {
            name,
            destination,
            fault,
        });
        story += &format!("\n{own:?} from hook {}", world.accepted);
        world.swap(own).await;
    }

    for tenant in [SWAPPED, BYSTANDER] {
        until(&story, async || {
            let backlog = fixture.backlog_of(tenant, Some("github")).await;
            backlog.unwrap().pending == 0
        })
        .await;
        let arrived = world.arrivals.lock().unwrap().remove(tenant);
        assert_eq!(
            arrived,
            Some(Vec::from_iter(0..world.accepted)),
            "{tenant}, {story}"
        );
    }
}

fn seeds() -> std::ops::Range<u64> {
    let default = crate::test_size::sized(2, 4);
    0..std::env::var("SWAP_SEEDS").map_or(default, |count| count.parse().unwrap())
}

#[tokio::test]
async fn sqlite() {
    for seed in seeds() {
        simulate(Fixture::sqlite().await, seed).await;
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres() {
    for seed in seeds() {
        simulate(Fixture::postgres().await, seed).await;
    }
}

on_both_stores!(
    an_unrouted_hook_that_no_sink_selects_is_stored_without_deliveries,
    pausing_a_tenant_recalls_the_deliveries_claimed_ahead,
);

async fn an_unrouted_hook_that_no_sink_selects_is_stored_without_deliveries(store: Fixture) {
    let filter = Filter::parse(&json!({"event_type": "push"})).unwrap();
    let sink = Endpoint::default()
        .named("main", "shared")
        .with_filter(filter);
    let table = RouteTable::new()
        .with_source("github", [sink], HeaderForwarding::Default)
        .with_event_type("github", [Field::Json("type".to_owned())])
        .with_shared_tenant(SWAPPED);
    let _node = Node::start(store.store.clone(), table).await;
    let id = store
        .add(hook_of(
            SWAPPED,
            "github",
            r#"{"type":"ping"}"#,
            &[UNROUTED],
        ))
        .await;
    until("it is filtered", async || {
        store.deliveries(id).await.is_empty()
    })
    .await;
    store.expect_counts(0, 0, 0).await;
    // Only `dispatch.enqueue` stores a hook without its event type.
    if store.cluster().is_some() {
        assert_eq!(
            store.envelope(id).await.unwrap().unwrap().event_type(),
            Some("ping")
        );
    }
}

async fn pausing_a_tenant_recalls_the_deliveries_claimed_ahead(store: Fixture) {
    let mut options = DeliveryOptions::default();
    options.rate_limit = RateLimit::new(0.001, NonZeroU32::MIN);
    let sink = Endpoint::default()
        .named("main", "shared")
        .with_options(options);
    let table = RouteTable::new().with_source("github", [sink], HeaderForwarding::Default);
    let _node = Node::start(store.store.clone(), table).await;
    for tenant in [SWAPPED, BYSTANDER].repeat(4) {
        store.add(hook_of(tenant, "github", "1", &["main"])).await;
    }
    let claimed = async |tenant: &str| store.backlog_of(tenant, None).await.unwrap().in_flight;
    until("both are claimed", async || {
        claimed(SWAPPED).await >= 3 && claimed(BYSTANDER).await >= 3
    })
    .await;
    store.set_tenant_paused(SWAPPED, true).await.unwrap();
    until("one is released", async || claimed(SWAPPED).await == 0).await;
    assert!(claimed(BYSTANDER).await >= 2);
}
