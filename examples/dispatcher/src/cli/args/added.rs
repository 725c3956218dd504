//! The commands that the public enums cannot hold, because their variants are fixed.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::operate::AdminArgs;

/// A command here replaces the public one with its name.
#[derive(Debug, Subcommand)]
pub(crate) enum Added {
    /// Forward hooks to a local handler and print each attempt; needs no configuration file
    Listen(ListenArgs),
    /// Send a test hook, signed as the source's provider would, and print its deliveries
    Trigger(TriggerArgs),
    /// Deliver one hook again and wait for the result; a filtered hook is routed with the current
    /// filters
    Resend(ResendArgs),
    /// Create, show or delete a tenant's API-managed source
    Source {
        #[command(flatten)]
        admin: AdminArgs,
        #[command(subcommand)]
        command: SourceCommand,
    },
    /// Print the OpenAPI document of the admin API
    Openapi,
    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Environment:
  DISPATCHER_SECRET        The provider's secret, or its public key
  DISPATCHER_VERIFY_TOKEN  The token of Meta's handshake
  DISPATCHER_SINK_SECRET   Signs each attempt for the handler, as in Standard Webhooks")]
pub(crate) struct ListenArgs {
    /// The handler: a URL, or a port of localhost
    #[arg(long, value_name = "URL")]
    pub(crate) to: String,
    /// Verify hooks as this provider signs them; without it, every request is accepted
    #[arg(long, value_name = "NAME")]
    pub(crate) provider: Option<String>,
    /// The port for hooks; by default 4000, or a free one if that is in use
    #[arg(long, value_name = "N")]
    pub(crate) port: Option<u16>,
    /// The port of the dashboard and the admin API; by default 4002, or a free one
    #[arg(long, value_name = "N")]
    pub(crate) admin_port: Option<u16>,
    /// The address of your tunnel; required if the provider's signature covers the URL
    #[arg(long, value_name = "URL")]
    pub(crate) public_url: Option<String>,
    /// Print the equivalent configuration for `serve`, and exit
    #[arg(long)]
    pub(crate) print_config: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Environment:
  DISPATCHER_SECRET  The source's secret, instead of the one in the file
  DISPATCHER_TOKEN   The token of the admin API, if it requires one")]
pub(crate) struct TriggerArgs {
    /// The source that receives the hook
    pub(crate) source: String,
    /// The file that defines the source; by default dispatcher.toml, unless DISPATCHER_SECRET is
    /// set. Without a file, the running service is queried
    #[arg(long, short, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// The tenant in the hook's URL
    #[arg(long, value_name = "ID")]
    pub(crate) tenant: Option<String>,
    /// The event type, instead of the sample's
    #[arg(long, value_name = "TYPE")]
    pub(crate) event_type: Option<String>,
    /// The file with the body, instead of a sample; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) body: Option<PathBuf>,
    /// A request header; may be repeated
    #[arg(long = "header", short = 'H', value_name = "NAME: VALUE")]
    pub(crate) headers: Vec<String>,
    /// The admin listener; by default that of the file, or http://127.0.0.1:4002
    #[arg(long, env = "DISPATCHER_URL", hide_env_values = true)]
    pub(crate) url: Option<String>,
    /// The webhook listener, if it is not reachable at its configured address
    #[arg(long, value_name = "URL")]
    pub(crate) listener: Option<String>,
    /// Print only the listener's response
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ResendArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Only to this sink
    #[arg(long, value_name = "NAME")]
    pub(crate) sink: Option<String>,
    /// Return once the hook is queued
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// The hook's id, or the sender's id of the event
    pub(crate) id: String,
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
#[command(group = clap::ArgGroup::new("route").required(true).multiple(true)
    .args(["sinks", "to", "file"]))]
pub(crate) struct NewSourceArgs {
    #[command(flatten)]
    pub(crate) source: SourceName,
    /// Verify hooks as this provider signs them
    #[arg(long, value_name = "NAME")]
    pub(crate) provider: Option<String>,
    /// Deliver to this sink of the configuration file; may be repeated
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
