//! Tests `KafkaSink` on the mock cluster.

use std::time::Duration;

use dispatch_api::message::Message;
use dispatch_api::plugin::HostServices;
use dispatch_api::{Envelope, Outcome, Sink as _};
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Error};
use rdkafka::{Message as _, Timestamp};
use serde_json::json;
use tokio::time::Instant;

use crate::support::{Cluster, ctx, envelope, parts};

/// Makes the next produce requests fail with these errors.
fn fail(cluster: &Cluster, errors: &[Error]) {
    cluster.mock.request_errors(Api::Produce, errors);
}

fn now() -> i64 {
    HostServices::new().unix_ms().cast_signed()
}

fn hook_received_at(received_at: i64) -> Envelope {
    Envelope::new(envelope().id(), "github", received_at, "{}")
}

#[tokio::test]
async fn a_late_hook_and_a_replay_have_the_time_of_sending() {
    let cluster = Cluster::start(1);
    let sink = cluster.sink(&json!({"timeout_ms": 20_000}));
    let began = now();
    let (late, recent) = (
        hook_received_at(began - 8 * 86_400_000),
        hook_received_at(began - 60_000),
    );
    sink.deliver(&late, &ctx()).await.unwrap();
    let replay = ctx().with_replay_id("r-1");
    sink.deliver(&recent, &replay).await.unwrap();
    for record in cluster.stored(2) {
        assert!(record.timestamp().to_millis().unwrap() >= began);
    }
}

#[tokio::test]
async fn a_topic_that_vanishes_under_a_running_sink_is_a_config_error() {
    let cluster = Cluster::start(1);
    let sink = cluster.sink(&json!({}));
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    let checked = cluster.sink(&json!({}));
    checked.deliver(&envelope(), &ctx()).await.unwrap();
    let unknown = Error::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART;
    cluster.mock.topic_error("hooks", unknown).unwrap();
    let deadline = Instant::now() + Duration::from_secs(20);
    let error = checked.check(deadline).await.unwrap().unwrap_err();
    assert_eq!(error.code(), "UnknownTopic");
    fail(&cluster, &[unknown; 100]);
    let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
    let expected = ("config", Outcome::NotStored, "UnknownTopic");
    assert_eq!(parts(&error), expected);
    let missing = cluster.sink(&json!({"topic": "nobodys"}));
    let deadline = Instant::now() + Duration::from_secs(5);
    let error = missing.check(deadline).await.unwrap().unwrap_err();
    assert_eq!(parts(&error), expected);
}

#[tokio::test]
async fn a_batch_that_one_record_can_spoil_is_resent_record_by_record() {
    for (rejection, code) in [
        (Error::RD_KAFKA_RESP_ERR_INVALID_RECORD, "InvalidRecord"),
        (
            Error::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE,
            "MessageTooLarge",
        ),
        (
            Error::RD_KAFKA_RESP_ERR_INVALID_TIMESTAMP,
            "InvalidTimestamp",
        ),
    ] {
        let cluster = Cluster::start(1);
        let sink = cluster.sink(&json!({"timeout_ms": 20_000, "properties": {"linger.ms": 100}}));
        sink.deliver(&envelope(), &ctx()).await.unwrap();
        fail(&cluster, &[rejection]);
        let (one, other, context) = (envelope(), envelope(), ctx());
        let both = tokio::try_join!(sink.deliver(&one, &context), sink.deliver(&other, &context));
        both.unwrap();
        cluster.stored(3);
        fail(&cluster, &[rejection, rejection]);
        let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
        assert_eq!(parts(&error), ("permanent", Outcome::NotStored, code));
    }
}

#[tokio::test]
async fn a_record_that_librdkafka_retries_is_stored_once_with_the_time_of_its_hook() {
    let cluster = Cluster::start(1);
    let sink = cluster.sink(&json!({"timeout_ms": 20_000}));
    let received_at = now() - 60_000;
    for error in [
        Error::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
        Error::RD_KAFKA_RESP_ERR_REQUEST_TIMED_OUT,
        Error::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION,
        Error::RD_KAFKA_RESP_ERR__TRANSPORT,
    ] {
        fail(&cluster, &[error, error]);
        sink.deliver(&hook_received_at(received_at), &ctx())
            .await
            .unwrap();
    }
    for record in cluster.stored(4) {
        let expected = Timestamp::CreateTime(received_at);
        assert_eq!(record.timestamp(), expected);
    }
}

#[tokio::test]
async fn a_producer_that_lost_its_sequence_is_replaced() {
    let cluster = Cluster::start(1);
    let sink = cluster.sink(&json!({}));
    for _ in 0..3 {
        sink.deliver(&envelope(), &ctx()).await.unwrap();
        let lost = Error::RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER;
        fail(&cluster, &[lost]);
        let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
        let expected = ("transient", Outcome::Unknown, "ProducerReplaced");
        assert_eq!(parts(&error), expected);
    }
    sink.deliver(&envelope(), &ctx()).await.unwrap();
    cluster.stored(4);
}

#[tokio::test]
async fn idempotent_writes_that_are_not_allowed_are_a_config_error_until_they_are() {
    let cluster = Cluster::start(1);
    let denial = Error::RD_KAFKA_RESP_ERR_CLUSTER_AUTHORIZATION_FAILED;
    let errors = &[denial];
    cluster.mock.request_errors(Api::InitProducerId, errors);
    let sink = cluster.sink(&json!({}));
    let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
    let expected = ("config", Outcome::NotStored, "ClusterAuthorizationFailed");
    assert_eq!(parts(&error), expected);
    sink.deliver(&envelope(), &ctx()).await.unwrap();
}

#[tokio::test]
async fn a_full_queue_returns_retry_after_and_still_sends_its_records() {
    let cluster = Cluster::start(1);
    let properties = json!({"queue.buffering.max.messages": 1, "linger.ms": 400});
    let sink = cluster.sink(&json!({"timeout_ms": 20_000, "properties": properties}));
    let (one, other, context) = (envelope(), envelope(), ctx());
    let (stored, rejected) =
        tokio::join!(sink.deliver(&one, &context), sink.deliver(&other, &context));
    stored.unwrap();
    let expected = ("retry_after", Outcome::NotStored, "QueueFull");
    assert_eq!(parts(&rejected.unwrap_err()), expected);
    cluster.stored(1);
}

#[tokio::test]
async fn properties_that_contradict_each_other_are_a_config_error() {
    let sink = Cluster::start(1).sink(&json!({"properties": {"max.in.flight": 6}}));
    let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
    let expected = ("config", Outcome::NotStored, "InvalidConfiguration");
    assert_eq!(parts(&error), expected);
}

#[tokio::test]
async fn the_ordering_key_is_the_record_key_and_a_field_of_the_message() {
    let cluster = Cluster::start(1);
    let sink = cluster.sink(&json!({"timeout_ms": 20_000}));
    let hook = envelope();
    for context in [ctx(), ctx().with_ordering_key("acme/github/cus_7")] {
        sink.deliver(&hook, &context).await.unwrap();
    }
    let records = cluster.stored(2);
    assert_eq!(records[0].key().unwrap(), b"acme/github");
    assert_eq!(records[1].key().unwrap(), b"acme/github/cus_7");
    let [plain, mut keyed] =
        [0, 1].map(|at| Message::decode(records[at].payload().unwrap()).unwrap());
    assert_eq!(keyed.ordering_key.take().unwrap(), "acme/github/cus_7");
    assert_eq!(plain, keyed);
}
