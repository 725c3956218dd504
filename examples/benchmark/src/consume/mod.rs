//! Compares the consumer of `sink-sqs` with a loop that uses `aws-sdk-sqs`.

mod case;
pub(crate) mod client;
mod queue;
#[cfg(feature = "peers")]
mod sdk;
mod stored;
mod trial;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum as _};

use self::case::Case;
use self::client::Client;
use self::trial::Trial;
use crate::Failure;
use crate::machine::Machine;
use crate::table::{Table, median, number, number_and_ratio};

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// How often every client runs in every case
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The measured length of a trial
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Only these cases
    #[arg(long, value_delimiter = ',')]
    cases: Vec<Case>,
    /// Only these clients
    #[arg(long, value_delimiter = ',')]
    clients: Vec<Client>,
    /// This program, built against an earlier release, whose consumer is measured too
    #[arg(long)]
    baseline: Option<PathBuf>,
}

/// A client, and the build that it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct System<'a> {
    client: Client,
    baseline: Option<&'a Path>,
}

const SDK: System<'static> = System {
    client: Client::Sdk,
    baseline: None,
};

impl System<'_> {
    fn title(self) -> String {
        match self.baseline {
            Some(_) => format!("Baseline, {}", self.client.title()),
            None => self.client.title().to_owned(),
        }
    }
}

impl Options {
    fn cases(&self) -> &[Case] {
        match self.cases.is_empty() {
            true => Case::value_variants(),
            false => &self.cases,
        }
    }

    fn systems(&self) -> Vec<System<'_>> {
        let clients = match self.clients.is_empty() {
            true => Client::value_variants(),
            false => &self.clients,
        };
        let mut systems = Vec::new();
        for &client in clients {
            systems.push(System {
                client,
                baseline: None,
            });
            if let Some(baseline) = &self.baseline
                && client.is_ours()
            {
                systems.push(System {
                    client,
                    baseline: Some(baseline),
                });
            }
        }
        systems.retain(|system| cfg!(feature = "peers") || system.client.is_ours());
        systems
    }
}

/// The trials of each system in each case, round by round.
#[derive(Default)]
struct Results<'a>(HashMap<(Case, System<'a>), Vec<Trial>>);

impl<'a> Results<'a> {
    /// Returns a system's median, and the median of its ratios to the SDK in the same round.
    fn cell(&self, case: Case, system: System<'a>, figure: fn(&Trial) -> f64) -> Option<String> {
        let trials = |system| self.0.get(&(case, system)).into_iter().flatten();
        let pairs = trials(system).zip(trials(SDK));
        let ratio = median(pairs.map(|(own, sdk)| figure(own) / figure(sdk)));
        let value = median(trials(system).map(figure))?;
        Some(number_and_ratio(value, ratio.filter(|_| system != SDK)))
    }

    fn print(&self, options: &'a Options, caption: &str, figure: fn(&Trial) -> f64) {
        let systems = options.systems();
        let mut table = Table::new(&["Case"], systems.iter().map(|system| system.title()));
        for &case in options.cases() {
            let cells = systems.iter().map(|&it| self.cell(case, it, figure));
            table.add(&[&case.title()], cells);
        }
        table.print(caption);
    }
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let own = std::env::current_exe()?;
    let mut systems = options.systems();
    let mut results = Results::default();
    for round in 1..=options.rounds {
        for &case in options.cases() {
            for &system in &systems {
                let program = system.baseline.unwrap_or(&own);
                let length = Duration::from_secs(options.seconds);
                let trial = Trial::run(program, system.client, case, length)?;
                eprintln!(
                    "round {round}, {}, {}: {} messages/s",
                    case.title(),
                    system.title(),
                    number(trial.rate())
                );
                results.0.entry((case, system)).or_default().push(trial);
            }
        }
        systems.reverse();
    }
    println!(
        "{}; medians of {} rounds. Ratios are to the SDK loop.",
        Machine::this(),
        options.rounds
    );
    results.print(options, "Messages per second:", Trial::rate);
    results.print(options, "Requests per message:", Trial::requests);
    results.print(options, "CPU time per message, µs:", Trial::cpu_us);
    results.print(
        options,
        "Mean time from the response to a receive until the delete request, ms:",
        Trial::delete_ms,
    );
    Ok(())
}
