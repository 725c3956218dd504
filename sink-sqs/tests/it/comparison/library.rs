//! The programs that use the library, with the defaults of `for_queue`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use dispatch_api::consume::{Consumer, ConsumerSettings, Received};
use dispatch_api::plugin::HostServices;
use dispatch_api::{Outgoing, Sender};
use sink_sqs::{QueueOptions, SinkOptions, SqsQueue, SqsSink};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::world::{Worker, World};

pub(super) async fn send(world: &Arc<World>) {
    let options = SinkOptions {
        endpoint: Some(world.endpoint.clone()),
        access_key_id: Some("test".to_owned()),
        secret_access_key: Some("test".to_owned()),
        ..SinkOptions::new("", "us-east-1")
    };
    let sink = SqsSink::for_queue_with(&world.queue_url, options, &services()).unwrap();
    let sender = Sender::new(sink);

    let next = Arc::new(AtomicU32::new(0));
    let callers: JoinSet<()> = (0..world.row.concurrency)
        .map(|_| send_in_turn(Arc::clone(world), sender.clone(), Arc::clone(&next)))
        .collect();
    callers.join_all().await;
}

/// One caller, which awaits each send before it takes the next message.
async fn send_in_turn(world: Arc<World>, sender: Sender, next: Arc<AtomicU32>) {
    loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= world.row.messages {
            return;
        }
        world.arrival(number).await;

        let mut message = Outgoing::text(number.to_string());
        if let Some(group) = world.row.group_of(number) {
            message = message.group(group.to_string());
        }
        if sender.send(message).await.is_ok() {
            world.record_success(number);
        }
    }
}

pub(super) async fn consume(worker: Worker, stop_at: Instant) {
    let world = &worker.world;
    let options = QueueOptions {
        endpoint: Some(world.endpoint.clone()),
        access_key_id: Some("test".to_owned()),
        secret_access_key: Some("test".to_owned()),
        ..QueueOptions::new("", "us-east-1")
    };
    let queue = SqsQueue::for_queue_with(&world.queue_url, options, &services()).unwrap();
    let queue = queue.fifo_batches(worker.settings.fifo_batches);

    let mut settings = ConsumerSettings::default();
    settings.retry_pause = worker.settings.retry_delay;
    if worker.settings.breaker {
        settings = settings.with_breaker();
    }
    let consumer = Consumer::new(settings).concurrency(world.row.concurrency as usize);

    let handler = async move |received: Received| Ok(worker.handle(received.json()?).await?);
    let running = consumer.run_until(queue, handler, sleep_until(stop_at));
    running.await.unwrap();
}

fn services() -> HostServices {
    HostServices::new().with_environment(|_| None)
}
