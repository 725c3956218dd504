//! The workloads of the consumer benchmark.

use std::time::Duration;

use clap::ValueEnum;

use crate::client::queue_url;
use crate::compare::Choice;

/// The number of messages in a call of the `bulk` case.
pub(super) const BULK_SIZE: usize = 500;

/// A named workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum Case {
    /// No latency, 80 instant handlers
    FullSpeed,
    /// The same, with hooks that have seven attributes
    Hooks,
    /// 20 ms, 8 instant handlers
    Few,
    /// 20 ms, 8 handlers of 300 ms
    FewSlow,
    /// 20 ms, 20 handlers of 300 ms
    Slow,
    /// 20 ms, 200 instant handlers
    Many,
    /// 20 ms, 200 handlers of 50 ms
    ManyBusy,
    /// 20 ms, 8 instant handlers, and one message every 200 ms
    Lone,
    /// 20 ms, 100 handlers of 10 ms, and 5 to 10 messages per response
    Short,
    /// The same, with 1 to 3 messages per response
    VeryShort,
    /// 20 ms, 20 handlers of 5 ms, and a FIFO queue
    Fifo,
    /// As `fifo`, with a redrive policy
    FifoRedrive,
    /// As `fifo`, with all messages in 20 groups
    FifoTwentyGroups,
    /// As `fifo`, with `fifo_batches = true`
    FifoBatches,
    /// As `fifo-redrive`, with `fifo_batches = true`
    FifoRedriveBatches,
    /// 20 ms, one call of 50 ms for each 500 messages
    Bulk,
}

/// The messages in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Messages {
    /// An endless backlog without attributes.
    Backlog,
    /// An endless backlog of hooks in the message format.
    Hooks,
    /// One message at a time, at this interval.
    Lone(Duration),
    /// An endless backlog, of which a receive finds a random number of messages in this range.
    Short { min: usize, max: usize },
    /// An endless backlog of message groups in a FIFO queue.
    Fifo { redrive: bool },
    /// An endless backlog in this number of FIFO groups, without a redrive policy.
    Groups(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    pub(super) round_trip: Duration,
    pub(super) handlers: usize,
    pub(super) mean_handler_time: Duration,
    pub(super) messages: Messages,
    pub(super) fifo_batches: bool,
}

impl Case {
    pub(super) fn workload(self) -> Workload {
        let (round_trip_ms, handlers, handler_ms, messages) = match self {
            Self::FullSpeed => (0, 80, 0, Messages::Backlog),
            Self::Hooks => (0, 80, 0, Messages::Hooks),
            Self::Few => (20, 8, 0, Messages::Backlog),
            Self::FewSlow => (20, 8, 300, Messages::Backlog),
            Self::Slow => (20, 20, 300, Messages::Backlog),
            Self::Many => (20, 200, 0, Messages::Backlog),
            Self::ManyBusy => (20, 200, 50, Messages::Backlog),
            Self::Lone => (20, 8, 0, Messages::Lone(Duration::from_millis(200))),
            Self::Short => (20, 100, 10, Messages::Short { min: 5, max: 10 }),
            Self::VeryShort => (20, 100, 10, Messages::Short { min: 1, max: 3 }),
            Self::Fifo | Self::FifoBatches => (20, 20, 5, Messages::Fifo { redrive: false }),
            Self::FifoRedrive | Self::FifoRedriveBatches => {
                (20, 20, 5, Messages::Fifo { redrive: true })
            }
            Self::FifoTwentyGroups => (20, 20, 5, Messages::Groups(20)),
            Self::Bulk => (20, 1, 50, Messages::Backlog),
        };
        Workload {
            round_trip: Duration::from_millis(round_trip_ms),
            handlers,
            mean_handler_time: Duration::from_millis(handler_ms),
            messages,
            fifo_batches: matches!(self, Self::FifoBatches | Self::FifoRedriveBatches),
        }
    }
}

impl Choice for Case {
    fn title(self) -> String {
        let workload = self.workload();
        let handlers = match self {
            Self::Bulk => format!("batches of {BULK_SIZE}, calls"),
            _ => format!("{} handlers", workload.handlers),
        };
        let messages = match workload.messages {
            Messages::Backlog => "",
            Messages::Hooks => ", 7 attributes",
            Messages::Lone(_) => ", lone messages",
            Messages::Short { min, max } => &format!(", {min} to {max} per response"),
            Messages::Fifo { redrive: false } => ", FIFO",
            Messages::Fifo { redrive: true } => ", FIFO with redrive",
            Messages::Groups(groups) => &format!(", FIFO with {groups} groups"),
        };
        let batches = match workload.fifo_batches {
            true => ", in batches",
            false => "",
        };

        format!(
            "{} ms, {handlers} of {} ms{messages}{batches}",
            workload.round_trip.as_millis(),
            workload.mean_handler_time.as_millis()
        )
    }
}

impl Workload {
    pub(super) fn is_fifo(self) -> bool {
        matches!(self.messages, Messages::Fifo { .. } | Messages::Groups(_))
    }

    pub(super) fn queue_url(self, endpoint: &str) -> String {
        let suffix = if self.is_fifo() { ".fifo" } else { "" };
        queue_url(endpoint) + suffix
    }

    /// Handles one message, which takes from 0.5 to 1.5 times the mean.
    pub(super) async fn handle(self) {
        if !self.mean_handler_time.is_zero() {
            tokio::time::sleep(self.mean_handler_time.mul_f64(0.5 + fastrand::f64())).await;
        }
    }
}
