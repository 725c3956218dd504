//! What surrounds both programs: the queue, the application's handler and the record of successes.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use sink_sqs::Settlement;
use sink_testkit::sqs::{Operation, RecordLimit, SqsServer};
use tokio::time::{Instant, sleep, sleep_until};

use super::network::Network;
use super::outcome::Outcome;
use super::situation::{Api, Consumers, Failure, Role, Situation, seconds};

/// The `wait` of a loop around `receive`.
pub(super) const BATCH_WAIT: Duration = seconds(5);

pub(super) struct World {
    pub(super) row: Situation,
    pub(super) endpoint: String,
    pub(super) name: String,
    pub(super) queue_url: String,
    dead_letter_queue: String,
    server: SqsServer,
    network: Arc<Network>,
    start: Instant,
    has_failed_call: AtomicBool,
    successes: Mutex<Successes>,
}

#[derive(Default)]
struct Successes {
    order: Vec<u32>,
    /// The time from each message's arrival to its first success.
    waits: HashMap<u32, Duration>,
}

impl World {
    pub(super) async fn new(row: Situation, seed: u64) -> Self {
        // The relay changes requests, and the loop does not sign its own.
        let server = SqsServer::builder().verify_signatures(false);
        let mut server = server.record_limit(RecordLimit::new(0, 0));
        if row.is_realistic {
            server = server.realistic(seed);
        }
        let server = server.start().await.unwrap();

        let fifo = row.fifo_groups.map(|_| ("FifoQueue", "true"));
        let suffix = if fifo.is_some() { ".fifo" } else { "" };
        let dead_letter_queue = format!("dead{suffix}");
        server.create_queue(&dead_letter_queue, fifo).await.unwrap();

        let policy = row.max_attempts.map(|attempts| {
            let target = server.queue_arn(&dead_letter_queue);
            json!({ "deadLetterTargetArn": target, "maxReceiveCount": attempts }).to_string()
        });
        let redrive = policy.as_deref().map(|policy| ("RedrivePolicy", policy));
        let visibility = row.visibility.as_secs().to_string();
        let mut attributes = vec![("VisibilityTimeout", &*visibility)];
        attributes.extend(fifo.into_iter().chain(redrive));
        if fifo.is_some() && row.is_high_throughput {
            attributes.push(("DeduplicationScope", "messageGroup"));
            attributes.push(("FifoThroughputLimit", "perMessageGroupId"));
        }

        let name = format!("orders{suffix}");
        let network = Arc::new(Network::new(&server, row));
        Self {
            row,
            endpoint: Arc::clone(&network).listen(),
            queue_url: server.create_queue(&name, attributes).await.unwrap(),
            name,
            network,
            has_failed_call: AtomicBool::new(false),
            dead_letter_queue,
            server,
            start: Instant::now(),
            successes: Mutex::default(),
        }
    }

    pub(super) fn has_arrived(&self, number: u32) -> bool {
        self.row.arrival_of(number) <= self.start.elapsed()
    }

    pub(super) async fn arrival(&self, number: u32) {
        // Even an elapsed timer can yield, which would reorder the callers.
        if !self.has_arrived(number) {
            sleep_until(self.start + self.row.arrival_of(number)).await;
        }
    }

    /// Returns the message's number, followed by spaces.
    pub(super) fn body(&self, number: u32) -> String {
        let digits = number.to_string();
        let padding = (self.row.body_bytes as usize).saturating_sub(digits.len());
        digits + &" ".repeat(padding)
    }

    /// Returns a message as an entry of `SendMessageBatch`.
    pub(super) fn entry(&self, number: u32) -> Value {
        let mut entry = json!({ "Id": number.to_string(), "MessageBody": self.body(number) });
        if let Some(group) = self.row.group_of(number) {
            entry["MessageGroupId"] = group.to_string().into();
            entry["MessageDeduplicationId"] = number.to_string().into();
        }
        entry
    }

    /// Stores each message when it arrives, without a request that would be counted.
    pub(super) async fn fill_queue(&self) {
        for number in 0..self.row.messages {
            self.arrival(number).await;

            let request = json!({ "QueueUrl": self.queue_url, "Entries": [self.entry(number)] });
            let stored = self.server.call(Operation::SendMessageBatch, request);
            stored.await.unwrap();
        }
    }

    pub(super) fn record_success(&self, number: u32) {
        let wait = self.start.elapsed() - self.row.arrival_of(number);

        let mut successes = self.successes.lock().unwrap();
        successes.order.push(number);
        successes.waits.entry(number).or_insert(wait);
    }

    pub(super) async fn back_off_after_failed_call(&self) {
        self.has_failed_call.store(true, Ordering::Relaxed);
        sleep(seconds(1)).await;
    }

    /// Whether every message has been deleted or dead-lettered.
    pub(super) fn is_consumed(&self) -> bool {
        // Listing a long queue is slow, so the cheaper condition comes first.
        self.unfinished().is_empty() && self.numbers_in(&self.queue_url).is_empty()
    }

    pub(super) fn outcome(&self) -> Outcome {
        let (unfinished, duration) = (self.unfinished(), self.start.elapsed());
        let (successes, traffic) = (self.successes.lock().unwrap(), self.network.traffic());

        let mut waits = Vec::from_iter(successes.waits.values().copied());
        let arrivals = unfinished.iter().map(|&number| self.row.arrival_of(number));
        waits.extend(arrivals.map(|at| duration.saturating_sub(at)));
        waits.sort_unstable();
        let percentile = |rank: usize| {
            waits
                .get(waits.len() * rank / 100)
                .copied()
                .unwrap_or_default()
        };

        let stored = HashSet::<u32>::from_iter(self.numbers_in(&self.queue_url));
        let is_missing = |number: &&u32| !stored.contains(number);
        let mut outcome = Outcome {
            mean_wait: waits.iter().sum::<Duration>() / waits.len().max(1) as u32,
            median_wait: percentile(50),
            p99_wait: percentile(99),
            longest_wait: waits.last().copied().unwrap_or_default(),
            duration,
            requests: traffic.requests,
            unsuccessful_deliveries: traffic.deliveries.saturating_sub(successes.order.len()),
            dead_letters: self.numbers_in(&self.dead_letter_queue).len(),
            unfinished: unfinished.len(),
            lost: match self.row.role {
                Role::Send { .. } => successes.order.iter().filter(is_missing).count(),
                Role::Consume(_) => unfinished.iter().filter(is_missing).count(),
            },
            has_failed_call: self.has_failed_call.load(Ordering::Relaxed),
            ..Outcome::default()
        };

        let order = match self.row.role {
            Role::Send { .. } => self.numbers_in(&self.queue_url),
            Role::Consume(_) => successes.order.clone(),
        };
        let mut seen = HashSet::new();
        let mut latest_by_group = HashMap::new();
        for number in order {
            if !seen.insert(number) {
                outcome.duplicates += 1;
            } else if let Some(group) = self.row.group_of(number) {
                let latest = latest_by_group.entry(group).or_insert(number);
                outcome.inversions += usize::from(number < *latest);
                *latest = number.max(*latest);
            }
        }
        outcome
    }

    fn unfinished(&self) -> Vec<u32> {
        let mut is_finished = vec![false; self.row.messages as usize];
        let dead = self.numbers_in(&self.dead_letter_queue);
        for &number in self.successes.lock().unwrap().order.iter().chain(&dead) {
            is_finished[number as usize] = true;
        }
        Vec::from_iter((0..self.row.messages).filter(|&number| !is_finished[number as usize]))
    }

    fn numbers_in(&self, queue: &str) -> Vec<u32> {
        let messages = self.server.messages(queue).unwrap().into_iter();
        messages
            .map(|message| number_of(message.body.as_bytes()))
            .collect()
    }
}

pub(super) fn number_of(body: &[u8]) -> u32 {
    let digits = body.split(|byte| *byte == b' ').next().unwrap();
    str::from_utf8(digits).unwrap().parse().unwrap()
}

/// One delivery of a message.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) number: u32,
    /// The times that the message has been received.
    pub(super) count: u32,
}

/// The application in which one consumer runs.
#[derive(Clone)]
pub(super) struct Worker {
    pub(super) world: Arc<World>,
    pub(super) settings: Consumers,
    pub(super) index: u32,
}

impl Worker {
    pub(super) async fn handle(&self, attempt: Attempt) -> Result<(), &'static str> {
        let number = attempt.number;
        let percent = fastrand::Rng::with_seed(number.into()).u32(50..=150);
        sleep(self.settings.handler_time * percent / 100).await;

        let fails = self.settings.failure.is_some_and(|failure| match failure {
            Failure::BadMessages { first, count } => {
                let is_repaired = self.world.row.max_attempts.is_none() && attempt.count > 3;
                (first..first + count).contains(&number) && !is_repaired
            }
            Failure::FirstAttempts { one_in } => {
                attempt.count == 1 && (number + 1).is_multiple_of(one_in)
            }
            Failure::FirstConsumer => self.index == 0 && self.settings.count > 1,
            Failure::Outage { from, until } => (from..until).contains(&self.world.start.elapsed()),
        });
        if fails {
            return Err("the handler failed");
        }

        self.world.record_success(number);
        Ok(())
    }

    /// Handles messages concurrently or, on a FIFO queue, in turn. Those behind a failed one of
    /// their group are not handled, so that they do not overtake it.
    pub(super) async fn handle_batch(&self, attempts: &[Attempt]) -> Vec<Settlement> {
        let row = &self.world.row;
        if row.fifo_groups.is_none() {
            return join_all(attempts.iter().copied().map(|it| self.settlement(it))).await;
        }

        let mut failed_groups = HashMap::new();
        let mut settlements = Vec::new();
        for &attempt in attempts {
            let group = row.group_of(attempt.number);
            let settlement = match (failed_groups.get(&group), self.settings.api) {
                (None, _) => self.settlement(attempt).await,
                (Some(_), Api::Consumer) => Settlement::RetryAfter(Duration::ZERO),
                // As with `Batch::retry_after`, they share the delay.
                (Some(&retry), _) => retry,
            };
            if settlement != Settlement::Ack {
                failed_groups.insert(group, settlement);
            }
            settlements.push(settlement);
        }
        settlements
    }

    async fn settlement(&self, attempt: Attempt) -> Settlement {
        let is_last = self.world.row.max_attempts == Some(attempt.count);
        let delay = self.settings.retry_delay * 2_u32.pow(attempt.count.min(11) - 1);

        match self.handle(attempt).await {
            Ok(()) => Settlement::Ack,
            Err(_) if is_last => Settlement::RetryAfter(Duration::ZERO),
            Err(_) => Settlement::RetryAfter(delay.min(seconds(900))),
        }
    }
}
