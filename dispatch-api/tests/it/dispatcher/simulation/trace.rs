//! The events that the destinations and the outbox observed. Times count from the start of the run.

use std::fmt;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use dispatch_api::dispatch::End;
use tokio::time::Instant;

use super::scenario::{Action, Scenario};

#[derive(Debug)]
pub(super) struct Recorder {
    pub(super) scenario: Scenario,
    pub(super) started: Instant,
    trace: Mutex<Trace>,
}

impl Recorder {
    pub(super) fn new(scenario: Scenario) -> Self {
        Self {
            scenario,
            started: Instant::now(),
            trace: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn trace(&self) -> MutexGuard<'_, Trace> {
        self.trace.lock().unwrap()
    }
}

#[derive(Debug, Default)]
pub(super) struct Trace {
    /// The hooks, in acceptance order. A hook's index is its number.
    pub(super) hooks: Vec<Hook>,
    /// The requests, in the order in which they were sent.
    pub(super) requests: Vec<Request>,
    pub(super) operations: Vec<Operation>,
    /// The number of the dispatcher process that is alive.
    pub(super) process: usize,
    pub(super) breaker_first_seen_open: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Hook {
    pub(super) tenant: usize,
    pub(super) key: usize,
    pub(super) is_poison: bool,
    pub(super) accepted: Duration,
    /// The hook's settlements, excluding releases and moves.
    pub(super) settlements: Vec<Settlement>,
}

#[derive(Debug)]
pub(super) struct Settlement {
    pub(super) at: Duration,
    pub(super) attempts: u32,
    pub(super) end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Destination {
    Shared,
    /// One tenant's instance of the shared template.
    Instance(usize),
    Own,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) during: Range<Duration>,
    pub(super) destination: Destination,
    /// Changes when a restart, a rename or a rebuild resets the dispatcher's state for the sink.
    pub(super) epoch: usize,
    pub(super) entries: Vec<Entry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) hook: usize,
    pub(super) attempt: u32,
    pub(super) response: Response,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Response {
    Stored,
    /// The entry was stored, but the response was lost.
    Lost,
    Failed,
    Rejected,
    Throttled(Duration),
}

impl Response {
    pub(super) fn is_stored(self) -> bool {
        matches!(self, Self::Stored | Self::Lost)
    }
}

#[derive(Debug)]
pub(super) struct Operation {
    pub(super) during: Range<Duration>,
    pub(super) action: Action,
}

impl Trace {
    /// Returns every entry with its request, in the order in which the destinations saw them.
    pub(super) fn entries(&self) -> impl Iterator<Item = (&Request, &Entry)> {
        self.requests
            .iter()
            .flat_map(|request| request.entries.iter().map(move |entry| (request, entry)))
    }

    pub(super) fn time_of(&self, action: Action) -> Option<Duration> {
        let operation = self
            .operations
            .iter()
            .find(|operation| operation.action == action)?;
        Some(operation.during.start)
    }

    pub(super) fn epoch(&self) -> usize {
        let resets = self
            .operations
            .iter()
            .filter(|operation| matches!(operation.action, Action::Rename | Action::Rebuild));
        self.process + resets.count()
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?}", self.operations)?;
        for (number, hook) in self.hooks.iter().enumerate() {
            writeln!(f, "{number}: {hook:?}")?;
        }
        self.requests
            .iter()
            .try_for_each(|request| writeln!(f, "{request:?}"))
    }
}
