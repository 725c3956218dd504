//! A topic is deleted and created again, while a member remembers positions in the old one.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use dispatch_api::consume::Subscription;
use libtest_mimic::Trial;
use serde_json::json;

use crate::topic::Topic;
use crate::topics::Topics;
use crate::wait::until;

/// The offset at which the old topic begins.
const OLD_START: usize = 300;
const NEW_RECORDS: usize = 1_000;
/// The mark of a retry copy that is due in the year 2286.
const WAITING: &str = "count=2;not_before=9999999999999";

/// The member's relation to the partition when the topic is replaced.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Partition {
    Fetching,
    /// Too many retries are waiting.
    Paused,
    /// Another member has taken the partition over, and leaves afterwards.
    Revoked,
    /// Another member has had the partition from the start, and leaves afterwards.
    NeverAssigned,
}

pub(crate) fn trials(topics: &Arc<Topics>) -> Vec<Trial> {
    // The last column is the number of records that retention deletes from the new topic.
    let rows = [
        (Partition::Fetching, "earliest", 0),
        (Partition::Paused, "earliest", 0),
        (Partition::Paused, "earliest", 100),
        (Partition::Paused, "latest", 100),
        (Partition::Revoked, "earliest", 0),
        (Partition::NeverAssigned, "latest", 0),
    ];

    let trial = |(partition, start, deleted)| {
        let topics = Arc::clone(topics);
        let name = format!("recreated::{partition:?}_{start}_from_{deleted}");
        Trial::test(name.to_lowercase(), move || {
            run(topics, partition, start, deleted);
            Ok(())
        })
    };
    rows.map(trial).into()
}

/// Opens a member. The one with the lowest `client_id` gets the partition.
async fn open(topic: &Topic, client_id: &str, start: &str) -> Arc<dyn Subscription> {
    let properties = json!({
        "client.id": client_id,
        "partition.assignment.strategy": "range",
        "topic.metadata.refresh.interval.ms": 2_000,
    });
    let options = json!({"start": start, "timeout_ms": 30_000, "properties": properties});
    topic.source(options).open().await.unwrap()
}

/// Waits for a record, and leaves it unsettled.
async fn until_fetching(member: &dyn Subscription) {
    until("a record", async || {
        let received = member.receive(NonZeroUsize::MIN).await;
        received.is_ok_and(|it| !it.is_empty())
    })
    .await;
}

async fn until_joined(member: &dyn Subscription) {
    let has_joined = async || member.receive(NonZeroUsize::MIN).await.is_ok();
    until("the assignment", has_joined).await;
}

/// Returns the member under test, and the member that has its partition instead.
async fn prepare(
    topic: &Topic,
    partition: Partition,
    start: &str,
) -> (Arc<dyn Subscription>, Option<Arc<dyn Subscription>>) {
    let open_rival = async || {
        let rival = open(topic, "a", "earliest").await;
        until_fetching(&*rival).await;
        Some(rival)
    };
    topic.put(0..OLD_START, "old", None).await;
    topic.delete_before(OLD_START as i64).await;

    if partition == Partition::NeverAssigned {
        topic.put(0..1, "old", None).await;
        let (rival, member) = (open_rival().await, open(topic, "b", start).await);
        until_joined(&*member).await;
        return (member, rival);
    }

    let member = open(topic, "b", start).await;
    if partition == Partition::Paused {
        topic.put(0..1_200, "old", Some(WAITING)).await;
        until("the pause", async || {
            drop(member.receive(NonZeroUsize::MAX).await);
            member.status().is_stalled
        })
        .await;
        return (member, None);
    }

    topic.put(0..1, "old", None).await;
    until_fetching(&*member).await;
    match partition {
        Partition::Revoked => (member, open_rival().await),
        _ => (member, None),
    }
}

#[tokio::main(worker_threads = 1)]
async fn run(topics: Arc<Topics>, partition: Partition, start: &str, deleted: usize) {
    let topic = Topic::create(topics, &[]);
    let (member, rival) = prepare(&topic, partition, start).await;

    topic.recreate();
    topic.put(0..NEW_RECORDS, "new", None).await;
    topic.delete_before(deleted as i64).await;
    if let Some(rival) = rival {
        rival.close().await;
    }

    let mut handled = BTreeSet::new();
    until("the last record", async || {
        // A receive fails if the member sees that the topic is missing.
        for delivery in member.receive(NonZeroUsize::MAX).await.unwrap_or_default() {
            let received = delivery.received();
            if received.body() == "new" {
                handled.insert(received.group().unwrap().parse::<usize>().unwrap());
            }
            tokio::spawn(delivery.ack());
        }
        handled.contains(&(NEW_RECORDS - 1))
    })
    .await;
    member.close().await;

    assert_eq!(handled.range(deleted..).count(), NEW_RECORDS - deleted);
}
