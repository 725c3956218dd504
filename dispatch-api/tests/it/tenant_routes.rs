//! Tests that no delivery is lost or sent to the wrong sink while routes are swapped.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::message::{EnvelopeId, HeaderForwarding};
use dispatch_api::plugin::{
    BuildError, DrainReport, Fingerprint, Guarantees, InFlight, Problems, SinkKey,
};
use dispatch_api::routes::{NamedSink, RouteTable, SinkGuard, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::built::built;

/// A sink that stores its deliveries, and counts those of tenants other than its owner.
#[derive(Debug)]
struct MemorySink {
    owner: String,
    in_flight: InFlight,
    latency: Duration,
    stored: Mutex<Vec<EnvelopeId>>,
    misrouted: AtomicU64,
}

#[async_trait]
impl Sink for MemorySink {
    async fn deliver(
        &self,
        envelope: &Envelope,
        _: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let _guard = self.in_flight.enter()?;
        if envelope.tenant_id() != Some(&self.owner) {
            self.misrouted.fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(self.latency).await;
        self.stored.lock().unwrap().push(envelope.id());
        Ok(Receipt::new())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.in_flight.drain(deadline).await
    }
}

/// A sink that buffers each delivery for a minute, as if for a batch, unless it is flushed.
#[derive(Debug, Default)]
struct LingeringSink {
    flushed: Notify,
    in_flight: InFlight,
}

#[async_trait]
impl Sink for LingeringSink {
    async fn deliver(&self, _: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        let _guard = self.in_flight.enter()?;
        let _ = timeout(Duration::from_secs(60), self.flushed.notified()).await;
        Ok(Receipt::new())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    fn flush(&self) {
        self.flushed.notify_waiters();
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.in_flight.drain(deadline).await
    }
}

fn memory(owner: &str, latency: Duration) -> Arc<MemorySink> {
    Arc::new(MemorySink {
        owner: owner.to_owned(),
        in_flight: InFlight::new(),
        latency,
        stored: Mutex::default(),
        misrouted: AtomicU64::new(0),
    })
}

/// Creates a named sink that is identified by its options and secret, as a host's sinks are.
fn named(name: &str, sink: &Arc<MemorySink>, options: Value, secret: &str) -> NamedSink {
    NamedSink::new(
        name,
        built(Arc::<MemorySink>::clone(sink), &options, secret),
    )
}

fn github(sinks: impl IntoIterator<Item = NamedSink>) -> RouteTable {
    RouteTable::new().with_source("github", sinks, HeaderForwarding::Default)
}

fn envelope(number: u64, tenant: &str) -> Envelope {
    let id = EnvelopeId::v7(number, &[0; 10]);
    Envelope::new(id, "github", 0, "{}").with_tenant(tenant)
}

fn ctx() -> DeliveryContext {
    DeliveryContext::attempt(NonZeroU32::MIN)
}

fn drain_deadline() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn two_hundred_swaps_under_four_delivering_tasks_lose_and_misplace_nothing() {
    let fallback = memory("nobody", Duration::ZERO);
    let tenants = ["acme", "globex", "initech", "umbrella"];
    let mut every_sink: Vec<Arc<MemorySink>> = Vec::new();
    let mut table = github([named("main", &fallback, json!({"queue": "main"}), "")]);
    for tenant in tenants {
        let sink = memory(tenant, Duration::ZERO);
        table = table.with_tenant(tenant, [named(tenant, &sink, json!({"queue": tenant}), "")]);
        every_sink.push(sink);
    }
    let routes = Arc::new(TenantRoutes::new(table));
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));

    let workers: Vec<_> = (0..4_u64)
        .map(|worker| {
            let (routes, stop) = (Arc::clone(&routes), Arc::clone(&stop));
            tokio::spawn(async move {
                let (mut sent, mut number) = (Vec::new(), worker << 32);
                while !stop.load(Ordering::Relaxed) {
                    for tenant in tenants {
                        number += 1;
                        let envelope = envelope(number, tenant);
                        let selection = routes.select("github", Some(tenant)).unwrap();
                        assert_eq!(selection.sinks.len(), 1);
                        selection.sinks[0]
                            .deliver(&envelope, &ctx())
                            .await
                            .expect("a chosen sink finishes what it was chosen for");
                        sent.push(envelope.id());
                    }
                    tokio::task::yield_now().await;
                }
                sent
            })
        })
        .collect();

    let mut drained = DrainReport::default();
    for swap in 0..200 {
        let tenant = tenants[swap % tenants.len()];
        let sink = memory(tenant, Duration::ZERO);
        let new = named(tenant, &sink, json!({"queue": tenant, "swap": swap}), "");
        let report = routes
            .swap_tenant(tenant, Some(vec![new]), drain_deadline())
            .await;
        assert_eq!(report.drained.len(), 1, "the one sink that was replaced");
        assert_eq!(report.drained[0].0, tenant);
        drained = drained.and(report.total());

        let is_used = async || !sink.stored.lock().unwrap().is_empty();
        crate::wait::until("a delivery to the new sink", is_used).await;
        every_sink.push(sink);
    }
    stop.store(true, Ordering::Relaxed);

    let mut sent = Vec::new();
    for worker in workers {
        sent.extend(worker.await.unwrap());
    }
    let mut stored = Vec::new();
    for sink in &every_sink {
        assert_eq!(sink.misrouted.load(Ordering::Relaxed), 0, "{}", sink.owner);
        stored.extend(sink.stored.lock().unwrap().iter().copied());
    }
    sent.sort_unstable();
    stored.sort_unstable();
    assert_eq!(stored, sent);
    assert!(drained.is_complete());
    assert_eq!(fallback.stored.lock().unwrap().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_delivery_in_flight_finishes_on_the_old_sink_and_the_swap_waits_for_it() {
    let old = memory("acme", Duration::from_secs(3));
    let new = memory("acme", Duration::ZERO);
    let routes = Arc::new(TenantRoutes::new(
        github([]).with_tenant("acme", [named("old", &old, json!({"queue": "old"}), "")]),
    ));
    let (started, running) = tokio::sync::oneshot::channel();
    let delivering = tokio::spawn({
        let routes = Arc::clone(&routes);
        async move {
            let selection = routes.select("github", Some("acme")).unwrap();
            started.send(()).unwrap();
            selection.sinks[0]
                .deliver(&envelope(1, "acme"), &ctx())
                .await
        }
    });
    running.await.unwrap();

    let began = Instant::now();
    let replacement = named("new", &new, json!({"queue": "new"}), "");
    let report = routes
        .swap_tenant("acme", Some(vec![replacement]), drain_deadline())
        .await;

    assert_eq!(report.drained, [("old".to_owned(), DrainReport::new(1, 0))]);
    assert_eq!(began.elapsed(), Duration::from_secs(3));
    delivering.await.unwrap().unwrap();
    assert_eq!(old.stored.lock().unwrap().len(), 1);
    let selection = routes.select("github", Some("acme")).unwrap();
    assert_eq!(selection.sinks[0].name(), "new");
}

#[tokio::test(start_paused = true)]
async fn a_swap_ends_at_its_deadline_and_counts_unfinished_deliveries() {
    let old = memory("acme", Duration::from_secs(60));
    let routes = TenantRoutes::new(
        github([]).with_tenant("acme", [named("old", &old, json!({"queue": "old"}), "")]),
    );
    let held = routes.select("github", Some("acme")).unwrap();
    let report = routes
        .swap_tenant("acme", None, Instant::now() + Duration::from_secs(5))
        .await;
    assert_eq!(report.total(), DrainReport::new(0, 1));
    drop(held);
}

#[tokio::test(start_paused = true)]
async fn a_swap_flushes_buffered_deliveries_and_those_that_arrive_during_the_drain() {
    let sink = Arc::new(LingeringSink::default());
    let old = NamedSink::new("old", built(sink, &json!({"queue": "old"}), ""));
    let routes = TenantRoutes::new(github([old]));
    let lease = || routes.select("github", None).unwrap().sinks.remove(0);
    let deliver = |lease: SinkGuard, delay_ms: u64| {
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            lease.deliver(&envelope(1, "acme"), &ctx()).await
        })
    };
    let waiting = [deliver(lease(), 0), deliver(lease(), 0)];
    let late = deliver(lease(), 105);
    tokio::task::yield_now().await;

    let began = Instant::now();
    let deadline = began + Duration::from_secs(5);
    let report = routes.swap(RouteTable::new(), deadline).await;

    assert_eq!(report.total(), DrainReport::new(3, 0));
    for delivery in waiting.into_iter().chain([late]) {
        delivery.await.unwrap().unwrap();
    }
    // The late delivery arrived after 105 ms, and buffered deliveries are flushed every 10 ms.
    assert_eq!(began.elapsed(), Duration::from_millis(110));
}

#[tokio::test]
async fn an_unchanged_sink_is_kept_across_a_reload_and_a_rotated_key_gives_a_new_one() {
    let first = memory("acme", Duration::ZERO);
    let table = |sink: &Arc<MemorySink>, secret: &str| {
        github([named("main", sink, json!({"queue": "main"}), secret)])
    };
    let routes = TenantRoutes::new(table(&first, "key-1"));

    let rebuilt = memory("acme", Duration::ZERO);
    let report = routes
        .swap(table(&rebuilt, "key-1"), drain_deadline())
        .await;
    assert_eq!(report.drained, []);
    deliver_one(&routes).await.unwrap();
    assert_eq!(first.stored.lock().unwrap().len(), 1);
    assert_eq!(rebuilt.stored.lock().unwrap().len(), 0);

    let rotated = memory("acme", Duration::ZERO);
    let report = routes
        .swap(table(&rotated, "key-2"), drain_deadline())
        .await;
    assert_eq!(
        report.drained,
        [("main".to_owned(), DrainReport::new(0, 0))]
    );
    deliver_one(&routes).await.unwrap();
    assert_eq!(rotated.stored.lock().unwrap().len(), 1);
    let closed = first
        .deliver(&envelope(9, "acme"), &ctx())
        .await
        .unwrap_err();
    assert_eq!(closed.code(), "SinkClosed");
}

#[tokio::test]
async fn a_sink_that_another_tenant_still_uses_is_not_drained() {
    let shared = memory("acme", Duration::ZERO);
    let sink = named("shared", &shared, json!({"queue": "shared"}), "");
    let routes = TenantRoutes::new(
        github([])
            .with_tenant("acme", [sink.clone()])
            .with_tenant("globex", [sink]),
    );
    assert_eq!(
        routes
            .swap_tenant("globex", None, drain_deadline())
            .await
            .drained,
        []
    );
    let selection = routes.select("github", Some("acme")).unwrap();
    selection.sinks[0]
        .deliver(&envelope(1, "acme"), &ctx())
        .await
        .unwrap();
}

#[tokio::test]
async fn a_tenants_sinks_replace_those_of_the_source_but_not_its_header_forwarding() {
    let main = memory("acme", Duration::ZERO);
    let own = memory("acme", Duration::ZERO);
    let only = HeaderForwarding::Only(vec!["x-event".to_owned()]);
    let main = named("main", &main, json!(1), "");
    let routes = TenantRoutes::new(
        RouteTable::new()
            .with_source("github", [main.clone()], only.clone())
            .with_source("gitlab", [main], only.clone())
            .with_only_tenant("gitlab", "acme")
            .with_tenant("acme", [named("own", &own, json!(2), "")]),
    );
    let names = |tenant| {
        let selection = routes.select("github", tenant).unwrap();
        assert_eq!(*selection.forward_headers, only);
        let names = selection.sinks.iter().map(|lease| lease.name().to_owned());
        names.collect::<Vec<_>>()
    };
    assert_eq!(names(None), ["main"]);
    assert_eq!(names(Some("globex")), ["main"]);
    assert_eq!(names(Some("acme")), ["own"]);
    assert!(routes.select("stripe", Some("acme")).is_none());
    assert!(routes.select("gitlab", Some("acme")).is_some());
    assert!(routes.select("gitlab", Some("globex")).is_none());
}

#[tokio::test]
async fn one_sink_can_be_held_without_the_others_of_its_route() {
    let (first, second) = (
        memory("acme", Duration::ZERO),
        memory("acme", Duration::ZERO),
    );
    let sinks = [
        named("a", &first, json!({"queue": "a"}), ""),
        named("b", &second, json!({"queue": "b"}), ""),
    ];
    let routes = TenantRoutes::new(github(sinks));
    let held = routes.select_one("github", None, "b").unwrap();
    assert_eq!(held.sinks.len(), 1);
    assert_eq!(held.sinks[0].name(), "b");
    let report = routes.drain(Instant::now()).await;
    let report_of = |name: &str| {
        report
            .drained
            .iter()
            .find(|(sink, _)| sink == name)
            .unwrap()
            .1
    };
    assert_eq!(report_of("a"), DrainReport::new(0, 0));
    assert_eq!(report_of("b"), DrainReport::new(0, 1));
    assert!(routes.select_one("github", None, "b").is_none());
}

/// The sinks that a template has built, in creation order.
type BuiltSinks = Arc<Mutex<Vec<Arc<MemorySink>>>>;

/// Creates routes with a per-tenant template, which records the sinks that it builds in `sinks`.
fn template(options: &Value, sinks: &BuiltSinks) -> RouteTable {
    let key = SinkKey::new("memory", options, Fingerprint::default());
    let (options, sinks) = (options.clone(), Arc::clone(sinks));
    let template = NamedSink::per_tenant("main", key, move |tenant| {
        if tenant == "refused" {
            let mut problems = Problems::new();
            problems.add("queue_url", "no queue can have this name");
            return Err(BuildError::Options(problems));
        }
        let sink = memory(tenant, Duration::from_secs(1));
        sinks.lock().unwrap().push(Arc::clone(&sink));
        Ok(built(sink, &json!([options, tenant]), ""))
    });
    github([template])
}

async fn deliver_to(routes: &TenantRoutes, tenant: Option<&str>) -> Result<Receipt, SinkError> {
    let selection = routes.select_one("github", tenant, "main").unwrap();
    let sink = &selection.sinks[0];
    assert!(sink.is_per_tenant());
    sink.deliver(&envelope(1, tenant.unwrap_or("default")), &ctx())
        .await
}

fn owners(sinks: &BuiltSinks) -> Vec<String> {
    let sinks = sinks.lock().unwrap();
    sinks.iter().map(|sink| sink.owner.clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_template_builds_a_sink_at_a_tenants_first_hook_and_keeps_it_over_a_swap() {
    let (sinks, unused) = (BuiltSinks::default(), BuiltSinks::default());
    let routes = TenantRoutes::new(template(&json!(1), &sinks));
    assert_eq!(owners(&sinks).len(), 0);
    for tenant in [Some("acme"), Some("globex"), None, Some("acme")] {
        deliver_to(&routes, tenant).await.unwrap();
    }
    let report = routes
        .swap(template(&json!(1), &unused), drain_deadline())
        .await;
    assert_eq!(report.drained, []);
    deliver_to(&routes, Some("acme")).await.unwrap();
    assert_eq!(owners(&sinks), ["acme", "globex", "default"]);

    let delivering = deliver_to(&routes, Some("acme"));
    let swapping = routes.swap(template(&json!(2), &unused), drain_deadline());
    let (delivered, report) = tokio::join!(delivering, swapping);
    delivered.unwrap();
    assert_eq!(
        report.drained,
        [("main".to_owned(), DrainReport::new(1, 0))]
    );
    for sink in sinks.lock().unwrap().iter() {
        assert_eq!(sink.misrouted.load(Ordering::Relaxed), 0, "{}", sink.owner);
        assert!(sink.in_flight.is_closed(), "{}", sink.owner);
    }
    deliver_to(&routes, Some("acme")).await.unwrap();
    assert_eq!(owners(&unused), ["acme"]);
}

#[tokio::test(start_paused = true)]
async fn a_tenants_sink_that_cannot_be_built_reports_why_and_affects_no_other_tenant() {
    let routes = TenantRoutes::new(template(&json!(1), &BuiltSinks::default()));
    let error = deliver_to(&routes, Some("refused")).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "config: InvalidOptions: queue_url: no queue can have this name"
    );
    deliver_to(&routes, Some("acme")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_tenants_sink_is_drained_after_ten_idle_minutes() {
    let sinks = BuiltSinks::default();
    let routes = TenantRoutes::new(template(&json!(1), &sinks));
    deliver_to(&routes, Some("acme")).await.unwrap();
    let minutes = |minutes: u64| tokio::time::sleep(Duration::from_secs(60 * minutes));
    minutes(9).await;
    deliver_to(&routes, Some("acme")).await.unwrap();
    minutes(9).await;
    let first = Arc::clone(&sinks.lock().unwrap()[0]);
    assert!(!first.in_flight.is_closed());
    minutes(2).await;
    assert!(first.in_flight.is_closed());
    deliver_to(&routes, Some("acme")).await.unwrap();
    assert_eq!(owners(&sinks), ["acme", "acme"]);
}

async fn deliver_one(routes: &TenantRoutes) -> Result<Receipt, SinkError> {
    let selection = routes.select("github", None).unwrap();
    selection.sinks[0]
        .deliver(&envelope(1, "acme"), &ctx())
        .await
}
