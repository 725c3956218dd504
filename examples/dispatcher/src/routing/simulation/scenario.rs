//! What happens in a run: the configuration files, and the steps at their times.

use std::fmt;
use std::sync::Arc;

use super::model::{Entry, File, Name, Tenant, Time};

pub(super) const DESTINATIONS: u8 = 5;

/// A place for a node. The embedder has the one after those of `serve`.
pub(super) type Slot = usize;

/// A step does nothing if it does not apply, so that any of them can be left out.
#[derive(Clone, Debug)]
pub(super) enum Action {
    Traffic(Traffic),
    Put {
        slot: Slot,
        tenant: Name,
        sinks: Tenant<Entry>,
    },
    Delete {
        slot: Slot,
        tenant: Name,
    },
    /// Creates a source that uses its tenant's sinks.
    Follow {
        slot: Slot,
        source: Name,
    },
    /// Replaces the secret of such a source.
    Rotate {
        slot: Slot,
        source: Name,
    },
    ReplayDeadLetters,
    Reload {
        slot: Slot,
        file: usize,
    },
    /// The node that runs in the slot, if any, leaves first.
    Start {
        slot: Slot,
        file: usize,
    },
    /// A further node opens the store, and exits before it has started.
    FailToStart,
    Leave(Slot),
    Crash(Slot),
    Outage(Time),
    /// Only this node cannot reach the database.
    Partition {
        slot: Slot,
        lasts: Time,
    },
    /// The node's requests and queries stop, and continue afterwards.
    Freeze {
        slot: Slot,
        lasts: Time,
    },
    /// The node is slow to build the next configuration that it reads, but keeps serving.
    SlowBuild {
        slot: Slot,
        lasts: Time,
    },
    Fail {
        destination: u8,
        lasts: Time,
        is_permanent: bool,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) source: Name,
    pub(super) tenant: Name,
    pub(super) is_enqueued: bool,
    /// The node that gets the requests. Otherwise each goes to any.
    pub(super) slot: Option<Slot>,
    pub(super) count: usize,
    pub(super) gap: Time,
}

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) at: Time,
    pub(super) action: Action,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    /// How many nodes of `serve` start with the first file.
    pub(super) nodes: usize,
    pub(super) files: Vec<Arc<File>>,
    /// The file that all nodes have in the end.
    pub(super) last_file: usize,
    pub(super) rollouts: usize,
    /// How long an enqueued hook waits for a route.
    pub(super) patience: Time,
    /// Replaces the length of a page, so that a small backlog moves in many steps like a large one.
    pub(super) page_len: Option<usize>,
    pub(super) steps: Vec<Step>,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (nodes, last) = (self.nodes, self.last_file);
        writeln!(
            f,
            "{nodes} nodes begin with file 0, and end with file {last}"
        )?;
        if let Some(len) = self.page_len {
            writeln!(f, "a page has {len} deliveries")?;
        }
        for (number, file) in self.files.iter().enumerate() {
            let routes = file.routes();
            let (sinks, sources, tenants) = (&file.sinks, routes.sources, routes.tenants);
            writeln!(f, "file {number}: {sinks:?} {sources:?} {tenants:?}")?;
        }
        let mut steps = self.steps.iter();
        steps.try_for_each(|step| writeln!(f, "{:>7} {:?}", step.at, step.action))
    }
}
