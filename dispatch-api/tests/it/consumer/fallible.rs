//! `Consumer::run_until`, and the payloads that its handlers read.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerHealth, Lease, Received, SourceExt as _};
use dispatch_api::message::Message;
use dispatch_api::plugin::HostServices;
use dispatch_api::{DeliveryContext, Outgoing, Sender};
use sink_testkit::doubles::MemoryQueue;
use tokio::time::{Instant, sleep};

use super::support::{HealthHistory, SECOND, settings};

#[derive(Debug, PartialEq, serde::Deserialize)]
struct Order {
    id: u32,
}

#[tokio::test(start_paused = true)]
async fn ok_deletes_and_an_error_is_retried_with_backoff_until_the_dead_letter_queue() {
    let (queue, began) = (MemoryQueue::new(), Instant::now());
    let sender = Sender::new(queue.clone());
    let delayed = Outgoing::text("1").delay(Duration::from_secs(60));
    for message in [delayed, Outgoing::text("bad")] {
        sender.send(message).await.unwrap();
    }
    let calls = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&calls);
    let handler = async move |received: Received| {
        seen.lock().unwrap().push(began.elapsed().as_secs_f64());
        received.json::<u32>()?;
        Ok(())
    };
    let limited = queue.clone().max_attempts(3).dead_letter("any");
    let running = Consumer::default().run_until(limited, handler, queue.emptied());
    let report = tokio::spawn(running).await.unwrap().unwrap();

    assert_eq!(
        (report.acked, report.retried, report.dead_lettered),
        (1, 2, 1)
    );
    assert_eq!(queue.dead_letters()[0].body(), "bad");
    let calls = calls.lock().unwrap();
    for (call, range) in calls
        .iter()
        .zip([0.0..0.1, 24.0..36.5, 60.0..60.3, 72.0..109.0])
    {
        assert!(range.contains(call), "{calls:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_handlers_within_the_grace_period() {
    for (consumer, seconds, acked, ended) in [
        (Consumer::default(), 20, 1, 20),
        (Consumer::default(), 100, 0, 26),
        (Consumer::default().grace_period(Duration::MAX), 100, 1, 100),
    ] {
        let (queue, began) = (MemoryQueue::new(), Instant::now());
        Sender::new(queue.clone())
            .send(Outgoing::text("x"))
            .await
            .unwrap();
        let handler = async move |_| {
            sleep(Duration::from_secs(seconds)).await;
            Ok(())
        };
        let shutdown = sleep(Duration::from_secs(1));
        let report = consumer
            .run_until(queue.clone(), handler, shutdown)
            .await
            .unwrap();
        assert_eq!((report.acked, began.elapsed().as_secs()), (acked, ended));
        assert_eq!(queue.messages().len() as u64, 1 - acked);
    }
}

#[test]
fn json_reads_either_format_and_no_error_quotes_the_payload() {
    let wrapped = |payload: &str, ctx: &DeliveryContext| {
        let hook = HostServices::new().new_envelope("shop", payload.to_owned());
        Message::for_delivery(&hook, ctx, NonZeroUsize::MIN).encode()
    };
    let (order, direct) = (r#"{"id":7}"#, DeliveryContext::direct());
    let claim = "urn:ankusa:claim:v1:default:01KDVDNA3V24H36H2NCSVRG005";
    let claimed = direct.clone().with_claim(claim.parse().unwrap());
    for (body, expected) in [
        (order.to_owned(), Ok(())),
        (wrapped(order, &direct), Ok(())),
        (r#"{"v":1,"id":7}"#.to_owned(), Ok(())),
        (wrapped(order, &claimed), Err("in a claim check")),
        (
            wrapped(order, &direct).replace(r#""size":8"#, r#""size":9"#),
            Err("corrupt"),
        ),
        (
            r#"{"id":", expected canary"}"#.to_owned(),
            Err("Order: expected u32 at line 1, column 25"),
        ),
        (
            r#"{"canary":1}"#.to_owned(),
            Err("Order: missing field `id`"),
        ),
        (
            wrapped(order, &direct).replace(r#""v":1"#, r#""v":3"#),
            Err("unsupported_version"),
        ),
        (
            wrapped(order, &claimed).replace("urn:", ""),
            Err("invalid_field"),
        ),
        ("canary".to_owned(), Err("invalid JSON")),
    ] {
        match (
            Received::new("m", body, Lease::unlimited()).json::<Order>(),
            expected,
        ) {
            (Err(error), Err(cause)) => {
                assert!(error.to_string().contains(cause), "{error}");
                assert!(!format!("{error} {error:?}").contains("canary"));
            }
            (read, _) => assert_eq!((read, expected), (Ok(Order { id: 7 }), Ok(()))),
        }
    }
    let forwarded = Received::new("m", wrapped(order, &direct), Lease::unlimited())
        .with_attributes(vec![("ankusa_id".to_owned(), "another".into())]);
    assert_eq!(forwarded.payload().unwrap(), forwarded.body());
}

#[tokio::test(start_paused = true)]
async fn an_error_after_a_failed_read_does_not_open_the_breaker_however_it_is_wrapped() {
    for (reads, opens) in [
        ("order", false),
        ("message", false),
        ("number", true),
        ("order number", true),
        ("message body", true),
    ] {
        let queue = MemoryQueue::new();
        let sender = Sender::new(queue.clone());
        for _ in 0..6 {
            sender.send(Outgoing::text("1")).await.unwrap();
        }
        let handler = async move |received: Received| {
            for read in reads.split(' ') {
                let _is_readable = match read {
                    "order" => received.json::<Order>().is_ok(),
                    "message" => received.message().is_ok(),
                    "number" => received.json::<u32>().is_ok(),
                    _ => received.body().is_ascii(),
                };
            }
            Err("an error of another type".into())
        };

        let history = Arc::new(HealthHistory::default());
        let consumer =
            Consumer::new(settings(1).with_breaker()).with_observer(Arc::clone(&history) as _);
        consumer
            .run_until(queue, handler, sleep(SECOND))
            .await
            .unwrap();
        assert_eq!(
            history.get().contains(&ConsumerHealth::BreakerOpen),
            opens,
            "{reads}"
        );
    }
}
