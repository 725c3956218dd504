//! The limits, retries and errors of a `Sender`, on a paused clock.

mod interceptors;
mod limits;
mod load;
mod order;
mod polling;
mod queue;
mod rescue;
mod routed;
mod waves;

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::plugin::{Ordering, SinkKey};
use dispatch_api::routes::{DeliveryOptions, NamedSink, TenantRoutes};
use dispatch_api::{ErrorClass, Outcome, Outgoing, Sender, Sink, SinkError};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::json;
use sink_testkit::doubles::{MemoryQueue, RecordingSink};
use tokio::time::{Instant, sleep};

use crate::built::built;
use crate::support::{
    SECOND, Scripted, SinkResult, access_denied, busy, hook, named, stored, table,
};
use crate::test_size::first_or_all;

fn sender(sink: &Arc<Scripted>) -> Sender {
    Sender::from(Arc::<Scripted>::clone(sink) as Arc<dyn Sink>)
}

fn lost() -> SinkResult {
    Err(SinkError::transient(Outcome::Unknown, "Lost", ""))
}

fn failing(code: &'static str) -> SinkResult {
    Err(SinkError::transient(Outcome::NotStored, code, ""))
}

fn throttled(seconds: u32) -> SinkResult {
    let delay = SECOND * seconds;
    Err(SinkError::retry_after(
        delay,
        Outcome::NotStored,
        "Slow",
        "",
    ))
}

#[tokio::test(start_paused = true)]
async fn only_errors_that_can_clear_in_time_are_retried() {
    use Outcome::{NotStored, Unknown};
    for (results, expected, min_seconds) in [
        (vec![busy(), lost(), stored()], Ok(()), 0),
        (vec![throttled(30), stored()], Ok(()), 30),
        (vec![throttled(300)], Err(("Slow", NotStored)), 0),
        (vec![access_denied()], Err(("AccessDenied", NotStored)), 0),
        (
            vec![lost(), busy(), access_denied()],
            Err(("AccessDenied", Unknown)),
            0,
        ),
        (
            vec![failing("NoCredentials")],
            Err(("NoCredentials", NotStored)),
            0,
        ),
        (
            vec![failing("SinkPanicked")],
            Err(("SinkPanicked", NotStored)),
            0,
        ),
        (
            vec![busy().map_err(SinkError::lasting)],
            Err(("Busy", NotStored)),
            0,
        ),
        (
            vec![failing("SinkClosed")],
            Err(("SinkClosed", NotStored)),
            0,
        ),
    ] {
        let (count, began) = (results.len(), Instant::now());
        let script = move |attempt| results[attempt as usize - 1].clone();
        let sink = Scripted::new(move |call| (Duration::ZERO, script(call.attempt)));
        let result = sender(&sink).send(hook(1, "acme")).await;
        let result = result.as_ref().map(drop);
        assert_eq!(result.map_err(|it| (it.code(), it.outcome())), expected);
        assert_eq!(sink.calls().len(), count);
        let min_elapsed = SECOND * min_seconds;
        assert!((min_elapsed..min_elapsed + 7 * SECOND).contains(&began.elapsed()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_sink_that_ignores_the_deadline_does_not_extend_the_timeout() {
    let (sink, began) = (Scripted::new(|_| (60 * SECOND, stored())), Instant::now());
    let error = sender(&sink)
        .timeout(SECOND)
        .send(hook(1, "acme"))
        .await
        .unwrap_err();
    assert_eq!(
        (error.code(), error.outcome()),
        ("Timeout", Outcome::Unknown)
    );
    assert_eq!(began.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_outage_ends_every_send_by_the_timeout_with_a_bounded_number_of_attempts() {
    for latency in first_or_all(1, [SECOND / 50, Duration::ZERO]) {
        let sink = Scripted::self_limited(Ordering::None, move |_| (latency, busy()));
        let (sender, began) = (sender(&sink), Instant::now());
        let results = join_all((0..5_000).map(|number| sender.send(hook(number, "acme")))).await;
        assert!((235 * SECOND..=240 * SECOND + latency).contains(&began.elapsed()));
        assert_eq!(results[0].as_ref().unwrap_err().code(), "Busy");
        let is_retryable =
            |it: &SinkResult| it.as_ref().unwrap_err().class() == ErrorClass::Transient;
        assert!(results.iter().all(is_retryable));

        // Only the sends that have started before the first failure make a needless attempt.
        let calls = sink.calls();
        let early = calls
            .iter()
            .filter(|it| (latency..200 * SECOND).contains(&it.at));
        let early = BTreeSet::from_iter(early.map(|it| it.number));
        assert_eq!(early.len(), 1_024, "the others wait without an attempt");
    }
}

#[tokio::test(start_paused = true)]
async fn tenants_share_the_concurrency_limit_of_a_sink_and_are_sent_in_order() {
    for expected in [8, 3] {
        let sink = Scripted::new(|_| (SECOND, stored()));
        let mut options = DeliveryOptions::default();
        options.concurrency = NonZeroUsize::new(expected as usize);
        let routes = TenantRoutes::new(table([named("main", &sink).with_options(options)]));
        let sender = Sender::for_routes(routes, "github");
        let tenant = |number| ["acme", "globex"][number as usize % 2];
        let sends = (0..48).map(|number| sender.send(hook(number, tenant(number))));
        assert!(join_all(sends).await.iter().all(Result::is_ok));
        for (index, call) in sink.calls().iter().enumerate() {
            assert_eq!(call.at.as_secs(), index as u64 / expected);
        }
        let acme_numbers = sink
            .numbers()
            .into_iter()
            .filter(|it| tenant(*it) == "acme");
        assert!(acme_numbers.is_sorted());
    }
}

#[tokio::test(start_paused = true)]
async fn a_tenant_whose_queue_is_down_delays_no_other() {
    let key = SinkKey::new("template", &json!({}), Default::default());
    let template = NamedSink::per_tenant("main", key, |tenant| {
        let sink = match tenant {
            "down" => Scripted::new(|_| (5 * SECOND, lost())),
            _ => Scripted::new(|_| (Duration::ZERO, stored())),
        };
        Ok(built(sink, &json!(tenant), ""))
    });
    let sender = Sender::for_routes(TenantRoutes::new(table([template])), "github");
    let stuck = tokio::spawn(join_all((0..5_000).map(|it| sender.send(hook(it, "down")))));
    sleep(20 * SECOND).await;
    let began = Instant::now();
    let results = join_all((0..5_000).map(|it| sender.send(hook(it, "acme")))).await;
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(
        (began.elapsed(), stuck.is_finished()),
        (Duration::ZERO, false)
    );
}

#[tokio::test(start_paused = true)]
async fn a_retry_follows_a_swap_and_skips_the_sinks_that_have_the_message() {
    let down = Scripted::new(|_| (Duration::ZERO, busy()));
    let (audit, successor) = (RecordingSink::new(), RecordingSink::new());
    let routes = table([audit.named("audit"), named("main", &down)]);
    let routes = Arc::new(TenantRoutes::new(routes));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");

    let short_timeout = sender.clone().timeout(SECOND);
    let error = short_timeout.send(Outgoing::text("a")).await.unwrap_err();
    assert_eq!(
        (error.text(), error.outcome()),
        ("sink `main`: later", Outcome::Unknown)
    );

    let sending = tokio::spawn(sender.send(Outgoing::text("b").tenant("acme")));
    sleep(10 * SECOND).await;
    let sinks = vec![audit.named("audit"), successor.named("main")];
    routes
        .swap_tenant("acme", Some(sinks), Instant::now() + SECOND)
        .await;
    sending.await.unwrap().unwrap();
    assert_eq!(audit.hooks()[1..], successor.hooks());

    let unrouted = Sender::for_routes(routes, "other").send(Outgoing::text("c"));
    let error = unrouted.await.unwrap_err();
    assert_eq!(error.code(), "NoRoute");
    assert!(error.text().contains("source `other`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_retries_and_a_cancelled_send_frees_its_slot() {
    let sink = Scripted::new(|call| (SECOND, if call.attempt < 3 { busy() } else { stored() }));
    let sender = sender(&sink);
    let mut sends = Vec::from_iter((0..30).map(|it| Box::pin(sender.send(hook(it, "acme")))));
    assert!(sends.iter_mut().all(|it| it.now_or_never().is_none()));
    let kept = tokio::spawn(join_all(sends.into_iter().step_by(3)));
    let not_started = tokio::spawn(sender.send(hook(30, "acme")));

    let report = sender.drain(Instant::now() + 60 * SECOND).await;
    assert_eq!((report.answered, report.unanswered), (11, 0));
    not_started.await.unwrap().unwrap();
    assert!(kept.await.unwrap().iter().all(Result::is_ok));
    let late = sender.send(Outgoing::text("late")).await;
    assert_eq!(late.unwrap_err().code(), "SinkClosed");
}

#[tokio::test]
async fn a_send_option_that_one_sink_does_not_support_is_rejected_before_any_delivery() {
    let (older, queue) = (
        Scripted::new(|_| (Duration::ZERO, stored())),
        MemoryQueue::new(),
    );
    let newer = NamedSink::new("a", built(Arc::new(queue.clone()), &json!("a"), ""));
    let routes = TenantRoutes::new(table([newer, named("b", &older)]));
    let text = || Outgoing::text("x");
    let (single, routed) = (sender(&older), Sender::for_routes(routes, "github"));
    let (permanent, config) = (ErrorClass::Permanent, ErrorClass::Config);
    for (sender, message, class, cause) in [
        (
            &single,
            text().attribute("kind", "order"),
            permanent,
            "attributes",
        ),
        (&single, text().delay(SECOND), permanent, "a delay"),
        (&single, text().group("g"), permanent, "message groups"),
        (
            &single,
            text().deduplication_id("d"),
            permanent,
            "deduplication ids",
        ),
        (
            &routed,
            text().attribute("kind", "order"),
            config,
            "attributes",
        ),
        (&routed, text().delay(SECOND), config, "a delay"),
    ] {
        let error = sender.send(message).await.unwrap_err();
        assert_eq!((error.class(), error.code()), (class, "Unsupported"));
        assert!(error.text().contains(cause), "{error}");
    }
    assert!(older.calls().is_empty() && queue.messages().is_empty());
}

#[tokio::test]
async fn tenants_of_one_queue_do_not_share_deduplication_ids() {
    let queue = MemoryQueue::fifo();
    let sender = Sender::new(queue.clone());
    for (tenant, id) in [("a", "b:c"), ("a:b", "c"), ("b", "b:c"), ("a", "b:c")] {
        let message = Outgoing::text(tenant).tenant(tenant).deduplication_id(id);
        sender.send(message).await.unwrap();
    }
    assert_eq!(queue.messages().len(), 3);
    let empty = sender.send(Outgoing::text("x").tenant("a").deduplication_id(""));
    assert_eq!(empty.await.unwrap_err().code(), "InvalidDeduplicationId");
}

#[tokio::test(start_paused = true)]
async fn a_panic_at_one_sink_is_not_repeated_for_the_retries_of_another() {
    let down = Scripted::new(|_| (Duration::ZERO, busy()));
    let broken = Scripted::new(|_| (Duration::ZERO, failing("SinkPanicked")));
    let routes = TenantRoutes::new(table([named("a", &down), named("b", &broken)]));
    let result = Sender::for_routes(routes, "github")
        .send(hook(0, "acme"))
        .await;
    assert_eq!(result.unwrap_err().code(), "SinkPanicked");
    assert_eq!(broken.calls().len(), 1);
}
