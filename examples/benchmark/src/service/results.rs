//! Formats the samples as Markdown tables.

use std::collections::BTreeMap;
use std::fmt;

use super::plan::{Backend, Build, Setup, Target, name};
use super::trial::Sample;
use crate::report::median;

struct Column {
    title: &'static str,
    figure: fn(&Sample) -> Option<f64>,
}

const COLUMNS: [Column; 10] = [
    Column {
        title: "Hooks/s",
        figure: |sample| Some(sample.rate),
    },
    Column {
        title: "Node CPU, µs",
        figure: |sample| Some(sample.cpu_us),
    },
    Column {
        title: "Server CPU, µs",
        figure: |sample| sample.postgres_cpu_us,
    },
    Column {
        title: "p99, ms",
        figure: |sample| Some(sample.p99_ms),
    },
    Column {
        title: "Written ÷ body",
        figure: |sample| Some(sample.written_per_body),
    },
    Column {
        title: "Stored ÷ body",
        figure: |sample| sample.stored_per_body,
    },
    Column {
        title: "RSS, MiB",
        figure: |sample| Some(sample.peak_rss_mib),
    },
    Column {
        title: "Hooks deleted/s",
        figure: |sample| sample.deleted_hooks,
    },
    Column {
        title: "Keys deleted/s",
        figure: |sample| sample.deleted_keys,
    },
    Column {
        title: "Rejected",
        figure: |sample| (sample.rejected > 0).then_some(sample.rejected as f64),
    },
];

/// The samples of each setup, by round.
#[derive(Default)]
pub(super) struct Results(BTreeMap<Setup, BTreeMap<u64, Sample>>);

impl Results {
    pub(super) fn add(&mut self, setup: Setup, round: u64, sample: Sample) {
        self.0.entry(setup).or_default().insert(round, sample);
    }

    fn median(&self, setup: Setup, column: &Column) -> Option<Rounded> {
        median(self.0.get(&setup)?.values().filter_map(column.figure)).map(Rounded)
    }

    /// A target's value in each round that has the samples for it.
    fn values(&self, setup: Setup, target: &Target) -> Vec<f64> {
        let value = |(round, sample)| {
            let divisor = match target.relative_to {
                Some(other) => (target.figure)(self.0.get(&other)?.get(round)?),
                None => 1.0,
            };
            Some((target.figure)(sample) / divisor)
        };
        self.0[&setup].iter().filter_map(value).collect()
    }

    fn write_figures(&self, f: &mut fmt::Formatter<'_>, setups: &[Setup]) -> fmt::Result {
        let baseline = |setup| Setup {
            build: Build::Baseline,
            ..setup
        };
        let has_values = |column: &&Column| {
            let mut all = setups.iter().flat_map(|&setup| [setup, baseline(setup)]);
            all.any(|setup| self.median(setup, column).is_some())
        };
        let columns: Vec<_> = COLUMNS.iter().filter(has_values).collect();
        write!(f, "\n| Store | Case | Rounds |")?;
        for column in &columns {
            write!(f, " {} |", column.title)?;
        }
        writeln!(f, "\n|---|---|---:|{}", "---:|".repeat(columns.len()))?;
        for &setup in setups {
            write!(f, "{} {} |", row_head(setup), self.0[&setup].len())?;
            for column in &columns {
                if let Some(value) = self.median(setup, column) {
                    write!(f, " {value}")?;
                }
                if let Some(value) = self.median(baseline(setup), column) {
                    write!(f, " ({value})")?;
                }
                write!(f, " |")?;
            }
            writeln!(f)?;
        }
        Ok(())
    }

    fn target_row(&self, setup: Setup, target: &Target) -> Option<String> {
        let values = self.values(setup, target).into_iter();
        let median = median(values.clone())?;
        let low = Rounded(values.clone().reduce(f64::min)?);
        let high = Rounded(values.reduce(f64::max)?);
        let Target { label, limit, .. } = target;
        let result = match limit.is_met_by(median) {
            true => Rounded(median).to_string(),
            false => format!("**{}** (missed)", Rounded(median)),
        };
        Some(format!(
            "{} {label} | {limit} | {result} | {low} to {high} |\n",
            row_head(setup)
        ))
    }

    fn write_targets(&self, f: &mut fmt::Formatter<'_>, setups: &[Setup]) -> fmt::Result {
        let mut rows = String::new();
        for &setup in setups {
            rows.extend(
                setup
                    .targets()
                    .iter()
                    .filter_map(|target| self.target_row(setup, target)),
            );
        }
        if rows.is_empty() {
            return Ok(());
        }
        writeln!(f, "\n| Store | Case | Figure | Target | Median | Range |")?;
        write!(f, "|---|---|---|---|---:|---|\n{rows}")
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_current = |setup: &Setup| setup.build == Build::Current;
        let setups: Vec<_> = self.0.keys().copied().filter(is_current).collect();
        for setups in setups.chunk_by(|one, other| one.backend == other.backend) {
            let title = match setups[0].backend {
                Backend::Sqlite => "SQLite",
                Backend::Postgres => "PostgreSQL",
            };
            writeln!(f, "\n### Throughput on {title}")?;
            self.write_figures(f, setups)?;
            self.write_targets(f, setups)?;
        }
        Ok(())
    }
}

fn row_head(setup: Setup) -> String {
    format!("| {} | {} |", name(setup.contents), name(setup.case))
}

/// A number with fewer decimals the larger it is.
struct Rounded(f64);

impl fmt::Display for Rounded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let decimals = match self.0 {
            0.0 | 30.0.. => 0,
            3.0.. => 1,
            0.1.. => 2,
            _ => 3,
        };
        write!(f, "{:.decimals$}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::Contents;
    use super::super::traffic::Case;
    use super::*;

    #[test]
    fn ratios_pair_the_samples_of_one_round_and_a_miss_is_marked() {
        let mut results = Results::default();
        for (round, build, rate) in [
            (1, Build::Current, 900.0),
            (2, Build::Baseline, 100.0),
            (2, Build::Current, 50.0),
            (3, Build::Baseline, 400.0),
            (3, Build::Current, 400.0),
        ] {
            let setup = Setup {
                backend: Backend::Postgres,
                contents: Contents::Full,
                case: Case::Small,
                build,
            };
            results.add(
                setup,
                round,
                Sample {
                    rate,
                    ..Sample::default()
                },
            );
        }
        let tables = results.to_string();
        assert!(tables.contains("| full | small | 3 | 400 (250) |"));
        assert!(tables.contains("| ≥ 0.95 | **0.75** (missed) | 0.50 to 1.00 |"));
    }
}
