//! What the store knows of each sink without reading: counts, the last hour, the last failure.

use std::collections::{BTreeMap, VecDeque};
use std::ops::AddAssign;
use std::sync::Arc;

use metrics::gauge;
use serde::{Deserialize, Serialize};

use crate::model::Failure;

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
    pub(super) fn new(failure: Failure, since: i64, at: i64) -> Self {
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

/// What one transaction changes for a sink.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) counts: Counts,
    pub(super) delivered: u32,
    pub(super) died: u32,
    pub(super) failures: u32,
    pub(super) failed: Option<Failure>,
}

#[derive(Debug, Default)]
pub(super) struct Figures {
    pub(super) counts: Counts,
    pub(super) delivered: LastHour,
    pub(super) delivered_at: i64,
    /// It includes the counts of other nodes.
    is_loaded: bool,
    pub(super) last_error: Option<LastError>,
}

/// A failure is shown for so long.
const NEWS_MS: i64 = 3_600_000;

impl Figures {
    pub(super) fn add(&mut self, tally: Tally, now: i64) {
        self.counts += tally.counts;
        if tally.delivered > 0 {
            self.delivered.add(now, tally.delivered);
            self.delivered_at = now;
        }
        if let Some(failure) = tally.failed {
            let before = self.last_error.as_ref();
            let before = before.filter(|error| error.at >= self.delivered_at);
            let since = before.map_or(now, |error| error.since);
            self.last_error = Some(LastError::new(failure, since, now));
        }
    }

    /// Takes the figures of all nodes. More deliveries than before show that one has just succeeded.
    pub(super) fn replace(&mut self, new: Self, now: i64) {
        let has_delivered = new.delivered.since(self.delivered.minute) > self.delivered.last();
        let delivered_at = match has_delivered && self.is_loaded {
            true => now,
            false => self.delivered_at,
        };
        *self = Self {
            delivered_at,
            is_loaded: true,
            ..new
        };
    }

    pub(super) fn last_error(&self, now: i64) -> Option<&LastError> {
        self.last_error
            .as_ref()
            .filter(|error| now - error.at < NEWS_MS)
    }
}

const MINUTES: usize = 60;

/// Counts of the last hour, one a minute.
#[derive(Debug, Default)]
pub(super) struct LastHour {
    /// The minute of the last count.
    minute: i64,
    counts: VecDeque<u32>,
}

impl LastHour {
    pub(super) fn add(&mut self, now: i64, count: u32) {
        let minute = now / 60_000;
        let passed = (minute - self.minute).clamp(0, MINUTES as i64);
        self.counts.extend((0..passed).map(|_| 0));
        self.minute = self.minute.max(minute);
        self.counts
            .drain(..self.counts.len().saturating_sub(MINUTES));
        if let Some(last) = self.counts.back_mut() {
            *last += count;
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        if other.counts.is_empty() {
            return;
        }
        self.add(other.minute * 60_000, 0);
        let own = self
            .counts
            .iter_mut()
            .rev()
            .skip((self.minute - other.minute) as usize);
        for (sum, count) in own.zip(other.counts.iter().rev()) {
            *sum += count;
        }
    }

    /// The count of the latest minute that has one.
    fn last(&self) -> u32 {
        self.counts.back().copied().unwrap_or(0)
    }

    /// The sum of the counts from this minute on.
    fn since(&self, minute: i64) -> u32 {
        let minutes = (self.minute - minute + 1).max(0) as usize;
        self.counts.iter().rev().take(minutes).sum()
    }

    /// Sixty counts, the oldest first; the last one is of the minute that runs.
    pub(super) fn until(&self, now: i64) -> Vec<u32> {
        let passed = (now / 60_000 - self.minute).clamp(0, MINUTES as i64) as usize;
        let mut counts = vec![0; MINUTES];
        let known = self.counts.iter().rev().take(MINUTES - passed);
        for (place, count) in counts.iter_mut().rev().skip(passed).zip(known) {
            *place = *count;
        }
        counts
    }
}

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

/// What the store knows of the deliveries to a sink.
#[derive(Clone, Debug, Default)]
pub(crate) struct SinkState {
    /// The name of the sink.
    pub(crate) name: Arc<str>,
    /// How many of them wait or were given up.
    pub(crate) counts: Counts,
    pub(crate) lanes: PendingLanes,
    /// For how long the oldest has been due or has failed, in milliseconds, and whose it is.
    pub(crate) oldest_due: Option<(i64, Arc<str>)>,
    /// Deliveries a minute, the oldest first; the last count is of the minute that runs.
    pub(crate) delivered: Vec<u32>,
    /// When any node last delivered, as far as this one has noticed.
    pub(crate) delivered_at: i64,
    /// How many ordering keys are blocked by a failing hook, up to 1,000.
    pub(crate) blocked_keys: i64,
    /// When somebody paused it, in unix milliseconds.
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

/// What the store knows of all deliveries.
#[derive(Clone, Debug)]
pub(crate) struct Overview {
    /// The store's clock, in unix milliseconds.
    pub(crate) now: i64,
    /// Hooks kept a minute, the oldest first; the last count is of the minute that runs.
    pub(crate) accepted: Vec<u32>,
    /// Deliveries given up a minute, likewise.
    pub(crate) died: Vec<u32>,
    /// The sinks that ever had a delivery, by name.
    pub(crate) sinks: Vec<SinkState>,
}

/// Records how much waits, for how long at most, and how much of it is on its way.
pub(super) fn measure(counts: Counts, claimed: usize, oldest_due_ms: i64) {
    gauge!("ankusa_queue_pending").set(counts.pending as f64);
    gauge!("ankusa_queue_scheduled").set(counts.scheduled as f64);
    gauge!("ankusa_queue_inflight").set(claimed as f64);
    gauge!("ankusa_queue_dead").set(counts.dead as f64);
    gauge!("ankusa_queue_oldest_due_age_seconds").set(oldest_due_ms as f64 / 1_000.0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_hour_forgets_what_is_older() {
        let minute = |count: i64| count * 60_000;
        let mut hour = LastHour::default();
        hour.add(minute(1_000), 1);
        hour.add(minute(1_000) + 59_999, 2);
        hour.add(minute(1_002), 4);
        assert_eq!(hour.until(minute(1_002))[56..], [0, 3, 0, 4]);
        assert_eq!(hour.until(minute(1_003))[56..], [3, 0, 4, 0]);
        assert_eq!(hour.until(minute(1_061))[..2], [4, 0]);
        assert_eq!(hour.until(minute(1_062)), [0; 60]);
        hour.add(minute(2_000), 5);
        assert_eq!(hour.until(minute(2_000)).iter().sum::<u32>(), 5);
    }
}
