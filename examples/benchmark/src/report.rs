//! Summarizes the measurements of the SQS clients.

use std::collections::HashMap;

use crate::client::Kind;
use crate::latency::{Latency, RATE};
use crate::meter::Measured;
use crate::table::{Table, median, number, number_and_ratio};
use crate::workload::HOOK_BYTES;

/// The runs of every client at one size, round by round.
pub(crate) struct Series {
    size: usize,
    tls: bool,
    runs: HashMap<Kind, Vec<Measured>>,
}

impl Series {
    pub(crate) fn new(size: usize, tls: bool) -> Self {
        Self {
            size,
            tls,
            runs: HashMap::new(),
        }
    }

    /// Adds the run of one round.
    pub(crate) fn add(&mut self, kind: Kind, measured: Measured) {
        self.runs.entry(kind).or_default().push(measured);
    }

    pub(crate) fn title(&self) -> String {
        let tls = if self.tls { ", TLS" } else { "" };
        match self.size % 1_024 {
            0 => format!("{} KiB{tls}", self.size / 1_024),
            _ => format!("{} B{tls}", self.size),
        }
    }

    fn runs(&self, kind: Kind) -> &[Measured] {
        self.runs.get(&kind).map_or(&[], Vec::as_slice)
    }

    /// A client's median, and its ratio to that of the batching SDK.
    fn cell(&self, kind: Kind, figure: fn(&Measured) -> f64) -> Option<String> {
        let reference = kind.reference();
        let median_of = |kind| median(self.runs(kind).iter().map(figure));
        let of_sdk = median_of(reference).filter(|_| kind != reference);
        Some(number_and_ratio(median_of(kind)?, of_sdk))
    }
}

pub(crate) fn print_clients(clients: &[Kind], series: &[Series]) {
    let titles = series.iter().map(Series::title);
    let mut table = Table::new(&["Client"], titles.chain(["Messages/s, 1 KiB".to_owned()]));
    let common = series.iter().find(|it| it.size == HOOK_BYTES && !it.tls);
    for &kind in clients {
        let cpu = series.iter().map(|it| it.cell(kind, Measured::cpu_us));
        let rate = common.and_then(|it| it.cell(kind, Measured::rate));
        table.add(&[&kind.to_string()], cpu.chain([rate]));
    }
    table.print(
        "CPU time per message in µs, by size of the hook. Ratios are to `aws-sdk-sqs` with batches of the same payloads.",
    );
}

pub(crate) fn print_latency(rounds: &[Latency]) {
    let of = |figure: fn(&Latency) -> f64| median(rounds.iter().map(figure)).map(number);
    if let (Some(lone), Some(steady), Some(p99)) = (
        of(|round| round.lone_median),
        of(|round| round.steady_median),
        of(|round| round.steady_p99),
    ) {
        println!(
            "\nWith batches, `sink-sqs` delivers a lone message in {lone} ms. At {RATE} messages \
             per second, the median is {steady} ms and the p99 {p99} ms."
        );
    }
    if let Some(sender) = of(|round| round.lone_of_sender) {
        let of_sdk = median(rounds.iter().filter_map(|round| round.lone_of_sdk));
        let beside = of_sdk.map(|it| format!(", and `aws-sdk-sqs` in {} ms", number(it)));
        let beside = beside.unwrap_or_default();
        println!("A `Sender` delivers a lone message in {sender} ms{beside}.");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_the_quotient_of_the_medians() {
        let run = |cpu_us: u64| Measured {
            messages: 1,
            cpu_ns: cpu_us * 1_000,
            wall_ns: 1,
        };
        let mut series = Series::new(HOOK_BYTES, false);
        for (one, other) in [(1, 2), (10, 100), (300, 100)] {
            series.add(Kind::SinkBatched, run(one));
            series.add(Kind::SdkBatched, run(other));
        }
        let cell = series.cell(Kind::SinkBatched, Measured::cpu_us);
        assert_eq!(cell.unwrap(), "10.0 (0.10 ×)");
    }
}
