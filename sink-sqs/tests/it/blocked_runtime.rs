//! Settlements finish while the application's runtime does not run.

use dispatch_api::plugin::HostServices;
use futures_util::future::poll_immediate;
use sink_sqs::SqsQueue;
use sink_testkit::sqs::{Fault, Operation};

use crate::blocking::ack_while_blocked;
use crate::consuming::{Consuming, SECOND, receive, receive_one};
use crate::wait::until;

#[tokio::test]
async fn a_handled_message_is_deleted_while_the_runtime_is_blocked() {
    for (queue, delete) in [
        (Consuming::standard().await, Operation::DeleteMessage),
        (Consuming::standard().await, Operation::DeleteMessageBatch),
        (Consuming::fifo().await, Operation::DeleteMessageBatch),
    ] {
        let mut options = queue.queue();
        options.batch_settlement = Some(delete == Operation::DeleteMessageBatch);
        let source = SqsQueue::new(options, &HostServices::new()).unwrap();
        match source.is_fifo() {
            true => queue.send_to_group("group", "hook").await,
            false => queue.send("hook").await,
        }
        queue.server.fault(delete, Fault::reset());

        ack_while_blocked(source.fifo_batches(true), async || {
            queue.stored().is_empty()
        })
        .await;

        assert_eq!(queue.count(delete), 2);
    }
}

#[tokio::test]
async fn a_retry_needs_only_its_first_poll_and_outlives_its_subscription() {
    let queue = Consuming::standard().await;
    queue.send("hook").await;
    let delivery = receive_one(&queue.open().await).await;
    queue
        .server
        .fault(Operation::ChangeMessageVisibility, Fault::reset());

    let mut retry = Box::pin(delivery.retry_after(3_600 * SECOND));
    assert!(poll_immediate(&mut retry).await.is_none());

    until("the delay", async || queue.hidden_for() > 30).await;
    retry.await.unwrap();
}

#[tokio::test]
async fn a_cancelled_settlement_leaves_the_others_of_its_request_alone() {
    let queue = Consuming::standard().await;
    queue.send("cancelled").await;
    queue.send("awaited").await;
    let subscription = queue.open_as(|it| it.batch_settlement = Some(true)).await;
    let mut deliveries = receive(&subscription, 2).await;

    assert!(
        poll_immediate(deliveries.remove(0).ack_deferred())
            .await
            .is_none()
    );

    deliveries.remove(0).ack_deferred().await.unwrap();
    assert!(queue.stored().len() <= 1);
}
