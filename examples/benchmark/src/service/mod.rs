//! Measures `dispatcher serve` under webhook traffic, beside other systems. The README describes
//! the method.

mod bento;
mod destination;
mod expiry;
mod ledger;
mod load;
mod node;
mod plan;
mod program;
mod results;
mod seed;
mod store;
mod traffic;
mod trial;
mod wrk;

use std::fs::{self, File};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use rustix::process::{Resource, getrlimit, setrlimit};

use self::plan::{Build, Case, Setup, System};
use self::results::Results;
use self::seed::Seed;
use self::store::Store;
use self::trial::{Sample, Trial};
use crate::machine::Machine;
use crate::{Failure, process};

/// Long enough to include a round of retention on PostgreSQL.
const MIN_POSTGRES_EXPIRY: Duration = Duration::from_secs(7);

#[derive(Clone, Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// The dispatcher to measure
    #[arg(long, value_name = "PATH", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/release/dispatcher"))]
    dispatcher: PathBuf,
    /// A Bento binary to compare with
    #[arg(long, value_name = "PATH")]
    bento: Option<PathBuf>,
    /// Another dispatcher to compare with
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// The systems [default: all; Bento only with --bento]
    #[arg(long, value_delimiter = ',')]
    systems: Vec<System>,
    /// The cases; only the dispatcher runs `full` and `backlog` [default: all]
    #[arg(long, value_delimiter = ',')]
    cases: Vec<Case>,
    /// The number of rounds
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Seconds of load per trial; at least 7 on a full PostgreSQL store
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// The number of hooks in a full store
    #[arg(long, default_value_t = 1_000_000)]
    hooks: u64,
    /// The number of senders
    #[arg(long, default_value = "64")]
    connections: NonZeroUsize,
    /// Post with `wrk`, which does not pause for the backlog. A loss is then found only by count
    #[arg(long)]
    wrk: bool,
    /// The number of tenants, which share the sink
    #[arg(long, default_value = "1", conflicts_with = "bento")]
    tenants: NonZeroUsize,
    /// The directory for SQLite files, and for the configuration and log of the last trial
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/target/service"))]
    directory: PathBuf,
    /// A command to run during each trial, such as 'perf record -g -p $PID'. It is stopped by SIGINT
    #[arg(long)]
    attach: Option<String>,
}

impl Options {
    /// The selected setups, case by case, so that those of a ratio run close together.
    fn setups(&self) -> Result<Vec<Setup>, Failure> {
        let mut systems = selected(&self.systems);
        if self.systems.is_empty() && self.bento.is_none() {
            systems.retain(|system| !system.is_bento());
        }
        let mut setups = Vec::new();
        for case in selected(&self.cases) {
            for &system in &systems {
                let setup = Setup::current(case, system);
                setups.push(setup);
                setups.extend(self.baseline.is_some().then_some(setup.baseline()));
            }
        }
        setups.retain(|setup| setup.is_supported());
        if setups.is_empty() {
            return Err("`full` and `backlog` need the system `sqlite` or `postgres`".into());
        }
        Ok(setups)
    }

    /// Finds bad arguments before the first trial.
    fn check(&self, setup: Setup) -> Result<(), Failure> {
        if setup.system.is_bento() {
            version(self.bento()?)?;
        }
        if self.wrk && (setup.case == Case::Backlog || self.tenants.get() > 1) {
            return Err("--wrk supports neither `backlog` nor --tenants".into());
        }
        if setup.system.is_dispatcher() {
            version(self.dispatcher(setup))?;
            self.store(setup)?;
        }
        if setup.case == Case::Full {
            let needed = self.expiring(setup)?;
            if needed > self.hooks {
                return Err(format!("a run this long needs --hooks {needed} or more").into());
            }
        }
        Ok(())
    }

    fn bento(&self) -> Result<&Path, Failure> {
        let missing = "the systems `bento` and `bento-buffer` need --bento";
        Ok(self.bento.as_deref().ok_or(missing)?)
    }

    fn dispatcher(&self, setup: Setup) -> &Path {
        match (setup.build, &self.baseline) {
            (Build::Baseline, Some(baseline)) => baseline,
            _ => &self.dispatcher,
        }
    }

    fn store(&self, setup: Setup) -> Result<Store, Failure> {
        let name = match (setup.case, setup.build) {
            (Case::Full, Build::Current) => "full",
            (Case::Full, Build::Baseline) => "full_baseline",
            _ => "empty",
        };
        if !setup.system.is_on_postgres() {
            return Ok(Store::Sqlite(self.directory.join(format!("{name}.db"))));
        }
        let server = std::env::var("POSTGRES_URL").map_err(
            |_| "POSTGRES_URL is not set: use scripts/benchmark.sh, or omit `postgres` from --systems",
        )?;
        Ok(Store::Postgres {
            server,
            database: format!("benchmark_{name}"),
        })
    }

    fn duration(&self, setup: Setup) -> Duration {
        let duration = Duration::from_secs(self.seconds);
        match (setup.system, setup.case) {
            (System::Postgres, Case::Full) => duration.max(MIN_POSTGRES_EXPIRY),
            _ => duration,
        }
    }

    /// How many hooks of a full store may expire during the run.
    fn expiring(&self, setup: Setup) -> Result<u64, Failure> {
        let per_trial = expiry::per_trial(&self.store(setup)?, self.duration(setup));
        Ok(per_trial.saturating_mul(self.rounds))
    }
}

/// The given values in their usual order, or all if none is given.
fn selected<T: ValueEnum + PartialEq>(given: &[T]) -> Vec<T> {
    let mut values = T::value_variants().to_vec();
    values.retain(|value| given.is_empty() || given.contains(value));
    values
}

fn version(program: &Path) -> Result<String, Failure> {
    let output = process::output(Command::new(program).arg("--version"))?;
    Ok(output.lines().next().unwrap_or_default().to_owned())
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let mut setups = options.setups()?;
    setups.iter().try_for_each(|&setup| options.check(setup))?;
    let conditions = conditions(options, &setups)?;
    let directory = options.directory.display();
    fs::create_dir_all(&options.directory)
        .map_err(|error| format!("--directory {directory}: {error}"))?;
    let lock = File::create(options.directory.join("lock"))?;
    lock.try_lock()
        .map_err(|error| format!("cannot lock {directory}: {error}"))?;
    // The destination may get more connections than the usual soft limit allows.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;

    let mut full = setups.clone();
    full.retain(|setup| setup.case == Case::Full);
    for &setup in &full {
        let seed = Seed {
            dispatcher: options.dispatcher(setup),
            directory: &options.directory,
            store: &options.store(setup)?,
            hooks: options.hooks,
            expiring: options.expiring(setup)?,
        };
        seed.create()?;
    }

    let mut results = Results::default();
    let mut failures = 0;
    for round in 1..=options.rounds {
        for &setup in &setups {
            match run_trial(options, setup) {
                Ok(sample) => {
                    eprintln!("round {round}, {setup:<27} {sample}");
                    results.add(setup, round, sample);
                }
                // A failure must not discard the other measurements of a long run.
                Err(error) => {
                    eprintln!("round {round}, {setup} failed: {error}");
                    failures += 1;
                }
            }
        }
        // Neither side of a ratio always runs first.
        setups.reverse();
    }
    println!("{conditions}");
    results.print();
    for setup in full {
        options.store(setup)?.remove()?;
    }
    match failures {
        0 => Ok(()),
        _ => Err(format!("the results are incomplete; failed trials: {failures}").into()),
    }
}

/// The text above the tables.
fn conditions(options: &Options, setups: &[Setup]) -> Result<String, Failure> {
    let mut text = format!(
        "{}. `--rounds {} --seconds {} --connections {} --tenants {} --hooks {}`.\n\
         Figures are medians, and ratios are their quotients. A range shows the ratios of single rounds.",
        Machine::this(),
        options.rounds,
        options.seconds,
        options.connections,
        options.tenants,
        options.hooks,
    );
    if options.wrk {
        text += "\nThe senders are those of `wrk`.";
    }
    if setups.iter().any(|setup| setup.system.is_bento()) {
        let version = version(options.bento()?)?;
        let version = version.rsplit(' ').next().unwrap_or_default();
        text += &format!(
            "\nBento {version} has `max_in_flight: {}`.",
            bento::max_in_flight(options.connections.get())
        );
    }
    Ok(text)
}

fn run_trial(options: &Options, setup: Setup) -> Result<Sample, Failure> {
    let trial = Trial::new(options, setup.case, options.duration(setup))?;
    let store = options.store(setup)?;
    let sample = match setup.system {
        System::Bento => return trial.run_bento(options.bento()?, None),
        System::BentoBuffer => {
            store.remove()?;
            trial.run_bento(options.bento()?, store.file())
        }
        System::Sqlite | System::Postgres => {
            let dispatcher = options.dispatcher(setup);
            match setup.case {
                Case::Full => store.prewarm()?,
                _ => store.reset(dispatcher)?,
            }
            trial.run_dispatcher(dispatcher, &store)
        }
    };
    // Leaves no writes that would run during another system's trial.
    match setup.case {
        Case::Full => store.checkpoint()?,
        _ => store.remove()?,
    }
    sample
}
