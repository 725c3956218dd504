//! The operations of a sequence, and how a failure prints them.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

pub(crate) const NAMES: [Name; 3] = ["a", "b", "c"];
pub(crate) const URLS: [Url; 4] = [Url(0), Url(1), Url(2), Url(3)];
pub(crate) const TENANTS: [Tenant; 3] = ["acme", "globex", "initech"];
pub(crate) const FILE_SOURCES: [Name; 2] = ["shop", "crm"];
/// The name of each tenant's API-managed source.
pub(crate) const API_SOURCE: Name = "billing";
pub(crate) const EVENTS: [Event; 3] = ["invoice", "payroll", "refund"];

pub(crate) type Name = &'static str;
pub(crate) type Tenant = &'static str;
pub(crate) type Event = &'static str;
/// A sender's event id. Posting it again is a redelivery.
pub(crate) type Key = usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Url(pub usize);

/// How a destination responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Behaviour {
    #[default]
    Works,
    /// 400, which dead-letters a delivery.
    Rejects,
    /// 503, which keeps it pending.
    Unavailable,
    /// 410, a configuration error. It keeps the delivery of an ordered sink pending. Other sinks get
    /// 503, because they would dead-letter hooks until their breaker opens, which depends on timing.
    Gone,
    /// Works for other events. Only fixed sequences use it, because the rules do not say whether a
    /// failing hook blocks a requeued one.
    UnavailableFor(Event),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filter {
    All,
    Only(Event),
    Except(Event),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub url: Url,
    pub is_ordered: bool,
}

/// An entry in a list of sinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub target: Target,
    pub filter: Filter,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// A sink of the file. The file's own lists have no other targets.
    File(Name),
    Own(Name, Options),
    /// A tenant's sink whose name the service derives.
    Unnamed(Url),
}

/// The routes of a configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct File {
    pub sinks: BTreeMap<Name, Options>,
    pub sources: BTreeMap<Name, Vec<Entry>>,
    pub tenants: BTreeMap<Tenant, Option<Vec<Entry>>>,
}

/// What a deletion does with pending deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    IfDrained,
    DeadLetter,
    Erase,
}

/// The hooks or deliveries that an operation applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    Tenant(Tenant),
    Source(Name),
    Event(Event),
    /// The latest hook with this key.
    Hook(Key),
    Sink(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Replay {
    DeadLetters,
    Delivered,
    Filtered,
    To(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    pub tenant: Tenant,
    pub source: Name,
    pub hooks: Vec<(Key, Event)>,
}

/// A write of a tenant or of its API-managed source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    PutTenant(Option<Vec<Entry>>),
    DeleteTenant(Removal),
    CreateSource(Vec<Entry>),
    ReplaceSource(Vec<Entry>),
    DeleteSource(Removal),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Post(Batch),
    /// Calls `dispatch.enqueue`, on PostgreSQL.
    Enqueue(Batch),
    Respond(Url, Behaviour),
    Write(Tenant, Write),
    DryRun(Tenant, Write),
    Reload(File),
    /// Shuts down gracefully, and starts with this file.
    Restart(File),
    /// Sends SIGKILL, and starts with this file.
    Crash(File),
    PauseSink(String),
    ResumeSink(String),
    PauseTenant(Tenant),
    ResumeTenant(Tenant),
    Probe(String),
    Abandon(Scope),
    Discard(Scope),
    Resend(Key, Option<String>),
    Replay(Replay, Scope),
    /// Backs up the running service, which is on SQLite.
    Backup,
    /// Shuts down gracefully, restores the last backup, and starts with this file. In a run on
    /// PostgreSQL, this moves the service there.
    Restore(File),
    /// Lets the short `store.keep` pass.
    Age,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub operation: Operation,
    /// The service is killed and restarted as soon as it has responded.
    pub then_kill: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sequence {
    pub file: File,
    pub has_short_retention: bool,
    pub has_quota: bool,
    pub steps: Vec<Step>,
}

impl From<Operation> for Step {
    fn from(operation: Operation) -> Self {
        Self {
            operation,
            then_kill: false,
        }
    }
}

/// The number of pending and dead-lettered deliveries from which a tenant with a quota gets 429.
pub(crate) const QUOTA: usize = 8;

impl Sequence {
    /// Such a sequence starts on SQLite, whatever the store of the run.
    pub(crate) fn has_backup(&self) -> bool {
        let mut steps = self.steps.iter();
        steps.any(|step| step.operation == Operation::Backup)
    }
}

impl Behaviour {
    pub(crate) fn status(self, event: &str) -> u16 {
        match self {
            Self::Rejects => 400,
            Self::Gone => 410,
            Self::Unavailable => 503,
            Self::UnavailableFor(failing) if failing == event => 503,
            Self::Works | Self::UnavailableFor(_) => 200,
        }
    }
}

impl File {
    /// Everything but the options of its sinks, and their order in a list.
    pub(crate) fn shape(&self) -> Self {
        let mut shape = self.clone();
        for options in shape.sinks.values_mut() {
            (options.url, options.is_ordered) = (URLS[0], false);
        }
        shape
            .lists_mut()
            .for_each(|list| list.sort_by_key(Entry::to_string));
        shape
    }

    pub(crate) fn lists_mut(&mut self) -> impl Iterator<Item = &mut Vec<Entry>> {
        let of_tenants = self.tenants.values_mut().flatten();
        self.sources.values_mut().chain(of_tenants)
    }
}

/// The id of a source in the API.
pub(crate) fn source_id(tenant: Tenant, source: Name) -> String {
    match source {
        API_SOURCE => format!("{tenant}.{source}"),
        _ => source.to_owned(),
    }
}

/// Stands for the name that the service derives for an unnamed sink.
pub(crate) fn placeholder_name(tenant: Tenant, url: Url) -> String {
    format!("{tenant}:({url})")
}

impl Display for Url {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "U{}", self.0)
    }
}

impl Display for Options {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let order = if self.is_ordered { " ordered" } else { "" };
        write!(f, "{}{order}", self.url)
    }
}

impl Display for Entry {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.target {
            Target::File(name) => write!(f, "{name}")?,
            Target::Own(name, options) => write!(f, "{name}={options}")?,
            Target::Unnamed(url) => write!(f, "(unnamed)={url}")?,
        }
        match self.filter {
            Filter::All => Ok(()),
            Filter::Only(event) => write!(f, " only {event}"),
            Filter::Except(event) => write!(f, " except {event}"),
        }
    }
}

fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    format!("[{}]", items.join(", "))
}

impl Display for File {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let sinks = self.sinks.iter();
        let sinks = sinks.map(|(name, options)| format!("{name}={options}"));
        write!(f, "sinks {}", list(sinks))?;
        for (source, entries) in &self.sources {
            write!(f, "; source {source} {}", list(entries))?;
        }
        for (tenant, entries) in &self.tenants {
            let entries = entries.as_ref().map_or("(shared)".to_owned(), list);
            write!(f, "; tenant {tenant} {entries}")?;
        }
        Ok(())
    }
}

impl Display for Batch {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let hooks = self.hooks.iter();
        let hooks = hooks.map(|(key, event)| format!("#{key} {event}"));
        write!(f, "{}/{} {}", self.tenant, self.source, list(hooks))
    }
}

impl Display for Write {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::PutTenant(None) => write!(f, "put sinks null"),
            Self::PutTenant(Some(entries)) => write!(f, "put sinks {}", list(entries)),
            Self::DeleteTenant(removal) => write!(f, "delete ({removal:?})"),
            Self::CreateSource(entries) => write!(f, "create source {}", list(entries)),
            Self::ReplaceSource(entries) => write!(f, "replace source {}", list(entries)),
            Self::DeleteSource(removal) => write!(f, "delete source ({removal:?})"),
        }
    }
}

impl Display for Scope {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => write!(f, "all"),
            Self::Tenant(tenant) => write!(f, "tenant {tenant}"),
            Self::Source(source) => write!(f, "source {source}"),
            Self::Event(event) => write!(f, "event type {event}"),
            Self::Hook(key) => write!(f, "#{key}"),
            Self::Sink(sink) => write!(f, "sink {sink}"),
        }
    }
}

impl Display for Operation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Post(batch) => write!(f, "post {batch}"),
            Self::Enqueue(batch) => write!(f, "enqueue {batch}"),
            Self::Respond(url, Behaviour::UnavailableFor(event)) => {
                write!(f, "{url} responds 503 to {event}")
            }
            Self::Respond(url, behaviour) => write!(f, "{url} responds {}", behaviour.status("")),
            Self::Write(tenant, write) => write!(f, "{tenant}: {write}"),
            Self::DryRun(tenant, write) => write!(f, "{tenant}: dry run of {write}"),
            Self::Reload(file) => write!(f, "reload with {file}"),
            Self::Restart(file) => write!(f, "restart with {file}"),
            Self::Crash(file) => write!(f, "kill -9, start with {file}"),
            Self::PauseSink(sink) => write!(f, "pause sink {sink}"),
            Self::ResumeSink(sink) => write!(f, "resume sink {sink}"),
            Self::PauseTenant(tenant) => write!(f, "pause tenant {tenant}"),
            Self::ResumeTenant(tenant) => write!(f, "resume tenant {tenant}"),
            Self::Probe(sink) => write!(f, "probe {sink}"),
            Self::Abandon(scope) => write!(f, "abandon {scope}"),
            Self::Discard(scope) => write!(f, "discard {scope}"),
            Self::Resend(key, None) => write!(f, "resend #{key}"),
            Self::Resend(key, Some(sink)) => write!(f, "resend #{key} to {sink}"),
            Self::Replay(Replay::To(sink), scope) => write!(f, "replay {scope} to {sink}"),
            Self::Replay(kind, scope) => write!(f, "replay {kind:?} of {scope}"),
            Self::Backup => write!(f, "back up"),
            Self::Restore(file) => write!(f, "restore, start with {file}"),
            Self::Age => write!(f, "let store.keep pass"),
        }
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let kill = if self.then_kill { ", then kill -9" } else { "" };
        write!(f, "{}{kill}", self.operation)
    }
}

impl Display for Sequence {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "     start with {}", self.file)?;
        if self.has_short_retention {
            write!(f, "; a short store.keep")?;
        }
        if self.has_quota {
            write!(f, "; a quota")?;
        }
        for (index, step) in self.steps.iter().enumerate() {
            write!(f, "\n{:3}. {step}", index + 1)?;
        }
        Ok(())
    }
}
