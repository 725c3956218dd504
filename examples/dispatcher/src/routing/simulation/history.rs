//! What a run has recorded, for the checker and for a reader.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::sync::Arc;

use super::model::{Entry, File, Hook, Name, Routes, Sink, Tenant, Time, followed_tenant};
use super::scenario::{Action, Scenario};
use crate::model::SinkId;

/// Identifies a process. A restart gives a node a new one.
pub(super) type NodeId = i64;

#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) from: Time,
    pub(super) until: Time,
}

impl Span {
    pub(super) fn since(from: Time) -> Self {
        let until = Time::MAX;
        Self { from, until }
    }

    pub(super) fn at(time: Time) -> Self {
        Self {
            from: time,
            until: time,
        }
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.from <= other.until && other.from <= self.until
    }

    pub(super) fn contains(self, other: Self) -> bool {
        self.from <= other.from && other.until <= self.until
    }
}

#[derive(Debug, Default)]
pub(super) struct History {
    /// By sequence number.
    pub(super) hooks: BTreeMap<i64, Accepted>,
    pub(super) versions: Vec<Version>,
    pub(super) loads: Vec<Load>,
    pub(super) votes: Vec<Vote>,
    pub(super) sightings: Vec<Sighting>,
    /// When these nodes were killed.
    pub(super) crashes: BTreeMap<NodeId, Time>,
    pub(super) deletions: Vec<Deletion>,
    pub(super) secrets: Vec<Secret>,
    /// The signed requests that got 401 or 404.
    pub(super) rejections: Vec<Rejection>,
    /// The times in which something could not deliver.
    pub(super) faults: Vec<Fault>,
    /// The tenants that the admin API has in the end.
    pub(super) specs: BTreeMap<Name, Tenant<Entry>>,
    /// The sources that it has in the end.
    pub(super) followers: BTreeSet<Name>,
    /// The deliveries and transfers that never ended.
    pub(super) stuck: Vec<Stuck>,
    pub(super) lines: Vec<Line>,
    /// The steps and hooks that had no effect.
    pub(super) skips: Skips,
}

/// How often something was not done or not judged, by reason.
#[derive(Debug, Default)]
pub(super) struct Skips(BTreeMap<&'static str, usize>);

impl Skips {
    pub(super) fn add(&mut self, reason: &'static str) {
        *self.0.entry(reason).or_default() += 1;
    }
}

/// A stored hook, and what became of it.
#[derive(Debug)]
pub(super) struct Accepted {
    pub(super) hook: Hook,
    pub(super) at: Time,
    /// The index of the version that the store had then.
    pub(super) version: usize,
    /// Absent if it was enqueued.
    pub(super) request: Option<Request>,
    pub(super) receipts: Vec<Receipt>,
    /// The destinations that rejected it for good.
    pub(super) rejections: BTreeSet<u8>,
    /// How many deliveries the store recorded as delivered.
    pub(super) confirmed: usize,
    pub(super) reroutes: Vec<Reroute>,
    pub(super) is_replayed: bool,
    /// When one of its deliveries last changed.
    pub(super) ended_at: Time,
}

/// A request to ingest.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) node: NodeId,
    pub(super) arrived_at: Time,
    /// The index of the load that was in effect when the node chose its lanes.
    pub(super) load: Option<usize>,
    /// The index of the secret that signed it. The sources of the file verify nothing.
    pub(super) secret: Option<usize>,
}

/// A secret of an API-managed source.
#[derive(Debug)]
pub(super) struct Secret {
    pub(super) source: Name,
    /// The time in which the store had it.
    pub(super) span: Span,
    /// The revision that deleted its tenant.
    pub(super) ended_in: Option<i64>,
}

#[derive(Debug)]
pub(super) struct Rejection {
    /// From the request to its response.
    pub(super) span: Span,
    /// The index of the secret that signed it.
    pub(super) secret: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Receipt {
    pub(super) at: Time,
    /// Orders the receipts of one millisecond.
    pub(super) position: usize,
    pub(super) destination: u8,
    pub(super) node: NodeId,
    /// The revision at which the admin API defined the sink. Zero for a sink of the file.
    pub(super) revision: i64,
}

/// Routing has ended a delivery.
#[derive(Debug)]
pub(super) struct Reroute {
    /// From when the node read the delivery until it stored its decision.
    pub(super) span: Span,
    pub(super) node: NodeId,
    pub(super) lane: Lane,
    /// The destinations of the new deliveries.
    pub(super) to: Vec<u8>,
    pub(super) end: RerouteEnd,
    pub(super) has_ledger_entry: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Unrouted,
    Trial {
        destination: u8,
        /// The active version has routed the hook too.
        is_added: bool,
    },
    Sink(SinkId),
}

#[derive(Debug)]
pub(super) enum RerouteEnd {
    /// With the ids of the sinks at which it merged with a delivered one.
    Moved(Vec<SinkId>),
    Filtered,
    Dead(String),
}

/// The routes that the store held for some time.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) span: Span,
    pub(super) epoch: i64,
    pub(super) routes: Routes,
    pub(super) catalog: Vec<Sink>,
    /// The tenants that the admin API defines.
    pub(super) managed: BTreeSet<String>,
    /// The ids of the sinks, by name and destination.
    pub(super) ids: BTreeMap<(String, u8), SinkId>,
    pub(super) writer: NodeId,
    /// When the writer last looked for other nodes, and those of `serve` that the store had then.
    pub(super) looked_at: Time,
    pub(super) voters: Vec<NodeId>,
}

/// The routes that a node had, or tried to apply.
#[derive(Debug)]
pub(super) struct Load {
    /// Until the other nodes can know that it has ended.
    pub(super) span: Span,
    pub(super) node: NodeId,
    pub(super) is_embedder: bool,
    pub(super) file: Arc<File>,
    pub(super) routes: Arc<Routes>,
}

/// The time in which the store showed that a node of `serve` has this file.
#[derive(Debug)]
pub(super) struct Vote {
    pub(super) span: Span,
    pub(super) node: NodeId,
    pub(super) file: Arc<File>,
}

/// The first and the last time at which a node read a vote that had not lapsed.
#[derive(Debug)]
pub(super) struct Sighting {
    pub(super) span: Span,
    pub(super) node: NodeId,
    /// The index of the vote.
    pub(super) vote: usize,
}

#[derive(Debug)]
pub(super) struct Deletion {
    pub(super) tenant: Name,
    pub(super) at: Time,
    pub(super) last_hook: i64,
    pub(super) revision: i64,
}

#[derive(Debug)]
pub(super) struct Fault {
    pub(super) span: Span,
    /// Absent if a node or the database failed.
    pub(super) destination: Option<u8>,
}

#[derive(Debug)]
pub(super) struct Stuck {
    pub(super) hook: Option<i64>,
    pub(super) text: String,
}

#[derive(Debug)]
pub(super) struct Line {
    pub(super) at: Time,
    pub(super) hook: Option<i64>,
    pub(super) text: String,
}

impl History {
    pub(super) fn hook(&mut self, number: i64) -> &mut Accepted {
        self.hooks.get_mut(&number).expect("the hook was sent")
    }

    /// The events, without those of the hooks that are not shown.
    pub(super) fn trace(&self, is_shown: impl Fn(i64) -> bool) -> String {
        let mut trace = String::new();
        for Line { at, hook, text } in &self.lines {
            match hook {
                None => writeln!(trace, "{at:>7} {text}").expect("a string grows"),
                Some(hook) if is_shown(*hook) => {
                    writeln!(trace, "{at:>7}   hook {hook}: {text}").expect("a string grows");
                }
                Some(_) => {}
            }
        }
        trace
    }
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    done: BTreeMap<&'static str, usize>,
    skipped: Skips,
}

impl Counts {
    pub(super) fn add(&mut self, scenario: &Scenario, history: &History, unjudged: &Skips) {
        let mut count = |what, count| *self.done.entry(what).or_default() += count;
        count("seeds", 1);
        count("steps", scenario.steps.len());
        count("rollouts", scenario.rollouts);
        count("secrets", history.secrets.len());
        count("rejected signatures", history.rejections.len());
        for hook in history.hooks.values() {
            count("hooks", 1);
            if followed_tenant(hook.hook.source).is_some() {
                count(
                    "receipts from sources that follow their tenant",
                    hook.receipts.len(),
                );
            }
            count("receipts", hook.receipts.len());
            for reroute in &hook.reroutes {
                match reroute.lane {
                    Lane::Unrouted => count("decisions about enqueued hooks", 1),
                    Lane::Trial { .. } => count("moves from trial lanes", 1),
                    Lane::Sink(_) => count("moves from sinks", 1),
                }
            }
        }
        for step in &scenario.steps {
            match step.action {
                Action::Put { .. } | Action::Delete { .. } => count("API changes", 1),
                Action::Crash(_) => count("crashes", 1),
                Action::Freeze { .. } => count("freezes", 1),
                Action::Outage(_) | Action::Partition { .. } => count("outages", 1),
                _ => {}
            }
        }
        for (reason, count) in history.skips.0.iter().chain(&unjudged.0) {
            *self.skipped.0.entry(reason).or_default() += count;
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (title, counts) in [("Ran", &self.done), ("Skipped", &self.skipped.0)] {
            writeln!(f, "{title}:")?;
            for (what, count) in counts {
                writeln!(f, "{count:>10} {what}")?;
            }
        }
        Ok(())
    }
}
