//! Tests the requests that a source repeats in the background after the brokers reject them.

use std::time::Duration;

use dispatch_api::ErrorClass;
use dispatch_api::consume::{BuiltSource, SourceRegistry};
use dispatch_api::plugin::HostServices;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};

use crate::consuming::{STEP_TIMEOUT, assert_nothing_arrives, max, next, put};
use crate::support::{Cluster, TOPIC};
use crate::wait::until;

/// Builds a source by name. Without `max_attempts`, it retries without limit.
pub(crate) fn source(cluster: &Cluster, mut options: Value) -> BuiltSource {
    options["brokers"] = json!(Vec::from_iter(cluster.mock.bootstrap_servers().split(',')));
    options["topic"] = TOPIC.into();
    options["group"] = "workers".into();
    options["wait_ms"] = 300.into();
    options["retry_without_limit"] = options.get("max_attempts").is_none().into();
    let registry = SourceRegistry::linked().unwrap();
    registry
        .build("kafka", &options, &HostServices::new())
        .unwrap()
}

pub(crate) async fn until_committed(cluster: &Cluster, offset: i64) {
    let reader: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", cluster.mock.bootstrap_servers())
        .set("group.id", "workers")
        .create()
        .unwrap();
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition(TOPIC, 0);

    until("the commit", async || {
        let committed = reader.committed_offsets(partitions.clone(), STEP_TIMEOUT);
        committed.unwrap().elements()[0].offset() == Offset::Offset(offset)
    })
    .await;
}

#[tokio::test]
async fn a_starting_position_is_committed_after_a_rebalance_has_rejected_it() {
    let cluster = Cluster::start(1);
    put(&cluster, &[(&b"k"[..], &b"history"[..]); 2], &[]);
    let rebalancing = RDKafkaRespErr::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS;
    cluster
        .mock
        .request_errors(RDKafkaApiKey::OffsetCommit, &[rebalancing; 5]);

    let subscription = source(&cluster, json!({"start": "latest"}))
        .open()
        .await
        .unwrap();
    until_committed(&cluster, 2).await;
    assert!(subscription.receive(max(1)).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_buffer_full_of_rejected_dead_letters_is_reported_until_they_are_stored() {
    let cluster = Cluster::start(1);
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    let spent = [("dispatch_redelivery", "count=2")];
    put(&cluster, &[(&b"k"[..], &b"spent"[..]); 1_000], &spent);
    let invalid = RDKafkaRespErr::RD_KAFKA_RESP_ERR_POLICY_VIOLATION;
    cluster
        .mock
        .request_errors(RDKafkaApiKey::Produce, &[invalid; 10_000]);

    let options = json!({"max_attempts": 1, "dead_letter": "dead"});
    let subscription = source(&cluster, options).open().await.unwrap();
    subscription.limit_wait(STEP_TIMEOUT);
    until("the error", async || {
        let received = subscription.receive(max(10)).await;
        received.is_err_and(|error| error.code() == "MessagesWithheld")
    })
    .await;
    until("the status", async || {
        subscription.status().has_pending_dead_letters
    })
    .await;

    cluster.mock.clear_request_errors(RDKafkaApiKey::Produce);
    until_committed(&cluster, 1_000).await;
    assert!(!subscription.status().has_pending_dead_letters);
    put(&cluster, &[(b"k", b"good")], &[]);
    until("the next record", async || {
        subscription.receive(max(10)).await.unwrap().len() == 1
    })
    .await;
}

#[tokio::test]
async fn a_run_until_empty_does_not_end_while_a_long_retry_exists_only_in_memory() {
    let cluster = Cluster::start(1);
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    put(&cluster, &[(b"a", b"bad"), (b"b", b"bad")], &[]);

    let options = json!({"max_attempts": 2, "dead_letter": "dead"});
    let subscription = source(&cluster, options).open().await.unwrap();
    subscription.limit_wait(STEP_TIMEOUT);
    let (short, long) = (next(&*subscription).await, next(&*subscription).await);

    // A consumer waits for this delay by itself.
    short.retry_after(Duration::from_secs(60)).await.unwrap();
    assert_nothing_arrives(&*subscription).await;

    long.retry_after(Duration::from_secs(61)).await.unwrap();
    // The error must continue when less than a minute remains.
    for _ in 0..5 {
        let error = subscription.receive(max(1)).await.unwrap_err();
        assert_eq!(error.code(), "MessagesWithheld");
        assert!(matches!(error.class(), ErrorClass::RetryAfter(_)));
    }
}
