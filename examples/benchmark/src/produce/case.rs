//! The workloads of the sender benchmark.

use std::time::Duration;

use clap::ValueEnum;

use crate::client::queue_url;
use crate::compare::Choice;
use crate::workload::HOOK_BYTES;

/// A named workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// 5 ms, one caller
    Lone,
    /// 5 ms, 8 callers
    Few,
    /// 20 ms, 64 callers
    Many,
    /// 20 ms, 1,000 callers with one message each
    Burst,
    /// The same, with 10,000 messages
    LongBurst,
    /// The same, with 100,000 messages
    Bulk,
    /// The same, and the first request gets a 500
    BulkError,
    /// 100 ms, 5,000 callers
    Distant,
    /// 20 ms, 1,000 callers, and a FIFO queue with 20 groups
    Fifo,
    /// The same, and the first request gets a 500
    FifoError,
    /// As `fifo`, with 100 groups
    FifoManyGroups,
    /// As `fifo`, with one group
    FifoOneGroup,
    /// No latency, 320 callers, bodies of 256 B
    FullSpeedSmall,
    /// The same, with bodies of 1 KiB
    FullSpeed,
    /// The same, with whole payloads
    FullSpeedLarge,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub(super) round_trip: Duration,
    pub(super) callers: usize,
    pub(super) messages: usize,
    /// The size to which payloads are truncated.
    pub(super) max_bytes: Option<usize>,
    /// The number of message groups, if the queue is a FIFO queue.
    pub(super) groups: Option<usize>,
    pub(super) sdk_batches: bool,
    pub(super) first_request_fails: bool,
}

impl Case {
    pub(super) fn workload(self) -> Workload {
        match self {
            Self::Lone => Workload::new(5, 1, 300).without_sdk_batches(),
            Self::Few => Workload::new(5, 8, 2_000).without_sdk_batches(),
            Self::Many => Workload::new(20, 64, 6_000).without_sdk_batches(),
            Self::Burst => Workload::new(20, 1_000, 1_000),
            Self::LongBurst => Workload::new(20, 1_000, 10_000),
            Self::Bulk => Workload::new(20, 1_000, 100_000),
            Self::BulkError => Workload::new(20, 1_000, 100_000).with_error(),
            Self::Distant => Workload::new(100, 5_000, 100_000).with_max_bytes(Some(256)),
            Self::Fifo => Workload::new(20, 1_000, 20_000).with_groups(20),
            Self::FifoError => Self::Fifo.workload().with_error(),
            Self::FifoManyGroups => Workload::new(20, 1_000, 50_000).with_groups(100),
            Self::FifoOneGroup => Workload::new(20, 1_000, 1_000).with_groups(1),
            Self::FullSpeedSmall => Workload::new(0, 320, 100_000).with_max_bytes(Some(256)),
            Self::FullSpeed => Workload::new(0, 320, 60_000),
            Self::FullSpeedLarge => Workload::new(0, 320, 15_000).with_max_bytes(None),
        }
    }
}

impl Choice for Case {
    fn title(self) -> String {
        let workload = self.workload();
        let bodies = match workload.max_bytes {
            Some(bytes) => format!("× {bytes} B"),
            None => "whole payloads".to_owned(),
        };
        let mut title = format!(
            "{} ms, {} {bodies}, {} at a time",
            workload.round_trip.as_millis(),
            workload.messages,
            workload.callers
        );

        if let Some(groups) = workload.groups {
            title.push_str(&format!(", FIFO groups: {groups}"));
        }
        if !workload.sdk_batches {
            title.push_str(", SDK without batches");
        }
        if workload.first_request_fails {
            title.push_str(", one HTTP 500");
        }
        title
    }
}

impl Workload {
    fn new(round_trip_ms: u64, callers: usize, messages: usize) -> Self {
        Self {
            round_trip: Duration::from_millis(round_trip_ms),
            callers,
            messages,
            max_bytes: Some(HOOK_BYTES),
            groups: None,
            sdk_batches: true,
            first_request_fails: false,
        }
    }

    pub(super) fn queue_url(self, endpoint: &str) -> String {
        queue_url(endpoint) + self.groups.map_or("", |_| ".fifo")
    }

    fn with_groups(mut self, groups: usize) -> Self {
        self.groups = Some(groups);
        self
    }

    fn with_max_bytes(self, max_bytes: Option<usize>) -> Self {
        Self { max_bytes, ..self }
    }

    fn without_sdk_batches(mut self) -> Self {
        self.sdk_batches = false;
        self
    }

    fn with_error(mut self) -> Self {
        self.first_request_fails = true;
        self
    }
}
