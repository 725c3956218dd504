//! One instance of a sink: its request slots, rate limit and breaker, shared by its lanes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::breaker::Breaker;
use super::lane::{FAILURE_MEMORY, Lane};
use super::{DestinationId, Job, Limits, PREFETCH, Permit, Sequence, Started, Verdict, Windows};

/// A lane is slow if its latency exceeds this multiple of the best lane's, plus the margin.
const SLOW_FACTOR: u32 = 4;
const SLOW_MARGIN: Duration = Duration::from_millis(100);
/// With fewer slots, keeping one free would cost more than a fifth of the throughput.
const MIN_SLOTS_TO_RESERVE: usize = 5;
/// How long an idle sink that limits itself keeps its wide window.
const WIDE_WINDOW_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Destination<T> {
    pub(super) lanes: BTreeMap<Arc<str>, Lane<T>>,
    /// The lanes that may not be at rest. Each claim visits only these.
    pub(super) active: BTreeSet<Arc<str>>,
    pub(super) breaker: Breaker,
    /// The round-robin of tenants with ready jobs.
    turns: VecDeque<Arc<str>>,
    limits: Limits,
    running: usize,
    running_slow: usize,
    best_latency: Option<Duration>,
    /// When the rate limit's token bucket is full again.
    bucket_full_at: Instant,
    /// When a job last finished.
    active_at: Instant,
}

impl<T> Destination<T> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            lanes: BTreeMap::new(),
            active: BTreeSet::new(),
            breaker: Breaker::default(),
            turns: VecDeque::new(),
            limits: Limits {
                concurrency: Some(1),
                rate: None,
            },
            running: 0,
            running_slow: 0,
            best_latency: None,
            bucket_full_at: now,
            active_at: now,
        }
    }

    pub(super) fn lane(&mut self, tenant: &Arc<str>, now: Instant) -> &mut Lane<T> {
        self.active.insert(Arc::clone(tenant));
        self.lanes
            .entry(Arc::clone(tenant))
            .or_insert_with(|| Lane::new(now))
    }

    pub(super) fn push(
        &mut self,
        job: Job<T>,
        limits: Limits,
        now: Instant,
        released: &mut Vec<T>,
    ) {
        if limits.rate != self.limits.rate {
            self.bucket_full_at = now;
        }
        self.limits = limits;
        let tenant = Arc::clone(&job.tenant);
        self.lane(&tenant, now).push(job, released);
        self.give_turn(tenant);
    }

    fn give_turn(&mut self, tenant: Arc<str>) {
        if let Some(lane) = self.lanes.get_mut(&tenant)
            && lane.has_ready()
            && !lane.has_turn
        {
            lane.has_turn = true;
            self.turns.push_back(tenant);
        }
    }

    /// Starts a job of the first tenant in the round-robin that may have a slot.
    pub(super) fn start(&mut self, id: &DestinationId, now: Instant) -> Option<Started<T>> {
        let is_full = self
            .limits
            .concurrency
            .is_some_and(|slots| self.running >= slots);
        if is_full || self.next_token(now).is_some() {
            return None;
        }
        self.breaker.admit(false, now)?;
        for _ in 0..self.turns.len() {
            let tenant = self.turns.pop_front()?;
            self.lane(&tenant, now).has_turn = false;
            let started = self.start_lane(id, &tenant, now);
            self.give_turn(tenant);
            if started.is_some() {
                return started;
            }
        }
        None
    }

    fn start_lane(&mut self, id: &DestinationId, tenant: &str, now: Instant) -> Option<Started<T>> {
        let lane = self.lanes.get(tenant)?;
        let is_slow = self
            .best_latency
            .is_some_and(|best| lane.is_slower_than(best * SLOW_FACTOR + SLOW_MARGIN, now));
        if !self.is_within_share(lane, is_slow) {
            return None;
        }
        let sink_admission = self.breaker.admit(lane.breaker.is_failing(), now)?;
        let lane = self.lanes.get_mut(tenant)?;
        let (job, lane_admission) = lane.start(now)?;
        self.breaker.set_running(sink_admission, true);
        self.running += 1;
        self.running_slow += usize::from(is_slow);
        if let Some(rate) = self.limits.rate {
            self.bucket_full_at = self.bucket_full_at.max(now) + rate.interval;
        }
        Some(Started {
            payload: job.payload,
            gate: lane.gate.clone(),
            permit: Permit {
                destination: id.clone(),
                tenant: job.tenant,
                sequence: job.sequence,
                lane_admission,
                sink_admission,
                is_slow,
                started: now,
            },
        })
    }

    /// A request cannot be preempted, so lanes that may hold a slot for long leave some free: each
    /// gets about a third of the slots, and all slow lanes together three quarters. A fast lane
    /// leaves one, in case it turns slow.
    fn is_within_share(&self, lane: &Lane<T>, is_slow: bool) -> bool {
        let Some(slots) = self.limits.concurrency.filter(|_| self.lanes.len() > 1) else {
            return true;
        };
        let leaves_room = 2 * lane.running() < slots - self.running;
        if is_slow {
            return leaves_room && self.running_slow < (slots * 3 / 4).max(1);
        }
        let is_fast = lane.latency.is_some() && !lane.breaker.is_failing();
        let reserved = usize::from(slots >= MIN_SLOTS_TO_RESERVE);
        leaves_room || (is_fast && lane.running() + reserved < slots)
    }

    pub(super) fn finish(
        &mut self,
        permit: &Permit,
        verdict: Verdict,
        now: Instant,
        released: &mut Vec<T>,
    ) {
        let was_blocked = self.breaker.blocked_until(now).is_some();
        self.learn(permit, verdict, now, released);
        if !was_blocked && self.breaker.blocked_until(now).is_some() {
            self.recall(released);
        }
        let lane = self.lane(&permit.tenant, now);
        if lane.breaker.blocked_until(now).is_some() {
            lane.recall(released);
        }
        lane.finish(permit, now);
        self.active_at = now;
        self.running -= 1;
        self.running_slow -= usize::from(permit.is_slow);
        self.breaker.set_running(permit.sink_admission, false);
        self.give_turn(Arc::clone(&permit.tenant));
    }

    /// Applies a verdict to the smallest scope that explains it.
    fn learn(&mut self, permit: &Permit, verdict: Verdict, now: Instant, released: &mut Vec<T>) {
        let Some(lane) = self.lanes.get_mut(&permit.tenant) else {
            return;
        };
        match verdict {
            Verdict::Succeeded { departed } => {
                lane.record_latency(now - departed);
                lane.breaker.succeeded(departed);
                self.breaker.succeeded(departed);
                self.best_latency = self.best_latency.into_iter().chain(lane.latency).min();
            }
            Verdict::HookFailed { took } => lane.record_latency(took),
            Verdict::Failed(evidence) => {
                lane.record_latency(now - evidence.departed);
                if !lane.breaker.is_failing() && evidence.failing_since.is_none() {
                    self.breaker.failed(evidence, now);
                }
                lane.breaker.failed(evidence, now);
            }
            Verdict::Throttled {
                hook,
                delay,
                backoff,
                failing_since,
            } => {
                // A throttle that keeps hitting the same hook or tenant is not the sink's.
                let has_succeeded = |breaker: &Breaker| {
                    failing_since.is_some_and(|since| breaker.has_succeeded_since(since))
                };
                let is_sink_working = has_succeeded(&self.breaker);
                // The successes of other tenants do not explain throttles of distinct hooks.
                let is_same_hook = lane
                    .throttled_hook
                    .replace(hook)
                    .is_none_or(|last| last == hook);
                let is_of_hook = has_succeeded(&lane.breaker) || (is_sink_working && is_same_hook);
                let is_of_tenant =
                    lane.was_throttled(now) && self.breaker.blocked_until(now).is_none();
                lane.throttled_until = lane.throttled_until.max(Some(now + delay));
                if permit.sequence != Sequence::Unordered {
                    // The hook keeps its position, so its lane waits out its backoff.
                    lane.breaker.throttled(backoff.max(delay), now);
                    lane.recall(released);
                } else if !is_of_hook {
                    lane.breaker.throttled(delay, now);
                }
                if !is_sink_working && !is_of_tenant && permit.destination.tenant.is_none() {
                    self.breaker.throttled(delay, now);
                }
            }
            Verdict::QueueFull { delay } => {
                lane.full_until = Some(now + delay);
                lane.rewind(released);
            }
            Verdict::Released => lane.rewind(released),
        }
    }

    pub(super) fn is_open_for(&self, tenant: &str) -> bool {
        self.breaker.is_open()
            || self
                .lanes
                .get(tenant)
                .is_some_and(|lane| lane.breaker.is_open())
    }

    pub(super) fn recall(&mut self, released: &mut Vec<T>) {
        self.for_each_active(|lane| lane.recall(released));
    }

    pub(super) fn for_each_active(&mut self, mut visit: impl FnMut(&mut Lane<T>)) {
        for tenant in &self.active {
            if let Some(lane) = self.lanes.get_mut(tenant) {
                visit(lane);
            }
        }
    }

    pub(super) fn for_each_breaker(&mut self, mut visit: impl FnMut(&mut Breaker)) {
        self.lanes
            .values_mut()
            .for_each(|lane| visit(&mut lane.breaker));
        visit(&mut self.breaker);
    }

    /// Adds its lanes to the windows of their sink. Returns whether the next claim must ask again.
    pub(super) fn fill_windows(
        &mut self,
        id: &DestinationId,
        windows: &mut Windows,
        now: Instant,
    ) -> bool {
        let prefetch = self.prefetch(now);
        if id.tenant.is_none() {
            windows.default = prefetch;
        }
        if prefetch == 0 {
            return true;
        }
        self.active.retain(|tenant| {
            let Some(lane) = self.lanes.get_mut(tenant) else {
                return false;
            };
            let window = lane.window(prefetch, now);
            let is_listed =
                window < windows.default || (window > windows.default && lane.is_active(now));
            if is_listed {
                windows.tenants.insert(Arc::clone(tenant), window);
            }
            is_listed || !lane.is_at_rest(now)
        });
        !self.active.is_empty()
            || self.breaker.is_open()
            || (windows.default > PREFETCH && now < self.active_at + WIDE_WINDOW_TIMEOUT)
    }

    /// How many ready jobs each lane may have at least.
    fn prefetch(&self, now: Instant) -> usize {
        if self.breaker.blocked_until(now).is_some() {
            0
        } else if self.breaker.is_open()
            || self.limits.concurrency.is_some()
            || self.limits.rate.is_some()
        {
            PREFETCH
        } else {
            usize::MAX
        }
    }

    /// When the rate limit next allows a job, if it allows none now.
    pub(super) fn next_token(&self, now: Instant) -> Option<Instant> {
        let rate = self.limits.rate?;
        let tolerance = rate.interval * (rate.burst.get() - 1);
        let wait = (self.bucket_full_at - now).saturating_sub(tolerance);
        (!wait.is_zero()).then(|| now + wait)
    }

    /// Drops idle lanes. Returns whether anything is left to remember.
    pub(super) fn sweep(&mut self, now: Instant) -> bool {
        self.lanes.retain(|_, lane| !lane.is_expired(now));
        let healthy = self
            .lanes
            .values()
            .filter(|lane| !lane.breaker.is_failing());
        self.best_latency = healthy.filter_map(|lane| lane.latency).min();
        !self.lanes.is_empty()
            || self
                .breaker
                .reported_until()
                .is_some_and(|until| now < until + FAILURE_MEMORY)
            || now < self.bucket_full_at
    }
}
