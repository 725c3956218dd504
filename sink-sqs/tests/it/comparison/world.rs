//! What surrounds both programs: the queue, the application's handler and the record of successes.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use sink_testkit::sqs::{Operation, SqsServer};
use tokio::time::{Instant, sleep, sleep_until};

use super::network;
use super::outcome::Outcome;
use super::situation::{Consumers, Failure, Role, Situation};

pub(super) struct World {
    pub(super) row: Situation,
    pub(super) endpoint: String,
    pub(super) queue_url: String,
    dead_letter_queue: String,
    server: SqsServer,
    start: Instant,
    successes: Mutex<Successes>,
}

#[derive(Default)]
struct Successes {
    order: Vec<u32>,
    /// The time from each message's arrival to its first success.
    waits: HashMap<u32, Duration>,
}

impl World {
    pub(super) async fn new(row: Situation) -> Self {
        // The relay changes requests, and the loop does not sign its own.
        let server = SqsServer::builder().verify_signatures(false);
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
        let attributes = fifo.into_iter().chain(redrive);
        let name = format!("orders{suffix}");

        Self {
            row,
            endpoint: network::start(&server, row),
            queue_url: server.create_queue(&name, attributes).await.unwrap(),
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

    /// Returns a message as an entry of `SendMessageBatch`.
    pub(super) fn entry(&self, number: u32) -> Value {
        let mut entry = json!({ "Id": number.to_string(), "MessageBody": number.to_string() });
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

    /// Whether every message has been deleted or dead-lettered.
    pub(super) fn is_consumed(&self) -> bool {
        // Listing a long queue is slow, so the cheaper condition comes first.
        self.unfinished() == 0 && self.numbers_in(&self.queue_url).is_empty()
    }

    pub(super) fn outcome(&self) -> Outcome {
        let mut outcome = Outcome {
            requests: self.server.requests().len(),
            dead_letters: self.numbers_in(&self.dead_letter_queue).len(),
            unfinished: self.unfinished(),
            ..Outcome::default()
        };

        let successes = self.successes.lock().unwrap();
        outcome.time = match outcome.unfinished {
            0 => successes.waits.values().copied().max().unwrap_or_default(),
            _ => self.start.elapsed(),
        };

        let order = match self.row.role {
            Role::Send => self.numbers_in(&self.queue_url),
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

    fn unfinished(&self) -> usize {
        let succeeded = &self.successes.lock().unwrap().waits;
        let mut dead = self.numbers_in(&self.dead_letter_queue);
        dead.retain(|number| !succeeded.contains_key(number));

        self.row.messages as usize - succeeded.len() - dead.len()
    }

    fn numbers_in(&self, queue: &str) -> Vec<u32> {
        let messages = self.server.messages(queue).unwrap().into_iter();
        messages
            .map(|message| message.body.parse().unwrap())
            .collect()
    }
}

/// The application in which one consumer runs.
#[derive(Clone)]
pub(super) struct Worker {
    pub(super) world: Arc<World>,
    pub(super) settings: Consumers,
    pub(super) index: u32,
}

impl Worker {
    pub(super) async fn handle(&self, number: u32) -> Result<(), &'static str> {
        let percent = fastrand::Rng::with_seed(number.into()).u32(50..=150);
        sleep(self.settings.handler_time * percent / 100).await;

        let fails = self.settings.failure.is_some_and(|failure| match failure {
            Failure::BadMessage { number: bad } => number == bad,
            Failure::FirstConsumer => self.index == 0,
            Failure::Outage { from, until } => (from..until).contains(&self.world.start.elapsed()),
        });
        if fails {
            return Err("the handler failed");
        }

        self.world.record_success(number);
        Ok(())
    }
}
