//! Tests what a sink's check finds.

use std::time::Duration;

use dispatch_api::Sink as _;
use serde_json::json;
use tokio::time::Instant;

use crate::support::{Cluster, TOPIC};
use crate::wait::HANG_TIMEOUT;

#[tokio::test(flavor = "multi_thread")]
async fn a_check_fails_if_a_leader_does_not_respond_but_not_during_an_election() {
    for (leader, timeout, expected) in [
        (Some(1), HANG_TIMEOUT, None),
        (None, HANG_TIMEOUT, None),
        (Some(2), Duration::from_secs(3), Some("ConnectFailed")),
    ] {
        let cluster = Cluster::with_brokers(2, 2);
        cluster.mock.partition_leader(TOPIC, 0, Some(1)).unwrap();
        cluster.mock.partition_leader(TOPIC, 1, leader).unwrap();
        let silence = Duration::from_secs(600);
        cluster.mock.broker_round_trip_time(2, silence).unwrap();
        let brokers = cluster.mock.bootstrap_servers();
        let sink = cluster.sink(&json!({"brokers": [brokers.split(',').next()]}));

        let checked = sink.check(Instant::now() + timeout).await.unwrap();

        let error = checked.err();
        assert_eq!(error.as_ref().map(|it| it.code()), expected, "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_of_many_distant_leaders_fails_only_if_one_of_them_is_silent() {
    const BROKERS: i32 = 36;
    let (distant, silent) = (Duration::from_secs(1), Duration::from_secs(600));
    // The first timeout is shorter than one round trip to each leader in turn.
    for (last, timeout, expected) in [(distant, 35, None), (silent, 6, Some("ConnectFailed"))] {
        let cluster = Cluster::with_brokers(BROKERS, BROKERS);
        let mock = &cluster.mock;
        for broker in 1..=BROKERS {
            let partition = broker - 1;
            mock.partition_leader(TOPIC, partition, Some(broker))
                .unwrap();
        }
        for broker in 2..BROKERS {
            mock.broker_round_trip_time(broker, distant).unwrap();
        }
        mock.broker_round_trip_time(BROKERS, last).unwrap();
        let brokers = mock.bootstrap_servers();
        let sink = cluster.sink(&json!({"brokers": [brokers.split(',').next()]}));

        let deadline = Instant::now() + Duration::from_secs(timeout);
        let error = sink.check(deadline).await.unwrap().err();

        assert_eq!(error.as_ref().map(|it| it.code()), expected, "{error:?}");
    }
}
