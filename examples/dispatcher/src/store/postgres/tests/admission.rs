//! Which sinks a new hook gets while the nodes differ, and what waiting for a route costs.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use dispatch_api::__private::prelude::*;
use dispatch_api::__private::{build_keyed, with_sinks_of_tenant};
use dispatch_api::dispatch::{Dispatcher, Stop};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{DrainReport, Fingerprint, Guarantees, SinkKey};
use dispatch_api::routes::{
    DeliveryOptions, NamedSink, RouteChange, RouteId, RouteTable, TenantRoutes,
};
use dispatch_api::{DeliveryContext, Outcome, Sink, SinkError};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::*;
use crate::model::{ConfigKey, Expect, Result, Revision, Selection, StoreError};
use crate::routing::{Change, RouteRecords as _, Written};
use crate::store::Store;
use crate::store::backend::Configuration as _;
use crate::store::backend::Tenants as _;
use crate::store::contract::fixture::spec;

/// The destination that asks for a retry in an hour.
const DOWN: &str = "down";
const OWN_SOURCE: &str = "acme.own";

/// Each destination with the body that it received.
#[derive(Clone, Debug, Default)]
struct Arrivals(Arc<Mutex<Vec<(&'static str, String)>>>);

#[derive(Debug)]
struct Endpoint(&'static str, Arrivals);

#[async_trait]
impl Sink for Endpoint {
    async fn deliver(&self, hook: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        let Self(destination, arrivals) = self;
        if *destination == DOWN {
            let hour = Duration::from_secs(3_600);
            return Err(SinkError::retry_after(
                hour,
                Outcome::NotStored,
                "Down",
                "down",
            ));
        }
        let body = String::from_utf8_lossy(hook.body()).into_owned();
        arrivals.0.lock().unwrap().push((destination, body));
        Ok(Receipt::new())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

impl Arrivals {
    /// A sink with strict order, named after its destination.
    fn sink(&self, destination: &'static str) -> NamedSink {
        let key = SinkKey::new(
            "test",
            &serde_json::json!(destination),
            Fingerprint::default(),
        );
        let sink: Arc<dyn Sink> = Arc::new(Endpoint(destination, self.clone()));
        let mut options = DeliveryOptions::default();
        options.ordered = true;
        NamedSink::new(
            destination,
            build_keyed(key, move || Ok(Arc::clone(&sink))).unwrap(),
        )
        .with_destination(destination)
        .with_options(options)
    }

    /// Routes with each of these sources and its only sink.
    fn file(&self, sources: &[(&str, &'static str)]) -> RouteTable {
        sources
            .iter()
            .fold(RouteTable::new(), |table, (source, sink)| {
                table.with_source(*source, [self.sink(sink)], HeaderForwarding::Default)
            })
    }

    /// Waits until no delivery is pending. Then all hooks must have reached this destination alone.
    async fn expect(&self, db: &Database, destination: &str, count: usize) {
        db.until("SELECT pending = 0 FROM backlog").await;
        let expected = Vec::from_iter((1..=count).map(|number| (destination, number.to_string())));
        assert_eq!(*self.0.lock().unwrap(), expected);
    }
}

/// `serve`, reduced to its routes and its dispatcher. Dropping it kills it.
struct Node {
    store: Postgres,
    routes: Arc<TenantRoutes>,
    dispatcher: JoinSet<()>,
}

impl Node {
    /// Until it [runs](Node::run), it is as good as frozen: it does not follow the other nodes.
    async fn open(db: &Database, file: RouteTable) -> Self {
        let node = Self {
            store: db.node().await,
            routes: Arc::new(TenantRoutes::new(RouteTable::new())),
            dispatcher: JoinSet::new(),
        };
        node.apply(RouteChange::replace_all(file), None).await;
        node
    }

    fn run(mut self) -> Self {
        let mut settings = DispatchSettings::default();
        settings.route_patience = Duration::from_secs(300);
        let (store, routes) = (
            Store::Postgres(self.store.clone()),
            Arc::clone(&self.routes),
        );
        let dispatcher = Dispatcher::new(Arc::new(store), routes, HostServices::new(), settings);
        self.dispatcher
            .spawn(async move { _ = dispatcher.run(Stop::new()).await });
        self
    }

    async fn stop(mut self) {
        self.dispatcher.shutdown().await;
        self.store.close().await.unwrap();
    }

    /// The latest revision of the stored configuration.
    async fn revision(&self) -> Revision {
        let stored = self.store.config_changes(Revision::default()).await;
        stored.unwrap().revision
    }

    async fn apply(&self, routes: RouteChange, managed: Option<RouteId>) {
        let change = Change {
            routes,
            managed: managed.into_iter().collect(),
            revision: self.revision().await,
            file: None,
        };
        self.store
            .router()
            .apply(&self.routes, &change)
            .await
            .unwrap();
    }

    /// A hook of `acme` with the sinks that ingest selects.
    fn select(&self, body: &str) -> NewHook {
        self.select_for(envelope(body).with_dedupe_key(body))
    }

    fn select_for(&self, envelope: Envelope) -> NewHook {
        let (mut hook, routes) = (hook(envelope), self.routes.snapshot());
        hook.sinks = routes.route(&hook.envelope, &[]).unwrap().sinks;
        *hook.selection = Some(Selection { routes });
        hook
    }

    async fn until_left_alone(&self, count: i64) {
        let left_alone = async || self.store.router().left_alone().await.unwrap() == count;
        until("the node passes over the hooks", left_alone).await;
    }
}

/// Defines a tenant through the admin API of the first node. The others then apply the change.
async fn put(nodes: &[&Node], tenant: &str, sinks: &[NamedSink]) {
    let (key, spec) = (ConfigKey::tenant(tenant), spec(&format!("{sinks:?}")));
    nodes[0]
        .store
        .put_config(&key, &spec, Expect::Any)
        .await
        .unwrap();
    for node in nodes {
        let table = RouteTable::new().with_tenant(tenant, sinks.iter().cloned());
        let id = RouteId::Tenant(tenant.to_owned());
        node.apply(RouteChange::set(table), Some(id)).await;
    }
}

/// The same for the source `acme.own`, which uses its tenant's sinks.
async fn put_own_source(nodes: &[&Node]) {
    let (key, spec) = (ConfigKey::source("acme", "own"), spec("own"));
    let stored = nodes[0].store.put_config(&key, &spec, Expect::Any).await;
    assert!(stored.unwrap());
    for node in nodes {
        let table = RouteTable::new()
            .with_source(OWN_SOURCE, [], HeaderForwarding::Default)
            .with_only_tenant(OWN_SOURCE, "acme");
        let change = RouteChange::set(with_sinks_of_tenant(table, OWN_SOURCE));
        let id = RouteId::Source(OWN_SOURCE.to_owned());
        node.apply(change, Some(id)).await;
    }
}

async fn enqueue(db: &Database, source: &str, first: usize, last: usize) {
    db.run(&format!(
        "SELECT enqueue('{source}', 'acme', n::text) FROM generate_series({first}, {last}) n"
    ))
    .await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_stale_node_does_not_store_a_deleted_tenants_hook_for_its_successor() {
    let (db, to) = (Database::create().await, Arrivals::default());
    let file = || to.file(&[("orders", "shared")]);
    let (node, stale) = (Node::open(&db, file()).await, Node::open(&db, file()).await);
    put(&[&node, &stale], "acme", &[to.sink("old")]).await;
    let in_flight = stale.select("for the deleted tenant");

    node.store.delete_tenant("acme").await.unwrap();
    let removal = RouteChange::set(RouteTable::new()).without_tenant("acme");
    node.apply(removal, None).await;
    put(&[&node], "acme", &[to.sink("new")]).await;

    let rejected = stale.store.insert(in_flight).await.unwrap_err();
    assert!(matches!(rejected, StoreError::Outdated), "{rejected}");

    // Its time is before the deletion too, as on a node whose clock is slow.
    let later = node.select("for the successor");
    assert_eq!(node.store.insert(later).await.unwrap(), Kept::New);
    assert_eq!(db.bodies().await, ["for the successor"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_deleted_tenants_source_admits_no_hook_for_its_successor() {
    for (source, has_applied_successor, is_stored) in [
        (OWN_SOURCE, false, false),
        (OWN_SOURCE, true, true),
        ("orders", false, true),
    ] {
        let (db, to) = (Database::create().await, Arrivals::default());
        let file = || to.file(&[("orders", "shared")]);
        let (node, stale) = (Node::open(&db, file()).await, Node::open(&db, file()).await);
        let both = [&node, &stale];
        put(&both, "acme", &[to.sink("old")]).await;
        put_own_source(&both).await;
        let mut verified_in = node.revision().await;

        node.store.delete_tenant("acme").await.unwrap();
        let removal = RouteChange::set(RouteTable::new()).without_tenant("acme");
        node.apply(removal.without_source(OWN_SOURCE), None).await;
        node.store.complete_deletion("acme", false).await.unwrap();

        let informed = &both[..1 + usize::from(has_applied_successor)];
        put(informed, "acme", &[to.sink("first")]).await;
        put_own_source(informed).await;
        if has_applied_successor {
            verified_in = node.revision().await;
        }

        // In every row, the stale node has read this route, but not the configuration that set it.
        put(&[&node], "acme", &[to.sink("new")]).await;
        stale.store.router().refresh().await.unwrap();

        let id = HostServices::new().new_envelope_id();
        let now = node.store.exact_time().await.unwrap();
        let request = Envelope::new(id, source, now, "1").with_tenant("acme");
        let mut hook = stale.select_for(request);
        hook.verified_in = Some(verified_in);
        let result = stale.store.insert(hook).await;

        let row = format!("{source}, {has_applied_successor}: {result:?}");
        let sinks: Vec<String> = db.get("SELECT ARRAY(SELECT sink FROM deliveries)").await;
        assert_eq!(sinks, Vec::from_iter(is_stored.then_some("new")), "{row}");
        assert_eq!(row.contains("Outdated"), !is_stored, "{row}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_stale_node_stores_a_hook_by_the_current_routes_or_not_at_all() {
    let (db, to) = (Database::create().await, Arrivals::default());
    let file = || to.file(&[("orders", "shared")]);
    let (node, stale) = (Node::open(&db, file()).await, Node::open(&db, file()).await);
    let is_outdated = async |body| {
        let placed = stale.store.router().place(stale.select(body)).await;
        matches!(
            stale.store.insert_hook(placed.unwrap()).await.unwrap(),
            Written::Outdated
        )
    };
    let sinks_of = async |body| -> Vec<String> {
        let sinks = "SELECT sink FROM deliveries JOIN hooks ON seq = hook";
        db.get(&format!(
            "SELECT ARRAY({sinks} WHERE body = '{body}' ORDER BY sink)"
        ))
        .await
    };
    put(&[&node, &stale], "acme", &[to.sink("own")]).await;

    put(&[&node], "globex", &[to.sink("other")]).await;
    assert!(!is_outdated("1").await, "another tenant has changed");
    assert_eq!(sinks_of("1").await, ["own"]);

    put(&[&node], "acme", &[to.sink("own"), to.sink("audit")]).await;
    assert!(is_outdated("2").await);
    assert_eq!(
        stale.store.insert(stale.select("2")).await.unwrap(),
        Kept::New
    );
    assert_eq!(sinks_of("2").await, ["audit", "own"]);

    db.run("UPDATE route_log SET nonce = nonce + 1").await;
    assert!(is_outdated("3").await, "a failover has replaced its epoch");

    node.store.delete_tenant("acme").await.unwrap();
    let removal = RouteChange::set(RouteTable::new()).without_tenant("acme");
    node.apply(removal, None).await;
    let rejected = stale.store.insert(stale.select("4")).await.unwrap_err();
    assert!(
        rejected.to_string().contains("route is changing"),
        "{rejected}"
    );
    assert_eq!(db.bodies().await, ["1", "2"]);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_long_dead_node_does_not_decide_the_route_of_the_inbox() {
    let (db, to) = (Database::create().await, Arrivals::default());
    let file = |sink| to.file(&[("orders", sink)]).with_shared_tenant("acme");
    drop(Node::open(&db, file("old")).await);
    db.run("UPDATE presences SET seen_at = seen_at - 40000; UPDATE nodes SET leased_until = now_ms() - 25000").await;
    enqueue(&db, "orders", 1, 3).await;

    let node = Node::open(&db, file("new")).await.run();
    node.until_left_alone(3).await;
    assert_eq!(db.count("deliveries WHERE sink = '(unrouted)'").await, 3);
    // The node does this once it has reached the database for a lease.
    db.run("DELETE FROM presences WHERE seen_at < now_ms() - 15000")
        .await;
    to.expect(&db, "new", 3).await;
    assert_eq!(db.count("reroutes").await, 0);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_new_tenant_waits_for_its_canary_and_follows_a_correction_in_order() {
    let (db, to) = (Database::create().await, Arrivals::default());
    let file = || to.file(&[("orders", "shared")]);
    let old = Node::open(&db, file()).await.run();
    let canary = Node::open(&db, file().with_tenant("acme", [to.sink(DOWN)])).await;
    enqueue(&db, "orders", 1, 3).await;
    old.until_left_alone(3).await;

    let canary = canary.run();
    db.until("SELECT count(*) > 0 FROM deliveries WHERE attempts > 0")
        .await;
    canary.stop().await;
    // Their time is up unless the rollout keeps them.
    db.run(
        "UPDATE hooks SET request = jsonb_set(request::jsonb, '{received_at}', '1')::text;
            UPDATE deliveries SET due = now_ms() WHERE attempts > 0",
    )
    .await;
    enqueue(&db, "orders", 4, 6).await;
    old.until_left_alone(6).await;

    let _corrected = Node::open(&db, file().with_tenant("acme", [to.sink("own")]))
        .await
        .run();
    to.expect(&db, "own", 6).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_trial_lane_of_a_new_source_follows_a_swap_in_order() {
    let (db, to) = (Database::create().await, Arrivals::default());
    let old = Node::open(&db, to.file(&[("orders", "shared")]))
        .await
        .run();
    let file = to.file(&[("orders", "shared"), ("invoices", "shared")]);
    let canary = Node::open(&db, file).await.run();
    put(&[&old, &canary], "acme", &[to.sink(DOWN)]).await;
    enqueue(&db, "invoices", 1, 5).await;
    db.until("SELECT count(*) > 0 FROM deliveries WHERE attempts > 0")
        .await;

    // The backlog cannot move while these rows are locked.
    let lock = db.begin("SET LOCAL idle_in_transaction_session_timeout = 0; SELECT FROM deliveries FOR KEY SHARE").await;
    put(&[&old, &canary], "acme", &[to.sink("own")]).await;
    enqueue(&db, "invoices", 6, 10).await;
    until("the new lane is withheld", async || {
        let lanes = canary.store.trial_lanes().await.unwrap();
        let rounds = &canary.store.state().rounds;
        lanes
            .iter()
            .any(|lane| rounds.is_fenced(&lane.sink, &lane.tenant))
            && lanes.len() == 2
    })
    .await;
    lock.run("COMMIT").await;
    to.expect(&db, "own", 10).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn hooks_without_a_route_are_counted_and_not_read_again() {
    const WAITING: usize = 3_000;
    let (db, to) = (Database::create().await, Arrivals::default());
    let file = to.file(&[("orders", "shared")]).with_shared_tenant("acme");
    let node = Node::open(&db, file).await.run();
    enqueue(&db, "misspelt", 1, WAITING).await;
    db.until("SELECT count(*) = 0 FROM inbox").await;
    assert_eq!(
        db.get::<i64>("SELECT enqueued FROM backlog").await,
        WAITING as i64
    );
    assert_eq!(
        db.get::<i64>("SELECT pending FROM backlog").await,
        WAITING as i64
    );

    const ROUNDS: usize = 12;
    for number in 1..=ROUNDS {
        put(&[&node], "globex", &[to.sink(["a", "b"][number % 2])]).await;
        node.store.poll_all_lanes_as_scheduled().await.unwrap();
        enqueue(&db, "orders", number, number).await;
        until("it is delivered", async || {
            to.0.lock().unwrap().len() == number
        })
        .await;
    }
    // A session publishes its statistics when it ends.
    node.stop().await;
    db.until("SELECT count(*) = 1 FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend'").await;
    let lookups: i64 = db
        .get("SELECT sum(idx_scan)::bigint FROM pg_stat_user_tables WHERE relname LIKE 'hooks%'")
        .await;
    // A round that passed over them would look up each in two statements.
    assert!(lookups < (ROUNDS * WAITING) as i64, "{lookups}");
}
