//! The circuit breaker, and how health, the log, totals and metrics follow the results.

use dispatch_api::claim::{ClaimId, ClaimRef};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation};

use crate::support::{Observed, Place, envelope};
use crate::wait::until;

const ONE_ATTEMPT: &str = "source.max_attempts = 1\nsource.dead_letter = 'dead'";

async fn with_hooks(count: usize) -> Place {
    let place = Place::new().await;
    place.server.create_queue("dead", []).await.unwrap();
    for _ in 0..count {
        place.send(&envelope("a hook")).await;
    }
    place
}

#[tokio::test]
async fn an_outage_opens_the_breaker_until_a_probe_succeeds() {
    let place = with_hooks(10).await;
    place.configure("[ -e up ] || exit 75", "");
    let worker = Observed::start(&place).await;
    worker
        .serves("/health", r#""problems":{"hooks":"breaker_open"}"#)
        .await;
    worker
        .serves("/metrics", "queue_healthy{queue=\"hooks\"} 0")
        .await;
    worker
        .serves("/metrics", "queue_open{queue=\"hooks\"} 1")
        .await;
    std::fs::write(place.path("up"), "").unwrap();
    worker.serves("/health", r#"{"status":"ok"}"#).await;
    worker
        .stop()
        .await
        .says(&["the circuit breaker is open", "has recovered"]);
}

#[tokio::test]
async fn deliberate_retries_and_unreadable_messages_do_not_open_the_breaker() {
    enum Cause {
        DeliberateRetry,
        Undecodable,
        NoClaimStore,
    }

    // Each cause has its own run, because a worker logs only one dead letter a minute.
    for (cause, logged) in [
        (
            Cause::DeliberateRetry,
            "a message was dead-lettered after its last attempt",
        ),
        (
            Cause::Undecodable,
            "the last attempt failed: cannot decode the message: it is another producer's",
        ),
        (
            Cause::NoClaimStore,
            "the last attempt failed: its body is in a claim store: set claim_check.url",
        ),
    ] {
        let place = with_hooks(0).await;
        // Fewer exempted messages would leave the worker healthy.
        for _ in 0..20 {
            match cause {
                Cause::DeliberateRetry => place.send(&envelope("a hook")).await,
                Cause::Undecodable => place.send_raw("{}").await,
                Cause::NoClaimStore => {
                    let claim = ClaimRef::new("acme", ClaimId::new(0, 0, 0)).unwrap();
                    place.send_by_claim(&envelope("a large body"), claim).await;
                }
            }
        }
        place.configure("echo retry_after=1; exit 75", ONE_ATTEMPT);

        let worker = Observed::start(&place).await;
        worker.serves("/health", "nothing_acknowledged").await;
        let all_dead = "ankusa_worker_dead_letters_total{queue=\"hooks\"} 20";
        worker.serves("/metrics", all_dead).await;

        let ran = worker.stop().await;
        ran.says(&[logged]);
        assert!(!ran.stderr.contains("breaker"), "{}", ran.stderr);
    }
}

#[tokio::test]
async fn a_batch_run_has_no_breaker_and_reports_last_attempts_as_dead_letters() {
    let place = with_hooks(10).await;
    place.configure("exit 1", ONE_ATTEMPT);
    let ran = place.run(&["--json", "--until-empty"]).await;
    ran.says(&[
        "0 retried, 0 dropped, 10 dead-lettered",
        "was dead-lettered",
    ]);
    for untrue in ["breaker", "will be retried"] {
        assert!(!ran.stderr.contains(untrue), "{}", ran.stderr);
    }
    assert_eq!(ran.json_lines()[0]["dead_lettered"], true);
    assert_eq!(place.server.messages("dead").unwrap().len(), 10);
}

#[tokio::test]
async fn a_worker_that_may_not_delete_is_not_healthy() {
    let place = with_hooks(3).await;
    for operation in [Operation::DeleteMessage, Operation::DeleteMessageBatch].repeat(500) {
        let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied));
        place.server.fault(operation, denied);
    }
    place.configure("exit 0", "");
    place.shorten_visibility();
    let worker = Observed::start(&place).await;
    worker.serves("/health", "settlements_failing").await;
    worker
        .serves("/metrics", "outcome=\"ack\",reason=\"unconfirmed\"")
        .await;
    worker.stop().await.says(&["sqs:DeleteMessage"]);
}

#[tokio::test]
async fn a_silent_drop_is_logged_with_the_id_of_the_hook() {
    let place = with_hooks(1).await;
    place.configure("exit 100", "");
    let ran = place.run(&["--until-empty"]).await;
    ran.says(&["dropped and deleted", &envelope("").id().to_string()]);
}

#[tokio::test]
async fn the_default_retry_delay_suits_the_attempts_and_replaces_no_setting() {
    // The delay is spread by up to a fifth, and rounded up to seconds.
    for (attempts, setting, arguments, expected) in [
        (2, "", &[][..], 48..=72),
        (3, "", &[], 24..=36),
        (7, "", &[], 1..=2),
        (3, "handler.retry_pause_ms = 1000", &[], 1..=2),
        (3, "", &["--until-empty"], 1..=2),
    ] {
        let place = with_hooks(1).await;
        let more =
            format!("source.max_attempts = {attempts}\nsource.dead_letter = 'dead'\n{setting}");
        place.configure("[ $DISPATCH_REDELIVERY_COUNT != 1 ]", &more);
        let worker = Observed::start_with(&place, arguments).await;
        let retries = || place.server.requests_of(Operation::ChangeMessageVisibility);
        until("the retry", async || !retries().is_empty()).await;
        worker.stop().await;

        let delay = retries()[0].json()["VisibilityTimeout"].as_u64().unwrap();
        assert!(expected.contains(&delay), "{more} {arguments:?}: {delay}");
    }
}
