//! Tests records that other clients can write, but `rdkafka` cannot.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use dispatch_api::ErrorClass;

use crate::consuming::{STEP_TIMEOUT, max, open, put, take};
use crate::support::{Cluster, TOPIC};
use crate::wait::eventually;

fn with_length(parts: &[&[u8]]) -> Vec<u8> {
    let bytes = parts.concat();
    let length = u32::try_from(bytes.len()).unwrap();
    [&length.to_be_bytes(), &bytes[..]].concat()
}

/// Stores one encoded record in partition 0, with version 3 of the Produce request.
fn put_encoded(cluster: &Cluster, codec: u8, record: &[u8]) {
    let one = &1_i32.to_be_bytes();
    let batch = with_length(&[
        &[0, 0, 0, 0, 2], // The leader's epoch, and the format.
        &[0; 4],          // The checksum, which nobody verifies.
        &[0, codec],      // The flags.
        &[0; 20],         // The offset and the timestamps.
        &[0xff; 14],      // The producer has no id.
        one,
        record,
    ]);
    let request = with_length(&[
        &[0, 0, 0, 3], // The request's kind and version.
        one,
        &[0xff; 6], // No client id, no transaction, and acks=all.
        &30_000_i32.to_be_bytes(),
        one,
        &u16::try_from(TOPIC.len()).unwrap().to_be_bytes(),
        TOPIC.as_bytes(),
        one,
        &0_i32.to_be_bytes(),
        &with_length(&[&0_i64.to_be_bytes(), &batch]),
    ]);

    // Only the partition's leader accepts the request.
    for broker in cluster.mock.bootstrap_servers().split(',') {
        let mut socket = TcpStream::connect(broker).unwrap();
        socket.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        socket.write_all(&request).unwrap();
        socket.read_exact(&mut [0]).unwrap();
    }
}

#[tokio::test]
async fn a_header_whose_name_is_not_text_is_omitted() {
    let cluster = Cluster::start(1);
    // The value `odd`, with the headers `\xff: x` and `k: v`.
    put_encoded(
        &cluster,
        0,
        b"\x22\0\0\0\x01\x06odd\x04\x02\xff\x02x\x02k\x02v",
    );
    put(&cluster, &[(b"key", b"next")], &[]);

    let subscription = open(&cluster, &[]).await;
    let deliveries = take(&*subscription, 2).await;
    let (odd, next) = (deliveries[0].received(), deliveries[1].received());
    assert_eq!(odd.body(), "odd");
    assert_eq!(odd.attributes(), [("k".to_owned(), "v".into())]);
    assert_eq!(next.body(), "next");
}

#[tokio::test]
async fn a_batch_whose_codec_is_not_built_stops_its_partition_and_names_the_feature() {
    // Tests are built with every codec. librdkafka treats an unassigned one like a missing one.
    const UNASSIGNED_CODEC: u8 = 7;
    let cluster = Cluster::start(1);
    put_encoded(&cluster, UNASSIGNED_CODEC, b"compressed");
    put(&cluster, &[(b"key", b"next")], &[]);
    let subscription = open(&cluster, &[]).await;

    let error = eventually(async || match subscription.receive(max(1)).await {
        Err(error) if error.code() != "NotJoined" => Ok(error),
        other => {
            assert!(other.unwrap_or_default().is_empty());
            Err("no error")
        }
    })
    .await;

    let text = error.to_string();
    assert_eq!(error.class(), ErrorClass::Transient);
    assert!(
        text.contains("compression") && text.contains("sink-kafka/full"),
        "{text}"
    );
}
