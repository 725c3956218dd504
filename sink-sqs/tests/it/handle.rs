//! `SqsQueue` as an application's handle: sends, batches and the depth.

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use serde_json::json;
use sink_sqs::{
    Batch, HostServices, Lease, Outgoing, QueueOptions, Received, Sender, Settlement, SqsQueue,
};
use sink_testkit::conformance::Observer;
use sink_testkit::doubles::MemoryQueue;
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Hold, Operation, SqsServer};
use tokio::time::{Instant, sleep, timeout};

use crate::bench::names;
use crate::clock::count_only_idle_time;
use crate::consuming::{Consuming, SECOND, make, options};
use crate::wait::HANG_TIMEOUT;

pub(crate) fn by_name(server: &SqsServer, name: &str) -> SqsQueue {
    let options = QueueOptions {
        endpoint: Some(server.endpoint()),
        wait_ms: None,
        ..options(name)
    };
    SqsQueue::for_queue_with(name, options, &HostServices::new()).unwrap()
}

fn numbered(number: usize) -> Outgoing {
    Outgoing::text(number.to_string()).deduplication_id(number.to_string())
}

async fn fill(queue: &SqsQueue, count: usize) {
    let sends = names(0..count)
        .into_iter()
        .map(|it| queue.send(Outgoing::text(it)));
    try_join_all(sends).await.unwrap();
}

fn bodies(batch: &Batch) -> Vec<&str> {
    let messages = batch.messages().iter();
    messages
        .map(|it| str::from_utf8(it.body()).unwrap())
        .collect()
}

fn waits(server: &SqsServer) -> Vec<u64> {
    let polls = server.requests_of(Operation::ReceiveMessage).into_iter();
    polls
        .map(|it| it.json()["WaitTimeSeconds"].as_u64().unwrap())
        .collect()
}

pub(crate) fn failure(code: ErrorCode) -> Fault {
    Fault::answer(Answer::error(code))
}

#[tokio::test]
async fn sends_keep_their_order_during_a_lookup_that_fails_and_whose_caller_is_not_polled() {
    let sqs = Consuming::fifo().await;
    sqs.server.fault(Operation::GetQueueUrl, Fault::reset());
    let queue = by_name(&sqs.server, "hooks.fifo");

    let mut unpolled = Box::pin(queue.send(numbered(0)));
    assert!((&mut unpolled).now_or_never().is_none());
    let later = try_join_all((1..60).map(|it| queue.clone().send(numbered(it))));
    timeout(HANG_TIMEOUT, later).await.unwrap().unwrap();
    unpolled.await.unwrap();

    let stored = sqs.stored();
    assert!(stored.iter().all(|it| it.attributes.is_empty()));
    assert_eq!(
        Vec::from_iter(stored.into_iter().map(|it| it.body)),
        names(0..60)
    );
    assert_eq!(sqs.count(Operation::GetQueueUrl), 2);
}

#[tokio::test]
async fn the_depth_counts_each_state_and_clones_share_a_sender() {
    count_only_idle_time();
    let sqs = Consuming::standard().await;
    let queue = by_name(&sqs.server, "hooks");
    fill(&queue, 5).await;
    queue
        .send(Outgoing::text("late").delay(900 * SECOND))
        .await
        .unwrap();
    let _held = queue.receive(2, SECOND).await.unwrap();

    let depth = queue.depth().await.unwrap();
    assert_eq!((depth.visible, depth.in_flight, depth.delayed), (3, 2, 1));

    assert!(
        queue
            .clone()
            .sender()
            .drain(Instant::now())
            .await
            .is_complete()
    );
    let error = queue.send(Outgoing::text("x")).await.unwrap_err();
    assert_eq!(error.code(), "SinkClosed");
}

#[tokio::test]
async fn a_missing_queue_fails_each_call_without_retries_until_it_is_created() {
    count_only_idle_time();
    let server = SqsServer::start().await.unwrap();
    let queue = by_name(&server, "orders");
    assert_eq!(
        queue.receive(0, SECOND).await.unwrap_err().code(),
        "InvalidArgument"
    );

    let received = queue.receive(1, Duration::MAX).await;
    assert_eq!(received.unwrap_err().code(), "QueueDoesNotExist");
    assert_eq!(queue.depth().await.unwrap_err().code(), "QueueDoesNotExist");
    assert_eq!(server.requests().len(), 2);

    let slow = Fault::delay_before_storing(SECOND / 100);
    server.fault(Operation::GetQueueUrl, slow);
    for result in join_all((0..20).map(|_| queue.send(Outgoing::text("x")))).await {
        assert_eq!(result.unwrap_err().code(), "QueueDoesNotExist");
    }
    assert_eq!(server.requests().len(), 3);

    make(&server, "orders").await;
    fill(&queue, 1).await;
    assert_eq!(
        bodies(&queue.receive(1, Duration::MAX).await.unwrap()),
        ["0"]
    );
}

#[tokio::test]
async fn the_redrive_policy_of_a_recreated_queue_applies() {
    let sqs = Consuming::standard().await;
    let (server, queue) = (&sqs.server, by_name(&sqs.server, "hooks"));
    assert!(queue.receive(1, Duration::ZERO).await.unwrap().is_empty());

    let deleted = server.call(Operation::DeleteQueue, json!({"QueueUrl": sqs.url}));
    deleted.await.unwrap();
    let error = queue.receive(1, SECOND).await.unwrap_err();
    assert_eq!(error.code(), "QueueDoesNotExist");

    server.clock().advance(61 * SECOND);
    make(server, "dead").await;
    let policy = json!({"deadLetterTargetArn": server.queue_arn("dead"), "maxReceiveCount": 1});
    let policy = policy.to_string();
    let created = server.create_queue("hooks", [("RedrivePolicy", &*policy)]);
    created.await.unwrap();
    fill(&queue, 1).await;

    let batch = queue.receive(1, 60 * SECOND).await.unwrap();
    batch.settle(|_| Settlement::Drop).await.unwrap();
    assert!(queue.receive(1, Duration::ZERO).await.unwrap().is_empty());
    assert_eq!(server.messages("dead").unwrap().len(), 1);
}

#[tokio::test]
async fn a_denied_permission_is_named_and_not_retried() {
    let sqs = Consuming::standard().await;
    let queue = by_name(&sqs.server, "hooks");

    // Each fault occurs once, so a retry would succeed.
    for (code, permission) in [
        (ErrorCode::AccessDenied, "sqs:SendMessage"),
        (ErrorCode::KmsAccessDenied, "kms:GenerateDataKey"),
    ] {
        sqs.server.fault(Operation::SendMessageBatch, failure(code));
        let error = queue.send(Outgoing::text("x")).await.unwrap_err();
        assert!(error.text().contains(permission), "{error}");
    }
    for (operation, code, remedy) in [
        (
            Operation::GetQueueAttributes,
            ErrorCode::AccessDenied,
            "visibility_ms",
        ),
        (
            Operation::ReceiveMessage,
            ErrorCode::AccessDenied,
            "sqs:ReceiveMessage",
        ),
        (
            Operation::ReceiveMessage,
            ErrorCode::KmsAccessDenied,
            "kms:Decrypt",
        ),
    ] {
        sqs.server.fault(operation, failure(code));
        let error = queue.receive(1, 5 * SECOND).await.unwrap_err();
        assert!(error.text().contains(remedy), "{error}");
    }
}

#[tokio::test]
async fn a_batch_of_500_is_hidden_for_three_visibility_timeouts_and_deleted_in_50_requests() {
    count_only_idle_time();
    let server = SqsServer::start().await.unwrap();
    server
        .create_queue("orders", [("VisibilityTimeout", "2")])
        .await
        .unwrap();
    let (queue, rival) = (by_name(&server, "orders"), by_name(&server, "orders"));
    fill(&queue, 500).await;

    let batch = queue.receive(500, 60 * SECOND).await.unwrap();
    assert_eq!(batch.len(), 500);
    assert!(rival.receive(1, 6 * SECOND).await.unwrap().is_empty());

    // It can be spawned only if a batch is `Send` and `Sync`.
    let commit = async move {
        let shared = &batch;
        sleep(Duration::ZERO).await;
        assert!(shared.messages().iter().all(|it| !it.lease().is_lost()));
        batch.ack().await.unwrap();
        queue.depth().await.unwrap()
    };
    assert_eq!(
        tokio::spawn(commit).await.unwrap(),
        sink_sqs::Depth::default()
    );
    assert_eq!(server.requests_of(Operation::DeleteMessageBatch).len(), 50);
}

#[tokio::test]
async fn acknowledging_a_large_batch_has_at_most_128_requests_in_flight() {
    count_only_idle_time();
    let sqs = Consuming::standard().await;
    let queue = by_name(&sqs.server, "hooks");
    for _ in 0..1_350 {
        sqs.send("x").await;
    }
    let batch = queue.receive(1_350, 600 * SECOND).await.unwrap();

    let hold = Hold::new();
    let held = Fault::wait_before_storing(hold.gate()).always();
    sqs.server.fault(Operation::DeleteMessageBatch, held);
    let acking = tokio::spawn(batch.ack());
    hold.arrivals(128).await;
    timeout(SECOND / 5, hold.arrivals(129)).await.unwrap_err();

    hold.release();
    acking.await.unwrap().unwrap();
    assert!(sqs.stored().is_empty());
}

#[tokio::test]
async fn a_call_makes_three_attempts_however_long_they_take_and_logs_its_retries() {
    count_only_idle_time();
    let observer = Observer::new();
    let _listening = observer.listen();
    let sqs = Consuming::standard().await;
    let options = QueueOptions {
        timeout_ms: Some(1_000),
        ..sqs.queue()
    };
    let queue = SqsQueue::new(options, &HostServices::new()).unwrap();

    sqs.server.fault(None, Fault::silence().times(2));
    queue.depth().await.unwrap();
    assert!(
        observer
            .warnings()
            .concat()
            .contains("a request failed; retrying")
    );

    sqs.server
        .fault(Operation::ReceiveMessage, Fault::reset().always());
    queue.receive(1, Duration::ZERO).await.unwrap_err();
    assert_eq!(sqs.count(Operation::ReceiveMessage), 3);
}

#[tokio::test]
async fn an_error_is_retried_before_the_first_message_and_ends_the_batch_after_it() {
    let sqs = Consuming::standard().await;
    let queue = by_name(&sqs.server, "hooks");
    fill(&queue, 25).await;

    sqs.server
        .fault(Operation::ReceiveMessage, Fault::reset().after(1));
    assert_eq!(queue.receive(20, 600 * SECOND).await.unwrap().len(), 10);

    sqs.server.fault(Operation::ReceiveMessage, Fault::reset());
    let batch = tokio::spawn(async move { queue.receive(15, 600 * SECOND).await });
    assert_eq!(batch.await.unwrap().unwrap().len(), 15);
    assert_eq!(waits(&sqs.server), [20, 1, 20, 20, 1]);
}

#[tokio::test]
async fn the_next_call_returns_what_a_cancelled_one_has_collected() {
    count_only_idle_time();
    let sqs = Consuming::standard().await;
    let queue = by_name(&sqs.server, "hooks");
    fill(&queue, 15).await;

    timeout(SECOND / 2, queue.receive(100, 5 * SECOND))
        .await
        .unwrap_err();
    let batch = queue.clone().receive(100, 5 * SECOND).now_or_never();
    assert_eq!(batch.unwrap().unwrap().len(), 15);
    assert!(sqs.stored().iter().all(|it| it.receive_count == 1));
}

#[tokio::test]
async fn a_round_keeps_its_responses_if_one_poll_fails_or_the_call_is_cancelled() {
    count_only_idle_time();
    for fault in [Fault::reset(), Fault::delay_before_storing(SECOND)] {
        let sqs = Consuming::standard().await;
        let queue = by_name(&sqs.server, "hooks");
        fill(&queue, 80).await;

        // The fifth poll belongs to the round of four.
        sqs.server.fault(Operation::ReceiveMessage, fault.after(4));
        let batch = match timeout(SECOND / 2, queue.receive(80, 5 * SECOND)).await {
            Ok(batch) => batch,
            Err(_) => queue.receive(80, 5 * SECOND).await,
        };
        assert_eq!(batch.unwrap().len(), 60);
        assert_eq!(queue.receive(20, 5 * SECOND).await.unwrap().len(), 20);
        assert!(sqs.stored().iter().all(|it| it.receive_count == 1));
    }
}

#[tokio::test]
async fn receive_once_returns_the_first_response() {
    let sqs = Consuming::standard().await;
    let (queue, memory) = (by_name(&sqs.server, "hooks"), MemoryQueue::new());
    fill(&queue, 15).await;
    for _ in 0..15 {
        memory.send(Outgoing::text("x")).await.unwrap();
    }

    for (max, expected) in [(0, None), (3, Some(3)), (500, Some(10)), (10, Some(2))] {
        for batch in [
            queue.receive_once(max, 600 * SECOND).await,
            memory.receive_once(max, 600 * SECOND).await,
        ] {
            assert_eq!(batch.ok().map(|it| it.len()), expected);
        }
    }
    assert_eq!(waits(&sqs.server), [20, 20, 20]);
}

#[tokio::test]
async fn a_memory_queue_omits_standard_attributes_that_do_not_fit() {
    let sender = Sender::new(MemoryQueue::new());
    for (bytes, fits) in [(1 << 20, true), ((1 << 20) + 1, false)] {
        let sent = sender.send(Outgoing::text("x".repeat(bytes))).await;
        assert_eq!(sent.is_ok(), fits);
    }
}

#[test]
fn a_failed_read_names_an_sns_envelope_without_quoting_it() {
    for (body, is_envelope) in [
        (r#"{"Type":"Notification","TopicArn":"canary"}"#, true),
        (r#"{"Type":"Notification"}"#, false),
        ("canary", false),
    ] {
        let received = Received::new("m", body, Lease::unlimited());
        let text = received.json::<u32>().unwrap_err().to_string();
        assert_eq!(text.contains("raw message delivery"), is_envelope);
        assert!(!text.contains("canary"));
    }
}

#[tokio::test(start_paused = true)]
async fn another_call_returns_what_an_unpolled_one_has_collected() {
    let queue = MemoryQueue::new();
    queue.send(Outgoing::text("x")).await.unwrap();
    let mut unpolled = Box::pin(queue.receive(10, SECOND));
    timeout(SECOND / 100, &mut unpolled).await.unwrap_err();
    assert!(queue.receive(10, 10 * SECOND).await.unwrap().is_empty());

    let batch = queue.receive(10, 10 * SECOND).await.unwrap();
    assert_eq!(bodies(&batch), ["x"]);
    assert_eq!(batch.messages()[0].redelivery_count(), Some(1));
    assert!(unpolled.await.unwrap().is_empty());
}

#[tokio::test]
async fn a_short_call_does_not_wait_for_the_long_poll_of_a_cancelled_one() {
    count_only_idle_time();
    let sqs = Consuming::standard().await;
    let queue = by_name(&sqs.server, "hooks");

    timeout(SECOND / 5, queue.receive(1, 20 * SECOND))
        .await
        .unwrap_err();
    let short = timeout(2 * SECOND, queue.receive(1, Duration::ZERO)).await;
    assert!(short.unwrap().unwrap().is_empty());

    fill(&queue, 1).await;
    assert_eq!(bodies(&queue.receive(1, SECOND).await.unwrap()), ["0"]);
    assert_eq!(waits(&sqs.server), [20]);
}

#[tokio::test]
async fn a_failed_settlement_names_only_its_messages() {
    let sqs = Consuming::standard().await;
    let queue = by_name(&sqs.server, "hooks");
    fill(&queue, 2).await;
    let batch = queue.receive(2, 60 * SECOND).await.unwrap();

    let id = batch.messages()[1].id().to_owned();
    sqs.server.fault(
        Operation::DeleteMessageBatch,
        failure(ErrorCode::AccessDenied),
    );
    let settled = batch.settle(|it| match it.id() == id {
        true => Settlement::Ack,
        false => Settlement::Retry,
    });

    let error = settled.await.unwrap_err();
    let text = format!("cannot settle 1 of 2 messages, which may be delivered again: {id}");
    assert_eq!((error.code(), error.text()), ("AccessDenied", &*text));
}

#[tokio::test(start_paused = true)]
async fn a_memory_queue_returns_batches_of_plain_messages_with_their_ids_and_times() {
    let queue = MemoryQueue::fifo();
    let message = Outgoing::text("x").attribute("content_type", "text/plain");
    let receipt = queue.send(message.clone()).await.unwrap();
    queue.send(message).await.unwrap();

    let batch = queue.receive(10, SECOND).await.unwrap();
    let [only] = batch.messages() else {
        panic!("{batch:?}")
    };
    assert_eq!(Some(only.id()), receipt.provider_id.as_deref());
    assert_eq!(only.attributes().len(), 1);
    assert!(only.sent_at() > Some(UNIX_EPOCH + 1_700_000_000 * SECOND));

    batch.retry_after(3 * SECOND).await.unwrap();
    assert!(queue.receive(10, SECOND).await.unwrap().is_empty());
    queue
        .receive(10, 5 * SECOND)
        .await
        .unwrap()
        .ack()
        .await
        .unwrap();
    assert!(queue.messages().is_empty());
}

#[test]
fn a_memory_queue_is_unwind_safe() {
    fn check<T: UnwindSafe + RefUnwindSafe>() {}
    check::<MemoryQueue>();
}

#[tokio::test(start_paused = true)]
async fn a_memory_queue_does_not_delay_a_dead_letter() {
    use dispatch_api::consume::SourceExt as _;

    let queue = MemoryQueue::fifo();
    queue.send(numbered(0)).await.unwrap();
    let limited = queue.clone().max_attempts(1).dead_letter("dead");
    let delivery = crate::consuming::receive_one(&limited.open().await.unwrap()).await;

    delivery.retry_after(60 * SECOND).await.unwrap();
    assert_eq!(queue.dead_letters().len(), 1);
}

#[tokio::test]
async fn calls_that_are_always_cancelled_still_open_the_queue_and_receive() {
    let sqs = Consuming::standard().await;
    let queue = by_name(&sqs.server, "hooks");
    fill(&queue, 1).await;

    let impatient = async {
        loop {
            match queue.receive(1, SECOND).now_or_never() {
                Some(batch) => break batch.unwrap(),
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let batch = timeout(HANG_TIMEOUT, impatient).await.unwrap();
    assert_eq!(bodies(&batch), ["0"]);
    assert_eq!(sqs.count(Operation::GetQueueAttributes), 1);
}
