//! Runs clients in alternating rounds, and prints their ratios to a reference client and to a baseline.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::{Args, ValueEnum};

use crate::Failure;
use crate::machine::Machine;
use crate::table::{Table, median, number, number_and_ratio};

/// A case or a client, which the command line selects by name.
pub(crate) trait Choice: ValueEnum + Copy + Eq + Send + Sync + 'static {
    fn title(self) -> String;

    /// Returns whether this client is also measured in the baseline. The reference never is.
    fn has_baseline(self) -> bool {
        true
    }

    fn name(self) -> String {
        let value = self.to_possible_value().expect("no variant is skipped");
        value.get_name().to_owned()
    }
}

/// One measurement of one client in one case.
pub(crate) trait Measurement {
    /// The subcommand that runs a client, given its name, a case and an address.
    const SUBCOMMAND: &'static str;
    /// Whether this build has the client that the others are compared with.
    const HAS_REFERENCE: bool = cfg!(feature = "peers");

    /// Returns the messages per second.
    fn rate(&self) -> f64;

    /// Returns the progress line of this trial.
    fn summary(&self) -> String {
        format!("{} messages/s", number(self.rate()))
    }
}

/// A case with a parameter, such as its size. Each variant is a row of the results.
pub(crate) struct Variant<Case, Parameter> {
    pub(crate) case: Case,
    pub(crate) parameter: Parameter,
    /// Names the variant in progress lines and in the tables' first column.
    pub(crate) name: String,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Comparison<Case: Choice, Client: Choice> {
    /// How often every client runs in every case
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Only these cases
    #[arg(long, value_enum, value_delimiter = ',')]
    cases: Vec<Case>,
    /// Only these clients
    #[arg(long, value_enum, value_delimiter = ',')]
    clients: Vec<Client>,
    /// This program, built against an earlier release, whose clients are measured too
    #[arg(long)]
    baseline: Option<PathBuf>,
}

impl<Case: Choice, Client: Choice> Comparison<Case, Client> {
    /// Runs all rounds. `measure` gets the client's command, and appends the server's address.
    pub(crate) fn run<Trial: Measurement>(
        &self,
        reference: Client,
        runs_in: fn(Client, Case) -> bool,
        measure: impl Fn(Command, Case) -> Result<Trial, Failure>,
    ) -> Result<Results<Trial>, Failure> {
        let variant = |&case: &Case| Variant {
            case,
            parameter: (),
            name: case.name(),
        };
        let variants = Vec::from_iter(self.cases().iter().map(variant));
        self.run_variants(&variants, reference, runs_in, |client, variant| {
            measure(client, variant.case)
        })
    }

    pub(crate) fn cases(&self) -> &[Case] {
        selected(&self.cases)
    }

    /// Like [`run`](Self::run), for several variants of each case.
    pub(crate) fn run_variants<Parameter, Trial: Measurement>(
        &self,
        variants: &[Variant<Case, Parameter>],
        reference: Client,
        runs_in: fn(Client, Case) -> bool,
        measure: impl Fn(Command, &Variant<Case, Parameter>) -> Result<Trial, Failure>,
    ) -> Result<Results<Trial>, Failure> {
        let own = std::env::current_exe()?;
        let systems = self.systems(reference, Trial::HAS_REFERENCE);
        let empty_row = |variant: &Variant<Case, Parameter>| Row {
            name: variant.name.clone(),
            title: variant.case.title(),
            trials: systems.iter().map(|_| Vec::new()).collect(),
        };
        let mut rows: Vec<Row<Trial>> = variants.iter().map(empty_row).collect();

        let mut order: Vec<_> = systems.iter().enumerate().collect();
        for round in 1..=self.rounds {
            for (variant, row) in variants.iter().zip(&mut rows) {
                let case = variant.case;
                for &(column, system) in order.iter().filter(|(_, it)| runs_in(it.client, case)) {
                    let mut command = Command::new(system.baseline.unwrap_or(&own));
                    command.args([Trial::SUBCOMMAND, &system.client.name(), &case.name()]);

                    let label = format!("round {round}, {}, {}", row.name, system.title());
                    let trial =
                        measure(command, variant).map_err(|error| format!("{label}: {error}"))?;
                    eprintln!("{label}: {}", trial.summary());
                    row.trials[column].push(trial);
                }
            }
            // A drift in the machine's speed then favours no client.
            order.reverse();
        }

        println!(
            "{}; medians of {} rounds. Ratios are to the column \"{}\".",
            Machine::this(),
            self.rounds,
            reference.title()
        );
        Ok(Results {
            columns: systems.iter().map(System::title).collect(),
            reference_column: systems.iter().position(|system| system.client == reference),
            baseline_columns: (0..systems.len())
                .filter(|&column| systems[column].baseline.is_some())
                .collect(),
            rows,
        })
    }

    fn systems(&self, reference: Client, has_reference: bool) -> Vec<System<'_, Client>> {
        let baseline = self.baseline.as_deref();
        let mut systems = Vec::new();
        for &client in selected(&self.clients) {
            if client != reference || has_reference {
                systems.push(System {
                    client,
                    baseline: None,
                });
            }
            if client != reference && client.has_baseline() && baseline.is_some() {
                systems.push(System { client, baseline });
            }
        }
        systems
    }
}

fn selected<T: Choice>(chosen: &[T]) -> &[T] {
    match chosen.is_empty() {
        true => T::value_variants(),
        false => chosen,
    }
}

/// A client, and the build that it comes from.
struct System<'a, Client> {
    client: Client,
    baseline: Option<&'a Path>,
}

impl<Client: Choice> System<'_, Client> {
    fn title(&self) -> String {
        match self.baseline {
            Some(_) => format!("Baseline, {}", self.client.title()),
            None => self.client.title(),
        }
    }
}

/// The trials of a run, with a row for each case and a column for each system.
pub(crate) struct Results<Trial> {
    columns: Vec<String>,
    reference_column: Option<usize>,
    /// Each follows the column of the same client in this build.
    baseline_columns: Vec<usize>,
    rows: Vec<Row<Trial>>,
}

struct Row<Trial> {
    name: String,
    title: String,
    /// By column, and then by round.
    trials: Vec<Vec<Trial>>,
}

impl<Trial> Row<Trial> {
    fn median(&self, column: usize, figure: fn(&Trial) -> f64) -> Option<f64> {
        let figures = self.trials[column].iter().map(figure);
        median(figures.filter(|it| !it.is_nan()))
    }

    /// Returns the median if another one can be divided by it.
    fn divisor(&self, column: usize, figure: fn(&Trial) -> f64) -> Option<f64> {
        self.median(column, figure).filter(|&it| it != 0.0)
    }
}

impl<Trial> Results<Trial> {
    /// Prints the medians of a figure, which is NaN for a trial that lacks it.
    pub(crate) fn print(&self, caption: &str, figure: fn(&Trial) -> f64) {
        let mut table = Table::new(&["Case", "Workload"], &self.columns);
        for row in &self.rows {
            let cells = (0..self.columns.len()).map(|column| self.cell(row, column, figure));
            table.add(&[&row.name, &row.title], cells);
        }
        table.print(caption);
        self.print_baseline_ratios(figure);
    }

    fn print_baseline_ratios(&self, figure: fn(&Trial) -> f64) {
        let titles = self
            .baseline_columns
            .iter()
            .map(|column| &self.columns[column - 1]);
        let mut table = Table::new(&["Case"], titles);
        for row in &self.rows {
            let ratio = |&column: &usize| {
                Some(format!(
                    "{:.2} ×",
                    row.median(column - 1, figure)? / row.divisor(column, figure)?
                ))
            };
            table.add(&[&row.name], self.baseline_columns.iter().map(ratio));
        }
        table.print("The same, as a ratio to the baseline:");
    }

    /// Returns a system's median, and its ratio to that of the reference.
    fn cell(&self, row: &Row<Trial>, column: usize, figure: fn(&Trial) -> f64) -> Option<String> {
        let reference = self.reference_column.filter(|&it| it != column);
        Some(number_and_ratio(
            row.median(column, figure)?,
            reference.and_then(|it| row.divisor(it, figure)),
        ))
    }
}
