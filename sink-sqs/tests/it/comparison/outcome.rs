//! What a run measures, and how it is printed.

use std::time::Duration;

use super::situation::Situation;

#[derive(Default)]
pub(super) struct Outcome {
    /// The longest time from a message's arrival until its send or handler first succeeded. For a
    /// backlog or a burst, this is the time for all messages.
    pub(super) time: Duration,
    pub(super) requests: usize,
    pub(super) dead_letters: usize,
    /// The times that a message was stored, or handled successfully, after the first.
    pub(super) duplicates: usize,
    /// Messages that were first stored or handled after a later one of their FIFO group.
    pub(super) inversions: usize,
    /// Messages that had neither succeeded nor been dead-lettered when the run ended.
    pub(super) unfinished: usize,
}

pub(super) struct Measure {
    pub(super) name: &'static str,
    pub(super) value: usize,
    column_width: usize,
}

impl Outcome {
    pub(super) fn measures(&self) -> [Measure; 6] {
        let measure = |name, value, column_width| Measure {
            name,
            value,
            column_width,
        };
        [
            measure("time (ms)", self.time.as_millis().try_into().unwrap(), 13),
            measure("requests", self.requests, 10),
            measure("dead", self.dead_letters, 6),
            measure("duplicates", self.duplicates, 11),
            measure("inversions", self.inversions, 11),
            measure("unfinished", self.unfinished, 11),
        ]
    }
}

pub(super) fn print_heading() {
    print!("{:35}", "library/loop");
    for measure in Outcome::default().measures() {
        print!("{:>width$}", measure.name, width = measure.column_width);
    }
    println!("  trade-off");
}

pub(super) fn print_row(row: &Situation, library: &Outcome, plain: &Outcome, passed: bool) {
    print!("{:5}{:30}", if passed { "ok" } else { "FAIL" }, row.name);
    for (library, plain) in library.measures().into_iter().zip(plain.measures()) {
        let cell = format!("{}/{}", library.value, plain.value);
        print!("{cell:>width$}", width = library.column_width);
    }

    match row.trade_off {
        Some(trade_off) => println!("  {trade_off:?}"),
        None => println!(),
    }
}
