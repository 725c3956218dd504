//! Combines the lanes and the statistics for the status and the gauges.

use std::collections::BTreeMap;
use std::sync::Arc;

use metrics::gauge;

use crate::activity::{Counts, LastError, SinkStats, Stats};
use crate::model::SinkId;

/// The tenants that have pending deliveries at a sink. Hooks without a tenant are under `""`.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingLanes {
    /// When each tenant's first delivery is or was due.
    pub(crate) due: BTreeMap<Arc<str>, i64>,
    /// The due time and tenant of the oldest delivery that this node has claimed.
    pub(crate) oldest_claimed: Option<(i64, Arc<str>)>,
}

impl PendingLanes {
    pub(crate) fn add(&mut self, tenant: &Arc<str>, due: i64) {
        let first = self.due.entry(Arc::clone(tenant)).or_insert(due);
        *first = due.min(*first);
    }

    pub(super) fn add_claimed(&mut self, tenant: &Arc<str>, due: i64) {
        self.add(tenant, due);
        if self
            .oldest_claimed
            .as_ref()
            .is_none_or(|(oldest, _)| due < *oldest)
        {
            self.oldest_claimed = Some((due, Arc::clone(tenant)));
        }
    }

    /// Adds a former sink with the same name.
    pub(super) fn merge(&mut self, other: Self) {
        for (tenant, due) in &other.due {
            self.add(tenant, *due);
        }
        if let Some((due, tenant)) = other.oldest_claimed {
            self.add_claimed(&tenant, due);
        }
    }
}

/// The state of the deliveries to a sink.
#[derive(Clone, Debug, Default)]
pub(crate) struct SinkState {
    /// The name of the sink.
    pub(crate) name: Arc<str>,
    pub(crate) counts: Counts,
    pub(crate) lanes: PendingLanes,
    /// For how long the oldest has been due or has failed, in milliseconds, and whose it is.
    pub(crate) oldest_due: Option<(i64, Arc<str>)>,
    /// Deliveries per minute, the oldest first; the last count is of the current minute.
    pub(crate) delivered: Vec<u32>,
    /// When any node last delivered, as far as this one has noticed.
    pub(crate) delivered_at: i64,
    /// How many ordering keys are blocked by a failing hook, up to 1,000.
    pub(crate) blocked_keys: i64,
    /// When it was paused, in unix milliseconds.
    pub(crate) paused_at: Option<i64>,
    /// Its last failure within an hour.
    pub(crate) last_error: Option<LastError>,
}

impl SinkState {
    /// Adds a former sink with the same name.
    pub(super) fn merge(&mut self, other: Self) {
        self.counts += other.counts;
        self.lanes.merge(other.lanes);
        self.delivered_at = self.delivered_at.max(other.delivered_at);
        self.oldest_due = self.oldest_due.take().max(other.oldest_due);
        for (sum, count) in self.delivered.iter_mut().zip(other.delivered) {
            *sum += count;
        }
        self.blocked_keys += other.blocked_keys;
        self.paused_at = self.paused_at.or(other.paused_at);
        let errors = self.last_error.take().into_iter().chain(other.last_error);
        self.last_error = errors.max_by_key(|error| error.at);
    }

    /// Whether deliveries are pending, and the last failure was a recent throttle.
    pub(crate) fn is_throttled(&self, now: i64) -> bool {
        const RECENT_MS: i64 = 60_000;
        let throttle = self.last_error.as_ref().filter(|error| error.is_throttle());
        self.counts.pending > 0 && throttle.is_some_and(|error| now - error.at < RECENT_MS)
    }
}

/// The state of all deliveries.
#[derive(Clone, Debug)]
pub(crate) struct Overview {
    /// The store's clock, in unix milliseconds.
    pub(crate) now: i64,
    /// Accepted hooks per minute, the oldest first; the last count is of the current minute.
    pub(crate) accepted: Vec<u32>,
    /// New dead letters per minute, likewise.
    pub(crate) dead: Vec<u32>,
    /// The sinks that ever had a delivery, by name.
    pub(crate) sinks: Vec<SinkState>,
}

impl Overview {
    /// Adds the statistics to the sinks that the lanes know.
    pub(super) fn new(mut sinks: BTreeMap<SinkId, SinkState>, stats: &Stats, now: i64) -> Self {
        for id in stats.sinks.keys() {
            sinks.entry(id.clone()).or_default();
        }

        let unused = SinkStats::default();
        let sinks = sinks.into_iter().map(|(id, sink)| {
            let stats = stats.sinks.get(&id).unwrap_or(&unused);
            SinkState {
                name: Arc::clone(id.text()),
                counts: stats.counts,
                delivered: stats.delivered.until(now),
                delivered_at: stats.delivered_at,
                last_error: stats.recent_error(now).cloned(),
                ..sink
            }
        });

        Self {
            now,
            accepted: stats.accepted.until(now),
            dead: stats.dead.until(now),
            sinks: sinks.collect(),
        }
    }
}

/// Sets the gauges of the backlog.
pub(super) fn measure(counts: Counts, claimed: usize, oldest_due_ms: i64) {
    gauge!("ankusa_queue_pending").set(counts.pending as f64);
    gauge!("ankusa_queue_scheduled").set(counts.scheduled as f64);
    gauge!("ankusa_queue_inflight").set(claimed as f64);
    gauge!("ankusa_queue_dead").set(counts.dead as f64);
    gauge!("ankusa_queue_oldest_due_age_seconds").set(oldest_due_ms as f64 / 1_000.0);
}
