//! What a run measures, and how it is printed.

use std::time::Duration;

use super::situation::Situation;

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// A wait lasts from a message's arrival until its send or handler first succeeds, or until the
    /// end of the run if the message is unfinished.
    pub(super) mean_wait: Duration,
    pub(super) median_wait: Duration,
    pub(super) p99_wait: Duration,
    pub(super) longest_wait: Duration,
    pub(super) duration: Duration,
    /// Messages that SQS returned, but that failed, were released or did not reach the program.
    pub(super) unsuccessful_deliveries: usize,
    pub(super) requests: usize,
    pub(super) dead_letters: usize,
    /// The times that a message was stored, or handled successfully, after the first.
    pub(super) duplicates: usize,
    /// Messages that were first stored or handled after a later one of their FIFO group.
    pub(super) inversions: usize,
    /// Messages that had neither succeeded nor been dead-lettered when the run ended.
    pub(super) unfinished: usize,
    /// Messages that were confirmed but not stored, or deleted without a success.
    pub(super) lost: usize,
    /// Whether a loop that passes its errors on with `?` would have ended.
    pub(super) has_failed_call: bool,
}

pub(super) struct Measure {
    pub(super) name: &'static str,
    pub(super) value: usize,
    /// A single violation of a guarantee is a fault.
    pub(super) is_guarantee: bool,
    column_width: usize,
}

impl Outcome {
    pub(super) fn is_complete(&self) -> bool {
        self.unfinished + self.lost + self.inversions == 0 && !self.has_failed_call
    }

    pub(super) fn measures(&self) -> [Measure; 9] {
        let measure = |name, value, column_width| Measure {
            name,
            value,
            is_guarantee: false,
            column_width,
        };
        let wait = |name, time: Duration| measure(name, time.as_millis() as usize, 14);
        let guarantee = |name, value, column_width| Measure {
            is_guarantee: true,
            ..measure(name, value, column_width)
        };
        [
            wait("mean (ms)", self.mean_wait),
            wait("longest (ms)", self.longest_wait),
            measure("requests", self.requests, 10),
            measure("dead", self.dead_letters, 8),
            measure("duplicates", self.duplicates, 11),
            measure("unfinished", self.unfinished, 11),
            measure("failed", self.has_failed_call.into(), 7),
            guarantee("inversions", self.inversions, 11),
            guarantee("lost", self.lost, 5),
        ]
    }
}

pub(super) fn print_heading() {
    print!("{:41}", "library/loop");
    for measure in Outcome::default().measures() {
        print!("{:>width$}", measure.name, width = measure.column_width);
    }
    println!("  trade-off");
}

pub(super) fn print_row(row: &Situation, library: &Outcome, plain: &Outcome, passed: bool) {
    print!("{:5}{:36}", if passed { "ok" } else { "FAIL" }, row.name);
    for (library, plain) in library.measures().into_iter().zip(plain.measures()) {
        let cell = format!("{}/{}", library.value, plain.value);
        print!("{cell:>width$}", width = library.column_width);
    }

    match row.trade_off {
        Some(trade_off) => println!("  {trade_off:?}"),
        None => println!(),
    }
}
