//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use host_common::terminal::LogFormat;

/// Deliver hooks through sinks picked by name from a configuration.
#[derive(Debug, Parser)]
#[command(name = "dispatcher", version)]
pub struct Cli {
    /// How to log: lines for people, or a JSON object a line
    #[arg(long, global = true, value_enum, default_value_t = LogFormat::Text)]
    pub log: LogFormat,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Deliver sample hooks of three tenants to an embedded SQS server, and show what arrived where
    Demo,
    /// Take hooks over HTTP, keep them on disk, and deliver them until it is stopped
    Serve {
        /// The configuration, in TOML; SIGHUP reads it again
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Deliver hooks, one JSON object a line, and exit: 0 all delivered, 3 some were not
    Send(SendArgs),
    /// Check a configuration and print everything wrong with it
    Check {
        /// The configuration, in TOML
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Also ask every destination whether it is there; without this no network is needed
        #[arg(long)]
        live: bool,
    },
    /// Make the tables and functions of the store in PostgreSQL, or bring them up to date
    Schema {
        /// The database, such as postgres://owner@host/database
        #[arg(long, env = "DATABASE_URL", hide_env_values = true)]
        url: String,
        /// Let this role run `serve`; may be repeated
        #[arg(long = "serve", value_name = "ROLE")]
        serve: Vec<String>,
        /// Let this role call `dispatch.enqueue`, and no more; may be repeated
        #[arg(long = "enqueue", value_name = "ROLE")]
        enqueue: Vec<String>,
    },
    /// Act on a running `serve`.
    #[command(flatten)]
    Operate(Operate),
    /// List the linked plugins and their options
    Sinks {
        /// Print JSON: a list of kind, summary and the JSON schema of the options
        #[arg(long)]
        json: bool,
    },
    /// Run the embedded SQS server until Ctrl-C (access key `test`, secret `test`, region us-east-1)
    Sqs {
        /// Where to listen
        #[arg(long, default_value = "127.0.0.1:9324")]
        addr: SocketAddr,
        /// Make this queue at the start; may be repeated; a name that ends in .fifo makes a FIFO queue
        #[arg(long = "queue", value_name = "NAME")]
        queues: Vec<String>,
    },
    /// Write a consistent copy of an SQLite store, which may be in use
    #[non_exhaustive]
    Backup {
        /// The store to copy.
        #[command(flatten)]
        store: StoreArgs,
        /// The file to create
        #[arg(value_name = "BACKUP")]
        output: PathBuf,
    },
    /// Replace a stopped SQLite store with a backup; the previous store is renamed, not deleted
    #[non_exhaustive]
    Restore {
        /// The store to replace.
        #[command(flatten)]
        store: StoreArgs,
        /// A file written by `dispatcher backup`
        #[arg(value_name = "BACKUP")]
        input: PathBuf,
    },
}

/// Names an SQLite store.
#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct StoreArgs {
    /// The configuration; only its store.url is read
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// The store's file
    #[arg(long, value_name = "FILE")]
    pub(crate) store: Option<String>,
}

/// What is asked of a running `serve`.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Operate {
    /// List dead letters by sink and cause
    DeadLetters {
        /// Where the API is.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which hooks.
        #[command(flatten)]
        which: WhichArgs,
    },
    /// Deliver dead letters again, and wait until that is done
    Replay {
        /// Where the API is.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which hooks.
        #[command(flatten)]
        which: WhichArgs,
        /// So many a second at most
        #[arg(long, default_value_t = 1_000)]
        rate: u32,
    },
    /// Keep the hooks of a sink until it is resumed
    Pause {
        /// Where the API is.
        #[command(flatten)]
        admin: AdminArgs,
        /// The name of the sink
        sink: String,
    },
    /// End a sink's pause, and try now what waits for it
    Resume {
        /// Where the API is.
        #[command(flatten)]
        admin: AdminArgs,
        /// The name of the sink
        sink: String,
    },
    /// List the last hooks, or show one
    Hooks {
        /// Where the API is.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which hooks.
        #[command(flatten)]
        which: WhichArgs,
        /// With a delivery in this state: waiting, delivered, dead or discarded
        #[arg(long)]
        state: Option<String>,
        /// So many at most
        #[arg(long, default_value_t = 100)]
        limit: usize,
        /// One hook, with its last failure; with the last 100 under --json
        id: Option<String>,
    },
    /// List the ordering keys that a failing hook blocks
    #[non_exhaustive]
    Blocked {
        /// Where the API is.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which keys.
        #[command(flatten)]
        which: WhichArgs,
    },
    /// Dead-letter pending hooks, by id or filter; `replay` can deliver them later
    #[non_exhaustive]
    #[command(group = clap::ArgGroup::new("selection").required(true).multiple(true)
        .args(["id", "source", "tenant", "sink", "code", "all"]))]
    Abandon {
        /// Where the API is.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which hooks.
        #[command(flatten)]
        which: WhichArgs,
        /// Whose last attempt failed with this error code
        #[arg(long)]
        code: Option<String>,
        /// Every pending hook
        #[arg(long, conflicts_with_all = ["id", "source", "tenant", "sink", "code"])]
        all: bool,
        /// The id of one hook
        id: Option<String>,
    },
}

impl Operate {
    pub(crate) fn admin(&self) -> &AdminArgs {
        match self {
            Self::DeadLetters { admin, .. }
            | Self::Replay { admin, .. }
            | Self::Pause { admin, .. }
            | Self::Resume { admin, .. }
            | Self::Blocked { admin, .. }
            | Self::Abandon { admin, .. }
            | Self::Hooks { admin, .. } => admin,
        }
    }
}

/// Where the admin API is, and how its answer is printed.
#[derive(Debug, clap::Args)]
pub struct AdminArgs {
    /// The admin listener of `serve`; where it asks for a token, DISPATCHER_TOKEN holds it
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:4002")]
    pub url: String,
    /// Print the API's JSON
    #[arg(long)]
    pub json: bool,
}

/// Which hooks are meant: all that match everything given.
#[derive(Debug, Default, clap::Args)]
pub struct WhichArgs {
    /// Of this source
    #[arg(long, value_name = "ID")]
    pub source: Option<String>,
    /// Of this tenant
    #[arg(long, value_name = "ID")]
    pub tenant: Option<String>,
    /// For this sink
    #[arg(long, value_name = "NAME")]
    pub sink: Option<String>,
}

impl WhichArgs {
    /// As the API names them.
    pub(crate) fn fields(self) -> Vec<(&'static str, String)> {
        let fields = [
            ("source_id", self.source),
            ("tenant", self.tenant),
            ("sink", self.sink),
        ];
        let given = fields.into_iter();
        given
            .filter_map(|(name, value)| Some((name, value?)))
            .collect()
    }
}

/// What `send` is told.
#[derive(Debug, clap::Args)]
pub struct SendArgs {
    /// The configuration, in TOML
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// The hooks, one JSON object a line; `-` reads standard input
    #[arg(long, value_name = "FILE", default_value = "-")]
    pub input: PathBuf,
    /// Print one JSON object per hook and sink on standard output
    #[arg(long)]
    pub json: bool,
    /// Append what could not be delivered, as hooks that `--input` takes again
    #[arg(long, value_name = "FILE")]
    pub dead_letters: Option<PathBuf>,
    /// Serve metrics as Prometheus text at this address, such as 127.0.0.1:9090, while the run lasts
    #[arg(long, value_name = "ADDR")]
    pub metrics_addr: Option<SocketAddr>,
}
