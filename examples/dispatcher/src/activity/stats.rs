//! The current statistics of each sink, in memory, so that the status works without the database.

#![cfg_attr(
    not(feature = "postgres"),
    allow(dead_code, reason = "only PostgreSQL replaces them")
)]

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::{MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use super::last_hour::LastHour;
use super::{Events, Recorder};
use crate::model::{Failure, SinkId};

/// How long a sink's last failure is shown.
const ERROR_SHOWN_MS: i64 = 3_600_000;

/// The numbers of pending and dead-lettered deliveries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of pending deliveries, including those in flight.
    pub pending: i64,
    /// The number of pending deliveries that have failed at least once.
    pub scheduled: i64,
    /// The number of dead letters.
    pub dead: i64,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.pending += other.pending;
        self.scheduled += other.scheduled;
        self.dead += other.dead;
    }
}

/// The last failure of a sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct LastError {
    /// `permanent`, `config`, `retry_after` or `transient`.
    pub(crate) class: String,
    /// `not_stored` or `unknown`.
    pub(crate) outcome: String,
    /// The error code.
    pub(crate) code: String,
    /// A description of the failure and its remedy.
    pub(crate) reason: String,
    /// The time of the failure, in unix milliseconds.
    pub(crate) at: i64,
    /// The time of the first of the consecutive failures, in unix milliseconds.
    pub(crate) since: i64,
    /// The id of an affected hook.
    pub(crate) hook: String,
}

impl LastError {
    pub(crate) fn new(failure: Failure, since: i64, at: i64) -> Self {
        Self {
            class: failure.class.as_str().to_owned(),
            outcome: failure.outcome.as_str().to_owned(),
            code: failure.code,
            reason: failure.reason,
            at,
            since,
            hook: failure.hook.to_string(),
        }
    }

    pub(crate) fn is_throttle(&self) -> bool {
        self.class == "retry_after"
    }
}

/// The changes of one transaction at a sink.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) counts: Counts,
    pub(crate) events: Events,
    pub(crate) last_failure: Option<Failure>,
}

#[derive(Debug, Default)]
pub(crate) struct SinkStats {
    pub(crate) counts: Counts,
    pub(crate) delivered: LastHour,
    pub(crate) delivered_at: i64,
    pub(crate) last_error: Option<LastError>,
    /// It includes the counts of other nodes.
    is_loaded: bool,
}

impl SinkStats {
    /// More deliveries than before show that one has just succeeded on another node.
    fn replace(&mut self, mut new: Self, now: i64) {
        new.delivered_at = match self.is_loaded && new.delivered.has_grown_since(&self.delivered) {
            true => now,
            false => self.delivered_at,
        };
        // This node may not have published its latest error yet.
        let errors = self.last_error.take().into_iter().chain(new.last_error);
        new.last_error = errors.max_by_key(|error| error.at);
        new.is_loaded = true;
        *self = new;
    }

    pub(crate) fn recent_error(&self, now: i64) -> Option<&LastError> {
        let error = self.last_error.as_ref();
        error.filter(|error| now - error.at < ERROR_SHOWN_MS)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Stats {
    pub(crate) accepted: LastHour,
    pub(crate) dead: LastHour,
    pub(crate) sinks: BTreeMap<SinkId, SinkStats>,
}

impl Stats {
    /// Adds events to the last hour, in memory only.
    pub(crate) fn add(&mut self, sink: Option<&SinkId>, events: Events, at: i64) {
        self.accepted.add(at, events.accepted as u32);
        self.dead.add(at, events.dead as u32);
        if let Some(sink) = sink.filter(|_| events.delivered > 0) {
            let sink = self.sinks.entry(sink.clone()).or_default();
            sink.delivered.add(at, events.delivered as u32);
            sink.delivered_at = at;
        }
    }

    /// Takes the statistics of all nodes.
    pub(crate) fn replace(&mut self, mut new: Self, now: i64) {
        (self.accepted, self.dead) = (new.accepted, new.dead);
        for id in new.sinks.keys() {
            self.sinks.entry(id.clone()).or_default();
        }
        for (id, sink) in &mut self.sinks {
            sink.replace(new.sinks.remove(id).unwrap_or_default(), now);
        }
    }

    pub(crate) fn counts(&self, sink: &SinkId) -> Option<Counts> {
        Some(self.sinks.get(sink)?.counts)
    }

    /// Whether the sink has a pending retry, a dead letter or a recent error.
    pub(super) fn has_failures(&self, sink: &SinkId, now: i64) -> bool {
        self.sinks.get(sink).is_some_and(|sink| {
            sink.counts.scheduled + sink.counts.dead > 0 || sink.recent_error(now).is_some()
        })
    }

    /// The sinks with pending deliveries that have failed.
    pub(crate) fn failing(&self) -> Vec<SinkId> {
        let sinks = self.sinks.iter();
        let failing = sinks.filter(|(_, sink)| sink.counts.scheduled > 0);
        failing.map(|(id, _)| id.clone()).collect()
    }

    pub(crate) fn last_errors(&self) -> impl Iterator<Item = (&SinkId, &LastError)> {
        let sinks = self.sinks.iter();
        sinks.filter_map(|(id, sink)| Some((id, sink.last_error.as_ref()?)))
    }
}

impl Recorder {
    /// Take no other lock while holding this one.
    pub(crate) fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a committed transaction.
    pub(crate) fn tally(&self, sink: &SinkId, tally: Tally, now: i64) {
        self.count(Some(sink), tally.events, now);
        let mut stats = self.stats();
        let sink = stats.sinks.entry(sink.clone()).or_default();
        sink.counts += tally.counts;
        if let Some(failure) = tally.last_failure {
            let before = sink.last_error.as_ref();
            let before = before.filter(|error| error.at >= sink.delivered_at);
            let since = before.map_or(now, |error| error.since);
            sink.last_error = Some(LastError::new(failure, since, now));
        }
    }
}
