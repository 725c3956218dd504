//! The problems that only a consumer's health shows: expired records and an unreachable partition.

use dispatch_api::consume::{Consumer, ConsumerHealth, Received};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::consuming::{next, put};
use crate::rejections::{source, until_committed};
use crate::support::{Cluster, TOPIC};
use crate::wait::HANG_TIMEOUT;

async fn reaches(health: &mut watch::Receiver<ConsumerHealth>, state: ConsumerHealth) {
    let reached = timeout(HANG_TIMEOUT, health.wait_for(|it| *it == state));
    reached.await.unwrap().unwrap();
}

#[tokio::test]
async fn records_that_expire_are_reported_only_if_the_group_had_yet_to_read_them() {
    let large = vec![b'x'; 500_000];
    for (has_offset, expected) in [
        (true, ConsumerHealth::MessagesExpired),
        (false, ConsumerHealth::Ok),
    ] {
        let cluster = Cluster::start(1);
        let options =
            json!({"properties": {"session.timeout.ms": 4_000, "heartbeat.interval.ms": 100}});
        put(&cluster, &[(b"k", b"first")], &[]);
        if has_offset {
            let earlier = source(&cluster, options.clone()).open().await.unwrap();
            next(&*earlier).await.ack().await.unwrap();
            until_committed(&cluster, 1).await;
            earlier.close().await;
        }
        // The mock cluster retains 5 MiB.
        put(&cluster, &[(&b"k"[..], &large[..]); 20], &[]);
        put(&cluster, &[(b"k", b"last")], &[]);

        let consumer = Consumer::default();
        let (health, (seen, mut last)) = (consumer.health(), watch::channel(None));
        let handler = async move |received: Received| {
            seen.send_replace((received.body() == "last").then(|| *health.borrow()));
            Ok(())
        };
        let stop = timeout(HANG_TIMEOUT, last.wait_for(Option::is_some));
        let running = consumer.run_until(source(&cluster, options), handler, stop);
        running.await.unwrap();

        assert_eq!(*last.borrow(), Some(expected));
    }
}

#[tokio::test]
async fn an_unreachable_partition_is_reported_until_its_leader_returns() {
    let cluster = Cluster::with_brokers(2, 2);
    for (partition, broker) in [(0, 1), (1, 2)] {
        let mock = &cluster.mock;
        mock.partition_leader(TOPIC, partition, Some(broker))
            .unwrap();
    }
    let group = rdkafka::mocking::MockCoordinator::Group("workers".to_owned());
    cluster.mock.coordinator(group, 1).unwrap();

    let (consumer, (handled, mut has_joined)) = (Consumer::default(), watch::channel(false));
    let mut health = consumer.health();
    let handler = async move |_| {
        handled.send_replace(true);
        Ok(())
    };
    let stop = async {
        put(&cluster, &[(b"k", b"{}")], &[]);
        has_joined.changed().await.unwrap();
        reaches(&mut health, ConsumerHealth::Ok).await;

        cluster.mock.broker_down(2).unwrap();
        reaches(&mut health, ConsumerHealth::PartitionUnreachable).await;
        cluster.mock.broker_up(2).unwrap();
        reaches(&mut health, ConsumerHealth::Ok).await;
    };

    let mut options = json!({"timeout_ms": 2_000, "properties": {"reconnect.backoff.max.ms": 200}});
    options["max_attempts"] = 5.into();
    options["dead_letter"] = "dead".into();
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    let running = consumer.run_until(source(&cluster, options), handler, stop);
    running.await.unwrap();
}
