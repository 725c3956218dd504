//! The claimed deliveries of one tenant at one sink.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::breaker::{Admission, Breaker};
use super::{Job, PREFETCH, Permit, Sequence};
use crate::departure::Gate;
use crate::envelope::EnvelopeId;

/// How long an idle lane is remembered.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long failures and throttles are remembered: longer than the default maximum backoff.
pub(super) const FAILURE_MEMORY: Duration = Duration::from_secs(600);

pub(super) struct Lane<T> {
    /// Jobs that wait only for the destination, in the order in which they became ready.
    ready: VecDeque<Job<T>>,
    /// For each serial key that has a job ready or running, the jobs behind that one.
    blocked: BTreeMap<Arc<str>, VecDeque<Job<T>>>,
    is_ordered: bool,
    /// Jobs are being released. Later ones are not accepted, or they would overtake those.
    is_rewinding: bool,
    started_since_claim: usize,
    /// When a job last finished.
    progress_at: Instant,
    /// When the running jobs started, oldest first.
    running: VecDeque<Instant>,
    /// The end of the latest throttle.
    pub(super) throttled_until: Option<Instant>,
    /// The hook that the latest throttle hit.
    pub(super) throttled_hook: Option<EnvelopeId>,
    /// Whether the lane is in its destination's round-robin.
    pub(super) has_turn: bool,
    /// The sink's own queue is full until then.
    pub(super) full_until: Option<Instant>,
    /// The request latency. It rises at once and falls gradually.
    pub(super) latency: Option<Duration>,
    pub(super) breaker: Breaker,
    pub(super) gate: Gate,
}

impl<T> Lane<T> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            ready: VecDeque::new(),
            blocked: BTreeMap::new(),
            is_ordered: false,
            is_rewinding: false,
            started_since_claim: 0,
            progress_at: now,
            running: VecDeque::new(),
            throttled_until: None,
            throttled_hook: None,
            has_turn: false,
            full_until: None,
            latency: None,
            breaker: Breaker::default(),
            gate: Gate::default(),
        }
    }

    pub(super) fn push(&mut self, job: Job<T>, released: &mut Vec<T>) {
        if self.is_rewinding {
            return released.push(job.payload);
        }
        self.is_ordered = job.sequence != Sequence::Unordered;
        if let Sequence::Serial(key) = &job.sequence {
            match self.blocked.entry(Arc::clone(key)) {
                Entry::Occupied(blocked) => return blocked.into_mut().push_back(job),
                Entry::Vacant(free) => _ = free.insert(VecDeque::new()),
            }
        }
        self.ready.push_back(job);
    }

    /// Starts the next job, if the lane's breaker admits one.
    pub(super) fn start(&mut self, now: Instant) -> Option<(Job<T>, Admission)> {
        self.breaker.admit(false, now)?;
        let mut index = 0;
        if self.breaker.is_open() {
            // A probe prefers a hook that has not failed, but cannot skip within a pipeline.
            let is_next =
                |job: &Job<T>| !job.is_retry || matches!(job.sequence, Sequence::Pipelined(_));
            index = self.ready.iter().position(is_next).unwrap_or(0);
        }
        let admission = self.breaker.admit(self.ready.get(index)?.is_retry, now)?;
        let job = self.ready.remove(index)?;
        self.breaker.set_running(admission, true);
        self.running.push_back(now);
        self.started_since_claim += 1;
        Some((job, admission))
    }

    pub(super) fn finish(&mut self, permit: &Permit, now: Instant) {
        let index = self.running.partition_point(|at| *at < permit.started);
        self.running.remove(index);
        self.progress_at = now;
        self.breaker.set_running(permit.lane_admission, false);
        if let Sequence::Serial(key) = &permit.sequence {
            match self.blocked.get_mut(key).and_then(VecDeque::pop_front) {
                Some(next) => self.ready.push_back(next),
                None => _ = self.blocked.remove(key),
            }
        }
    }

    /// Releases the queued jobs, to be claimed again in their old positions.
    pub(super) fn rewind(&mut self, released: &mut Vec<T>) {
        let blocked = std::mem::take(&mut self.blocked).into_values().flatten();
        released.extend(self.ready.drain(..).chain(blocked).map(|job| job.payload));
        self.is_rewinding = true;
    }

    /// Like [`Lane::rewind`], and also takes back the jobs that wait inside the sink.
    pub(super) fn recall(&mut self, released: &mut Vec<T>) {
        if !self.is_idle() {
            self.gate.close();
            self.rewind(released);
        }
    }

    /// Ends a rewind, unless a running job could still return to an earlier position.
    pub(super) fn end_rewind(&mut self) {
        if self.is_rewinding && (self.running.is_empty() || !self.is_ordered) {
            self.is_rewinding = false;
            if self.gate.is_closed() {
                self.gate = Gate::default();
            }
        }
    }

    /// How many deliveries the next claim may add: enough to refill every request slot until the
    /// claim after it.
    pub(super) fn window(&mut self, prefetch: usize, now: Instant) -> usize {
        let started = std::mem::take(&mut self.started_since_claim);
        if self.is_rewinding || self.blocked_until(now).is_some() {
            return 0;
        }
        if self.breaker.is_open() {
            let blocked: usize = self.blocked.values().map(VecDeque::len).sum();
            return PREFETCH.saturating_sub(self.ready.len() + blocked);
        }
        prefetch
            .max(self.running() + 2 * started)
            .saturating_sub(self.ready.len())
    }

    pub(super) fn blocked_until(&self, now: Instant) -> Option<Instant> {
        let full_until = self.full_until.filter(|until| now < *until);
        self.breaker.blocked_until(now).max(full_until)
    }

    pub(super) fn record_latency(&mut self, sample: Duration) {
        let decayed = (self.latency.unwrap_or(sample) * 3 + sample) / 4;
        self.latency = Some(decayed.max(sample));
    }

    pub(super) fn is_slower_than(&self, limit: Duration, now: Instant) -> bool {
        self.latency > Some(limit)
            || self
                .running
                .front()
                .is_some_and(|oldest| now - *oldest > limit)
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn running(&self) -> usize {
        self.running.len()
    }

    pub(super) fn was_throttled(&self, now: Instant) -> bool {
        self.throttled_until
            .is_some_and(|until| now < until + FAILURE_MEMORY)
    }

    pub(super) fn is_active(&self, now: Instant) -> bool {
        !self.is_idle() || now - self.progress_at < Duration::from_secs(1)
    }

    /// Whether it has no jobs, and nothing keeps it from taking some.
    pub(super) fn is_at_rest(&self, now: Instant) -> bool {
        self.is_idle()
            && !self.is_rewinding
            && !self.breaker.is_open()
            && self.blocked_until(now).is_none()
    }

    fn is_idle(&self) -> bool {
        self.running.is_empty() && self.ready.is_empty()
    }

    pub(super) fn is_expired(&self, now: Instant) -> bool {
        let timeout = match self.breaker.is_failing() {
            true => FAILURE_MEMORY,
            false => IDLE_TIMEOUT,
        };
        let active_at = self
            .blocked_until(self.progress_at)
            .unwrap_or(self.progress_at);
        self.is_idle() && !self.has_turn && !self.was_throttled(now) && active_at + timeout <= now
    }
}
