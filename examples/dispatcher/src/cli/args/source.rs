//! The arguments of `source`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::operate::AdminArgs;

/// The arguments of `source`.
#[derive(Debug, Args)]
pub struct SourceArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    #[command(subcommand)]
    pub(crate) command: SourceCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SourceCommand {
    /// Create a source; the provider's secret or public key comes from DISPATCHER_SECRET
    Create(NewSourceArgs),
    /// Show a source, with secrets redacted
    Show(SourceName),
    /// Delete a source; by default, pending hooks prevent this
    Delete {
        #[command(flatten)]
        source: SourceName,
        /// Turn pending hooks into dead letters
        #[arg(long)]
        dead_letter: bool,
        /// Show what would be dead-lettered, but change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SourceName {
    /// The tenant that owns the source
    pub(crate) tenant: String,
    /// The name of the source
    pub(crate) name: String,
}

#[derive(Debug, Args)]
pub(crate) struct NewSourceArgs {
    #[command(flatten)]
    pub(crate) source: SourceName,
    /// Verify hooks as this provider signs them; `none` accepts every request, and `internal`
    /// gives the source no URL
    #[arg(long, value_name = "NAME")]
    pub(crate) provider: Option<String>,
    /// Deliver to this sink of the configuration file, not to the tenant's sinks; may be repeated
    #[arg(long = "sink", value_name = "NAME")]
    pub(crate) sinks: Vec<String>,
    /// Deliver to this HTTP endpoint; DISPATCHER_SINK_SECRET signs the requests
    #[arg(long, value_name = "URL")]
    pub(crate) to: Option<String>,
    /// Allow --to to be a private or loopback address
    #[arg(long, requires = "to")]
    pub(crate) allow_private: bool,
    /// A JSON object with further keys of the source; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// Validate the source and check its destinations, but change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}
