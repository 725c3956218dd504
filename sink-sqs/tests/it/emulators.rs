//! Servers that implement the batch actions of SQS only in part.

use dispatch_api::Outcome;
use sink_testkit::sqs::{Answer, Fault, Operation};
use tokio::time::sleep;

use crate::bench::{Bench, numbered, parts};
use crate::clock::count_only_idle_time;
use crate::consuming::{Consuming, SECOND, receive_one};

fn without_entries() -> Fault {
    Fault::changed(|response| drop(response.remove("Successful")))
}

#[tokio::test]
async fn a_lone_message_is_extended_and_retried_without_the_batch_action() {
    count_only_idle_time();
    for batch_settlement in [false, true] {
        let queue = Consuming::standard().await;
        let unknown = Fault::answer(Answer::new(http::StatusCode::BAD_REQUEST)).always();
        let batch = Operation::ChangeMessageVisibilityBatch;
        queue.server.fault(batch, unknown);
        queue.send("hook").await;
        let subscription = queue
            .open_as(|options| {
                options.visibility_ms = Some(2_000);
                options.batch_settlement = Some(batch_settlement);
            })
            .await;

        let delivery = receive_one(&subscription).await;
        sleep(5 * SECOND).await;

        assert!(!delivery.received().lease().is_lost());
        delivery.retry_after(60 * SECOND).await.unwrap();
        assert_eq!(queue.changes().last(), Some(&60));
    }
}

#[tokio::test]
async fn a_send_response_without_entries_names_the_option_that_disables_batches() {
    let bench = Bench::standard().await;
    bench.fault(without_entries());

    let error = bench.start(numbered(0)).await.unwrap().unwrap_err();

    assert_eq!(
        parts(&error),
        ("transient", Outcome::Unknown, "BatchEntryMissing")
    );
    assert!(error.text().ends_with("set batch = false"), "{error}");
}

#[tokio::test]
async fn a_delete_response_without_entries_names_the_option_that_disables_batches() {
    let queue = Consuming::standard().await;
    queue.send("hook").await;
    let subscription = queue.open_as(|it| it.batch_settlement = Some(true)).await;
    let delete = Operation::DeleteMessageBatch;
    queue.server.fault(delete, without_entries().always());

    let error = receive_one(&subscription).await.ack().await.unwrap_err();

    assert_eq!(error.code(), "BatchEntryMissing");
    let text = format!("{error:?}");
    assert!(text.contains("set batch_settlement = false"), "{text}");
}
