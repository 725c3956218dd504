//! Moves a tenant through SQS, NATS, Kafka and HTTP under traffic, each time away from a sink that
//! has gone silent. It needs `TEST_SIZE=full`, `nats-server` and a single local broker.

mod destinations;
#[path = "../../../../sink-nats/tests/live/server.rs"]
mod nats;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Sender;
use dispatch_api::consume::Stop;
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use libtest_mimic::Trial;
use tokio::time::{Instant, sleep};
use {sink_http as _, sink_nats as _, sink_sqs as _};

use self::destinations::Destinations;
use crate::size::sized;
use crate::topics::Topics;
use crate::wait::{HANG_TIMEOUT, until};

const SOURCE: &str = "shop";
const MOVED: &str = "acme";
/// Stays at the sink `shared`.
const BYSTANDER: &str = "globex";
/// The sinks of the moved tenant, in order.
const SINKS: [&str; 5] = ["sqs", "nats", "kafka", "http", "spare"];
/// The number of sends that wait at each silent sink.
const BACKLOG: usize = 400;

pub(crate) fn trial(topics: &Arc<Topics>) -> Option<Trial> {
    if sized(true, false) {
        println!("== SKIPPED: the swaps between all plugins need TEST_SIZE=full");
        return None;
    }

    let topics = Arc::clone(topics);
    let name = "swaps::a_tenant_leaves_a_silent_sink_of_every_plugin";
    Some(Trial::test(name, move || {
        run(topics);
        Ok(())
    }))
}

#[tokio::main(flavor = "current_thread")]
async fn run(topics: Arc<Topics>) {
    let destinations = Destinations::start(topics).await;
    let (host, stop) = (Host::new(&destinations), Stop::new());

    let moves = async {
        let mut confirmed = BTreeSet::from([host.send(MOVED, "first".to_owned()).await]);
        assert!(confirmed.is_subset(&destinations.stored(SINKS[0]).await));
        for pair in SINKS.windows(2) {
            confirmed.extend(rescue(&host, &destinations, pair[0], pair[1]).await);
        }
        stop.by(Instant::now());
        confirmed
    };
    let (rescued, of_moved, of_bystander) = tokio::join!(
        moves,
        host.send_until(MOVED, &stop),
        host.send_until(BYSTANDER, &stop)
    );
    host.routes.drain(Instant::now() + HANG_TIMEOUT).await;

    let mut stored = BTreeSet::new();
    for sink in SINKS {
        stored.extend(destinations.stored(sink).await);
    }
    assert_same(&(&rescued | &of_moved), &stored);
    assert_same(&of_bystander, &destinations.stored("shared").await);
}

/// Silences a sink, and swaps it out while a backlog waits there. Returns the backlog's bodies.
async fn rescue(
    host: &Host,
    destinations: &Destinations,
    from: &str,
    to: &str,
) -> BTreeSet<String> {
    let link = &destinations.links[from];
    link.silence();

    let sends = join_all((0..BACKLOG).map(|it| host.send(MOVED, format!("{from} {it}"))));
    let swap = async {
        until("the sink uses its link", async || link.has_lost_data()).await;
        let sinks = Some(vec![host.sinks[to].clone()]);
        let deadline = Instant::now() + HANG_TIMEOUT;
        host.routes.swap_tenant(MOVED, sinks, deadline).await
    };
    let (backlog, report) = tokio::join!(sends, swap);
    assert!(report.rejected.is_empty(), "{report:?}");

    let backlog = BTreeSet::from_iter(backlog);
    let missing = &backlog - &destinations.stored(to).await;
    assert!(
        missing.is_empty(),
        "confirmed, but not at {to}: {missing:?}"
    );
    backlog
}

#[track_caller]
fn assert_same(confirmed: &BTreeSet<String>, stored: &BTreeSet<String>) {
    let (lost, foreign) = (confirmed - stored, stored - confirmed);
    assert!(lost.is_empty(), "confirmed, but not stored: {lost:?}");
    assert!(foreign.is_empty(), "not of this tenant: {foreign:?}");
}

struct Host {
    services: HostServices,
    sinks: BTreeMap<String, NamedSink>,
    routes: Arc<TenantRoutes>,
    sender: Sender,
}

impl Host {
    fn new(destinations: &Destinations) -> Self {
        let registry = Registry::linked().unwrap();
        // The servers are local, so no proxy variable applies.
        let services = HostServices::new().with_environment(|_| None);
        let mut sinks = BTreeMap::new();
        for (name, table) in destinations.configuration().as_object().unwrap() {
            let sink = NamedSink::from_table(name.as_str(), table, &registry, &services);
            sinks.insert(name.clone(), sink.unwrap());
        }

        let table = RouteTable::new()
            .with_source(SOURCE, [sinks["shared"].clone()], HeaderForwarding::Default)
            .with_tenant(MOVED, [sinks[SINKS[0]].clone()]);
        let routes = Arc::new(TenantRoutes::new(table));
        let sender = Sender::for_routes(Arc::clone(&routes), SOURCE).timeout(HANG_TIMEOUT);
        Self {
            services,
            sinks,
            routes,
            sender,
        }
    }

    /// Returns the confirmed body. No send may fail.
    async fn send(&self, tenant: &str, label: String) -> String {
        let body = format!("{tenant} {label}");
        let hook = self.services.new_envelope(SOURCE, body.clone());
        self.sender
            .send(hook.with_tenant(tenant))
            .await
            .expect(&body);
        body
    }

    /// Starts sends at a steady rate, whether or not the earlier ones have finished.
    async fn send_until(&self, tenant: &str, stop: &Stop) -> BTreeSet<String> {
        let sends = stream::iter(0..).then(async |number: u32| {
            sleep(Duration::from_millis(50)).await;
            number
        });
        sends
            .take_until(stop.requested())
            .map(|number| self.send(tenant, number.to_string()))
            .buffer_unordered(BACKLOG)
            .collect()
            .await
    }
}
