//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Parser;
use dispatch_api::consume::{SourceRegistry, Stop};
use dispatch_api::plugin::HostServices;
use host_common::signals::Signals;
use host_common::terminal::{
    Exit, LogFormat, could_not_start, error, log, print, problems_in, warn,
};
use host_common::traces;
use tokio::task::JoinSet;

use crate::config::{self, Config};
use crate::report::Output;
use crate::shutdown::Shutdown;
use crate::{queue, telemetry};

/// Added to the longest receive wait, so that a shutdown handles the messages of an open receive.
const DRAIN_MARGIN: Duration = Duration::from_secs(10);

/// Run a command for each hook in a queue, and settle the message by its exit status.
#[derive(Debug, Parser)]
#[command(name = "worker", version)]
pub(crate) struct Args {
    /// The configuration, in TOML
    #[arg(long, value_name = "FILE", required_unless_present = "schema")]
    pub(crate) config: Option<PathBuf>,
    /// Serve Prometheus metrics at this address; overrides `metrics_addr`
    #[arg(long, value_name = "ADDR")]
    pub(crate) metrics_addr: Option<SocketAddr>,
    /// Print one JSON object per delivery on standard output
    #[arg(long)]
    pub(crate) json: bool,
    /// Exit when the queues are empty; waits up to a minute for retries or an unavailable broker
    #[arg(long)]
    pub(crate) until_empty: bool,
    /// Validate the configuration and exit, without using the network
    #[arg(long)]
    pub(crate) check: bool,
    /// Print the JSON schemas of the configuration and of each queue source, and exit
    #[arg(long, exclusive = true)]
    pub(crate) schema: bool,
    /// The log format
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub(crate) log: LogFormat,
}

/// Runs the `worker` command line with every queue source that is linked into the program.
#[must_use]
pub fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return could_not_start(&format!("cannot start: {error}")).into(),
    };
    let succeeded = runtime.block_on(run(args));
    // A blocked write to standard output must not keep the process alive.
    runtime.shutdown_background();
    ExitCode::from(u8::from(!succeeded))
}

/// Returns whether every queue could be consumed and all output was written.
pub(crate) async fn run(args: Args) -> bool {
    log(args.log);
    let succeeded = execute(&args).await.unwrap_or_else(|problem| {
        error(&format!("{problem:#}"));
        false
    });
    traces::flush().await;
    succeeded
}

async fn execute(args: &Args) -> anyhow::Result<bool> {
    let registry = SourceRegistry::linked()?;
    if args.schema {
        return Ok(print(&format!("{:#}\n", config::schemas(&registry))) == Exit::Done);
    }
    let path = args.config.as_deref().context("--config is required")?;
    let config = Config::load(path, &registry, &HostServices::new());
    let config = config.map_err(|problems| anyhow!(problems_in(path, &problems)))?;
    for warning in &config.warnings {
        warn(&format!("{}: {warning}", path.display()));
    }
    match args.check {
        true => Ok(print(&format!("{}: valid\n", path.display())) == Exit::Done),
        false => consume(args, config).await,
    }
}

async fn consume(args: &Args, config: Config) -> anyhow::Result<bool> {
    let signals = Signals::listen().context("cannot listen for signals")?;
    if let Some(address) = args.metrics_addr.or(config.metrics_addr) {
        telemetry::serve(address).await?;
    }
    let longest_wait = config.sources.iter().map(|source| source.queue.wait).max();
    let shutdown = Shutdown::new(longest_wait.unwrap_or_default() + DRAIN_MARGIN);
    let output = Arc::new(Output::new(
        args.json,
        config.sources.len() > 1,
        shutdown.clone(),
    ));
    let mut queues = JoinSet::new();
    let mut stops = Vec::new();
    for mut source in config.sources {
        source.settings.until_empty = args.until_empty;
        let stop = Stop::new();
        stops.push(stop.clone());
        queues.spawn(queue::consume(
            source,
            config.claims.clone(),
            Arc::clone(&output),
            stop,
        ));
    }
    let supervisor = tokio::spawn(shutdown.supervise(signals, stops));
    let consumed = queues.join_all().await;
    supervisor.abort();
    Ok(consumed.iter().all(|consumed| *consumed) && !output.has_failed())
}
