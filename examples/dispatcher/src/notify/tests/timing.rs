//! When the status and the notifications of one node change, and the states that pass by themselves.

use std::ops::Range;
use std::time::Duration;

use dispatch_api::Envelope;
use serde_json::{Value, json};
use tokio::time::advance;

use super::faulty::{DELIVERED, Fault};
use super::node::{Node, Site};
use crate::model::Rejection;
use crate::status::Level::{self, Critical, Warning};
use crate::status::{ProblemKind as Kind, SinkHealth};
use crate::test_size::sized;

const ALWAYS: Range<u64> = 0..1_000_000;
const NEVER: Range<u64> = 0..0;

/// A source and its sink, both with this name. The text ends in the table of the sink.
fn route(name: &str, fault: Fault, seconds: Range<u64>) -> String {
    let Range { start, end } = seconds;
    format!(
        "[sources.{name}]
         verify.type = 'none'
         trust_url_tenant = true
         retry = {{ base_ms = 1000, max_ms = 1000, jitter = false }}
         sinks = ['{name}']
         [sinks.{name}]
         kind = 'faulty'
         queue = '{name}-{fault:?}'
         fault = '{fault:?}'
         from = {start}
         until = {end}
         is_total = true
         "
    )
}

/// Starts a node with this many hooks of `acme` at the source `app`.
async fn serve(config: &str, hooks: usize) -> (Site, Node) {
    let site = Site::new(config).await;
    let node = Node::serve(&site).await;
    for _ in 0..hooks {
        node.accept("app", "acme").await;
    }
    (site, node)
}

fn reject(site: &Site, count: usize, reason: &'static str, status: u16) {
    for _ in 0..count {
        let rejection = Rejection {
            source: "app".to_owned(),
            tenant: "default".to_owned(),
            reason,
            status,
            is_quarantined: false,
        };
        site.store.backend().record_rejection(rejection, None);
    }
}

pub(super) async fn kinds(node: &Node) -> Vec<(Level, Kind)> {
    let problems = node.status().await.problems;
    problems.iter().map(|it| (it.level, it.kind)).collect()
}

/// The notifications since the last call. Only they have an event type.
pub(super) fn notifications() -> Vec<Value> {
    let hooks = DELIVERED.take().into_iter();
    let hooks = hooks.filter(|it| it.event_type().is_some());
    hooks
        .map(|it| serde_json::from_slice(it.body()).unwrap())
        .collect()
}

/// Requires exactly one notification since the last call.
#[track_caller]
fn notified_outage(event_type: &str, sink: &str) -> Value {
    let mut all = notifications();
    let found = all
        .iter()
        .map(|it| json!([it["event_type"], it["kind"], it["sink"]]));
    assert_eq!(
        Value::from_iter(found),
        json!([[event_type, "sink_down", sink]]),
        "{all:?}"
    );
    all.remove(0)
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_reported_once_is_resolved_after_a_restart_and_hides_no_other() {
    let config = [
        "notify = { sinks = ['ops'], level = 'critical', after = '10s' }\n".to_owned(),
        route("ops", Fault::InternalError, NEVER),
        route("app", Fault::InternalError, 0..30),
        route("orders", Fault::InternalError, ALWAYS),
        route("payments", Fault::InternalError, ALWAYS),
    ];
    let (site, node) = serve(&config.concat(), 0).await;
    let cause_outage = async |node: &Node, sink: &str| {
        for tenant in 0..sized(25, 100) {
            node.accept(sink, &format!("t{tenant}")).await;
        }
        node.run(9).await;
        assert_eq!(notifications(), Vec::<Value>::new());
        node.run(21).await;
        notified_outage("problem.opened", sink)
    };

    let opened = cause_outage(&node, "app").await;
    let text = opened["text"].as_str().unwrap();
    assert!(text.contains("The sink app is down."), "{text}");

    node.stop().await;
    let node = Node::serve(&site).await;
    node.run(60).await;
    let resolved = notified_outage("problem.resolved", "app");
    assert_eq!(resolved["problem_id"], opened["id"]);

    // The store's failure is a problem of its own, so these cause no notification.
    reject(&site, 5, "store_unavailable", 503);
    for sink in ["orders", "payments"] {
        cause_outage(&node, sink).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_ordered_sink_with_one_key_is_down_after_a_minute() {
    let config = route("app", Fault::MissingQueue, 0..80) + "ordered = true";
    let (site, node) = serve(&config, 0).await;
    let mut accepted = Vec::new();
    for _ in 0..10 {
        accepted.push(node.accept("app", "acme").await);
    }
    node.run(59).await;
    assert_eq!(node.status().await.level, Warning);

    node.run(6).await;
    assert_eq!(kinds(&node).await, [(Critical, Kind::SinkDown)]);
    let outages = site.store.backend().outages(0, None).await.unwrap();
    let codes = Vec::from_iter(outages.iter().map(|it| it.code.as_deref()));
    assert_eq!(codes, [Some("MissingQueue")]);

    node.run(35).await;
    assert_eq!(kinds(&node).await, []);
    assert_eq!(
        Vec::from_iter(DELIVERED.take().iter().map(Envelope::id)),
        accepted
    );
}

#[tokio::test(start_paused = true)]
async fn a_strictly_ordered_lane_keeps_its_age_while_it_advances() {
    let (_site, node) = serve(&(route("app", Fault::Slow, ALWAYS) + "ordered = true"), 40).await;
    for second in 1..=30 {
        node.run(1).await;
        let sink = node.inspector.sink_status("app").await.unwrap().unwrap();
        assert_eq!(
            (sink.waiting, sink.oldest_due_ms),
            (40 - second, second * 1_000)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_former_destination_ends_with_the_first_success() {
    let config = |fault| route("app", fault, ALWAYS) + "concurrency = 1";
    let (site, node) = serve(&config(Fault::Unavailable), 40).await;
    node.run(1).await;
    let status = node.status().await;
    assert_eq!(status.sinks[0].state, SinkHealth::Down);
    assert!(
        status.problems[0].advice.contains("Unavailable"),
        "{status:?}"
    );

    node.reload(&site, &config(Fault::Slow)).await;
    node.run(3).await;
    let status = node.status().await;
    let sink = &status.sinks[0];
    assert_eq!(
        (sink.waiting, sink.state, &sink.last_error),
        (37, SinkHealth::Healthy, &None)
    );
    assert!(!format!("{status:?}").contains("Unavailable"), "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_delivery_that_has_failed_for_three_seconds_precedes_a_bad_signature() {
    let (site, node) = serve(&route("app", Fault::InternalError, ALWAYS), 1).await;
    reject(&site, 1, "missing_signature", 401);
    let rejections = (Warning, Kind::Rejections);
    node.run(2).await;
    assert_eq!(kinds(&node).await, [rejections]);
    node.run(1).await;
    assert_eq!(
        kinds(&node).await,
        [(Warning, Kind::SinkFailing), rejections]
    );
}

#[tokio::test(start_paused = true)]
async fn last_nights_rejections_are_reported_if_nothing_was_accepted_since() {
    let (site, node) = serve(&route("app", Fault::Slow, NEVER), 0).await;
    reject(&site, 5, "no_match", 401);
    node.run(2).await;
    node.stop().await;
    advance(Duration::from_secs(10 * 3_600)).await;

    let node = Node::serve(&site).await;
    assert_eq!(kinds(&node).await, [(Critical, Kind::Rejections)]);
    let summary = node.status().await.problems.remove(0).summary;
    assert!(
        summary.contains("5 requests in the last 24 hours"),
        "{summary}"
    );
    let of_acme = node.inspector.status(Some("acme")).await.unwrap();
    assert_eq!(of_acme.level, Level::Ok);
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_erasure_is_reported_after_a_restart() {
    let (site, node) = serve(&route("app", Fault::Slow, NEVER), 1).await;
    node.run(1).await;
    site.store.backend().begin_erasure("acme").await.unwrap();
    node.stop().await;

    let problems = Node::serve(&site).await.status().await.problems;
    assert_eq!(
        Vec::from_iter(problems.iter().map(|it| it.summary.as_str())),
        ["The erasure of 1 tenant is not complete: acme."]
    );
}
