//! Sends under random server faults, retrying as a host would. No message may be lost, and a FIFO
//! queue must store each exactly once. `SINK_SQS_SOAK_MESSAGES` sets the number of messages per
//! queue (default 3,000).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::message::{EnvelopeId, Message};
use dispatch_api::plugin::HostServices;
use dispatch_api::retry::RetryPolicy;
use dispatch_api::{DeliveryContext, Envelope, ErrorClass, SinkError, deliver_contained};
use sink_sqs::{SinkOptions, SqsSink};
use sink_testkit::sqs::{
    Answer, EntryFault, ErrorCode, Fault, Operation, SqsServer, wrong_attributes_digest,
    wrong_body_digest,
};
use tokio::task::JoinSet;

use crate::bench::{FIFO_QUEUE, QUEUE, config, sink_of};
use crate::clock::count_only_idle_time;

/// Returns the number of messages per queue.
fn messages() -> u64 {
    std::env::var("SINK_SQS_SOAK_MESSAGES").map_or(3_000, |text| text.parse().unwrap())
}

const GROUPS: u64 = 20;

/// Far above the server's response time when no delay is injected.
const TIMEOUT: Duration = Duration::from_millis(250);

/// A delivered message, with the number of attempts that it took.
struct Told {
    number: u64,
    attempts: u32,
}

/// Failed attempts, counted by error class and code.
type Failures = BTreeMap<(&'static str, String), u64>;

struct Soak {
    sink: SqsSink,
    services: HostServices,
    failures: Mutex<Failures>,
}

impl Soak {
    /// Delivers with short backoffs. A rejection by a full batcher does not count as an attempt.
    async fn deliver(&self, envelope: Envelope, number: u64) -> Result<Told, SinkError> {
        let mut policy = RetryPolicy::default();
        policy.base = Duration::from_millis(1);
        policy.max = Duration::from_millis(20);
        policy.max_attempts = NonZeroU32::new(84);
        let mut attempt = NonZeroU32::MIN;
        loop {
            let ctx = DeliveryContext::attempt(attempt);
            let Err(error) = deliver_contained(&self.sink, &envelope, &ctx).await else {
                let attempts = attempt.get();
                return Ok(Told { number, attempts });
            };
            let failure = (error.class().as_str(), error.code().to_owned());
            *self.failures.lock().unwrap().entry(failure).or_default() += 1;
            let pause = match error.class() {
                ErrorClass::RetryAfter(pause) if error.code() == "BatchQueueFull" => pause,
                class => {
                    let draw = self.services.draw();
                    let Some(pause) = policy.pause(attempt, Duration::ZERO, class, draw) else {
                        return Err(error);
                    };
                    attempt = attempt.saturating_add(1);
                    pause
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}

/// A fault generator, with the error classes and codes that its faults should cause.
type Kind = (
    fn(&mut fastrand::Rng) -> Fault,
    &'static [(&'static str, &'static str)],
);

const RESET: (&str, &str) = ("transient", "ConnectionLost");
const FAILED: (&str, &str) = ("transient", "InternalFailure");
const THROTTLED: (&str, &str) = ("retry_after", "RequestThrottled");
const MISSING: (&str, &str) = ("transient", "BatchEntryMissing");
const CONTRADICTED: (&str, &str) = ("transient", "BatchEntryContradicted");
const MISMATCH: (&str, &str) = ("transient", "Md5Mismatch");

/// The faults that a host must tolerate. All are retryable.
const KINDS: [Kind; 16] = [
    (|_| Fault::reset(), &[RESET]),
    (|_| Fault::reset().after_storing(), &[RESET]),
    (|_| Fault::truncated(), &[RESET]),
    (
        |_| Fault::answer(Answer::error(ErrorCode::RequestThrottled)),
        &[THROTTLED],
    ),
    (
        |_| Fault::answer(Answer::html(http::StatusCode::BAD_GATEWAY)),
        &[("transient", "HttpStatus")],
    ),
    (
        |_| Fault::answer(Answer::new(http::StatusCode::SERVICE_UNAVAILABLE)),
        &[("retry_after", "HttpStatus")],
    ),
    (|rng| Fault::delay_before_storing(short(rng)), &[]),
    (|rng| Fault::delay_after_storing(short(rng)), &[]),
    (
        |_| Fault::delay_before_storing(2 * TIMEOUT),
        &[("transient", "Timeout")],
    ),
    (
        |_| Fault::delay_after_storing(2 * TIMEOUT),
        &[("transient", "Timeout")],
    ),
    (
        |rng| {
            let throttled = EntryFault::failed("RequestThrottled", true);
            two_entries(rng, EntryFault::failed("InternalError", false), throttled)
        },
        &[FAILED, THROTTLED],
    ),
    (
        |rng| two_entries(rng, EntryFault::Missing, EntryFault::MissingAfterStoring),
        &[MISSING],
    ),
    (
        |rng| two_entries(rng, EntryFault::Repeated, EntryFault::InBothLists),
        &[CONTRADICTED],
    ),
    (
        |rng| {
            let changed = EntryFault::Changed;
            two_entries(
                rng,
                changed(wrong_body_digest),
                changed(wrong_attributes_digest),
            )
        },
        &[MISMATCH],
    ),
    (|_| Fault::foreign_entry("77"), &[]),
    (|_| Fault::close_after_answer(), &[]),
];

fn short(rng: &mut fastrand::Rng) -> Duration {
    Duration::from_millis(rng.u64(1..20))
}

/// Injects the two faults into randomly chosen entries of a batch.
fn two_entries(rng: &mut fastrand::Rng, first: EntryFault, second: EntryFault) -> Fault {
    let (at_first, at_second) = (rng.usize(..10), rng.usize(..10));
    Fault::entries(move |index, _| {
        let first = (index == at_first).then(|| first.clone());
        first.or_else(|| (index == at_second).then(|| second.clone()))
    })
}

fn envelope(number: u64) -> Envelope {
    let id = EnvelopeId::v7(number, &[7; 10]);
    let group = number % GROUPS;
    Envelope::new(id, format!("source-{group}"), 5, number.to_string())
        .with_tenant(format!("tenant-{}", group % 4))
}

async fn soak(queue: &'static str, seed: u64) -> (SqsServer, Vec<Told>, Failures) {
    count_only_idle_time();
    let server = SqsServer::start().await.unwrap();
    let fifo = queue.ends_with(".fifo").then_some(("FifoQueue", "true"));
    let queue_url = server.create_queue(queue, fifo).await.unwrap();
    let services = HostServices::new().with_seed(seed);
    let timeout = u64::try_from(TIMEOUT.as_millis()).unwrap();
    let options = SinkOptions {
        batch_linger_ms: Some(2),
        timeout_ms: Some(timeout),
        ..config(&queue_url)
    };
    let soak = Arc::new(Soak {
        sink: sink_of(options, &services),
        services,
        failures: Mutex::default(),
    });
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut deliveries = JoinSet::new();
    let mut told = Vec::new();
    for number in 0..messages() {
        if number.is_multiple_of(23) {
            let (fault, _) = KINDS[rng.usize(..KINDS.len())];
            server.fault(Operation::SendMessageBatch, fault(&mut rng));
        }
        let soak = Arc::clone(&soak);
        deliveries.spawn(async move { soak.deliver(envelope(number), number).await });
        // Yield to preserve the order: a delivery is enqueued on its first poll.
        tokio::task::yield_now().await;
        while deliveries.len() >= 2_000 {
            told.push(deliveries.join_next().await.unwrap().unwrap().unwrap());
        }
    }
    while let Some(ended) = deliveries.join_next().await {
        told.push(ended.unwrap().unwrap());
    }
    let failures = std::mem::take(&mut *soak.failures.lock().unwrap());
    let at_once = told.iter().filter(|told| told.attempts == 1).count();
    println!("{queue}: {at_once} of {} needed no retry", told.len());
    println!("{queue}: deliveries that failed: {failures:?}");
    (server, told, failures)
}

/// Returns the numbers of the stored messages by source, in queue order.
fn stored(server: &SqsServer, queue: &str) -> HashMap<String, Vec<u64>> {
    let mut stored: HashMap<String, Vec<u64>> = HashMap::new();
    for message in server.messages(queue).unwrap() {
        let message = Message::decode(message.body.as_bytes()).unwrap();
        let dispatch_api::message::Content::Inline(body) = &message.content else {
            panic!("every body is small");
        };
        let number = std::str::from_utf8(body).unwrap().parse().unwrap();
        stored
            .entry(message.source_id.to_string())
            .or_default()
            .push(number);
    }
    stored
}

fn assert_faults_were_met(failures: &Failures) {
    let told = KINDS.iter().flat_map(|(_, told)| told.iter());
    for (class, code) in told {
        let failure = (*class, (*code).to_owned());
        assert!(failures.contains_key(&failure), "{failure:?} never came");
    }
}

#[tokio::test]
async fn a_standard_queue_ends_with_every_message() {
    let (server, told, failures) = soak(QUEUE, 1).await;
    assert_eq!(told.len() as u64, messages());
    assert_faults_were_met(&failures);
    let stored: HashSet<u64> = stored(&server, QUEUE).into_values().flatten().collect();
    assert_eq!(stored, (0..messages()).collect());
}

#[tokio::test]
async fn a_fifo_queue_ends_with_every_message_once_and_what_needed_no_retry_in_order() {
    let (server, told, failures) = soak(FIFO_QUEUE, 2).await;
    assert_eq!(told.len() as u64, messages());
    assert_faults_were_met(&failures);
    let stored = stored(&server, FIFO_QUEUE);
    let mut all: Vec<u64> = stored.values().flatten().copied().collect();
    all.sort_unstable();
    assert_eq!(all, (0..messages()).collect::<Vec<_>>());

    let at_once: HashSet<u64> = told
        .iter()
        .filter(|told| told.attempts == 1)
        .map(|told| told.number)
        .collect();
    assert!(at_once.len() as u64 > messages() / 2, "most need no retry");
    for (source, numbers) in stored {
        let kept: Vec<u64> = numbers
            .into_iter()
            .filter(|n| at_once.contains(n))
            .collect();
        assert!(kept.is_sorted(), "the order of {source}");
    }
}
