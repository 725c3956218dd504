//! Runs a `Consumer` on a queue of its own, and compares the queue with what the handler saw.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{
    Consumer, ConsumerSettings, Received, Settlement, SourceExt as _, Stop,
};
use dispatch_api::plugin::HostServices;
use dispatch_api::routes::RateLimit;
use serde_json::json;
use sink_sqs::{QueueOptions, SqsQueue};
use sink_testkit::sqs::{Operation, SqsServer};
use tokio::time::{Instant, sleep};

use super::count;
use super::runtimes::TICK;
use super::steps::Run;

const GROUPS: usize = 7;

#[derive(Default)]
struct Seen {
    /// The number of handlers that have started, by message.
    starts: BTreeMap<usize, u32>,
    acked: BTreeSet<usize>,
    running: BTreeSet<usize>,
    /// A panic would only retry the message.
    faults: Vec<String>,
}

impl Seen {
    fn start(&mut self, run: Run, is_fifo: bool, number: usize, received: &Received) -> u32 {
        let starts = self.starts.entry(number).or_default();
        *starts += 1;
        let starts = *starts;
        let mut earlier = (number % GROUPS..number).step_by(GROUPS);
        for (is_fault, fault) in [
            (
                received.redelivery_count() != Some(starts),
                "lost an attempt",
            ),
            (self.acked.contains(&number), "was handled after its ack"),
            (!self.running.insert(number), "is handled twice at once"),
            (self.running.len() > run.concurrency, "has no free handler"),
            (
                is_fifo && earlier.any(|it| !self.acked.contains(&it)),
                "is out of order",
            ),
        ] {
            self.faults
                .extend(is_fault.then(|| format!("{number} {fault}")));
        }
        starts
    }
}

/// `url` is a new queue.
pub(super) async fn run(server: &SqsServer, url: &str, dead_letter_url: &str, run: Run) {
    let is_fifo = url.ends_with(".fifo");
    for number in 0..run.messages {
        let mut request = json!({"QueueUrl": url, "MessageBody": number.to_string()});
        if is_fifo {
            request["MessageGroupId"] = (number % GROUPS).to_string().into();
            request["MessageDeduplicationId"] = number.to_string().into();
        }
        server.call(Operation::SendMessage, request).await.unwrap();
    }
    let options = QueueOptions {
        access_key_id: Some("test".to_owned()),
        secret_access_key: Some("test".to_owned()),
        wait_ms: Some(1_000),
        visibility_ms: Some(600_000),
        timeout_ms: Some(20_000),
        batch_settlement: Some(run.batches),
        ..QueueOptions::new(url, "us-east-1")
    };
    let queue = SqsQueue::new(options, &HostServices::new()).unwrap();
    let registration = queue.max_attempts(100).dead_letter(dead_letter_url);
    let subscription = registration.open().await.unwrap();

    let mut settings = ConsumerSettings::default();
    settings.concurrency = run.concurrency.try_into().unwrap();
    settings.until_empty = run.stop_at.is_none();
    settings.breaker_limit = Duration::from_millis(run.breaker_limit_ms);
    settings.rate_limit = NonZeroU32::new(run.burst).and_then(|it| RateLimit::new(500.0, it));
    let (seen, stop) = (Arc::new(Mutex::new(Seen::default())), Stop::new());
    let shared = (Arc::clone(&seen), stop.clone());
    let handler = move |received: Received| {
        let (seen, stop) = shared.clone();
        async move {
            let number = str::from_utf8(received.body()).unwrap().parse().unwrap();
            let attempt = seen.lock().unwrap().start(run, is_fifo, number, &received);
            if run.stop_at == Some(number) {
                stop.by(Instant::now() + 10 * TICK);
                std::future::pending::<()>().await;
            }
            sleep(TICK * (number % 3) as u32).await;
            let mut seen = seen.lock().unwrap();
            seen.running.remove(&number);
            if attempt == 1 && number % 10 < run.failing_tenths {
                return Settlement::Retry;
            }
            seen.acked.insert(number);
            Settlement::Ack
        }
    };
    let report = Consumer::new(settings)
        .run(subscription, handler, stop)
        .await;

    let seen = seen.lock().unwrap();
    assert_eq!(seen.faults, [""; 0]);
    assert!(report.is_complete(), "{report:?}");
    assert_eq!(report.acked, seen.acked.len() as u64);
    let left = server.messages(url).unwrap().into_iter();
    let left = left.map(|it| (it.body.parse().unwrap(), it.receive_count));
    let left: BTreeMap<usize, u32> = left.collect();
    let unacked = (0..run.messages).filter(|it| !seen.acked.contains(it));
    assert!(left.keys().copied().eq(unacked), "{left:?} are left");
    assert!(run.stop_at.is_some() || left.is_empty());
    for (number, attempts) in left {
        // A receive that was open at the deadline may have returned a message that was not running.
        let unhandled = u32::from(!seen.running.contains(&number));
        let limit = seen.starts.get(&number).unwrap_or(&0) + unhandled;
        assert!(attempts <= limit, "{number} lost an attempt to the stop");
    }
    count(match run.stop_at {
        Some(_) => "checked: stopped consumer",
        None => "checked: consumer until empty",
    });
}
