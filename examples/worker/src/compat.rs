//! The library of revision 0e7d60a. [`main`](crate::main) supersedes it.

use std::path::PathBuf;

use clap::Parser;
use host_common::terminal::LogFormat;

use crate::cli::Args;

/// Run a command for each hook in a queue.
#[derive(Debug, Parser)]
#[command(name = "worker", version)]
pub struct Cli {
    /// The configuration, in TOML
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Print one JSON object per delivery on standard output
    #[arg(long)]
    pub json: bool,
    /// Exit when the queues are empty
    #[arg(long)]
    pub until_empty: bool,
}

/// Consumes the configured queues until a shutdown signal or, with `until_empty`, until they are
/// empty. Returns whether the run succeeded.
pub async fn run(cli: Cli) -> bool {
    let args = Args {
        config: cli.config,
        json: cli.json,
        until_empty: cli.until_empty,
        metrics_addr: None,
        check: false,
        schema: false,
        log: LogFormat::Text,
    };
    crate::cli::run(args).await
}
