//! The loops that a competent user of an SDK would write: full batches, long polls, retries with
//! backoff, and FIFO order.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};
use sink_sqs::Settlement;
use sink_testkit::sqs::Operation;
use tokio::time::Instant;

use super::client::{Client, Error};
use super::situation::{Api, seconds};
use super::world::{Attempt, BATCH_WAIT, Worker, World, number_of};

const MAX_BATCH: usize = 10;

/// Runs one loop for each ten concurrent sends. A FIFO group stays with one loop, which keeps its
/// order.
pub(super) async fn send(world: &World, senders: u32, messages: VecDeque<u32>) {
    let client = Client::open(world).await;
    let loops = (world.row.concurrency as usize).div_ceil(MAX_BATCH);

    let mut shares = vec![VecDeque::new(); loops];
    for number in messages {
        let index = (world.row.key_of(number) / senders) as usize % loops;
        shares[index].push_back(number);
    }

    let shares = shares.into_iter();
    join_all(shares.map(|share| send_loop(world, &client, share))).await;
}

async fn send_loop(world: &World, client: &Client<'_>, mut unsent: VecDeque<u32>) {
    let batch_size = MAX_BATCH.min(world.row.concurrency as usize);

    while let Some(&first) = unsent.front() {
        world.arrival(first).await;
        let arrived = unsent.partition_point(|&number| world.has_arrived(number));
        let batch: Vec<_> = unsent.drain(..arrived.min(batch_size)).collect();

        let entries = Vec::from_iter(batch.iter().map(|&number| world.entry(number)));
        let sent = client.batch(Operation::SendMessageBatch, &entries).await;
        if sent.is_ok() {
            batch.into_iter().for_each(|it| world.record_success(it));
        }
    }
}

/// In place of a `Consumer`, runs one loop for each ten handlers or, on a FIFO queue, for each one.
pub(super) async fn consume(worker: Worker, stop_at: Instant) {
    let row = worker.world.row;
    let client = Client::open(&worker.world).await;
    let handlers = row.concurrency as usize;
    let loops = match worker.settings.api {
        Api::Consumer if row.fifo_groups.is_some() => handlers,
        Api::Consumer => handlers.div_ceil(MAX_BATCH),
        _ => 1,
    };

    let consume_loop = async |_| {
        while Instant::now() < stop_at {
            let consumed = consume_batch(&worker, &client).await;
            if consumed.is_err() && worker.settings.api != Api::Consumer {
                worker.world.back_off_after_failed_call().await;
            }
        }
    };
    join_all((0..loops).map(consume_loop)).await;
}

async fn consume_batch(worker: &Worker, client: &Client<'_>) -> Result<(), Error> {
    let messages = match worker.settings.api {
        Api::Consumer => receive(worker, client, MAX_BATCH, seconds(20)).await?,
        Api::Receive => collect(worker, client).await?,
        Api::ReceiveOnce => {
            let max = worker.world.row.concurrency as usize;
            receive(worker, client, max, BATCH_WAIT).await?
        }
    };
    let attempts = Vec::from_iter(messages.iter().map(|it| it.attempt));
    let settlements = worker.handle_batch(&attempts).await;

    let (mut deletes, mut retries) = (Vec::new(), Vec::new());
    for (id, (message, settlement)) in messages.iter().zip(settlements).enumerate() {
        let mut entry = json!({ "Id": id.to_string(), "ReceiptHandle": message.receipt_handle });
        if let Settlement::RetryAfter(delay) = settlement {
            entry["VisibilityTimeout"] = delay.as_secs().into();
            retries.push(entry);
        } else {
            deletes.push(entry);
        }
    }

    let deleted = settle(client, Operation::DeleteMessageBatch, &deletes).await;
    deleted.and(settle(client, Operation::ChangeMessageVisibilityBatch, &retries).await)
}

async fn settle(client: &Client<'_>, operation: Operation, entries: &[Value]) -> Result<(), Error> {
    let mut requests = Vec::new();
    for batch in entries.chunks(MAX_BATCH) {
        requests.push(client.batch(operation, batch));
    }
    join_all(requests).await.into_iter().collect()
}

/// Polls in turn, with the waits of `SqsQueue::receive`.
async fn collect(worker: &Worker, client: &Client<'_>) -> Result<Vec<Message>, Error> {
    let (row, began) = (worker.world.row, Instant::now());
    let max = row.concurrency as usize;

    let mut messages = receive(worker, client, max, BATCH_WAIT).await?;
    while row.fifo_groups.is_none()
        && (1..max).contains(&messages.len())
        && began.elapsed() < BATCH_WAIT
    {
        match receive(worker, client, max - messages.len(), seconds(1)).await {
            Ok(more) if !more.is_empty() => messages.extend(more),
            _ => break,
        }
    }
    Ok(messages)
}

async fn receive(
    worker: &Worker,
    client: &Client<'_>,
    max: usize,
    wait: Duration,
) -> Result<Vec<Message>, Error> {
    let mut request = json!({
        "QueueUrl": worker.world.queue_url,
        "MaxNumberOfMessages": max.min(MAX_BATCH),
        "WaitTimeSeconds": wait.as_secs(),
        "MessageSystemAttributeNames": ["ApproximateReceiveCount"],
    });
    if worker.world.row.fifo_groups.is_some() {
        request["ReceiveRequestAttemptId"] = fastrand::u64(..).to_string().into();
        if !worker.settings.fifo_batches {
            request["MaxNumberOfMessages"] = 1.into();
        }
    }

    let response = client.call(Operation::ReceiveMessage, request).await?;
    let messages = response["Messages"].as_array().into_iter().flatten();
    Ok(messages.map(Message::from_json).collect())
}

struct Message {
    attempt: Attempt,
    receipt_handle: String,
}

impl Message {
    fn from_json(json: &Value) -> Self {
        let number = |text: &Value| number_of(text.as_str().unwrap().as_bytes());
        Self {
            attempt: Attempt {
                number: number(&json["Body"]),
                count: number(&json["Attributes"]["ApproximateReceiveCount"]),
            },
            receipt_handle: json["ReceiptHandle"].as_str().unwrap().to_owned(),
        }
    }
}
