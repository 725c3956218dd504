//! A `Consumer` with a blocked runtime, and with a batch handler.

use dispatch_api::consume::{Consumer, Received};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::blocking::ack_while_blocked;
use crate::consuming::{put, source};
use crate::support::{Cluster, TOPIC};
use crate::wait::HANG_TIMEOUT;

fn committed(cluster: &Cluster) -> Offset {
    let reader: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", cluster.mock.bootstrap_servers())
        .set("group.id", "workers")
        .create()
        .unwrap();
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition(TOPIC, 0);

    let offsets = reader.committed_offsets(partitions, HANG_TIMEOUT).unwrap();
    offsets.elements()[0].offset()
}

#[tokio::test]
async fn a_handled_record_is_committed_while_the_runtime_is_blocked() {
    let cluster = Cluster::start(1);
    put(&cluster, &[(b"a", b"0")], &[]);
    let source = source(&cluster, "workers", &[]);

    ack_while_blocked(source, async || committed(&cluster) == Offset::Offset(1)).await;
}

#[tokio::test]
async fn a_batch_handler_commits_its_records_without_waiting_for_more_of_a_key() {
    let cluster = Cluster::start(1);
    put(
        &cluster,
        &[(b"a", b"0"), (b"b", b"1"), (b"a", b"2"), (b"a", b"3")],
        &[],
    );
    let source = source(&cluster, "workers", &[]);
    let (calls, mut called) = watch::channel(Vec::new());
    let handler = async move |all: Vec<Received>| {
        calls.send_modify(|sizes| sizes.push(all.len()));
        Ok(())
    };

    let stop = called.wait_for(|sizes| sizes.iter().sum::<usize>() >= 4);
    let running = Consumer::default().run_batches_until(source, 2, HANG_TIMEOUT, handler, stop);
    let report = timeout(HANG_TIMEOUT, running).await.unwrap().unwrap();

    assert_eq!((report.received, report.acked), (4, 4));
    assert_eq!(committed(&cluster), Offset::Offset(4));
}
