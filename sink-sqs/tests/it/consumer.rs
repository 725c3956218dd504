//! A `Consumer` on SQS: its requests, and how it stops.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{
    AttemptLimit, Consumer, ConsumerReport, ConsumerSettings, GroupOrder, Handler, Received,
    Settlement, Source as _, Stop, Subscription, SubscriptionPlan,
};
use dispatch_api::plugin::HostServices;
use serde_json::json;
use sink_sqs::SqsQueue;
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::clock::count_only_idle_time;
use crate::consuming::{Consuming, SECOND, receive, receive_one};
use crate::test_size::sized;
use crate::wait::{HANG_TIMEOUT, until};

const RECEIVE: Operation = Operation::ReceiveMessage;

fn start(
    subscription: Arc<dyn Subscription>,
    concurrency: usize,
    handler: impl Handler,
) -> (Stop, JoinHandle<ConsumerReport>) {
    let mut settings = ConsumerSettings::default();
    settings.concurrency = concurrency.try_into().unwrap();
    let stop = Stop::new();
    let stopped = stop.clone();
    let run = async move {
        let consumer = Consumer::new(settings);
        consumer.run(subscription, handler, stopped).await
    };
    (stop, tokio::spawn(run))
}

async fn filled(messages: usize) -> Consuming {
    let queue = Consuming::standard().await;
    for number in 0..messages {
        queue.send(&number.to_string()).await;
    }
    queue
}

async fn batched(queue: &Consuming) -> Arc<dyn Subscription> {
    queue
        .open_as(|options| options.batch_settlement = Some(true))
        .await
}

/// Returns the number of messages in each delete request, smallest first.
fn deletes(queue: &Consuming) -> Vec<usize> {
    let batches = queue.server.requests_of(Operation::DeleteMessageBatch);
    let mut sizes = Vec::new();
    for batch in batches {
        sizes.push(batch.json()["Entries"].as_array().unwrap().len());
    }
    sizes.sort_unstable();
    sizes
}

#[tokio::test]
async fn a_deferred_ack_waits_only_while_another_message_could_join_it() {
    for ending in ["ack", "retry", "forget", "shutdown", "timeout"] {
        let queue = filled(3).await;
        let subscription = batched(&queue).await;
        let mut deliveries = receive(&subscription, 3).await;
        let last = deliveries.remove(0);
        // Without its timer, only the ending can send the batch.
        tokio::time::pause();
        let began = Instant::now();
        let acks = deliveries.into_iter().map(|it| it.ack_deferred());
        let acks: Vec<_> = acks.map(tokio::spawn).collect();
        tokio::time::sleep(SECOND / 2).await;
        assert_eq!(deletes(&queue), [0; 0], "{ending}");
        let keeps_clock_still = tokio::task::spawn_blocking({
            let (sender, receiver) = std::sync::mpsc::channel::<()>();
            let acks = futures_util::future::join_all(acks);
            tokio::spawn(async move {
                acks.await.into_iter().for_each(|it| it.unwrap().unwrap());
                drop(sender);
            });
            move || receiver.recv_timeout(HANG_TIMEOUT)
        });
        match ending {
            "ack" => last.ack_deferred().await.unwrap(),
            "retry" => last.retry().await.unwrap(),
            "forget" => drop(last),
            "shutdown" => subscription.begin_shutdown(),
            _ => tokio::time::advance(SECOND * 6 / 10).await,
        }
        let ended = keeps_clock_still.await.unwrap();
        assert_eq!(ended, Err(std::sync::mpsc::RecvTimeoutError::Disconnected));
        assert_eq!(began.elapsed() >= SECOND, ending == "timeout", "{ending}");
        let expected = if ending == "ack" { 3 } else { 2 };
        assert_eq!(deletes(&queue), [expected], "{ending}");
        tokio::time::resume();
    }
}

#[tokio::test]
async fn settlements_leave_at_once_until_eight_are_in_flight_and_a_full_batch_always_does() {
    let queue = filled(21).await;
    let subscription = batched(&queue).await;
    let mut deliveries = Vec::new();
    for _ in 0..3 {
        deliveries.extend(receive(&subscription, 10).await);
    }
    let (mut holds, mut acks) = (Vec::new(), Vec::new());
    for delivery in deliveries.drain(..8) {
        let hold = queue.server.hold_answer(Operation::DeleteMessageBatch);
        acks.push(tokio::spawn(delivery.ack()));
        hold.arrived().await;
        holds.push(hold);
    }
    acks.extend(deliveries.into_iter().map(|it| tokio::spawn(it.ack())));
    until("a full batch", async || queue.stored().len() == 3).await;
    holds.into_iter().for_each(|hold| hold.release());
    for ack in acks {
        ack.await.unwrap().unwrap();
    }
    assert_eq!(deletes(&queue), [1, 1, 1, 1, 1, 1, 1, 1, 3, 10]);
}

#[tokio::test]
async fn a_backlog_is_received_and_deleted_in_full_batches() {
    count_only_idle_time();
    let queue = filled(200).await;
    let handler = |_: Received| async { Settlement::Ack };
    let (stop, running) = start(batched(&queue).await, 50, handler);
    until("an empty queue", async || queue.stored().is_empty()).await;
    stop.by(Instant::now() + 30 * SECOND);
    assert_eq!(running.await.unwrap().acked, 200);
    assert_eq!(deletes(&queue), [10; 20]);
    let receives = queue.server.requests_of(RECEIVE);
    assert!(
        receives
            .iter()
            .all(|it| it.json()["MaxNumberOfMessages"] == 10)
    );
}

#[tokio::test]
async fn a_stop_with_a_short_deadline_costs_a_message_one_attempt() {
    count_only_idle_time();
    for (is_fifo, retries) in [(false, false), (false, true), (true, false), (true, true)] {
        let queue = match is_fifo {
            true => Consuming::fifo().await,
            false => Consuming::standard().await,
        };
        match is_fifo {
            true => queue.send_to_group("group", "hook").await,
            false => queue.send("hook").await,
        }
        let subscription = queue.open_as(|it| it.wait_ms = Some(20_000)).await;
        let fails = Stop::new();
        let failing = fails.clone();
        let (stop, running) = start(subscription, 8, move |_: Received| {
            let failing = failing.clone();
            async move {
                failing.requested().await;
                Settlement::Retry
            }
        });
        until("the next poll", async || queue.count(RECEIVE) == 2).await;
        stop.by(Instant::now() + Duration::from_millis(100));
        if retries {
            fails.by(Instant::now());
        }
        assert_eq!(running.await.unwrap().received, 1);
        assert_eq!(queue.only().receive_count, 1);
        assert!(matches!(queue.changes()[..], [10..=21]), "beyond the poll");
    }
}

#[tokio::test]
async fn a_graceful_stop_dead_letters_no_unhandled_message_of_a_fifo_group() {
    count_only_idle_time();
    for stop_number in 0..sized(2, 20) {
        let queue = Consuming::fifo().await;
        for body in ["a", "b", "c"] {
            queue.send_to_group("group", body).await;
        }
        drop(queue.open_with_redrive(1).await);
        // The open poll returns the group's next message before the delete is confirmed.
        let delay = Duration::from_millis(5 * stop_number);
        let slow = Fault::delay_after_storing(delay).always();
        queue.server.fault(Operation::DeleteMessage, slow);

        let subscription = queue.open_as(|it| it.wait_ms = Some(20_000)).await;
        let finish = Stop::new();
        let finishing = finish.clone();
        let (stop, running) = start(subscription, 8, move |_: Received| {
            let finishing = finishing.clone();
            async move {
                finishing.requested().await;
                Settlement::Ack
            }
        });
        until("the next polls", async || queue.count(RECEIVE) >= 2).await;
        stop.by(Instant::now() + 60 * SECOND);
        finish.by(Instant::now());
        let first = running.await.unwrap();

        let mut settings = ConsumerSettings::default();
        settings.until_empty = true;
        let handler = |_: Received| async { Settlement::Ack };
        let consumer = Consumer::new(settings);
        let second = consumer.run(queue.open().await, handler, Stop::new()).await;

        assert_eq!(first.acked + second.acked, 3, "stop {stop_number}");
        assert!(queue.server.messages("dead.fifo").unwrap().is_empty());
    }
}

#[tokio::test]
async fn without_an_open_poll_a_stop_releases_a_message_at_once() {
    let queue = filled(1).await;
    let subscription = queue.open_as(|it| it.wait_ms = Some(20_000)).await;
    let started = Stop::new();
    let starting = started.clone();
    let (stop, running) = start(subscription, 1, move |_: Received| {
        starting.by(Instant::now());
        std::future::pending()
    });
    started.requested().await;
    stop.by(Instant::now());
    assert_eq!(running.await.unwrap().abandoned, 1);
    assert_eq!(queue.changes(), [0]);
}

#[tokio::test]
async fn until_empty_polls_for_two_seconds_at_most() {
    let queue = filled(30).await;
    let subscription = queue.open_as(|it| it.wait_ms = Some(20_000)).await;
    let mut settings = ConsumerSettings::default();
    settings.until_empty = true;
    let handler = |_: Received| async { Settlement::Ack };
    let consumer = Consumer::new(settings);
    let report = consumer.run(subscription, handler, Stop::new()).await;
    assert_eq!(report.acked, 30);
    let receives = queue.server.requests_of(RECEIVE);
    assert!(receives.iter().all(|it| it.json()["WaitTimeSeconds"] == 2));
}

#[tokio::test]
async fn an_open_that_is_throttled_or_cut_off_is_retried() {
    let queue = filled(1).await;
    let throttled = Fault::answer(Answer::error(ErrorCode::RequestThrottled));
    for fault in [throttled, Fault::truncated()] {
        queue.server.fault(Operation::GetQueueAttributes, fault);
        let source = SqsQueue::new(queue.queue(), &HostServices::new()).unwrap();
        let error = source.open(&SubscriptionPlan::new()).await.unwrap_err();
        assert!(source.is_unavailable(&error), "{error}");
    }
}

#[tokio::test]
async fn the_id_of_a_receive_without_a_response_outlasts_later_failures() {
    let queue = Consuming::fifo().await;
    queue.send_to_group("group", "hook").await;
    let subscription = queue.open().await;
    let throttled = Fault::answer(Answer::error(ErrorCode::RequestThrottled));
    for fault in [Fault::reset().after_storing(), throttled] {
        queue.server.fault(RECEIVE, fault);
        let max = 10.try_into().unwrap();
        subscription.receive(max).await.unwrap_err();
    }
    assert_eq!(receive(&subscription, 10).await.len(), 1);
    assert_eq!(queue.only().receive_count, 1);
}

#[tokio::test]
async fn a_message_that_sqs_cannot_dead_letter_is_not_made_visible_again() {
    let queue = filled(1).await;
    let subscription = queue.open_with_redrive(1).await;
    let dead = json!({"QueueUrl": queue.url.replace("hooks", "dead")});
    queue
        .server
        .call(Operation::DeleteQueue, dead)
        .await
        .unwrap();
    receive_one(&subscription).await.retry().await.unwrap();
    let error = receive_one(&subscription).await.retry().await.unwrap_err();
    assert_eq!(error.code(), "DeadLetterMissing");
    assert!(!queue.is_visible());
}

async fn with_fifo_batches(queue: &Consuming) -> Arc<dyn Subscription> {
    let mut options = json!(queue.queue());
    options["fifo_batches"] = true.into();
    let source = SqsQueue::from_options(&options, &HostServices::new()).unwrap();
    source.open(&SubscriptionPlan::new()).await.unwrap()
}

#[tokio::test]
async fn fifo_batches_need_a_fifo_queue_whose_policy_is_readable() {
    let standard = with_fifo_batches(&filled(0).await).await.properties();
    assert_eq!(standard.order, GroupOrder::Unordered);

    let queue = Consuming::fifo().await;
    drop(queue.open_with_redrive(5).await);
    let properties = with_fifo_batches(&queue).await.properties();
    assert_eq!(properties.order, GroupOrder::LockedInBatches);
    assert_eq!(properties.max_receive, NonZeroUsize::new(10));
    assert_eq!(properties.attempt_limit, AttemptLimit::Max(5));

    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied));
    queue.server.fault(Operation::GetQueueAttributes, denied);
    let properties = with_fifo_batches(&queue).await.properties();
    assert_eq!(properties.order, GroupOrder::Locked);
    assert_eq!(properties.max_receive, NonZeroUsize::new(1));
    assert_eq!(properties.attempt_limit, AttemptLimit::Unknown);
}

#[tokio::test]
async fn an_exhausted_group_spends_the_attempts_of_its_old_messages_without_delays() {
    let queue = Consuming::fifo().await;
    for number in 0..10 {
        queue.send_to_group("broken", &number.to_string()).await;
    }
    let subscription = queue.open_with_redrive(2).await;
    assert_eq!(
        subscription.properties().retention,
        Some(4 * 86_400 * SECOND)
    );

    let has_failed = Stop::new();
    let failing = has_failed.clone();
    let (_stop, _running) = start(subscription, 8, move |received: Received| {
        let settlement = match received.group() {
            Some("broken") => ConsumerSettings::default().retry_later(&received),
            _ => Settlement::Ack,
        };
        if received.is_last_attempt() {
            failing.by(Instant::now());
        }
        std::future::ready(settlement)
    });
    has_failed.requested().await;
    queue.send_to_group("healthy", "good").await;
    until("the dead letters", async || queue.stored().is_empty()).await;

    let changes = queue.server.requests_of(Operation::ChangeMessageVisibility);
    let delays = Vec::from_iter(changes.iter().map(|it| it.json()["VisibilityTimeout"] != 0));
    assert_eq!(delays.len(), 20);
    assert!(delays[0] && delays.ends_with(&[false; 4]), "{delays:?}");
}

#[tokio::test]
async fn a_dropped_consumer_deletes_what_it_has_handled_in_one_request() {
    count_only_idle_time();
    let queue = Consuming::fifo().await;
    for number in 0..10 {
        queue.send_to_group("group", &number.to_string()).await;
    }
    let last_started = Stop::new();
    let starting = last_started.clone();
    let (_stop, running) = start(
        with_fifo_batches(&queue).await,
        1,
        move |received: Received| {
            let starting = starting.clone();
            async move {
                if received.body() == "9" {
                    starting.by(Instant::now());
                    std::future::pending::<()>().await;
                }
                Settlement::Ack
            }
        },
    );

    last_started.requested().await;
    running.abort();
    until("the deletes", async || queue.stored().len() == 1).await;
    assert_eq!(deletes(&queue), [9]);
}
