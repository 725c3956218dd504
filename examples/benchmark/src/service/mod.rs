//! Measures `dispatcher serve` under webhook traffic. The README describes the method.

mod expiry;
mod load;
mod node;
mod plan;
mod results;
mod seed;
mod store;
mod traffic;
mod trial;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use clap::{Args, ValueEnum as _, value_parser};

use self::plan::{Backend, Build, Contents, Setup, name};
use self::results::Results;
use self::seed::Seed;
pub(crate) use self::store::Store;
pub(crate) use self::traffic::Case;
pub(crate) use self::trial::{Sample, Trial};
use crate::Failure;
use crate::machine::Machine;
use crate::report::{SERVICE, check_writable, write_measured};

const LARGE_FACTOR: u64 = 10;
/// Long enough to include a round of retention on PostgreSQL.
const MIN_POSTGRES_EXPIRY: Duration = Duration::from_secs(7);

#[derive(Clone, Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// The binary to measure
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/release/dispatcher"))]
    dispatcher: PathBuf,
    /// A binary to alternate and compare with
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// The stores. PostgreSQL needs POSTGRES_URL, such as postgres://postgres@127.0.0.1:5432/
    #[arg(long, value_delimiter = ',', default_value = "sqlite,postgres")]
    stores: Vec<Backend>,
    /// What the stores contain
    #[arg(long, value_delimiter = ',', default_value = "empty,full,large")]
    contents: Vec<Contents>,
    /// The kinds of traffic [default: all; those without a target run for one round only]
    #[arg(long, value_delimiter = ',')]
    cases: Vec<Case>,
    /// The number of rounds
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Seconds of load per trial; half for `latency`, and at least 7 on a seeded PostgreSQL store
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// The number of hooks in a full store
    #[arg(long, default_value_t = 1_000_000)]
    hooks: u64,
    /// The number of connections
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// The directory for SQLite files and the node's log. The large store stays there for reuse
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/target/service"))]
    directory: PathBuf,
    /// A command to run during each trial, such as 'perf record -g -p $PID'. It is stopped by SIGINT
    #[arg(long)]
    attach: Option<String>,
    /// A file whose marked tables are replaced, such as docs/performance.md
    #[arg(long)]
    output: Option<PathBuf>,
}

/// One trial of a run.
struct Step {
    round: u64,
    setup: Setup,
}

impl Options {
    /// Creates the directory, and finds bad arguments before the first trial rather than after the last.
    fn prepare(&self) -> Result<(), Failure> {
        if self.stores.contains(&Backend::Postgres) {
            postgres_server()?;
        }
        for binary in std::iter::once(&self.dispatcher).chain(&self.baseline) {
            Command::new(binary)
                .arg("--help")
                .output()
                .map_err(|error| format!("cannot run {}: {error}", binary.display()))?;
        }
        fs::create_dir_all(&self.directory)
            .map_err(|error| format!("--directory {}: {error}", self.directory.display()))?;
        if let Some(path) = &self.output {
            check_writable(path, SERVICE)
                .map_err(|error| format!("--output {}: {error}", path.display()))?;
        }
        Ok(())
    }

    /// The selected setups. Those that a target compares are close together.
    fn setups(&self, backend: Backend) -> Vec<Setup> {
        let mut setups = Vec::new();
        for &case in Case::value_variants() {
            for &contents in Contents::value_variants() {
                for &build in Build::value_variants() {
                    setups.push(Setup {
                        backend,
                        contents,
                        case,
                        build,
                    });
                }
            }
        }
        setups.retain(|setup| {
            setup.is_supported()
                && self.contents.contains(&setup.contents)
                && (self.cases.is_empty() || self.cases.contains(&setup.case))
                && (setup.build == Build::Current || self.baseline.is_some())
        });
        setups.sort_by_key(|setup| setup.contents != Contents::Empty);
        setups
    }

    fn schedule(&self, backend: Backend) -> Vec<Step> {
        let mut setups = self.setups(backend);
        let targets = setups.iter().flat_map(|setup| setup.targets());
        let references: Vec<_> = targets.filter_map(|target| target.relative_to).collect();
        let mut steps = Vec::new();
        for round in 1..=self.rounds {
            steps.extend(setups.iter().map(|&setup| Step { round, setup }));
            if self.cases.is_empty() {
                setups.retain(|setup| references.contains(setup) || !setup.targets().is_empty());
            }
            // Neither side of a ratio always runs first.
            setups.reverse();
        }
        steps
    }

    fn binary(&self, build: Build) -> &Path {
        match (build, &self.baseline) {
            (Build::Baseline, Some(baseline)) => baseline,
            _ => &self.dispatcher,
        }
    }

    fn store(&self, setup: Setup) -> Result<Store, Failure> {
        let name = match setup.contents {
            Contents::Full => format!("full_{}", name(setup.build)),
            contents => name(contents),
        };
        match setup.backend {
            Backend::Sqlite => Ok(Store::Sqlite(self.directory.join(format!("{name}.db")))),
            Backend::Postgres => Ok(Store::Postgres {
                server: postgres_server()?,
                database: format!("benchmark_{name}"),
            }),
        }
    }

    fn duration(&self, setup: Setup) -> Duration {
        // A slow queue leaves a backlog, and delivering it takes the rest of the time.
        let divisor = if setup.case == Case::Latency { 2 } else { 1 };
        let duration = Duration::from_secs(self.seconds) / divisor;
        match (setup.backend, setup.contents) {
            (Backend::Postgres, Contents::Full | Contents::Large) => {
                duration.max(MIN_POSTGRES_EXPIRY)
            }
            _ => duration,
        }
    }
}

fn postgres_server() -> Result<String, Failure> {
    std::env::var("POSTGRES_URL")
        .map_err(|_| "POSTGRES_URL is not set: use scripts/benchmark.sh, or --stores sqlite".into())
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    options.prepare()?;
    let lock = File::create(options.directory.join("lock"))?;
    lock.try_lock()
        .map_err(|error| format!("cannot lock {}: {error}", options.directory.display()))?;

    let mut results = Results::default();
    let mut failures = 0;
    for &backend in &options.stores {
        // A failure must not discard the other measurements of a long run.
        if let Err(error) = measure(options, backend, &mut results) {
            eprintln!("{}: {error}", name(backend));
            failures += 1;
        }
    }
    let report = format!(
        "{}; {} connections, `--seconds {} --hooks {}`. Medians, with the baseline in parentheses.\n{results}",
        Machine::this(),
        options.connections,
        options.seconds,
        options.hooks,
    );
    print!("\n{report}");
    match &options.output {
        _ if failures > 0 => Err("the results are incomplete; see the errors above".into()),
        Some(path) => write_measured(path, SERVICE, &report),
        None => Ok(()),
    }
}

fn measure(options: &Options, backend: Backend, results: &mut Results) -> Result<(), Failure> {
    let steps = options.schedule(backend);
    if steps.is_empty() {
        return Err(
            "nothing is selected: `large` runs only `small`, and `backlog` needs `empty`".into(),
        );
    }
    seed_stores(options, &steps)?;
    let mut failures = 0;
    for Step { round, setup } in steps {
        match run_trial(options, setup) {
            Ok(sample) => {
                println!("round {round}, {setup:<33} {sample}");
                results.add(setup, round, sample);
            }
            Err(error) => {
                eprintln!("round {round}, {setup} failed: {error}");
                failures += 1;
            }
        }
    }
    if failures > 0 {
        return Err(format!("failed trials: {failures}").into());
    }
    for setup in options.setups(backend) {
        if setup.contents != Contents::Large {
            options.store(setup)?.remove()?;
        }
    }
    Ok(())
}

fn seed_stores(options: &Options, steps: &[Step]) -> Result<(), Failure> {
    // All cases share a store.
    let mut expiring: BTreeMap<Setup, u64> = BTreeMap::new();
    for &Step { setup, .. } in steps {
        if setup.contents != Contents::Empty {
            let count = expiry::per_trial(&options.store(setup)?, options.duration(setup));
            let shared = Setup {
                case: Case::Small,
                ..setup
            };
            *expiring.entry(shared).or_default() += count;
        }
    }
    if let Some(&needed) = expiring.values().max()
        && needed > options.hooks
    {
        return Err(format!("a run this long needs --hooks {needed} or more").into());
    }
    // The large store comes first, so that seeding it evicts no other from the page cache.
    for (setup, expiring) in expiring.into_iter().rev() {
        let is_large = setup.contents == Contents::Large;
        let seed = Seed {
            dispatcher: options.binary(setup.build),
            directory: &options.directory,
            store: &options.store(setup)?,
            hooks: options.hooks * if is_large { LARGE_FACTOR } else { 1 },
            expiring,
        };
        if is_large {
            let scratch = options.store(Setup {
                contents: Contents::Empty,
                ..setup
            })?;
            seed.create_or_reuse(&scratch)?;
        } else {
            seed.create()?;
        }
    }
    Ok(())
}

fn run_trial(options: &Options, setup: Setup) -> Result<Sample, Failure> {
    let trial = Trial {
        dispatcher: options.binary(setup.build),
        directory: &options.directory,
        store: &options.store(setup)?,
        is_seeded: setup.contents != Contents::Empty,
        case: setup.case,
        connections: options.connections,
        duration: options.duration(setup),
        attach: options.attach.as_deref(),
    };
    if trial.is_seeded {
        trial.store.prewarm()?;
    } else {
        trial.store.reset(trial.dispatcher)?;
    }
    trial.run()
}
