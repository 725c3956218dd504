//! Creating, purging and describing a queue, and locating its siblings.

use std::collections::BTreeMap;
use std::time::Duration;

use sink_sqs::{ErrorClass, HostServices, Outgoing, QueueOptions, SourceError, SqsQueue};
use sink_testkit::sqs::{ErrorCode, Fault, Hold, Operation, SqsServer};

use crate::consuming::{Consuming, options};
use crate::handle::{by_name, failure};

fn handle(queue: &str, endpoint: Option<String>) -> SqsQueue {
    let options = QueueOptions {
        endpoint,
        ..options(queue)
    };
    SqsQueue::new(options, &HostServices::new()).unwrap()
}

async fn call(queue: SqsQueue, operation: Operation) -> Result<(), SourceError> {
    match operation {
        Operation::CreateQueue => queue.create([("DelaySeconds", "0")]).await.map(drop),
        Operation::PurgeQueue => queue.purge().await,
        _ => queue.attributes().await.map(drop),
    }
}

#[tokio::test]
async fn a_call_is_repeated_only_if_that_is_safe_and_can_help() {
    use ErrorCode::{AccessDenied, PurgeQueueInProgress, QueueDeletedRecently, RequestThrottled};
    use Operation::{CreateQueue, GetQueueAttributes, PurgeQueue};

    // Each fault occurs once, so a retry succeeds.
    for (operation, fault, cause) in [
        (CreateQueue, Fault::reset(), None),
        (CreateQueue, failure(AccessDenied), Some("sqs:CreateQueue")),
        (CreateQueue, failure(QueueDeletedRecently), Some("wait 60")),
        (PurgeQueue, failure(RequestThrottled), None),
        (PurgeQueue, Fault::reset(), Some("closed")),
        (PurgeQueue, failure(AccessDenied), Some("sqs:PurgeQueue")),
        (PurgeQueue, failure(PurgeQueueInProgress), Some("one purge")),
        (GetQueueAttributes, Fault::reset(), None),
        (GetQueueAttributes, failure(AccessDenied), Some("sqs:Get")),
    ] {
        let sqs = Consuming::standard().await;
        sqs.server.fault(operation, fault);

        let result = tokio::spawn(call(handle(&sqs.url, None), operation)).await;
        match (result.unwrap(), cause) {
            (Ok(()), None) => {}
            (Err(error), Some(cause)) if error.text().contains(cause) => {}
            other => panic!("{operation}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn create_rejects_other_attributes_and_another_account_but_not_another_host() {
    let sqs = Consuming::standard().await;
    for (attribute, code, class) in [
        (
            ("FifoQueue", "true"),
            "InvalidArgument",
            ErrorClass::Permanent,
        ),
        (
            ("Colour", "red"),
            "InvalidAttributeName",
            ErrorClass::Permanent,
        ),
        (("DelaySeconds", "7"), "QueueNameExists", ErrorClass::Config),
    ] {
        let queue = by_name(&sqs.server, "hooks");
        let error = queue.create([attribute]).await.unwrap_err();
        assert_eq!((error.code(), error.class()), (code, class));
    }
    assert_eq!(sqs.count(Operation::CreateQueue), 2);

    for (owner, code) in [
        ("000000000000", None),
        ("queue", None),
        ("111111111111", Some("QueueMismatch")),
    ] {
        let url = format!("http://queue.invalid/{owner}/hooks");
        let created = handle(&url, Some(sqs.server.endpoint())).create([]).await;
        assert_eq!(created.as_ref().err().map(SourceError::code), code);
    }
}

#[tokio::test]
async fn a_sibling_has_the_endpoint_region_and_account_of_its_handle() {
    let server = SqsServer::builder().development_mode(true);
    let server = server.start().await.unwrap();
    let url = server.create_queue("a", []).await.unwrap();
    let other = server.create_queue("b", []).await.unwrap();
    let endpoint = server.endpoint();

    for first in [
        by_name(&server, "a"),
        by_name(&server, &server.queue_arn("a")),
        handle(&url, None),
        handle(&url, Some(format!("{url}/"))),
        handle(&format!("{endpoint}/queue/a"), None),
    ] {
        first.send(Outgoing::text("x")).await.unwrap();
        for queue in ["b", &other, &server.queue_arn("b")] {
            let sibling = first.clone().fifo_batches(true).sibling(queue).unwrap();
            // This comes first, so that no request can leave the machine.
            let shown = format!("{sibling:?}");
            assert!(shown.contains("127.0.0.1") && shown.contains("fifo_batches: false"));
            sibling.send(Outgoing::text("x")).await.unwrap();
        }

        for (queue, key) in [
            ("arn:aws:sqs:eu-west-1:000000000000:b", "region"),
            ("a/b", "queue"),
            ("", "queue"),
        ] {
            let problems = first.sibling(queue).unwrap_err().to_string();
            assert!(problems.starts_with(key), "{problems}");
        }
    }
    assert_eq!(server.messages("b").unwrap().len(), 15);

    let foreign = handle(&format!("{endpoint}/111111111111/a"), None);
    let error = foreign.sibling("b").unwrap().purge().await.unwrap_err();
    assert_eq!(error.code(), "QueueDoesNotExist");
}

#[tokio::test]
async fn a_receive_that_was_cancelled_before_create_does_not_fail_the_next_one() {
    let server = SqsServer::start().await.unwrap();
    let queue = handle(&server.queue_url("new"), None);
    let hold = Hold::new();
    server.fault(
        Operation::GetQueueAttributes,
        Fault::wait_after_storing(hold.gate()),
    );
    tokio::select! {
        result = queue.receive(1, Duration::ZERO) => panic!("{result:?}"),
        _ = hold.arrivals(1) => {}
    }

    let attributes = BTreeMap::from([("DelaySeconds".to_owned(), "0".to_owned())]);
    let creator = queue.clone();
    let create = async move {
        creator
            .create(attributes.iter().map(|(k, v)| (&**k, &**v)))
            .await
    };
    tokio::spawn(create).await.unwrap().unwrap();
    hold.release();

    assert!(queue.receive(1, Duration::ZERO).await.unwrap().is_empty());
}
