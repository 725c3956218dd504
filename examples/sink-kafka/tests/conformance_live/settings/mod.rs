//! Topics that someone else has configured. Every row goes through the same [`scenario`].

mod acls;
mod owner;
mod scenario;

use std::sync::Arc;
use std::time::Duration;

use libtest_mimic::Trial;

use self::acls::User;
use crate::listener::Listener;
use crate::topics::Topics;

type Config = &'static [(&'static str, &'static str)];

const COMPACT: Config = &[("cleanup.policy", "compact")];
const HALF_AN_HOUR: Duration = Duration::from_secs(1_800);
/// The number of rows, from the top of the table, that run without `TEST_SIZE=full`.
const QUICK_ROWS: usize = 8;

#[derive(Clone, Copy, Default)]
struct Row {
    name: &'static str,
    topic: Config,
    /// Settings with which the dead-letter topic rejects the records, until its owner removes them.
    rejecting_dead_letters: Config,
    /// The properties of another program's producer. Without them, the sink sends the records.
    producer: Option<Config>,
    failing: Failing,
    /// How long ago the sink's hooks were received.
    age: Duration,
    /// `None` has every permission.
    user: Option<User>,
    starts_at_end: bool,
    has_retry_sink: bool,
    change: Option<Change>,
    /// Whether the retries are expected to leave copies in the topic.
    has_copies: bool,
    /// Part of a warning that the source must log.
    logs: &'static str,
    /// The owner's setting that discards records, which the sink's diagnosis must name.
    discarded_by: Option<&'static str>,
}

/// The records that the handler rejects.
#[derive(Clone, Copy, Default)]
enum Failing {
    #[default]
    Small,
    Keyless,
    Tombstone,
    Random(usize),
    Compressible(usize),
}

/// What happens to the topic during the scenario.
#[derive(Clone, Copy, PartialEq)]
enum Change {
    /// Between the two runs, as by retention.
    UnreadRecordIsDeleted,
    /// During the first run.
    PartitionIsAdded,
}

fn rows() -> Vec<Row> {
    let named = |name| Row {
        name,
        ..Row::default()
    };
    let compacted = |name| Row {
        topic: COMPACT,
        discarded_by: Some("cleanup.policy"),
        ..named(name)
    };

    vec![
        compacted("compaction"),
        Row {
            user: Some(User::Writer),
            has_retry_sink: true,
            has_copies: true,
            logs: "DescribeConfigs",
            ..named("documented_permissions_of_a_retry_sink")
        },
        Row {
            user: Some(User::Reader),
            producer: Some(&[]),
            starts_at_end: true,
            ..named("documented_permissions")
        },
        Row {
            rejecting_dead_letters: &[("max.message.bytes", "1000")],
            failing: Failing::Random(2_000),
            logs: "max.message.bytes",
            ..named("smaller_dead_letter_topic")
        },
        Row {
            starts_at_end: true,
            change: Some(Change::UnreadRecordIsDeleted),
            ..named("latest_after_retention")
        },
        Row {
            producer: Some(&[("partitioner", "murmur2_random")]),
            failing: Failing::Tombstone,
            ..named("tombstones_of_a_java_producer")
        },
        Row {
            topic: &[("max.message.bytes", "30000")],
            producer: Some(&[("compression.type", "lz4")]),
            failing: Failing::Compressible(100_000),
            ..named("records_that_fit_only_compressed")
        },
        Row {
            topic: &[("message.timestamp.before.max.ms", "600000")],
            age: HALF_AN_HOUR,
            ..named("limited_age_of_timestamps")
        },
        named("defaults"),
        Row {
            has_retry_sink: true,
            ..compacted("compaction_with_a_retry_sink")
        },
        Row {
            producer: Some(&[]),
            failing: Failing::Tombstone,
            ..compacted("compaction_with_tombstones")
        },
        Row {
            topic: &[("max.message.bytes", "30000")],
            failing: Failing::Random(20_000),
            ..named("room_for_one_record_per_batch")
        },
        Row {
            rejecting_dead_letters: COMPACT,
            producer: Some(&[]),
            failing: Failing::Keyless,
            logs: "dead-letter topic is compacted",
            ..named("compacted_dead_letter_topic")
        },
        Row {
            starts_at_end: true,
            change: Some(Change::PartitionIsAdded),
            ..named("latest_with_an_added_partition")
        },
        Row {
            topic: &[("retention.ms", "900000")],
            discarded_by: Some("retention.ms"),
            ..named("short_retention")
        },
        Row {
            topic: &[
                ("retention.ms", "900000"),
                ("message.timestamp.type", "LogAppendTime"),
            ],
            age: HALF_AN_HOUR,
            ..named("short_retention_from_the_time_of_appending")
        },
        Row {
            producer: Some(&[("transactional.id", "settings")]),
            ..named("transactional_producer")
        },
    ]
}

/// Returns no test for brokers other than those of `scripts/with_kafka.sh`, because the rows need its
/// users and its log cleaner.
pub(crate) fn trials(topics: &Arc<Topics>, secure: Option<&Listener>) -> Vec<Trial> {
    let Some(secure) = secure else {
        eprintln!("the table of topic settings runs only under scripts/with_kafka.sh");
        return Vec::new();
    };

    let trial = |row: Row| {
        let (topics, secure) = (Arc::clone(topics), secure.clone());
        Trial::test(format!("settings::{}", row.name), move || {
            scenario::run(row, &topics, secure);
            Ok(())
        })
    };
    crate::size::first_or_all(QUICK_ROWS, rows())
        .map(trial)
        .collect()
}
