//! Consumes under random faults. Each message must be handled at least once, the queue must end up
//! empty, and the dead-letter queue must contain exactly the poison messages.
//!
//! `SOAK_MESSAGES` sets the number of messages (default 1,000).

use sink_sqs::{QueueOptions, SqsQueue};
use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{Consumer, ConsumerSettings, Received, Settlement, Stop};
use serde_json::json;
use sink_testkit::sqs::{Answer, EntryFault, ErrorCode, Fault, Operation, wrong_body_digest};
use tokio::time::{Instant, sleep, timeout};

use crate::consuming::{Consuming, SECOND};
use crate::test_size::sized;

/// One message in `POISON` fails every time it is handled.
const POISON: usize = 500;

/// Injected faults also use up attempts, so the limit is far above the number that they can cost.
const MAX_ATTEMPTS: u32 = 60;

fn operation(random: &mut fastrand::Rng) -> Operation {
    let operations = [
        Operation::ReceiveMessage,
        Operation::ReceiveMessage,
        Operation::DeleteMessage,
        Operation::DeleteMessageBatch,
        Operation::ChangeMessageVisibility,
        Operation::ChangeMessageVisibilityBatch,
    ];
    operations[random.usize(..operations.len())]
}

fn fault(operation: Operation, random: &mut fastrand::Rng) -> Fault {
    let is_batch = matches!(
        operation,
        Operation::DeleteMessageBatch | Operation::ChangeMessageVisibilityBatch
    );
    let codes = [
        ErrorCode::InternalFailure,
        ErrorCode::RequestThrottled,
        ErrorCode::AccessDenied,
        ErrorCode::QueueDoesNotExist,
    ];
    let entry = random.usize(..3);
    let at_entry = move |fault: EntryFault| {
        Fault::entries(move |index, _| (index == entry).then(|| fault.clone()))
    };
    match random.u32(..8) {
        0 => Fault::reset(),
        1 => Fault::reset().after_storing(),
        2 => Fault::truncated(),
        3 => Fault::delay_after_storing(Duration::from_millis(random.u64(..300))),
        4 if operation == Operation::ReceiveMessage && random.bool() => {
            Fault::results(wrong_body_digest)
        }
        4 if operation == Operation::ReceiveMessage => Fault::results(|message| {
            message.remove("Attributes");
        }),
        5 if is_batch => at_entry(EntryFault::failed("InternalError", false)),
        6 if is_batch => at_entry(EntryFault::MissingAfterStoring),
        _ => Fault::answer(Answer::error(codes[random.usize(..codes.len())])),
    }
}

/// Consumes until only dead-lettered messages remain.
async fn soak(queue: Consuming, messages: usize, gathers: bool, seed: u64) {
    let dead = queue.dead_letter_name();
    let warm = queue.open_with_redrive(MAX_ATTEMPTS).await;
    drop(warm);
    for number in 0..messages {
        let request = json!({"MessageBody": number.to_string()});
        match dead.ends_with(".fifo") {
            true => {
                queue
                    .send_to_group(&format!("g{}", number % 97), &number.to_string())
                    .await;
            }
            false => queue.send_as(request).await,
        }
    }
    let registration = {
        use dispatch_api::consume::SourceExt as _;
        let services = dispatch_api::plugin::HostServices::new();
        let options = QueueOptions {
            wait_ms: Some(1_000),
            visibility_ms: Some(2_000),
            batch_settlement: Some(gathers),
            ..queue.queue()
        };
        SqsQueue::new(options, &services)
            .unwrap()
            .max_attempts(MAX_ATTEMPTS)
            .dead_letter(dead)
    };
    let subscription = registration.open().await.unwrap();
    let handled = Arc::new(Mutex::new(HashMap::<usize, u32>::new()));
    let handler = {
        let handled = Arc::clone(&handled);
        let random = Mutex::new(fastrand::Rng::with_seed(seed));
        move |received: Received| {
            let number: usize = std::str::from_utf8(received.body())
                .unwrap()
                .parse()
                .unwrap();
            *handled.lock().unwrap().entry(number).or_default() += 1;
            let draw = random.lock().unwrap().u32(..1_000);
            async move {
                if number.is_multiple_of(POISON) {
                    return Settlement::Retry;
                }
                match draw {
                    0 => sleep(3 * SECOND).await,
                    1..30 => return Settlement::Retry,
                    30..50 => return Settlement::RetryAfter(SECOND),
                    // This panic prints no backtrace, which would take longer than the test.
                    50..60 => std::panic::resume_unwind(Box::new(())),
                    _ => {}
                }
                Settlement::Ack
            }
        }
    };
    let mut settings = ConsumerSettings::default();
    settings.concurrency = NonZeroUsize::new(50).unwrap();
    settings.pause = Duration::from_millis(2);
    settings.max_pause = Duration::from_millis(50);
    let stop = Stop::new();
    let consumer = Consumer::new(settings);
    let run = consumer.run(subscription, handler, stop.clone());
    let disturb = async {
        let mut random = fastrand::Rng::with_seed(seed);
        while !queue.stored().is_empty() {
            // Listing the stored messages is slow, so inject several faults between checks.
            for _ in 0..25 {
                let operation = operation(&mut random);
                if queue.server.pending_faults() < 20 {
                    queue.server.fault(operation, fault(operation, &mut random));
                }
                sleep(Duration::from_millis(20)).await;
            }
        }
        queue.server.clear_faults();
        stop.by(Instant::now() + 10 * SECOND);
    };
    let limit =
        Duration::from_secs(200) + Duration::from_millis(10) * u32::try_from(messages).unwrap();
    let (report, ()) = timeout(limit, async { tokio::join!(run, disturb) })
        .await
        .unwrap();
    assert!(
        report.failed_receives > 0 && report.unsettled > 0,
        "{report:?}"
    );
    let handled = handled.lock().unwrap();
    let missing = (0..messages).filter(|number| !handled.contains_key(number));
    assert_eq!(missing.count(), 0, "each was handled at least once");
    let mut spent: Vec<usize> = queue
        .server
        .messages(dead)
        .unwrap()
        .iter()
        .map(|message| message.body.parse().unwrap())
        .collect();
    spent.sort_unstable();
    let poison: Vec<usize> = (0..messages).step_by(POISON).collect();
    assert_eq!(spent, poison, "{report:?}");
}

fn messages() -> usize {
    let set = std::env::var("SOAK_MESSAGES").ok();
    set.and_then(|text| text.parse().ok())
        .unwrap_or(sized(300, 1_000))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_under_random_faults_ends_empty_with_the_poison_in_its_dead_letter_queue() {
    soak(Consuming::standard().await, messages(), false, 7).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batched_settlements_survive_random_faults() {
    soak(Consuming::standard().await, messages(), true, 11).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fifo_queue_survives_random_faults() {
    soak(Consuming::fifo().await, messages() / 3, true, 13).await;
}
