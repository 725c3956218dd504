//! Tests a batch that the broker rejects while the next one is in flight, and succeeds.
//!
//! librdkafka reports both as stored. The mock cluster accepts any sequence number, as a partition of
//! a new topic does, so it does not have the first.

use std::time::Duration;

use dispatch_api::consume::SettleError;
use dispatch_api::{Outcome, Receipt, Sink as _};
use rdkafka::Message as _;
use rdkafka::types::{RDKafkaApiKey as Api, RDKafkaRespErr as Error};
use serde_json::json;

use crate::consuming::{put, take};
use crate::rejections::{source, until_committed};
use crate::support::{Cluster, ctx, envelope, parts};

const NOT_LEADER: Error = Error::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION;

/// Runs `sends`, whose first batch gets `error`. The response takes so long that the second batch has
/// been sent by then.
async fn with_first_batch_rejected<T>(
    cluster: &Cluster,
    error: Error,
    sends: impl Future<Output = T>,
) -> T {
    let set_round_trip = |time| cluster.mock.broker_round_trip_time(1, time).unwrap();
    set_round_trip(Duration::from_secs(2));
    cluster.mock.request_errors(Api::Produce, &[error]);

    let output = sends.await;
    set_round_trip(Duration::ZERO);
    output
}

#[tokio::test]
async fn a_record_without_an_offset_is_stored_only_if_the_broker_reports_a_duplicate() {
    let unknown = Err(("transient", Outcome::Unknown, "BrokerError"));
    for (error, expected) in [
        (NOT_LEADER, unknown),
        (Error::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS, unknown),
        (
            Error::RD_KAFKA_RESP_ERR_DUPLICATE_SEQUENCE_NUMBER,
            Ok(&Receipt::new()),
        ),
    ] {
        let cluster = Cluster::start(1);
        let properties = json!({"batch.num.messages": 1});
        let sink = cluster.sink(&json!({"timeout_ms": 60_000, "properties": properties}));
        let send = async || sink.deliver(&envelope(), &ctx()).await;
        send().await.unwrap();

        let both = async { tokio::join!(biased; send(), send()) };
        let (first, second) = with_first_batch_rejected(&cluster, error, both).await;

        assert_eq!(first.as_ref().map_err(parts), expected, "{error:?}");
        assert_eq!(second.unwrap().sequence.unwrap(), "1", "{error:?}");
        assert_eq!(send().await.unwrap().sequence.unwrap(), "2", "{error:?}");
    }
}

#[tokio::test]
async fn an_unconfirmed_dead_letter_is_repeated_before_its_original_is_committed() {
    let cluster = Cluster::start(1);
    cluster.mock.create_topic("dead", 1, 1).unwrap();
    // No two of these fit into one batch.
    let body = &vec![b'x'; 200_000][..];
    put(&cluster, &[(b"a", body), (b"b", body), (b"c", body)], &[]);
    let options = json!({"max_attempts": 1, "dead_letter": "dead", "timeout_ms": 60_000});
    let subscription = source(&cluster, options).open().await.unwrap();

    let [a, b, c] = take(&*subscription, 3).await.try_into().unwrap();
    a.retry().await.unwrap();
    let both = async { tokio::join!(biased; b.retry(), c.retry()) };
    let (b, c) = with_first_batch_rejected(&cluster, NOT_LEADER, both).await;

    assert!(matches!(b, Err(SettleError::Unknown(_))), "{b:?}");
    c.unwrap();

    until_committed(&cluster, 3).await;
    let dead = cluster.stored_in("dead", 3);
    let keys = Vec::from_iter(dead.iter().map(|record| record.key().unwrap()));
    assert_eq!(keys, [b"a", b"c", b"b"]);
}
