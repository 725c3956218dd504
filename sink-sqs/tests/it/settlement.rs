//! Ack, retry, retry after and drop: the SQS call and the effect of each.

use std::time::Duration;

use dispatch_api::consume::{Delivery, SettleError, Settlement};
use sink_testkit::conformance::Observer;
use sink_testkit::sqs::{Answer, EntryFault, ErrorCode, Fault, Operation};
use tokio::time::{sleep, timeout};

use crate::clock::count_only_idle_time;
use crate::consuming::{Consuming, SECOND, receive, receive_one};

const CHANGE: Operation = Operation::ChangeMessageVisibility;

/// Maps each result to `ok` or its error kind.
fn kinds(results: &[Result<(), SettleError>]) -> Vec<&'static str> {
    let kinds = results.iter();
    kinds
        .map(|result| result.as_ref().map_or_else(SettleError::as_str, |()| "ok"))
        .collect()
}

#[tokio::test]
async fn a_drop_of_unknown_count_deletes_only_without_a_redrive_policy() {
    for has_policy in [false, true] {
        let queue = Consuming::standard().await;
        queue.send("hook").await;
        let subscription = match has_policy {
            true => queue.open_with_redrive(3).await,
            false => queue.open().await,
        };
        let unknown = Fault::results(|message| {
            message.remove("Attributes");
        });
        queue.server.fault(Operation::ReceiveMessage, unknown);
        let delivery = receive_one(&subscription).await;
        assert_eq!(delivery.received().redelivery_count(), None);
        delivery.drop_message().await.unwrap();
        assert_eq!(queue.stored().len(), usize::from(has_policy));
    }
}

#[tokio::test]
async fn a_retry_never_leaves_the_queue_and_the_spent_message_is_moved_by_the_service() {
    let queue = Consuming::standard().await;
    queue.send("hook").await;
    let subscription = queue.open_with_redrive(4).await;
    let sent = queue.only().message_id;
    for count in 1..=4 {
        let delivery = receive_one(&subscription).await;
        assert_eq!(delivery.received().id(), sent);
        assert_eq!(delivery.received().redelivery_count(), Some(count));
        let delay = 60 * u64::from(count);
        let delayed = delivery.retry_after(Duration::from_secs(delay));
        delayed.await.unwrap();
        // The delay is skipped after the last attempt.
        let hidden = if count == 4 { 0 } else { delay };
        assert_eq!(queue.hidden_for(), hidden);
        assert!(
            receive(&subscription, 10).await.is_empty(),
            "it waits in the queue"
        );
        queue.server.clock().advance(Duration::from_secs(delay));
    }
    assert_eq!(queue.changes(), [60, 120, 180, 0]);
    assert!(receive(&subscription, 10).await.is_empty());
    let dead = queue.server.messages("dead").unwrap();
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].message_id, sent);
    for operation in [Operation::SendMessage, Operation::SendMessageBatch] {
        assert_eq!(queue.count(operation), 0, "nothing is republished");
    }
}

#[tokio::test]
async fn a_redelivery_that_comes_before_the_answer_to_visibility_zero_is_a_delivery_of_its_own() {
    let queue = Consuming::standard().await;
    queue.send("hook").await;
    let subscription = queue.open().await;
    let first = receive_one(&subscription).await;
    let hold = queue.server.hold_answer(CHANGE);
    let retrying = tokio::spawn(first.retry());
    hold.arrived().await;
    let second = receive_one(&subscription).await;
    assert_eq!(second.received().redelivery_count(), Some(2));
    hold.release();
    retrying.await.unwrap().unwrap();
    assert!(!second.received().lease().is_lost());
    second.ack().await.unwrap();
    assert!(queue.stored().is_empty());
}

#[tokio::test]
async fn an_ack_that_fails_is_repeated_while_its_message_is_held() {
    for fault in [
        Fault::answer(Answer::error(ErrorCode::RequestThrottled)),
        Fault::answer(Answer::error(ErrorCode::InternalFailure)),
        Fault::answer(Answer::html("200".parse().unwrap())),
        Fault::reset(),
        Fault::reset().after_storing(),
    ] {
        let queue = Consuming::standard().await;
        queue.send("hook").await;
        let subscription = queue.open().await;
        let delivery = receive_one(&subscription).await;
        queue.server.fault(Operation::DeleteMessage, fault);
        delivery.ack().await.unwrap();
        assert_eq!(queue.count(Operation::DeleteMessage), 2);
        assert!(queue.stored().is_empty());
    }
}

#[tokio::test]
async fn a_retry_with_an_unknown_outcome_is_repeated_only_within_its_delay() {
    count_only_idle_time();
    let failed = Fault::answer(Answer::error(ErrorCode::InternalFailure));
    let throttled = Fault::answer(Answer::error(ErrorCode::RequestThrottled));
    for (fault, delay, kind, requests) in [
        (&failed, 600, "ok", 2),
        (&Fault::reset().after_storing(), 600, "ok", 2),
        (&Fault::silence(), 600, "ok", 2),
        (&Fault::silence(), 1, "unknown", 1),
        (&Fault::silence().times(2), 2, "unknown", 2),
        (&failed, 0, "unknown", 1),
        (&throttled, 0, "ok", 2),
    ] {
        let queue = Consuming::standard().await;
        queue.send("hook").await;
        let subscription = queue.open_as(|it| it.timeout_ms = Some(1_000)).await;
        let delivery = receive_one(&subscription).await;
        queue.server.fault(CHANGE, fault.clone());

        assert_eq!(kinds(&[delivery.retry_after(delay * SECOND).await]), [kind]);
        assert_eq!(queue.changes(), vec![u64::from(delay); requests]);
    }
}

#[tokio::test]
async fn on_a_fifo_queue_a_retry_with_an_unknown_outcome_is_repeated_beyond_its_delay() {
    count_only_idle_time();
    for (fault, delay) in [
        (Fault::answer(Answer::error(ErrorCode::InternalFailure)), 0),
        (Fault::reset(), 0),
        (Fault::silence(), 1),
    ] {
        let queue = Consuming::fifo().await;
        queue.send_to_group("group", "hook").await;
        let subscription = queue.open_as(|it| it.timeout_ms = Some(1_000)).await;
        let delivery = receive_one(&subscription).await;
        queue.server.fault(CHANGE, fault);

        delivery.retry_after(delay * SECOND).await.unwrap();
        assert_eq!(queue.changes(), [u64::from(delay); 2]);
    }
}

#[tokio::test]
async fn a_repeated_release_does_not_take_a_fifo_message_from_its_next_receiver() {
    count_only_idle_time();
    let queue = Consuming::fifo().await;
    queue.send_to_group("group", "hook").await;
    let subscription = queue.open_as(|it| it.timeout_ms = Some(500)).await;
    let hold = queue.server.hold_answer(CHANGE);
    let release = tokio::spawn(receive_one(&subscription).await.give_back());
    hold.arrived().await;

    let _next = receive_one(&subscription).await;

    assert_eq!(kinds(&[release.await.unwrap()]), ["lost"]);
    assert!(!queue.is_visible());
}

#[tokio::test]
async fn a_settlement_that_fails_for_good_says_whether_it_may_have_taken_effect() {
    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied));
    let throttled = Fault::answer(Answer::error(ErrorCode::RequestThrottled));
    let failed = Fault::answer(Answer::error(ErrorCode::InternalFailure));
    for (fault, settlement, kind) in [
        (&denied, Settlement::Ack, "refused"),
        (&throttled, Settlement::Ack, "refused"),
        (&failed, Settlement::Ack, "unknown"),
        (&denied, Settlement::Retry, "refused"),
        (&failed, Settlement::Retry, "unknown"),
        (&Fault::reset(), Settlement::Retry, "unknown"),
    ] {
        let queue = Consuming::standard().await;
        queue.send("hook").await;
        let subscription = queue
            .open_as(|options| options.visibility_ms = Some(1_000))
            .await;
        let delivery = receive_one(&subscription).await;
        for operation in [Operation::DeleteMessage, CHANGE] {
            queue.server.fault(operation, fault.clone().always());
        }
        assert_eq!(kinds(&[delivery.settle(settlement).await]), [kind]);
    }
}

#[tokio::test]
async fn a_delay_past_the_twelve_hours_is_shortened_to_end_there_with_a_warning() {
    const HOUR: Duration = Duration::from_secs(3_600);
    // On this clock, the settlement stays on the thread whose warnings the observer collects.
    count_only_idle_time();
    for (delay, shortened) in [(11 * HOUR, 0), (13 * HOUR, 1), (Duration::MAX, 1)] {
        let observer = Observer::new();
        let _listening = observer.listen();
        let queue = Consuming::standard().await;
        queue.send("hook").await;
        let subscription = queue.open().await;
        let delivery = receive_one(&subscription).await;
        delivery.retry_after(delay).await.unwrap();
        let expected = delay.min(12 * HOUR).as_secs();
        let asked = queue.changes()[0];
        assert!((expected - 50..=expected).contains(&asked), "{asked}");
        assert_eq!(queue.hidden_for(), asked, "the service took it");
        let warnings = observer.warnings().concat();
        assert_eq!(warnings.matches("12-hour").count(), shortened);
        assert_eq!(warnings.contains("hooks"), shortened == 1, "{warnings}");
    }
}

/// Returns ten deliveries from a subscription that batches settlements.
async fn gathered(queue: &Consuming) -> Vec<Box<dyn Delivery>> {
    for number in 0..10 {
        queue.send(&number.to_string()).await;
    }
    let subscription = queue
        .open_as(|options| options.batch_settlement = Some(true))
        .await;
    receive(&subscription, 10).await
}

/// Settles the deliveries concurrently, and returns their results.
async fn settle_all(
    deliveries: Vec<Box<dyn Delivery>>,
    settlement: Settlement,
) -> Vec<Result<(), SettleError>> {
    let mut settling = Vec::new();
    for delivery in deliveries {
        settling.push(tokio::spawn(delivery.settle(settlement)));
    }
    let mut results = Vec::new();
    for settled in settling {
        results.push(settled.await.unwrap());
    }
    results
}

#[tokio::test]
async fn gathered_settlements_are_one_call_of_ten_with_one_answer_each() {
    // On this clock, no other thread sends a request before all ten are queued.
    count_only_idle_time();
    let kinds = [
        (Settlement::Ack, Operation::DeleteMessageBatch, 0),
        (
            Settlement::RetryAfter(60 * SECOND),
            Operation::ChangeMessageVisibilityBatch,
            10,
        ),
    ];
    for (settlement, operation, left) in kinds {
        let queue = Consuming::standard().await;
        let deliveries = gathered(&queue).await;
        let results = settle_all(deliveries, settlement).await;
        assert!(results.iter().all(Result::is_ok));
        assert_eq!(queue.count(operation), 1);
        assert_eq!(
            queue.count(Operation::DeleteMessage) + queue.count(CHANGE),
            0
        );
        assert_eq!(queue.stored().len(), left);
    }
}

#[tokio::test]
async fn each_gathered_settlement_has_its_own_answer() {
    // On this clock, no other thread sends a request before all ten are queued.
    count_only_idle_time();
    let queue = Consuming::standard().await;
    let deliveries = gathered(&queue).await;
    let fault = Fault::entries(|index, _| match index {
        2 => Some(EntryFault::failed("InternalError", false)),
        3 => Some(EntryFault::failed("ReceiptHandleIsInvalid", true)),
        4 => Some(EntryFault::failed("InvalidParameterValue", true)),
        5 => Some(EntryFault::Missing),
        _ => None,
    });
    queue.server.fault(Operation::DeleteMessageBatch, fault);
    let results = settle_all(deliveries, Settlement::Ack).await;
    let expected = [
        "ok", "ok", "ok", "lost", "refused", "ok", "ok", "ok", "ok", "ok",
    ];
    assert_eq!(kinds(&results), expected);
    assert_eq!(queue.stored().len(), 2);
}

#[tokio::test]
async fn a_gathered_call_that_fails_as_a_whole_fails_each_of_its_settlements() {
    let queue = Consuming::standard().await;
    let deliveries = gathered(&queue).await;
    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied));
    queue
        .server
        .fault(Operation::DeleteMessageBatch, denied.always());
    let results = settle_all(deliveries, Settlement::Ack).await;
    assert_eq!(kinds(&results), ["refused"; 10]);
    assert_eq!(queue.stored().len(), 10);
}

#[tokio::test]
async fn a_lone_gathered_settlement_does_not_wait_long() {
    count_only_idle_time();
    let queue = Consuming::standard().await;
    let delivery = gathered(&queue).await.remove(0);
    timeout(SECOND, delivery.ack()).await.unwrap().unwrap();
    assert_eq!(queue.stored().len(), 9);
}

#[tokio::test]
async fn messages_are_deleted_after_a_partly_failed_extension() {
    count_only_idle_time();
    let queue = Consuming::standard().await;
    for number in 0..10 {
        queue.send(&number.to_string()).await;
    }
    let subscription = queue
        .open_as(|options| options.visibility_ms = Some(2_000))
        .await;
    let fault = Fault::entries(|index, _| match index {
        1 => Some(EntryFault::failed("ReceiptHandleIsInvalid", true)),
        4 => Some(EntryFault::failed("MessageNotInflight", true)),
        7 => Some(EntryFault::failed("InternalError", false)),
        _ => None,
    });
    queue
        .server
        .fault(Operation::ChangeMessageVisibilityBatch, fault);
    let deliveries = receive(&subscription, 10).await;
    sleep(Duration::from_millis(3_500)).await;
    let lost = deliveries.iter().filter(|d| d.received().lease().is_lost());
    assert_eq!(lost.count(), 2);
    for delivery in deliveries {
        delivery.ack().await.unwrap();
    }
    assert!(queue.stored().is_empty());
}
