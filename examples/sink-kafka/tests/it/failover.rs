//! Tests the plugin while a broker or a connection fails.

use std::time::Duration;

use dispatch_api::consume::{Source as _, SubscriptionPlan};
use dispatch_api::plugin::HostServices;
use dispatch_api::{ErrorClass, Sink as _};
use rdkafka::mocking::MockCoordinator;
use rdkafka::types::RDKafkaApiKey;
use serde_json::json;
use sink_kafka::{KafkaSink, KafkaSource};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::consuming::{STEP_TIMEOUT, assert_nothing_arrives, max, next, open, put};
use crate::positions::reject_commits;
use crate::rejections::until_committed;
use crate::support::{Cluster, TOPIC, ctx, envelope};
use crate::wait::until;

/// Starts a cluster in which broker 1 coordinates the group, and broker 2 leads the only partition.
fn two_brokers() -> Cluster {
    let cluster = Cluster::with_brokers(2, 1);
    let group = MockCoordinator::Group("workers".to_owned());
    cluster.mock.coordinator(group, 1).unwrap();
    cluster.mock.partition_leader(TOPIC, 0, Some(2)).unwrap();
    put(&cluster, &[(b"k", b"first")], &[]);
    cluster
}

#[tokio::test]
async fn no_receive_fails_for_a_lost_broker_or_for_an_outage_that_has_ended() {
    // The broker -1 stands for all.
    for lost in [2, -1] {
        let cluster = two_brokers();
        let subscription = open(&cluster, &[("session.timeout.ms", 60_000)]).await;
        next(&*subscription).await.ack().await.unwrap();

        cluster.mock.broker_down(lost).unwrap();
        // The client queues events for its failed connections meanwhile.
        sleep(Duration::from_secs(2)).await;
        cluster.mock.broker_up(lost).unwrap();
        put(&cluster, &[(b"k", b"second")], &[]);

        // A dropped delivery would return after a second.
        let second = next(&*subscription).await;
        assert_eq!(second.received().body(), "second");
        assert_nothing_arrives(&*subscription).await;
    }
}

#[tokio::test]
async fn a_run_until_empty_does_not_see_an_unreachable_partition_as_empty() {
    let cluster = two_brokers();
    let subscription = open(&cluster, &[]).await;
    subscription.limit_wait(STEP_TIMEOUT);
    next(&*subscription).await.ack().await.unwrap();

    cluster.mock.broker_down(2).unwrap();
    for _ in 0..2 {
        let error = subscription.receive(max(1)).await.unwrap_err();
        assert_eq!(error.code(), "MessagesWithheld");
    }

    cluster.mock.broker_up(2).unwrap();
    until("an empty result", async || {
        subscription.receive(max(1)).await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_failed_commit_is_repeated_without_further_records_and_at_a_close() {
    let cluster = Cluster::start(1);
    let subscription = open(&cluster, &[]).await;

    for (offset, closes) in [(1, false), (2, true)] {
        put(&cluster, &[(b"k", b"{}")], &[]);
        let delivery = next(&*subscription).await;
        reject_commits(&cluster, 1_000);
        delivery.ack().await.unwrap_err();

        cluster
            .mock
            .clear_request_errors(RDKafkaApiKey::OffsetCommit);
        if closes {
            subscription.close().await;
        }
        until_committed(&cluster, offset).await;
    }
}

/// Offers SASL, and closes the connection at the handshake.
async fn drop_handshake(mut socket: TcpStream) -> std::io::Result<()> {
    let mut request = vec![0; socket.read_u32().await? as usize];
    socket.read_exact(&mut request).await?;

    // ApiVersions 3: the correlation id, no error, three requests in versions 0 and 1, no throttle.
    let mut response = [&request[4..8], &[0, 0, 4]].concat();
    for key in [
        RDKafkaApiKey::ApiVersion,
        RDKafkaApiKey::SaslHandshake,
        RDKafkaApiKey::SaslAuthenticate,
    ] {
        response.extend([0, key as u8, 0, 0, 0, 1, 0]);
    }
    response.extend([0; 5]);
    socket.write_u32(response.len() as u32).await?;
    socket.write_all(&response).await?;
    socket.read_u32().await.map(drop)
}

#[tokio::test]
async fn a_dropped_sasl_handshake_is_transient() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut options = json!({
        "brokers": [listener.local_addr().unwrap()],
        "topic": TOPIC,
        "timeout_ms": 2_000,
        "properties": {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "user",
            "sasl.password": "password",
        },
    });
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(drop_handshake(socket));
        }
    });

    let sink = KafkaSink::from_options(&options, &HostServices::new()).unwrap();
    let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(error.class(), ErrorClass::Transient, "{error}");

    options["group"] = "workers".into();
    let source = KafkaSource::from_options(&options, &HostServices::new()).unwrap();
    let error = source.open(&SubscriptionPlan::new()).await.unwrap_err();
    assert_eq!(error.class(), ErrorClass::Transient, "{error}");
}
