//! Summarizes the samples in one table for each question.

use std::collections::BTreeMap;

use clap::ValueEnum as _;

use super::plan::{Case, Setup, System};
use super::trial::Sample;
use crate::table::{Table, median, number, number_and_ratio};

const DESTINATIONS: [Case; 4] = [Case::Sqs, Case::SlowSqs, Case::Http, Case::SlowHttp];
const VARIATIONS: [Case; 3] = [Case::Github, Case::Full, Case::Backlog];

type Figure = fn(&Sample) -> Option<f64>;

const RATE: Figure = |sample| Some(sample.rate);
const COSTS: [(&str, Figure); 6] = [
    ("CPU per hook, µs", |sample| Some(sample.cpu_us)),
    ("PostgreSQL's CPU, µs", |sample| sample.postgres_cpu_us),
    ("Response p99, ms", |sample| Some(sample.p99_ms)),
    ("Peak RSS, MiB", |sample| Some(sample.peak_rss_mib)),
    ("Written ÷ body", |sample| sample.written_per_body),
    ("Stored ÷ body", |sample| sample.stored_per_body),
];

fn dispatchers() -> impl Iterator<Item = System> {
    let systems = System::value_variants().iter().copied();
    systems.filter(|system| system.is_dispatcher())
}

/// The samples of each setup, by round.
#[derive(Default)]
pub(super) struct Results(BTreeMap<Setup, BTreeMap<u64, Sample>>);

impl Results {
    pub(super) fn add(&mut self, setup: Setup, round: u64, sample: Sample) {
        self.0.entry(setup).or_default().insert(round, sample);
    }

    pub(super) fn print(&self) {
        self.rates()
            .print("Hooks of 1 KiB that were accepted and delivered, per second:");
        self.comparison().print("The ratios of those rates:");
        self.requests().print("Requests to SQS per hook:");
        self.variations()
            .print("Hooks per second to SQS at 0 ms, and relative to 1 KiB and an empty store:");
        self.costs(Case::Sqs)
            .print("Resources for hooks of 1 KiB to SQS at 0 ms:");
        self.costs(Case::Github)
            .print("Resources for GitHub payloads:");
        self.baseline().print("The rate relative to the baseline:");
    }

    fn rates(&self) -> Table {
        let labels = ["System", "An acknowledged hook is"];
        let mut table = Table::new(&labels, DESTINATIONS.map(Case::title));
        for &system in System::value_variants() {
            let rate = |case| self.median(Setup::current(case, system), RATE).map(number);
            table.add(
                &[system.title(), system.acknowledgement()],
                DESTINATIONS.map(rate),
            );
        }
        table
    }

    fn comparison(&self) -> Table {
        let cases = [DESTINATIONS.as_slice(), &[Case::Github]].concat();
        let labels = ["System", "Relative to"];
        let mut table = Table::new(&labels, cases.iter().map(|case| case.title()));
        for other in [System::Bento, System::BentoBuffer] {
            for ours in dispatchers() {
                let ratio = |&case| {
                    self.ratio_and_range(Setup::current(case, ours), Setup::current(case, other))
                };
                table.add(&[ours.title(), other.title()], cases.iter().map(ratio));
            }
        }
        table
    }

    fn requests(&self) -> Table {
        let cases = [Case::Sqs, Case::SlowSqs];
        let mut table = Table::new(&["System"], cases.map(Case::title));
        for &system in System::value_variants() {
            let figure: Figure = |sample| Some(sample.requests_per_hook);
            let requests = |case| self.median(Setup::current(case, system), figure);
            table.add(
                &[system.title()],
                cases.map(|it| Some(format!("{:.3}", requests(it)?))),
            );
        }
        table
    }

    fn variations(&self) -> Table {
        let mut table = Table::new(&["System"], VARIATIONS.map(Case::title));
        for &system in System::value_variants() {
            let cell = |case| {
                let setup = Setup::current(case, system);
                let reference = self.median(Setup::current(Case::Sqs, system), RATE);
                Some(number_and_ratio(self.median(setup, RATE)?, reference))
            };
            table.add(&[system.title()], VARIATIONS.map(cell));
        }
        table
    }

    fn costs(&self, case: Case) -> Table {
        let mut table = Table::new(&["System"], COSTS.map(|(title, _)| title));
        for &system in System::value_variants() {
            let setup = Setup::current(case, system);
            for (setup, suffix) in [(setup, ""), (setup.baseline(), ", baseline")] {
                let cells = COSTS.map(|(_, figure)| self.median(setup, figure).map(number));
                table.add(&[&format!("{}{suffix}", system.title())], cells);
            }
        }
        table
    }

    fn baseline(&self) -> Table {
        let mut table = Table::new(&["Case"], dispatchers().map(System::title));
        for &case in DESTINATIONS.iter().chain(&VARIATIONS) {
            let setups = dispatchers().map(|system| Setup::current(case, system));
            let cells = setups.map(|setup| self.ratio_and_range(setup, setup.baseline()));
            table.add(&[case.title()], cells);
        }
        table
    }

    fn median(&self, setup: Setup, figure: Figure) -> Option<f64> {
        median(self.0.get(&setup)?.values().filter_map(figure))
    }

    /// The ratio of two rates in each round that has both, in ascending order.
    fn ratios(&self, setup: Setup, reference: Setup) -> Vec<f64> {
        let ratio = |(round, sample): (&u64, &Sample)| {
            Some(sample.rate / self.0.get(&reference)?.get(round)?.rate)
        };
        let samples = self.0.get(&setup).into_iter().flatten();
        let mut ratios: Vec<_> = samples.filter_map(ratio).collect();
        ratios.sort_unstable_by(f64::total_cmp);
        ratios
    }

    fn ratio_and_range(&self, setup: Setup, reference: Setup) -> Option<String> {
        let ratios = self.ratios(setup, reference);
        let ratio = self.median(setup, RATE)? / self.median(reference, RATE)?;
        Some(match *ratios {
            [low, .., high] => format!("{ratio:.2} × ({low:.2}–{high:.2})"),
            _ => format!("{ratio:.2} ×"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_compares_the_medians_and_its_range_single_rounds() {
        let mut results = Results::default();
        for (round, system, rate) in [
            (1, System::Sqlite, 200.0),
            (2, System::Bento, 100.0),
            (2, System::Sqlite, 50.0),
            (3, System::Bento, 400.0),
            (3, System::Sqlite, 400.0),
        ] {
            let sample = Sample {
                rate,
                ..Sample::default()
            };
            results.add(Setup::current(Case::Http, system), round, sample);
        }
        assert_eq!(
            results.comparison().to_string(),
            "| System | Relative to | HTTP, 0 ms |\n|---|---|---:|\n\
             | Dispatcher, SQLite | Bento, no buffer | 0.80 × (0.50–1.00) |\n"
        );
    }
}
