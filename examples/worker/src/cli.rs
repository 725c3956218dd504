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
    Exit, LogFormat, could_not_start, error, log, print, problems_in, tell, verdict, warn,
};
use host_common::traces;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::Instrument as _;

use crate::config::{self, Config, SourceConfig};
use crate::health::Health;
use crate::output::Output;
use crate::processes::Processes;
use crate::shutdown::Shutdown;
use crate::{file_limit, queue, telemetry};

/// The least time that a shutdown allows for handling the messages of an open receive.
const MIN_HANDLING_TIME: Duration = Duration::from_secs(10);
/// How long the exit may be delayed before the reason is reported.
const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Run a command for each hook in a queue, and settle the message by its exit status.
#[derive(Debug, Parser)]
#[command(name = "worker", version)]
pub(crate) struct Args {
    /// The configuration, in TOML
    #[arg(long, short, value_name = "FILE", default_value = "worker.toml")]
    pub(crate) config: PathBuf,
    /// Serve Prometheus metrics at this address; overrides `metrics_addr`
    #[arg(long, value_name = "ADDR")]
    pub(crate) metrics_addr: Option<SocketAddr>,
    /// Print one JSON object per delivery on standard output
    #[arg(long)]
    pub(crate) json: bool,
    /// Exit when the queues are empty; waits up to a minute for retries or an unavailable broker
    ///
    /// Delayed messages, those that other consumers hold and, rarely, visible ones can remain.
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
    #[cfg(target_os = "linux")]
    crate::processes::adopt_orphans();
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

    // Plugins read the limit when they build a source.
    file_limit::raise();
    let path = &args.config;
    let config = Config::load(path, &registry, &HostServices::new());
    let config = config.map_err(|problems| anyhow!(problems_in(path, &problems)))?;
    for warning in &config.warnings {
        warn(&format!("{}: {warning}", path.display()));
    }
    match args.check {
        true => Ok(print(&format!("{}: {}\n", path.display(), verdict())) == Exit::Done),
        false => consume(args, config).await,
    }
}

/// Long enough for an open receive to end, and for the command of its last message to finish.
fn drain_time(source: &SourceConfig) -> Duration {
    let timeout = source
        .command
        .as_ref()
        .map(|_| source.settings.handler_timeout);
    source.queue.wait + timeout.unwrap_or_default().max(MIN_HANDLING_TIME)
}

async fn consume(args: &Args, config: Config) -> anyhow::Result<bool> {
    let signals = Signals::listen().context("cannot listen for signals")?;

    let health = Health::default();
    let sources = config.sources.iter();
    let states: Vec<_> = sources.clone().map(|it| health.add(&it.name)).collect();
    if let Some(address) = args.metrics_addr.or(config.metrics_addr) {
        telemetry::serve(address, health).await?;
    }

    let shutdown = Shutdown::new(sources.clone().map(drain_time).max().unwrap_or_default());
    let longest_grace = sources.map(|source| source.grace).max();
    let processes = Arc::new(Processes::new(longest_grace.unwrap_or_default()));
    let output = Arc::new(Output::new(args.json, states.len() > 1, shutdown.clone()));
    let shared = queue::Shared {
        claims: config.claims,
        output: Arc::clone(&output),
        processes: Arc::clone(&processes),
        shutdown: shutdown.clone(),
    };

    let mut queues = JoinSet::new();
    let mut stops = Vec::new();
    for (mut source, health) in config.sources.into_iter().zip(states) {
        source.settings.until_empty = args.until_empty;
        if args.until_empty {
            // A batch run must end, not wait for the handler to recover.
            source.settings.breaker_limit = Duration::ZERO;
        }
        let stop = Stop::new();
        stops.push(stop.clone());
        let span = queue::span(&source);
        queues.spawn(queue::consume(source, shared.clone(), health, stop).instrument(span));
    }

    let mut background = JoinSet::new();
    background.spawn(
        shutdown
            .clone()
            .supervise(signals, stops, Arc::clone(&processes)),
    );
    #[cfg(target_os = "linux")]
    background.spawn(crate::processes::reap_orphans(Arc::clone(&processes)));

    let consumed = queues.join_all().await;
    shutdown.begin();
    if timeout(NOTICE_DELAY, processes.ended()).await.is_err() {
        tell(&"waiting for the background processes of commands");
    }
    processes.close().await;
    Ok(consumed.iter().all(|consumed| *consumed) && !output.has_failed())
}
