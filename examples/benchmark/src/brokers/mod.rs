//! Compares the NATS and Kafka plugins with loops of `async-nats` and `rdkafka`, on real servers.

mod case;
pub(crate) mod client;
mod job;
#[cfg(feature = "kafka")]
mod kafka;
pub(crate) mod nats;
pub(crate) mod nats_server;
mod plugin;
pub(crate) mod proxy;
mod trial;

use clap::Args;

use self::case::Case;
use self::client::Client;
use self::trial::Trial;
use crate::Failure;
use crate::compare::{Comparison, Measurement as _};
use crate::process::wrap;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    comparison: Comparison<Case, Client>,
    /// Multiplies the number of messages in every case
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Runs each client under this command, such as "perf record -g"; split at spaces
    #[arg(long, value_delimiter = ' ')]
    wrapper: Vec<String>,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    if !(0.01..=1_000.0).contains(&options.scale) {
        return Err("--scale must be from 0.01 to 1000".into());
    }
    let measure = |client, case: Case| {
        let mut workload = case.workload();
        workload.messages = (workload.messages as f64 * options.scale).ceil() as usize;
        // Dropping the runtime stops the trial's proxy and closes its connections.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(Trial::run(wrap(client, &options.wrapper), workload))
    };
    let results = options
        .comparison
        .run(Client::Native, Client::runs_in, measure)?;

    results.print("Messages per second:", Trial::rate);
    results.print("CPU time per message, µs:", |trial| trial.steady.cpu_us());
    results.print("Peak memory, MiB:", |trial| trial.peak_rss_mib);
    results.print("Loopback traffic, MB:", |trial| {
        trial.loopback_bytes as f64 / 1e6
    });
    Ok(())
}
