//! Queues that are missing, deleted or denied, and what `/health` says meanwhile.

use serde_json::json;
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation};

use crate::support::{Observed, Place, SECOND, client, envelope, get};
use crate::wait::{eventually, until};

impl Observed {
    /// Waits until `/health` names exactly this queue, or none, and checks the gauge of `hooks`.
    async fn reports(&self, failing: Option<&str>) {
        let expected = match failing {
            Some(queue) => (503, json!({"status": "unavailable", "queues": [queue]})),
            None => (200, json!({"status": "ok"})),
        };
        let is_open = u8::from(failing != Some("hooks"));
        let gauge = format!("ankusa_worker_queue_open{{queue=\"hooks\"}} {is_open}");
        let client = client();
        let is_reported = async || {
            let health = client
                .get(format!("{}/health", self.url))
                .send()
                .await
                .ok()?;
            let status = health.status().as_u16();
            let body = serde_json::from_str(&health.text().await.ok()?).ok()?;
            let metrics = get(&format!("{}/metrics", self.url)).await?;
            ((status, body) == expected && metrics.contains(&gauge)).then_some(())
        };
        eventually(async || is_reported().await.ok_or(&gauge)).await;
    }
}

async fn delete_hooks(place: &Place) {
    let request = json!({"QueueUrl": place.server.queue_url("hooks")});
    let deleted = place.server.call(Operation::DeleteQueue, request);
    deleted.await.unwrap();
    // SQS reserves the name for a minute.
    place.server.clock().advance(61 * SECOND);
}

#[tokio::test]
async fn a_queue_that_is_created_late_and_then_again_is_consumed_with_its_redrive_policy() {
    let place = Place::new().await;
    for queue in ["orders", "dead"] {
        place.server.create_queue(queue, []).await.unwrap();
    }
    delete_hooks(&place).await;
    let sources = ["hooks", "orders"].map(|queue| place.source(&format!("sources.{queue}"), queue));
    let more = "sources.hooks.max_attempts = 3\nsources.hooks.dead_letter = 'dead'\n\
                handler.kind = 'print'";
    place.write(&(sources.concat() + more));
    let worker = Observed::start(&place).await;
    for round in 1..=2 {
        worker.reports(Some("hooks")).await;
        place.server.create_queue("hooks", []).await.unwrap();
        place.send(&envelope("a hook")).await;
        worker.reports(None).await;
        until("the hook is handled", async || place.stored().is_empty()).await;
        let policies = place.server.requests_of(Operation::SetQueueAttributes);
        assert_eq!(policies.len(), round);
        delete_hooks(&place).await;
    }
    assert_eq!(worker.stop().await.status, 0);
}

#[tokio::test]
async fn a_denied_queue_is_reported_while_another_is_consumed() {
    let place = Place::new().await;
    place.server.create_queue("orders", []).await.unwrap();
    place.server.create_queue("dead", []).await.unwrap();
    place.send(&envelope("a hook")).await;
    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied)).always();
    place.server.fault(Operation::SetQueueAttributes, denied);
    let sources = ["hooks", "orders"].map(|queue| place.source(&format!("sources.{queue}"), queue));
    let more = "sources.hooks.max_attempts = 3\nsources.hooks.dead_letter = 'dead'\n\
                handler.kind = 'print'";
    place.write(&(sources.concat() + more));
    let worker = Observed::start(&place).await;
    until("a request is denied", async || {
        !place
            .server
            .requests_of(Operation::SetQueueAttributes)
            .is_empty()
    })
    .await;
    worker.reports(Some("hooks")).await;
    let ran = worker.stop().await;
    assert_eq!(place.stored().len(), 1);
    ran.says(&["cannot consume hooks: config: AccessDenied: grant sqs:SetQueueAttributes"]);
}

#[tokio::test]
async fn queues_with_one_name_are_reported_under_the_names_of_their_sources() {
    let (own, vendor) = (Place::new().await, Place::new().await);
    own.send(&envelope("a hook")).await;
    delete_hooks(&vendor).await;
    let sources = own.source("sources.own", "hooks") + &vendor.source("sources.vendor", "hooks");
    own.write(&(sources + "handler = { kind = 'command', command = ['sh', '-c', 'exit 100'] }"));

    let worker = Observed::start_with(&own, &["--json"]).await;
    for line in [
        r#"ankusa_worker_queue_healthy{queue="own"} 1"#,
        r#"ankusa_worker_queue_healthy{queue="vendor"} 0"#,
        r#"ankusa_worker_deliveries_total{queue="own",outcome="drop",reason=""} 1"#,
    ] {
        worker.serves("/metrics", line).await;
    }
    worker.serves("/health", r#""queues":["vendor"]"#).await;

    let ran = worker.stop().await;
    assert_eq!(ran.json_lines()[0]["queue"], "own");
    ran.says(&["own: 1 received", r#"worker{queue="own"}:consumer"#]);
}
