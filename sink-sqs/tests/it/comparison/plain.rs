//! The loops that a competent user of an SDK would write: full batches, long polls, retries with
//! backoff, and FIFO order.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use sink_testkit::sqs::Operation;
use tokio::time::{Instant, sleep};

use super::world::{Worker, World};

const MAX_BATCH: u32 = 10;

/// Runs one loop for each ten concurrent sends. A FIFO group stays with one loop, which keeps its
/// order.
pub(super) async fn send(world: &World) {
    let row = world.row;
    let client = Client::new(world);
    let loops = row.concurrency.div_ceil(MAX_BATCH);

    let mut shares = vec![VecDeque::new(); loops as usize];
    for number in 0..row.messages {
        let index = row.group_of(number).unwrap_or(number) % loops;
        shares[index as usize].push_back(number);
    }

    let shares = shares.into_iter();
    join_all(shares.map(|share| send_loop(world, &client, share))).await;
}

async fn send_loop(world: &World, client: &Client<'_>, mut unsent: VecDeque<u32>) {
    let batch_size = world.row.concurrency.min(MAX_BATCH) as usize;

    while let Some(&first) = unsent.front() {
        world.arrival(first).await;
        let arrived = unsent.partition_point(|&number| world.has_arrived(number));
        let batch: Vec<_> = unsent.drain(..arrived.min(batch_size)).collect();

        let entries = batch.iter().map(|&number| world.entry(number)).collect();
        client.batch(Operation::SendMessageBatch, entries).await;
        for number in batch {
            world.record_success(number);
        }
    }
}

/// Runs one loop for each ten handlers or, on a FIFO queue, for each handler.
pub(super) async fn consume(worker: Worker, stop_at: Instant) {
    let row = worker.world.row;
    let client = Client::new(&worker.world);
    let loops = if row.fifo_groups.is_some() {
        row.concurrency
    } else {
        assert!(row.concurrency.is_multiple_of(MAX_BATCH));
        row.concurrency / MAX_BATCH
    };

    join_all((0..loops).map(|_| consume_loop(&worker, &client, stop_at))).await;
}

async fn consume_loop(worker: &Worker, client: &Client<'_>, stop_at: Instant) {
    while Instant::now() < stop_at {
        let messages = client.receive().await;
        let verdicts = if worker.world.row.fifo_groups.is_some() {
            handle_in_turn(worker, &messages).await
        } else {
            join_all(messages.iter().map(|message| handle(worker, message))).await
        };

        let mut deletes = Vec::new();
        let mut retries = Vec::new();
        for (message, verdict) in messages.iter().zip(verdicts) {
            let id = message.number.to_string();
            let mut entry = json!({ "Id": id, "ReceiptHandle": message.receipt_handle });
            match verdict {
                Verdict::Delete => deletes.push(entry),
                Verdict::RetryAfter(delay) => {
                    entry["VisibilityTimeout"] = delay.as_secs().into();
                    retries.push(entry);
                }
            }
        }

        client.batch(Operation::DeleteMessageBatch, deletes).await;
        client
            .batch(Operation::ChangeMessageVisibilityBatch, retries)
            .await;
    }
}

/// Releases the messages behind a failed one of their group, so that they do not overtake it.
async fn handle_in_turn(worker: &Worker, messages: &[Message]) -> Vec<Verdict> {
    let mut failed_groups = HashSet::new();
    let mut verdicts = Vec::new();

    for message in messages {
        let group = worker.world.row.group_of(message.number);
        let verdict = if failed_groups.contains(&group) {
            Verdict::RetryAfter(Duration::ZERO)
        } else {
            handle(worker, message).await
        };

        if matches!(verdict, Verdict::RetryAfter(_)) {
            failed_groups.insert(group);
        }
        verdicts.push(verdict);
    }
    verdicts
}

async fn handle(worker: &Worker, message: &Message) -> Verdict {
    let is_last_attempt = worker.world.row.max_attempts == Some(message.attempt);

    match worker.handle(message.number).await {
        Ok(()) => Verdict::Delete,
        Err(_) if is_last_attempt => Verdict::RetryAfter(Duration::ZERO),
        Err(_) => Verdict::RetryAfter(worker.settings.retry_delay * 2_u32.pow(message.attempt - 1)),
    }
}

enum Verdict {
    Delete,
    RetryAfter(Duration),
}

struct Message {
    number: u32,
    attempt: u32,
    receipt_handle: String,
}

impl Message {
    fn from_json(json: &Value) -> Self {
        let number = |text: &Value| text.as_str().unwrap().parse().unwrap();
        Self {
            number: number(&json["Body"]),
            attempt: number(&json["Attributes"]["ApproximateReceiveCount"]),
            receipt_handle: json["ReceiptHandle"].as_str().unwrap().to_owned(),
        }
    }
}

/// Stands in for an SDK's client with unlimited attempts.
struct Client<'a> {
    http: reqwest::Client,
    world: &'a World,
}

impl<'a> Client<'a> {
    fn new(world: &'a World) -> Self {
        // The system's root certificates load slowly.
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let http = http.build().unwrap();
        Self { http, world }
    }

    async fn receive(&self) -> Vec<Message> {
        let request = json!({
            "MaxNumberOfMessages": MAX_BATCH,
            "WaitTimeSeconds": 20,
            "MessageSystemAttributeNames": ["ApproximateReceiveCount"],
        });
        let response = self.call(Operation::ReceiveMessage, request).await;

        let messages = response["Messages"].as_array().into_iter().flatten();
        messages.map(Message::from_json).collect()
    }

    async fn batch(&self, operation: Operation, entries: Vec<Value>) {
        if !entries.is_empty() {
            let response = self.call(operation, json!({ "Entries": entries })).await;
            assert_eq!(response["Failed"][0], Value::Null);
        }
    }

    async fn call(&self, operation: Operation, mut request: Value) -> Value {
        const MAX_BACKOFF: Duration = Duration::from_secs(5);

        request["QueueUrl"] = self.world.queue_url.as_str().into();
        // The first delays are the library's, so that the table compares mechanisms, not settings.
        let mut backoff = match operation {
            Operation::SendMessageBatch => Duration::from_millis(100),
            _ => Duration::from_millis(200),
        };

        loop {
            let post = self
                .http
                .post(&self.world.endpoint)
                .header("content-type", "application/x-amz-json-1.0")
                .header("x-amz-target", format!("AmazonSQS.{operation}"))
                .body(request.to_string());
            let response = post.send().await.unwrap();
            let status = response.status();
            let body = response.bytes().await.unwrap();
            if status.is_success() {
                return serde_json::from_slice(&body).unwrap();
            }

            sleep(backoff * fastrand::u32(80..=120) / 100).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }
}
