#![doc = include_str!("../README.md")]
#![deny(
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "these panic when nobody reads: use the functions of `host_common::terminal`"
)]

mod claims;
mod command;
mod config;
mod dedupe;
mod hook;
mod metrics;
mod queue;
mod report;
mod stop;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use dispatch_api::consume::Stop;
use dispatch_api::plugin::HostServices;
use host_common::signals::Signals;
use host_common::terminal::{log_to_standard_error, problems_in, tell};
use host_common::traces;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::report::Output;
use crate::stop::Stops;

/// How much longer than an open receive a stop may take: what that brings is still handled.
const STOP_MARGIN: Duration = Duration::from_secs(10);

/// Consume queues of hooks: run a command a delivery, and settle by its exit status.
#[derive(Debug, Parser)]
#[command(name = "worker", version)]
struct Cli {
    /// The configuration, in TOML
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Serve metrics as Prometheus text at this address, in place of `metrics_addr`
    #[arg(long, value_name = "ADDR")]
    metrics_addr: Option<SocketAddr>,
    /// Print one JSON object per delivery on standard output
    #[arg(long)]
    json: bool,
    /// End once the queues are empty; waits a minute for retries, and for a server that is away
    #[arg(long)]
    until_empty: bool,
}

#[tokio::main]
async fn main() {
    let cli = Cli::parse();
    log_to_standard_error();
    let has_run = run(&cli).await.unwrap_or_else(|problem| {
        tell(&problem);
        false
    });
    traces::flush().await;
    // Without waiting for output that nobody reads.
    std::process::exit(i32::from(!has_run));
}

/// Consumes until it is stopped. Returns whether every queue could be consumed, and all be written.
///
/// # Errors
///
/// Why it cannot start.
async fn run(cli: &Cli) -> Result<bool, String> {
    let config = Config::load(&cli.config, &HostServices::new());
    let config = config.map_err(|problems| problems_in(&cli.config, &problems))?;
    let signals = Signals::listen();
    let signals = signals.map_err(|error| format!("cannot listen for signals: {error}"))?;
    if let Some(address) = cli.metrics_addr.or(config.metrics_addr) {
        metrics::serve(address).await?;
    }
    let longest_wait = config.sources.iter().map(|source| source.wait).max();
    let stops = Stops {
        queues: config.sources.iter().map(|_| Stop::new()).collect(),
        time: longest_wait.unwrap_or_default() + STOP_MARGIN,
    };
    let output = Output::new(cli.json, config.sources.len() > 1, stops.clone());
    let output = Arc::new(output);
    let mut queues = JoinSet::new();
    for (mut source, stop) in config.sources.into_iter().zip(stops.queues.clone()) {
        source.settings.until_empty = cli.until_empty;
        let (output, claims) = (Arc::clone(&output), config.claims.clone());
        queues.spawn(queue::consume(source, claims, output, stop));
    }
    let stopping = tokio::spawn(stops.at_signals(signals));
    let consumed = queues.join_all().await;
    stopping.abort();
    Ok(consumed.iter().all(|consumed| *consumed) && !output.has_failed())
}
