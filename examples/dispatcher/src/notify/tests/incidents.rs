//! Which incident a customer's trouble belongs to, when it is critical, and how it ends.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::advance;

use super::customers::{Customers, STEP, is_resolution, repair, says};
use super::faulty::{Fault, START_MS};
use super::timing::kinds;
use crate::reload::Removal;
use crate::status::{Level, ProblemKind as Kind};
use crate::test_size::sized;

const DAY: u64 = 86_400;
const NOTHING: [Value; 0] = [];

/// Requires exactly one message, with this text, and returns its incident.
#[track_caller]
fn only(messages: &[Value], text: &str) -> Value {
    assert!(
        messages.len() == 1 && says(&messages[0], text),
        "{messages:?}"
    );
    messages[0]["problem_id"].clone()
}

#[tokio::test(start_paused = true)]
async fn a_second_customer_has_its_own_incident_and_a_pause_ends_none() {
    let mut all = Customers::start("critical", DAY).await;
    let mut ids = Vec::new();
    for tenant in ["acme", "globex"] {
        all.add(tenant).await;
        all.fail(tenant, Fault::Unavailable, 2).await;
        ids.push(only(&all.run(260).await, &format!("queue-of-{tenant}")));
    }
    assert_ne!(ids[0], ids[1]);

    all.live().pause_tenant("acme", true).await.unwrap();
    repair("globex");
    assert_eq!(only(&all.run(200).await, "Resolved"), ids[1]);

    all.delete("acme").await;
    assert_eq!(
        only(&all.run(90).await, "No longer configured: sink acme:out"),
        ids[0]
    );
}

#[tokio::test(start_paused = true)]
async fn a_shared_incident_reports_the_error_of_its_new_member() {
    let mut all = Customers::start("warning", DAY).await;
    for tenant in ["a", "b", "c", "d"] {
        all.add(tenant).await;
        all.fail(tenant, Fault::Unavailable, 2).await;
    }
    all.run(560).await;

    // It is reported as failing, and then as down.
    all.add("vip").await;
    all.fail("vip", Fault::InternalError, 2).await;
    let (messages, log) = (all.run(400).await, all.log());
    assert_eq!(messages.len(), 2, "{log}");
    for message in &messages {
        assert!(says(message, "queue-of-vip"), "{log}");
        assert!(message["command"].to_string().contains("vip:out"), "{log}");
    }

    let summary = "Critical: At least 2 sinks are affected. The sink vip:out is down.";
    assert!(says(&messages[1], summary), "{log}");
    assert!(!log.contains(": 1 of "), "{log}");
}

#[tokio::test(start_paused = true)]
async fn an_incident_stays_open_while_its_backlog_waits_at_a_paused_successor() {
    let mut all = Customers::start("critical", DAY).await;
    all.add("acme").await;
    all.fail("acme", Fault::Unavailable, 2).await;
    let id = only(&all.run(260).await, "queue-of-acme");

    all.live().set_sink_paused("main", true).await.unwrap();
    all.complete(all.add_at("acme", json!("main"))).await;
    assert_eq!(all.run(150).await, NOTHING);

    repair("acme");
    all.live().set_sink_paused("main", false).await.unwrap();
    assert_eq!(only(&all.run(150).await, "Resolved"), id);
}

#[tokio::test(start_paused = true)]
async fn requests_to_a_deleted_source_keep_no_shared_incident_open() {
    let mut all = Customers::start("critical", DAY).await;
    for tenant in ["a", "b", "c", "d"] {
        all.add_with_source(tenant).await;
        all.reject(&format!("{tenant}.billing"), tenant, "no_match", 401);
    }
    all.run(80).await;
    assert_eq!(all.open().len(), 4, "{}", all.log());

    let deletion = all
        .live()
        .delete_source("d", "billing", Removal::DeadLetter);
    all.complete(deletion).await.unwrap();
    all.reject("d/billing", "", "unknown_source", 404);
    only(&all.run(80).await, "No longer configured: source d.billing");
}

#[tokio::test(start_paused = true)]
async fn the_quarantine_of_one_customer_keeps_no_incident_of_another_open() {
    let mut all = Customers::start("critical", DAY).await;
    for (tenant, count) in [("acme", 22), ("globex", 1)] {
        all.add_with_source(tenant).await;
        all.quarantine(tenant, count).await;
    }
    only(&all.run(80).await, "Every request to acme.billing");

    all.node.accept("acme.billing", "acme").await;
    only(&all.run(80).await, "Resolved");
}

#[tokio::test(start_paused = true)]
async fn a_staggered_outage_sends_at_most_ten_messages_per_level_in_ten_minutes() {
    let tenants = Vec::from_iter((0..sized(16, 500)).map(|it| format!("c{it}")));
    let mut all = Customers::start("warning", DAY).await;
    for tenant in &tenants {
        all.add(tenant).await;
    }

    let mut waiting = tenants.iter().enumerate().peekable();
    for step in 0..120 {
        while let Some((index, tenant)) =
            waiting.next_if(|(it, _)| it * 100 <= step * tenants.len())
        {
            let faults = [Fault::MissingQueue, Fault::InternalError, Fault::Throttle];
            all.fail(tenant, faults[index % 3], 2).await;
        }
        all.run(STEP).await;
    }

    for level in ["warning", "critical"] {
        let count = all
            .messages
            .iter()
            .filter(|it| it["level"] == level)
            .count();
        assert!((1..=10).contains(&count), "{}", all.log());
    }
    assert!(!all.messages.iter().any(is_resolution), "{}", all.log());
}

#[tokio::test(start_paused = true)]
async fn an_incident_of_the_previous_release_ends_with_its_cause() {
    let mut all = Customers::start("critical", DAY).await;
    for tenant in ["acme", "globex"] {
        all.add(tenant).await;
        all.fail(tenant, Fault::Unavailable, 2).await;
    }
    all.run(260).await;

    let id = all.node.inspector.services.new_envelope_id();
    let names = [
        "sink acme:out",
        "sink globex:out",
        "tenant acme",
        "tenant globex",
    ];
    let reported = ["warning", "critical"]
        .map(|level| names.map(|name| json!({"level": level, "name": name})));
    let book = json!({"ops": [{
        "id": id, "problem_id": id, "event": "opened", "at": START_MS, "lowest_count": 2,
        "is_sent": true, "reported": reported.concat(),
        "subject": {
            "kind": "sink_down", "level": "critical", "summary": "2 of 4 sinks are down.",
            "advice": "", "command": null, "count": 2, "sink": null, "source_id": null,
            "tenant_id": null, "sinks": ["acme:out", "globex:out"], "sources": [],
            "tenants": ["acme", "globex"],
        },
    }]});
    let store = all.site.store.backend();
    let revision = store.notification_state().await.unwrap().revision;
    assert!(
        store
            .replace_notification_state(revision, &book.to_string())
            .await
            .unwrap()
    );

    let mut all = all.restart().await;
    assert_eq!(all.run(150).await, NOTHING);
    repair("acme");
    assert_eq!(all.run(150).await, NOTHING);

    all.add("initech").await;
    all.fail("initech", Fault::Unavailable, 2).await;
    assert_ne!(only(&all.run(260).await, "queue-of-initech"), json!(id));
    repair("globex");
    assert_eq!(only(&all.run(150).await, "Resolved"), json!(id));
}

#[tokio::test(start_paused = true)]
async fn a_sink_whose_backlog_expires_stays_down_until_a_success_a_deletion_or_an_hour() {
    let mut all = Customers::start("critical", 280).await;
    all.add("acme").await;
    all.add("globex").await;
    all.add_at("initech", json!("main")).await;
    for tenant in ["acme", "globex", "initech"] {
        all.fail(tenant, Fault::InternalError, 2).await;
    }
    all.run(600).await;
    assert_eq!(all.node.status().await.dead_letters, 6);
    assert_eq!(
        (all.messages.len(), all.open().len()),
        (3, 3),
        "{}",
        all.log()
    );

    repair("globex");
    all.node.accept("shop", "globex").await;
    only(
        &all.run(90).await,
        "Resolved. It was: The sink globex:out is down.",
    );
    all.delete("initech").await;
    only(&all.run(90).await, "No longer configured: tenant initech.");
    advance(Duration::from_secs(3_600)).await;
    only(&all.run(90).await, "dead letters remain");
}

#[tokio::test(start_paused = true)]
async fn a_shared_sink_stays_down_when_the_only_hook_of_each_tenant_expires() {
    let mut all = Customers::start("critical", 280).await;
    for tenant in ["acme", "globex"] {
        all.add_at(tenant, json!("main")).await;
        all.fail(tenant, Fault::InternalError, 1).await;
    }
    let id = only(&all.run(600).await, "The sink main is down.");

    let mut all = all.restart().await;
    assert_eq!(all.run(90).await, NOTHING);

    all.add_at("initech", json!("main")).await;
    all.node.accept("shop", "initech").await;
    assert_eq!(only(&all.run(90).await, "Resolved"), id);

    let mut all = all.restart().await;
    assert_eq!(all.run(90).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn hooks_that_are_too_large_are_no_outage() {
    let mut all = Customers::start("critical", DAY).await;
    all.add("acme").await;
    for seconds in [200, 10] {
        all.fail("acme", Fault::MessageTooLarge, 1).await;
        all.run(seconds).await;
    }
    assert_eq!(
        kinds(&all.node).await,
        [(Level::Warning, Kind::DeadLetters)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_deleted_source_is_not_critical() {
    let mut all = Customers::start("critical", DAY).await;
    all.add_with_source("acme").await;
    all.reject("acme.billing", "acme", "no_match", 401);
    all.complete(
        all.live()
            .delete_source("acme", "billing", Removal::DeadLetter),
    )
    .await
    .unwrap();
    for path in ["acme/billing", "acme.billing"] {
        all.reject(path, "", "unknown_source", 404);
    }
    all.run(STEP).await;

    assert_eq!(kinds(&all.node).await, [(Level::Warning, Kind::Rejections)]);
    let own = all.node.inspector.status(Some("acme")).await.unwrap();
    assert!(own.level < Level::Critical, "{own:?}");
}

#[tokio::test(start_paused = true)]
async fn the_quarantine_of_a_deleted_tenant_is_not_critical() {
    let mut all = Customers::start("critical", DAY).await;
    all.add_with_source("acme").await;
    all.quarantine("acme", 22).await;
    assert_eq!(all.node.status().await.level, Level::Critical);

    all.delete("acme").await;
    assert_eq!(kinds(&all.node).await, [(Level::Warning, Kind::Quarantine)]);
    let advice = all.node.status().await.problems.remove(0).advice;
    assert!(
        advice.contains("acme.billing cannot be released"),
        "{advice}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_repaired_source_needs_only_a_redelivery() {
    let mut all = Customers::start("critical", DAY).await;
    all.add_with_source("acme").await;
    all.reject("acme.billing", "", "source_unavailable", 503);
    all.run(STEP).await;

    let status = all.node.status().await;
    assert_eq!(
        (status.level, &*status.problems[0].advice),
        (
            Level::Info,
            "Request a redelivery from senders that do not retry."
        )
    );
}
