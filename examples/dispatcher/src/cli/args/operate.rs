//! The arguments of the commands that use the admin API.

use std::path::PathBuf;

use clap::Subcommand;
use dispatch_api::message::EnvelopeId;

/// The commands that use the admin API.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Operate {
    /// List dead letters by sink and cause
    DeadLetters {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which hooks.
        #[command(flatten)]
        which: WhichArgs,
    },
    /// Replay dead letters, or delivered or filtered hooks, and wait for the result
    #[command(mut_arg("sink", |sink| sink.help(
        "Only hooks that had this sink at the time; after a swap, use --tenant instead"
    )))]
    Replay {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which hooks.
        #[command(flatten)]
        which: WhichArgs<ReplayArgs>,
        /// The maximum number of hooks per second
        #[arg(long, default_value_t = 1_000)]
        rate: u32,
    },
    /// Pause delivery to a sink; its hooks stay pending
    Pause {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// The name of the sink
        sink: String,
    },
    /// Resume a sink, and retry its pending hooks now
    Resume {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// The name of the sink
        sink: String,
    },
    /// List or search hooks, or show the history of one
    Hooks {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which hooks.
        #[command(flatten)]
        which: WhichArgs<SearchArgs>,
        /// Only this state: waiting (or pending), delivered, dead, discarded or filtered
        #[arg(long)]
        state: Option<String>,
        /// The maximum number of hooks
        #[arg(long, default_value_t = 100)]
        limit: usize,
        /// A hook's id, or the sender's id of the event
        id: Option<String>,
    },
    /// List the ordering keys that a failing hook blocks
    #[non_exhaustive]
    Blocked {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which keys.
        #[command(flatten)]
        which: WhichArgs,
    },
    /// Dead-letter pending hooks, by id or filter; `replay` can deliver them later
    #[non_exhaustive]
    #[command(group = clap::ArgGroup::new("selection").required(true).multiple(true)
        .args(["id", "source", "tenant", "sink", "code", "since", "until", "all"]))]
    Abandon {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which hooks.
        #[command(flatten)]
        which: WhichArgs,
        /// Every pending hook
        #[arg(long, conflicts_with_all = ["id", "source", "tenant", "sink", "code", "since", "until"])]
        all: bool,
        /// The id of one hook
        id: Option<String>,
    },
    /// Deliver one hook again and wait for the result; a filtered hook is routed with the current filters
    #[non_exhaustive]
    Resend {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Only to this sink
        #[arg(long, value_name = "NAME")]
        sink: Option<String>,
        /// The hook's id, or the sender's id of the event
        id: String,
        /// Return once the hook is queued
        #[arg(long)]
        no_wait: bool,
    },
    /// Show which sinks a sample hook would reach, without delivering it
    #[non_exhaustive]
    Explain {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// The hook.
        #[command(flatten)]
        sample: SampleArgs,
    },
    /// List, change, pause or delete tenants
    #[non_exhaustive]
    #[command(alias = "tenant")]
    Tenants {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// The operation.
        #[command(subcommand)]
        command: TenantCommand,
    },
    /// Inspect, release or discard requests that failed verification
    #[non_exhaustive]
    Quarantine {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// The operation.
        #[command(subcommand)]
        command: QuarantineCommand,
    },
    /// Show problems and the state of the sinks; exits with status 3 if action is required
    #[non_exhaustive]
    Status {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Only this tenant
        #[arg(long, value_name = "ID")]
        tenant: Option<String>,
        /// The maximum number of sinks; those that need attention come first
        #[arg(long, default_value_t = 20)]
        limit: usize,
        /// Show, and exit with status 3 for, only the problems of at least this level
        #[arg(long, value_parser = ["info", "warning", "critical"])]
        level: Option<String>,
    },
    /// List the state and last error of each tenant at each sink, the most urgent first
    #[non_exhaustive]
    Lanes {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Only this sink
        #[arg(long, value_name = "NAME")]
        sink: Option<String>,
        /// Only this tenant
        #[arg(long, value_name = "ID")]
        tenant: Option<String>,
        /// Only this state
        #[arg(long, value_parser = ["down", "failing", "throttled", "paused", "healthy"])]
        state: Option<String>,
        /// The maximum number of lanes
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// Count rejected requests by source and reason
    #[non_exhaustive]
    Rejections {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Only this tenant
        #[arg(long, value_name = "ID")]
        tenant: Option<String>,
        /// The earliest time: RFC 3339, a date, or an age
        #[arg(long, value_name = "TIME", default_value = "1h")]
        since: String,
    },
    /// Show how many hooks were accepted, rejected and delivered over time
    #[non_exhaustive]
    Activity {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// The time to cover
        #[arg(long, default_value = "24h", value_parser = ["1h", "24h", "3d"])]
        period: String,
        /// Only this sink
        #[arg(long, value_name = "NAME")]
        sink: Option<String>,
        /// The tenant that owns the sink
        #[arg(long, value_name = "ID", requires = "sink")]
        tenant: Option<String>,
    },
    /// List the times during which a sink was down
    #[non_exhaustive]
    Outages {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Only this sink
        #[arg(long, value_name = "NAME")]
        sink: Option<String>,
        /// Only this tenant
        #[arg(long, value_name = "ID")]
        tenant: Option<String>,
        /// The earliest time: RFC 3339, a date, or an age
        #[arg(long, value_name = "TIME", default_value = "3d")]
        since: String,
    },
    /// List sources with their URL and last hook; `sources create` is `source create`, and so on
    #[non_exhaustive]
    Sources {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Only this tenant
        #[arg(long, value_name = "ID")]
        tenant: Option<String>,
        /// The maximum number of sources
        #[arg(long, default_value_t = 100)]
        limit: usize,
        /// Only sources whose id contains this text
        search: Option<String>,
    },
    /// List replays, or cancel one
    #[non_exhaustive]
    Replays {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Cancel this replay; deliveries that it has already requeued continue
        #[arg(long, value_name = "ID")]
        cancel: Option<String>,
    },
    /// Discard dead letters, by id or filter; their hooks then expire
    #[non_exhaustive]
    #[command(group = clap::ArgGroup::new("selection").required(true).multiple(true)
        .args(["id", "source", "tenant", "sink", "code", "since", "until", "all"]))]
    Discard {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
        /// Which dead letters.
        #[command(flatten)]
        which: WhichArgs,
        /// Every dead letter
        #[arg(long, conflicts_with_all = ["id", "source", "tenant", "sink", "code", "since", "until"])]
        all: bool,
        /// The id of one hook
        id: Option<EnvelopeId>,
    },
    /// List the nodes that share the store, and whether their configuration is the active one
    #[non_exhaustive]
    Nodes {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show the scopes and tenants of the token
    #[non_exhaustive]
    Whoami {
        /// The admin API.
        #[command(flatten)]
        admin: AdminArgs,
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
            | Self::Resend { admin, .. }
            | Self::Explain { admin, .. }
            | Self::Tenants { admin, .. }
            | Self::Quarantine { admin, .. }
            | Self::Status { admin, .. }
            | Self::Lanes { admin, .. }
            | Self::Rejections { admin, .. }
            | Self::Activity { admin, .. }
            | Self::Outages { admin, .. }
            | Self::Sources { admin, .. }
            | Self::Replays { admin, .. }
            | Self::Discard { admin, .. }
            | Self::Nodes { admin, .. }
            | Self::Whoami { admin, .. }
            | Self::Hooks { admin, .. } => admin,
        }
    }
}

/// The address of the admin API, and the output format.
#[derive(Debug, clap::Args)]
pub struct AdminArgs {
    /// The admin listener; by default 127.0.0.1 at the admin.port of dispatcher.toml, or at 4002. If
    /// it has configured tokens, set DISPATCHER_TOKEN
    #[arg(
        long,
        global = true,
        value_name = "URL",
        env = "DISPATCHER_URL",
        hide_env_values = true
    )]
    pub url: Option<String>,
    /// Print the response as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

/// Selects the hooks that match all given flags.
#[derive(Debug, Default, clap::Args)]
pub struct WhichArgs<More: clap::Args = ()> {
    /// Only this source
    #[arg(long, value_name = "ID")]
    pub source: Option<String>,
    /// Only this tenant
    #[arg(long, value_name = "ID")]
    pub tenant: Option<String>,
    /// Only the deleted tenants that had the name in --tenant, instead of the current one
    #[arg(long, requires = "tenant")]
    pub(crate) deleted: bool,
    /// Only this sink
    #[arg(long, value_name = "NAME")]
    pub sink: Option<String>,
    /// Only deliveries whose last attempt failed with this error code
    #[arg(long)]
    pub(crate) code: Option<String>,
    /// The earliest time of receipt, or of dead-lettering: RFC 3339, a date, or an age such as 2h
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<String>,
    /// The latest time; a date includes its whole day
    #[arg(long, value_name = "TIME")]
    pub(crate) until: Option<String>,
    /// The flags of one command. Its public variant of [`Operate`] cannot gain fields.
    #[command(flatten)]
    pub(crate) more: More,
}

/// The additional flags of `hooks`.
#[derive(Debug, Default, clap::Args)]
pub struct SearchArgs {
    /// Only this event type
    #[arg(long, value_name = "TYPE")]
    pub(crate) event_type: Option<String>,
    /// Only hooks whose body contains this text, ignoring ASCII case; scans from the newest
    #[arg(long)]
    pub(crate) text: Option<String>,
    /// Skip hooks in which --text is only part of a longer word, number or id
    #[arg(long, requires = "text")]
    pub(crate) whole: bool,
    /// Print only the hook's body, as text with control characters escaped
    #[arg(long, requires = "id")]
    pub(crate) body: bool,
}

/// The additional flags of `replay`.
#[derive(Debug, Default, clap::Args)]
pub struct ReplayArgs {
    /// Repeat successful deliveries instead of dead letters
    #[arg(long, group = "kind", requires = "since", conflicts_with = "code")]
    pub(crate) delivered: bool,
    /// Route the hooks that no sink selected with the current filters
    #[arg(long, group = "kind", requires = "since", conflicts_with = "code")]
    pub(crate) filtered: bool,
    /// Send the hooks to this sink, regardless of their earlier deliveries; its filter applies
    #[arg(long, value_name = "SINK", group = "kind", conflicts_with_all = ["code", "sink"])]
    pub(crate) to: Option<String>,
    /// Only the hook with this id
    #[arg(long)]
    pub(crate) id: Option<EnvelopeId>,
    /// Only this event type; requires --delivered, --filtered or --to
    #[arg(long, value_name = "TYPE", requires = "kind")]
    pub(crate) event_type: Option<String>,
    /// Count the matches, but deliver nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Describes a sample hook.
#[derive(Debug, clap::Args)]
pub struct SampleArgs {
    /// Use the routes of this configuration file instead of a running service
    #[arg(long, short, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// The source that receives the hook
    #[arg(long, value_name = "ID")]
    pub(crate) source: String,
    /// The tenant in the hook's URL
    #[arg(long, value_name = "ID")]
    pub(crate) tenant: Option<String>,
    /// A request header; may be repeated
    #[arg(long = "header", short = 'H', value_name = "NAME: VALUE")]
    pub(crate) headers: Vec<String>,
    /// The file with the body; `-` reads standard input. By default the body is empty
    #[arg(value_name = "BODY")]
    pub(crate) body: Option<PathBuf>,
}

/// An operation on tenants.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum TenantCommand {
    /// List tenants by name
    List {
        /// List the tenants and sources that cannot be loaded, with the cause
        #[arg(long, conflicts_with = "after")]
        broken: bool,
        /// Start after this name
        #[arg(long, value_name = "TENANT")]
        after: Option<String>,
        /// The maximum number of entries
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// Show a tenant's sinks, with secrets redacted
    Show {
        /// The name of the tenant
        tenant: String,
    },
    /// List a tenant's API-managed sources
    Sources {
        /// The name of the tenant
        tenant: String,
    },
    /// Create a tenant or replace its sinks; its backlog moves to the new sinks
    Set {
        /// The name of the tenant
        tenant: String,
        /// A JSON object with the key "sinks"; `-` reads standard input
        #[arg(required_unless_present = "reuse")]
        file: Option<PathBuf>,
        /// Accept the name of a deleted tenant, whose tokens, senders and queues then serve the new
        /// one. Without FILE, only let the configuration file or a source use the name
        #[arg(long)]
        reuse: bool,
        /// Check the destinations and show which backlog would move, but change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Pause delivery of a tenant's hooks at all sinks
    Pause {
        /// The name of the tenant
        tenant: String,
        /// Check the request, but change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Resume delivery of a tenant's hooks
    Resume {
        /// The name of the tenant
        tenant: String,
        /// Check the request, but change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a tenant and its API-managed sources; by default, pending hooks prevent this
    Delete {
        /// The name of the tenant
        tenant: String,
        /// Turn pending hooks into dead letters
        #[arg(long, conflicts_with = "erase")]
        dead_letter: bool,
        /// Also delete all its hooks, bodies and quarantined requests, irreversibly
        #[arg(long)]
        erase: bool,
        /// Show what would be dead-lettered or erased, but change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// An operation on the quarantine.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum QuarantineCommand {
    /// List quarantined requests, newest first
    List {
        /// Which requests.
        #[command(flatten)]
        which: QuarantineArgs,
        /// The maximum number of requests
        #[arg(long, default_value_t = 100)]
        limit: usize,
    },
    /// Show one quarantined request
    Show {
        /// The id of the request
        id: EnvelopeId,
        /// Print only its body, as text with control characters escaped
        #[arg(long)]
        body: bool,
    },
    /// Verify requests with the current secrets, and deliver those that pass
    Release {
        /// Which requests.
        #[command(flatten)]
        which: QuarantineArgs,
        /// The maximum number of requests per second
        #[arg(long, default_value_t = 1_000)]
        rate: u32,
    },
    /// Delete quarantined requests, irreversibly
    Discard {
        /// Which requests.
        #[command(flatten)]
        which: QuarantineArgs,
        /// Every quarantined request
        #[arg(long, required_unless_present = "filter", conflicts_with = "filter")]
        all: bool,
    },
}

/// Selects the quarantined requests that match all given flags.
#[derive(Debug, clap::Args)]
#[group(id = "filter", multiple = true)]
pub struct QuarantineArgs {
    /// Only this source
    #[arg(long, value_name = "ID")]
    pub(crate) source: Option<String>,
    /// Only this tenant
    #[arg(long, value_name = "ID")]
    pub(crate) tenant: Option<String>,
    /// Only the deleted tenants that had the name in --tenant, instead of the current one
    #[arg(long, requires = "tenant")]
    pub(crate) deleted: bool,
    /// Only requests received at or after this time: RFC 3339, a date, or an age such as 2h
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<String>,
    /// Only requests received at or before this time
    #[arg(long, value_name = "TIME")]
    pub(crate) until: Option<String>,
    /// Only the request with this id
    pub(crate) id: Option<EnvelopeId>,
}
