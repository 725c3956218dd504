//! Applies the verdict of a finished job to its lane, its destination and the adaptive limit.

use std::sync::Arc;

use tokio::time::Instant;

use super::{Destination, SLOW_TO_CLAIM};
use crate::dispatch::scheduler::breaker::{Evidence, MIN_DELAY};
use crate::dispatch::scheduler::health::Event;
use crate::dispatch::scheduler::slots::Class;
use crate::dispatch::scheduler::{Permit, Verdict};
use crate::support::adaptive::Signal;

impl<T> Destination<T> {
    pub(in crate::dispatch::scheduler) fn finish(
        &mut self,
        permit: &Permit,
        verdict: Verdict,
        now: Instant,
        released: &mut Vec<T>,
    ) {
        let was_open = self.breaker.is_open();
        let verdict = match verdict {
            Verdict::Failed(evidence) => Verdict::Failed(self.excuse_outage(permit, evidence)),
            verdict => verdict,
        };
        self.apply_verdict(permit, verdict, now, released);
        let lane = self.lane(&permit.tenant, now);
        if lane.breaker.blocked_until(now).is_some() {
            lane.recall(released);
        }
        lane.finish(permit, now, released);
        self.slots.finished(permit.class);
        if !was_open && self.breaker.is_open() {
            self.recall(released);
        }
        self.update_turn(&permit.tenant, now);
    }

    /// The failure of a retry normally concerns only its hook. An outage turns a whole backlog into
    /// retries, however, and the next crash must still be noticed.
    fn excuse_outage(&self, permit: &Permit, mut evidence: Evidence) -> Evidence {
        let of_lane = self.lanes.get(&permit.tenant).map(|lane| &lane.breaker);
        let mut breakers = of_lane.into_iter().chain([&self.breaker]);
        if breakers.any(|breaker| breaker.explains_first_failure(&evidence)) {
            evidence.failing_since = None;
        }
        evidence
    }

    /// Updates the state of the lane and of the destination with a job's verdict. A failure affects
    /// the smallest scope that explains it.
    fn apply_verdict(
        &mut self,
        permit: &Permit,
        verdict: Verdict,
        now: Instant,
        released: &mut Vec<T>,
    ) {
        if let Verdict::Failed(evidence) | Verdict::Throttled(evidence, _) = verdict {
            self.count_failure(permit, evidence, now);
        }

        let Some(lane) = self.lanes.get_mut(&permit.tenant) else {
            return;
        };
        match verdict {
            Verdict::Succeeded { departed } => {
                lane.record_latency(now - departed);
                lane.succeeded(permit, departed, now);
                self.breaker.succeeded(departed, now);
                self.last_good = Some(Arc::clone(&permit.tenant));

                let best = self.yardstick.best_latency;
                self.yardstick.best_latency = best.into_iter().chain(lane.latency).min();
                let is_slow = self.yardstick.is_slow(lane, now);
                if !is_slow {
                    self.yardstick.fast_success = Some(now);
                }
                if !lane.has_hung(now) {
                    self.yardstick.clean_success = Some(now);
                }

                if let (Some(adaptive), Some(sample)) = (&mut self.limiter.adaptive, permit.sample)
                    && self.yardstick.is_representative(is_slow, departed)
                {
                    adaptive.record(sample, Signal::Succeeded, 1, now);
                }

                let was_best_slow = best > Some(self.yardstick.overdue());
                if is_slow || (was_best_slow && self.yardstick.has_several_lanes) {
                    self.set_has_slow_lane(true);
                }
            }
            Verdict::HookFailed { took } => {
                if took <= self.yardstick.overdue() {
                    lane.health = lane.health.after(Event::Responded, now);
                }
                lane.record_latency(took);
                lane.unavailable_since = None;
            }
            Verdict::Failed(evidence) => {
                lane.failed(permit, evidence, now, released);
                self.record_failure(permit, evidence, false, now, released);
            }
            Verdict::Throttled(evidence, throttle) => {
                let is_sink_working = evidence
                    .failing_since
                    .is_some_and(|since| self.breaker.has_succeeded_since(since));
                lane.throttled(permit, throttle, evidence, is_sink_working, now);
                if permit.sequence.key().is_some() {
                    lane.recall(released);
                }
                self.record_failure(permit, evidence, true, now, released);
            }
            Verdict::QueueFull { delay } => lane.hold(now + delay, released),
            Verdict::Released => lane.released(permit, released),
        }
    }

    /// Sets the floor of the adaptive limit. The latency of a slow lane looks like queueing at the
    /// destination, and must not reduce the slots of the other lanes.
    pub(super) fn set_has_slow_lane(&mut self, has_slow_lane: bool) {
        if let Some(adaptive) = &mut self.limiter.adaptive {
            let initial = adaptive.bounds().initial;
            adaptive.set_floor(if has_slow_lane { initial } else { 1 });
        }
    }

    /// Updates the lane's latency and health, and the adaptive limit, after a failed request.
    fn record_failure(
        &mut self,
        permit: &Permit,
        evidence: Evidence,
        is_throttle: bool,
        now: Instant,
        released: &mut Vec<T>,
    ) {
        let Some(lane) = self.lanes.get_mut(&permit.tenant) else {
            return;
        };

        let took = now - evidence.departed;
        lane.record_latency(took);
        let is_timeout = took > self.yardstick.ceiling;
        let is_late = took > self.yardstick.overdue();
        // The lane is not hanging if a request that departed later has succeeded.
        let has_recovered = lane.breaker.has_succeeded_since(evidence.departed);
        let event = Event::Failed {
            departed: evidence.departed,
            is_late: is_late && !has_recovered,
            is_config: evidence.is_config,
            is_conclusive: is_throttle || lane.breaker.is_open(),
        };
        lane.health = lane.health.after(event, now);

        // A crash fails the requests in flight, however long they would have taken to succeed.
        let is_cut_off =
            lane.breaker.opened_at() > Some(evidence.departed) && !lane.breaker.may_be_throttled();
        if is_timeout || (is_late && took > SLOW_TO_CLAIM && !is_cut_off) {
            lane.hung(permit.end, evidence.departed);
        }
        if lane.health.is_hanging() && lane.queued() > 1 {
            lane.rewind(released);
        }

        let Some(adaptive) = &mut self.limiter.adaptive else {
            return;
        };
        // The many first attempts of one dead lane must not keep the limit down for the others.
        if !(permit.was_paced && self.yardstick.has_several_lanes) {
            adaptive.doubt();
        }

        // A slow lane explains its own timeouts and throttles, but not its other errors. Those can be
        // the only sign of a crash, if its requests are the ones in flight.
        let is_slow = permit.class != Class::Fast && (is_throttle || is_timeout);
        if let Some(sample) = permit.sample
            && self.yardstick.is_representative(is_slow, evidence.departed)
        {
            // One tenant's failures must not reduce the slots of the others.
            let floor = match self.yardstick.has_several_lanes {
                true => adaptive.bounds().initial,
                false => 1,
            };
            let is_paused = lane.breaker.blocked_until(now + MIN_DELAY).is_some();
            if is_throttle && is_paused && !self.yardstick.has_several_lanes {
                adaptive.record(sample, Signal::Paused, floor, now);
            } else if is_throttle {
                adaptive.record(sample, Signal::Throttled, floor, now);
            } else if is_timeout {
                adaptive.record(sample, Signal::TimedOut, floor, now);
            } else if evidence.failing_since.is_none() && !permit.was_paced {
                let signal = match lane.is_refused() {
                    true => Signal::Refused,
                    false => Signal::Failed,
                };
                adaptive.record(sample, signal, floor, now);
            }
        }
    }
}
