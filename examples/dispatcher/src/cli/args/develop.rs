//! The arguments of `listen` and `trigger`.

use std::path::PathBuf;

use clap::Args;

/// The arguments of `listen`.
#[derive(Debug, Args)]
#[command(after_help = "\
Environment:
  DISPATCHER_SECRET        The provider's secret, or its public key
  DISPATCHER_VERIFY_TOKEN  The token of Meta's handshake
  DISPATCHER_SINK_SECRET   Signs each attempt for the handler, as in Standard Webhooks")]
pub struct ListenArgs {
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

/// The arguments of `trigger`.
#[derive(Debug, Args)]
#[command(after_help = "\
Environment:
  DISPATCHER_SECRET  The source's secret, instead of the one in the file
  DISPATCHER_TOKEN   The token of the admin API, if it has configured tokens")]
pub struct TriggerArgs {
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
    /// The admin listener; by default 127.0.0.1 at the admin.port of --config or dispatcher.toml, or
    /// at 4002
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
