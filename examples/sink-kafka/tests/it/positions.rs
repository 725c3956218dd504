//! Tests that a member keeps its position in a partition.

use std::time::Duration;

use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use serde_json::json;
use tokio::time::timeout;

use crate::consuming::{assert_nothing_arrives, max, next, put};
use crate::rejections::{source, until_committed};
use crate::support::Cluster;
use crate::wait::until;

/// Makes the client return to the beginning of its partition.
fn reset_position(cluster: &Cluster) {
    let error = RDKafkaRespErr::RD_KAFKA_RESP_ERR_OFFSET_OUT_OF_RANGE;
    // The client ignores the error of its first fetch at the end of a partition.
    let responses = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR, error];
    cluster
        .mock
        .request_errors(RDKafkaApiKey::Fetch, &responses);
}

/// Rejects commits with an error that the source does not retry at once.
pub(crate) fn reject_commits(cluster: &Cluster, count: usize) {
    let errors = vec![RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_COMMIT_OFFSET_SIZE; count];
    cluster
        .mock
        .request_errors(RDKafkaApiKey::OffsetCommit, &errors);
}

#[tokio::test]
async fn one_reset_of_the_client_repeats_nothing_but_a_second_one_is_followed() {
    for start in ["earliest", "latest"] {
        let cluster = Cluster::start(1);
        put(&cluster, &[(b"k", b"first")], &[]);
        // Without a committed starting position, the client looks up the beginning.
        reject_commits(&cluster, usize::from(start == "latest"));
        let options = json!({"start": start, "properties": {"fetch.wait.max.ms": 50}});
        let subscription = source(&cluster, options).open().await.unwrap();
        if start == "earliest" {
            next(&*subscription).await.ack().await.unwrap();
        }
        put(&cluster, &[(b"k", b"held")], &[]);
        let held = next(&*subscription).await;

        reset_position(&cluster);
        assert_nothing_arrives(&*subscription).await;
        put(&cluster, &[(b"k", b"new")], &[]);
        let new = next(&*subscription).await;
        assert_eq!(new.received().body(), "new");
        held.ack().await.unwrap();

        // A truncated partition rejects the position every time.
        reset_position(&cluster);
        assert_eq!(next(&*subscription).await.received().body(), "first");
    }
}

#[tokio::test]
async fn a_rejected_starting_position_is_committed_when_its_partition_is_revoked() {
    let cluster = Cluster::start(1);
    put(&cluster, &[(&b"k"[..], &b"history"[..]); 2], &[]);
    reject_commits(&cluster, 1_000);
    let options = json!({"start": "latest", "properties": {"heartbeat.interval.ms": 20, "partition.assignment.strategy": "range"}});
    let subscription = source(&cluster, options).open().await.unwrap();
    until("the assignment", async || {
        subscription.receive(max(1)).await.is_ok()
    })
    .await;

    // The member loses its partition before it repeats the commit, and does not get it back.
    let loading = RDKafkaRespErr::RD_KAFKA_RESP_ERR_COORDINATOR_LOAD_IN_PROGRESS;
    let rebalancing = RDKafkaRespErr::RD_KAFKA_RESP_ERR_REBALANCE_IN_PROGRESS;
    cluster
        .mock
        .request_errors(RDKafkaApiKey::JoinGroup, &[loading; 10_000]);
    cluster
        .mock
        .request_errors(RDKafkaApiKey::Heartbeat, &[rebalancing]);
    cluster
        .mock
        .clear_request_errors(RDKafkaApiKey::OffsetCommit);
    let _ = timeout(Duration::from_secs(1), subscription.receive(max(1))).await;
    until_committed(&cluster, 2).await;
}
