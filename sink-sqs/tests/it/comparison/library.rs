//! The guide's programs: each uses an `SqsQueue` with the defaults of `for_queue`.

use std::collections::VecDeque;
use std::sync::Arc;

use dispatch_api::Sender;
use dispatch_api::consume::{Consumer, ConsumerSettings, Received, SourceError};
use sink_sqs::{HostServices, Outgoing, QueueOptions, SqsQueue};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::situation::Api;
use super::world::{Attempt, BATCH_WAIT, Worker, World, number_of};
use crate::by_name;

/// Creates the handle of one process.
pub(super) fn queue(world: &World) -> SqsQueue {
    let options = QueueOptions {
        endpoint: Some(world.endpoint.clone()),
        access_key_id: Some("test".to_owned()),
        secret_access_key: Some("test".to_owned()),
        ..QueueOptions::new("", "us-east-1")
    };
    let queue = match world.row.is_named {
        true => &world.name,
        false => &world.queue_url,
    };
    let services = HostServices::new().with_environment(|_| None);
    SqsQueue::for_queue_with(queue, options, &services).unwrap()
}

/// Creates a sender for a sink that is built by name.
pub(super) fn routed(world: &World) -> Sender {
    let options = serde_json::json!({"endpoint": world.endpoint, "format": "raw"});
    let services = HostServices::new();
    by_name::sender(by_name::sink(&world.queue_url, options, &services))
}

pub(super) async fn send(world: &Arc<World>, sender: Sender, messages: VecDeque<u32>) {
    let unsent = Arc::new(Mutex::new(messages));
    let callers: JoinSet<()> = (0..world.row.concurrency)
        .map(|_| send_in_turn(Arc::clone(world), sender.clone(), Arc::clone(&unsent)))
        .collect();
    callers.join_all().await;
}

/// One caller, which awaits each send before it takes the next message.
async fn send_in_turn(world: Arc<World>, sender: Sender, unsent: Arc<Mutex<VecDeque<u32>>>) {
    loop {
        // The lock makes the sends of messages that arrive together start in order.
        let mut unsent = unsent.lock().await;
        let Some(number) = unsent.pop_front() else {
            return;
        };
        world.arrival(number).await;
        drop(unsent);

        let mut message = Outgoing::text(world.body(number));
        if let Some(group) = world.row.group_of(number) {
            message = message.group(group.to_string());
            message = message.deduplication_id(number.to_string());
        }
        if sender.send(message).await.is_ok() {
            world.record_success(number);
        }
    }
}

pub(super) async fn consume(worker: Worker, stop_at: Instant) {
    let queue = queue(&worker.world).fifo_batches(worker.settings.fifo_batches);
    if worker.settings.api == Api::Consumer {
        return run_consumer(worker, queue, stop_at).await;
    }

    while Instant::now() < stop_at {
        if consume_batch(&worker, &queue).await.is_err() {
            worker.world.back_off_after_failed_call().await;
        }
    }
}

async fn run_consumer(worker: Worker, queue: SqsQueue, stop_at: Instant) {
    let mut settings = ConsumerSettings::default();
    settings.retry_pause = worker.settings.retry_delay;
    if worker.settings.breaker {
        settings = settings.with_breaker();
    }
    let consumer = Consumer::new(settings).concurrency(worker.world.row.concurrency as usize);

    let handler = async move |received: Received| Ok(worker.handle(attempt(&received)).await?);
    let running = consumer.run_until(queue, handler, sleep_until(stop_at));
    running.await.unwrap();
}

async fn consume_batch(worker: &Worker, queue: &SqsQueue) -> Result<(), SourceError> {
    let max = worker.world.row.concurrency as usize;
    let batch = match worker.settings.api {
        Api::ReceiveOnce => queue.receive_once(max, BATCH_WAIT).await?,
        _ => queue.receive(max, BATCH_WAIT).await?,
    };
    assert!(batch.len() <= max);

    let attempts = Vec::from_iter(batch.messages().iter().map(attempt));
    let mut settlements = worker.handle_batch(&attempts).await.into_iter();
    batch.settle(|_| settlements.next().unwrap()).await
}

fn attempt(received: &Received) -> Attempt {
    Attempt {
        number: number_of(received.body()),
        count: received.redelivery_count().unwrap(),
    }
}
