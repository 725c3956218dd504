//! `max_attempts` and `dead_letter` are applied or rejected when the subscription opens.

use std::sync::Arc;

use dispatch_api::ErrorClass;
use dispatch_api::consume::{
    Consumer, ConsumerSettings, Received, Settlement, Stop, SubscriptionPlan,
};
use serde_json::{Value, json};
use sink_testkit::sqs::{Answer, ErrorCode, Fault, Operation, SqsServer};

use crate::bench::{config, sink};
use crate::consuming::{Consuming, SECOND, make, open, options, receive, receive_one};

const SET: Operation = Operation::SetQueueAttributes;

fn plan(max_attempts: Option<u32>, dead_letter: Option<&str>) -> SubscriptionPlan {
    let mut plan = SubscriptionPlan::new();
    plan.max_attempts = max_attempts;
    plan.dead_letter = dead_letter.map(str::to_owned);
    plan
}

async fn policy(queue: &Consuming) -> Value {
    let request = json!({"QueueUrl": queue.url, "AttributeNames": ["RedrivePolicy"]});
    let answer = queue.server.call(Operation::GetQueueAttributes, request);
    let answer = answer.await.unwrap();
    let text = answer["Attributes"]["RedrivePolicy"].as_str();
    text.map_or(Value::Null, |text| serde_json::from_str(text).unwrap())
}

async fn write_policy(queue: &Consuming, policy: &str) {
    let request = json!({"QueueUrl": queue.url, "Attributes": {"RedrivePolicy": policy}});
    queue.server.call(SET, request).await.unwrap();
}

#[tokio::test]
async fn a_plan_that_the_service_could_not_carry_out_is_refused_and_nothing_is_written() {
    let queue = Consuming::standard().await;
    for name in ["dead", "dead.fifo"] {
        make(&queue.server, name).await;
    }
    let (server, own_arn) = (&queue.server, queue.server.queue_arn("hooks"));
    let (missing_url, missing_arn) = (server.queue_url("missing"), server.queue_arn("missing"));
    let other_region = "arn:aws:sqs:eu-west-1:000000000000:dead";
    let other_account = "arn:aws:sqs:us-east-1:999999999999:dead";
    for (max_attempts, dead_letter, code) in [
        (Some(5), None, "IncompleteRedrive"),
        (None, Some("dead"), "IncompleteRedrive"),
        (Some(0), Some("dead"), "MaxAttemptsOutOfRange"),
        (Some(1_001), Some("dead"), "MaxAttemptsOutOfRange"),
        (Some(5), Some("a b"), "InvalidDeadLetter"),
        (Some(5), Some("missing"), "DeadLetterMissing"),
        (Some(5), Some(&missing_url), "DeadLetterMissing"),
        (Some(5), Some(&missing_arn), "DeadLetterMissing"),
        (Some(5), Some("dead.fifo"), "DeadLetterType"),
        (Some(5), Some("hooks"), "DeadLetterIsSource"),
        (Some(5), Some(&queue.url), "DeadLetterIsSource"),
        (Some(5), Some(&own_arn), "DeadLetterIsSource"),
        (Some(5), Some(other_region), "DeadLetterElsewhere"),
        (Some(5), Some(other_account), "DeadLetterElsewhere"),
    ] {
        let plan = plan(max_attempts, dead_letter);
        let error = open(queue.queue(), &plan).await.unwrap_err();
        assert_eq!(error.code(), code, "{plan:?}");
        assert_eq!(error.class(), ErrorClass::Config);
    }
    assert_eq!(queue.count(SET) + queue.count(Operation::CreateQueue), 0);

    let mut copies = SubscriptionPlan::new();
    copies.out_retry = Some(Arc::new(sink(config(&queue.url))));
    let error = open(queue.queue(), &copies).await.unwrap_err();
    assert_eq!(error.code(), "OutRetry");
}

#[tokio::test]
async fn the_policy_is_written_when_the_subscription_opens_however_the_queue_is_named() {
    for fifo in [false, true] {
        let queue = match fifo {
            true => Consuming::fifo().await,
            false => Consuming::standard().await,
        };
        let dead = queue.dead_letter_name();
        let url = make(&queue.server, dead).await;
        let arn = queue.server.queue_arn(dead);
        for (written, name) in (1..).zip([dead, &url, &arn]) {
            write_policy(&queue, "").await;
            let plan = plan(Some(5), Some(name));
            // The policy is written once. Reopening with the same policy, or none, does not write
            // it.
            for plan in [&plan, &plan, &SubscriptionPlan::new()] {
                open(queue.queue(), plan).await.unwrap();
            }
            let expected = json!({"deadLetterTargetArn": arn, "maxReceiveCount": 5});
            assert_eq!(policy(&queue).await, expected);
            assert_eq!(queue.count(SET), written, "{name}");
        }
        let asked = queue.server.requests_of(SET)[0].json();
        let attributes = asked["Attributes"].as_object().unwrap();
        assert_eq!(attributes.len(), 1, "no other attribute is touched");
    }
}

#[tokio::test]
async fn a_dead_letter_queue_that_would_delete_old_messages_is_rejected() {
    for (suffix, own, dead, is_valid) in [
        ("", "1209600", "345600", false),
        ("", "345600", "345599", false),
        ("", "345600", "345600", true),
        ("", "345600", "1209600", true),
        // A FIFO message's age restarts in the dead-letter queue.
        (".fifo", "1209600", "345600", true),
    ] {
        let server = SqsServer::start().await.unwrap();
        let [queue, dead_letter] = ["hooks", "dead"].map(|name| format!("{name}{suffix}"));
        for (name, seconds) in [(&queue, own), (&dead_letter, dead)] {
            let url = make(&server, name).await;
            let request =
                json!({"QueueUrl": url, "Attributes": {"MessageRetentionPeriod": seconds}});
            server.call(SET, request).await.unwrap();
        }
        let plan = plan(Some(5), Some(&server.queue_url(&dead_letter)));

        server.clear_requests();

        let opened = open(options(&server.queue_url(&queue)), &plan).await;

        let code = opened.err().map(|error| error.code().to_owned());
        let expected = (!is_valid).then_some("DeadLetterRetention");
        assert_eq!(code.as_deref(), expected, "{queue}, {own}, {dead}");
        assert_eq!(server.requests_of(SET).len(), usize::from(is_valid));
    }
}

#[tokio::test]
async fn a_policy_that_may_not_be_written_keeps_the_subscription_from_opening() {
    let queue = Consuming::standard().await;
    make(&queue.server, "dead").await;
    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied));
    queue.server.fault(SET, denied);
    let plan = plan(Some(5), Some("dead"));
    let error = open(queue.queue(), &plan).await.unwrap_err();
    assert_eq!(error.code(), "AccessDenied");
    assert_eq!(error.class(), ErrorClass::Config);
}

/// Every receive counts as an attempt, even for messages blocked behind a failing one.
#[tokio::test]
async fn a_fifo_redrive_policy_limits_receives_to_one_message() {
    const MESSAGES: usize = 40;
    for (policy, is_single) in [("none", false), ("declared", true), ("on the queue", true)] {
        let queue = Consuming::fifo().await;
        for number in 0..MESSAGES {
            let group = (number / 10).to_string();
            queue.send_to_group(&group, &number.to_string()).await;
        }
        let subscription = match policy {
            "declared" => queue.open_with_redrive(5).await,
            "on the queue" => {
                drop(queue.open_with_redrive(5).await);
                queue.open().await
            }
            _ => queue.open().await,
        };
        let mut settings = ConsumerSettings::default();
        settings.until_empty = true;
        let handler = |_: Received| async { Settlement::Ack };
        let consumer = Consumer::new(settings);
        let report = consumer.run(subscription, handler, Stop::new()).await;
        let receives = queue.server.requests_of(Operation::ReceiveMessage);
        assert_eq!(report.acked, MESSAGES as u64);
        let asked = receives
            .iter()
            .map(|request| request.json()["MaxNumberOfMessages"].clone());
        assert_eq!(asked.clone().all(|max| max == 1), is_single, "{policy}");
        assert_eq!(receives.len() > MESSAGES, is_single, "{policy}");
    }
}

#[tokio::test]
async fn a_release_outside_a_shutdown_costs_one_attempt_and_does_not_pause_the_group() {
    let queue = Consuming::fifo().await;
    drop(queue.open_with_redrive(2).await);
    queue.send_to_group("group", "hook").await;
    let subscription = queue.open_as(|it| it.wait_ms = Some(20_000)).await;
    let delivery = receive_one(&subscription).await;

    let (again, released) = tokio::join!(receive_one(&subscription), delivery.give_back());
    released.unwrap();
    assert_eq!(queue.changes(), [0]);
    assert_eq!(again.received().redelivery_count(), Some(2));
    again.ack().await.unwrap();
    assert!(queue.server.messages("dead.fifo").unwrap().is_empty());
}

#[tokio::test]
async fn a_policy_that_is_only_on_the_queue_dead_letters_the_last_attempt() {
    for settlement in [Settlement::Drop, Settlement::RetryAfter(600 * SECOND)] {
        let queue = Consuming::standard().await;
        drop(queue.open_with_redrive(1).await);
        queue.send("hook").await;
        let subscription = queue.open().await;
        let delivery = receive_one(&subscription).await;
        let received = delivery.received().clone();
        delivery.settle(settlement).await.unwrap();
        assert!(receive(&subscription, 1).await.is_empty());
        assert_eq!(queue.server.messages("dead").unwrap().len(), 1);
        assert!(received.is_last_attempt());
    }
}

#[tokio::test]
async fn a_queue_whose_attributes_are_denied_is_consumed_unless_the_options_need_them() {
    let queue = Consuming::fifo().await;
    let denied = Fault::answer(Answer::error(ErrorCode::AccessDenied)).always();
    queue.server.fault(Operation::GetQueueAttributes, denied);
    queue.send_to_group("group", "hook").await;
    let subscription = queue.open().await;
    assert_eq!(subscription.properties().max_receive.unwrap().get(), 1);
    let delivery = receive_one(&subscription).await;
    assert!(!delivery.received().is_last_attempt());
    delivery.drop_message().await.unwrap();
    assert!(queue.stored().is_empty());

    let without_visibility = options(&queue.url);
    for (options, plan) in [
        (without_visibility, plan(None, None)),
        (queue.queue(), plan(Some(5), Some("dead.fifo"))),
    ] {
        let error = open(options, &plan).await.unwrap_err();
        assert_eq!(error.code(), "AccessDenied");
    }
}
