//! Measures what many tenants cost one process, on each plugin and with plain clients.

mod case;
mod child;
pub(crate) mod client;
mod http;
#[cfg(feature = "kafka")]
mod kafka;
mod load;
#[cfg(feature = "nats")]
mod nats;
mod plan;
mod plugin;
mod protocol;
mod queues;
mod server;
mod sqs;
mod trial;

use std::num::NonZeroUsize;

use clap::Args;

use self::case::Case;
use self::client::Client;
use self::plan::{Plan, Settings};
use self::trial::Trial;
use crate::compare::{Choice as _, Comparison, Measurement as _, Variant};
use crate::{Failure, process};

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    comparison: Comparison<Case, Client>,
    /// The numbers of tenants; every case runs with each
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000")]
    tenants: Vec<NonZeroUsize>,
    #[command(flatten)]
    settings: Settings,
    /// Runs each client under this command, such as "perf record -g"; split at spaces
    #[arg(long, value_delimiter = ' ')]
    wrapper: Vec<String>,
}

impl Options {
    fn variants(&self) -> Vec<Variant<Case, Plan>> {
        let variant = |case: Case, tenants: usize| Variant {
            case,
            parameter: Plan {
                tenants,
                settings: self.settings,
            },
            name: format!("{} × {tenants}", case.name()),
        };
        let sizes = |&case| self.tenants.iter().map(move |it| variant(case, it.get()));
        self.comparison.cases().iter().flat_map(sizes).collect()
    }
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    // The servers must not run out of files before a client does.
    process::limit_open_files(None)?;

    let measure = |client, variant: &Variant<Case, Plan>| {
        let client = process::wrap(client, &options.wrapper);
        // Dropping the runtime stops the trial's tasks and closes their connections.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(Trial::run(client, variant.case, variant.parameter))
    };
    let (comparison, variants) = (&options.comparison, options.variants());
    let results = comparison.run_variants(&variants, Client::Plain, |_, _| true, measure)?;

    results.print("Tenants served:", Trial::served);
    results.print("Time until all were served, s:", Trial::cold_start_s);
    results.print("Messages per second:", Trial::rate);
    results.print("Duration of a send, p99, ms:", Trial::p99_ms);
    results.print("CPU time per message, µs:", Trial::cpu_us);
    results.print("Threads:", Trial::threads);
    results.print("Open files:", Trial::files);
    results.print("Peak memory, MiB:", Trial::peak_mib);
    results.print("Idle CPU time, ms per second:", Trial::idle_cpu_ms);
    Ok(())
}
