//! A concurrency limit that follows the destination's latency.
//!
//! The *baseline* is the latency without queueing. The limit doubles while the latency stays near
//! the baseline. Once the latency is higher, the limit is the number of requests in flight at which
//! the latency would reach its target, by Little's law.
//!
//! The limit is adjusted after each *period* of about one round trip. A high latency can mean that
//! requests are queueing, or that the destination has become slower. Only lowering the limit
//! distinguishes the two, so from time to time a *measurement* determines the baseline again at a
//! third of the limit.
//!
//! From its initial value, the limit doubles while it is reached and the latency is within 25% of
//! the baseline. The [`target`] latency is at most 1.75 times the baseline plus 5 ms. While the latency
//! holds the limit down, a measurement runs every 60 round trips, and at most every 10 seconds.
//!
//! Quick responses arrive first, and can hide a queue. The limit therefore rises only to twice the
//! number of successes within one baseline, which is the concurrency that the destination has proved.
//! It is not raised above its initial value while recent requests have taken 40% of the timeout.
//!
//! A limit that nothing has reached for 10 seconds no longer says what the destination can take. It
//! then falls to twice the load of that time, or to its initial value.
//!
//! If requests repeatedly time out or are throttled, and more than one in 20 does, the limit is
//! halved, and stays below its old value for 10 seconds unless it recovers. Other errors halve it
//! when they exceed one in 10, because some destinations shed load with them. They leave it at its
//! initial value or more if they also occur without load.
//!
//! An overload that follows a raise can stop all deliveries, by a crash or a long `Retry-After`. The
//! limit then stays at half of that load, or at its initial value, for 20 times as long as the pause
//! has lasted, up to 15 minutes. After a firewall's ban, it stays at its initial value for up to two
//! hours.

mod target;

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use self::target::Target;
use crate::support::open_files::FileBudget;

pub(crate) const INITIAL_LIMIT: usize = 8;
pub(crate) const MAX_LIMIT: usize = 1_024;

/// Latencies within this factor of each other count as equal.
const TOLERANCE: f64 = 1.25;

/// A period lasts for about one round trip, and at least for this many requests and this time.
const PERIOD_REQUESTS: u32 = 16;
const PERIOD_TIME: Duration = Duration::from_millis(50);
/// The baseline is measured again after this many round trips, and at most once in
/// `MEASURE_INTERVAL`.
const MEASURE_ROUND_TRIPS: u32 = 60;
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// The limit is halved if a period has at least this many timeouts and throttles, and they affect
/// at least one in `OVERLOAD_ODDS` requests.
const MIN_OVERLOADS: u32 = 2;
const OVERLOAD_ODDS: f64 = 20.0;
/// Errors other than timeouts and throttles may be unrelated to the load. They halve the limit only
/// if a period has at least this many of them, and at least one in `ERROR_ODDS` requests fails.
const MIN_ERRORS: u32 = 5;
const ERROR_ODDS: f64 = 10.0;
/// For this long after an error that load cannot explain, errors do not lower the limit below its
/// initial value.
const UNRELATED_TIME: Duration = Duration::from_secs(60);
/// For this long after an overload, the limit stays below the limit that caused the overload.
const CEILING_TIME: Duration = Duration::from_secs(10);

/// A ceiling lasts for this multiple of the pause that its overload has caused, so that probing costs
/// a twentieth of the time.
const CEILING_PAUSES: u32 = 20;
const MAX_CEILING_TIME: Duration = Duration::from_secs(900);
/// Refusals that follow a raise and last longer than this count as a ban.
const MIN_BAN: Duration = Duration::from_secs(60);
const MAX_CEILING_TIME_AFTER_BAN: Duration = Duration::from_secs(2 * 3_600);
/// A request that finds every worker busy takes twice as long. The limit is therefore not raised while
/// one of this many successes has taken more than `TIMEOUT_SHARE` of the timeout.
const WARY_REQUESTS: u32 = 100;
const TIMEOUT_SHARE: f64 = 0.4;

/// A raised limit is kept for this long after it was last reached.
const UNUSED_TIME: Duration = Duration::from_secs(10);

/// What is known of a destination before its first request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) initial: usize,
    /// The highest limit, unless `initial` is higher.
    pub(crate) max: usize,
    /// The longest time that a request can take.
    pub(crate) timeout: Duration,
}

/// What the result of a request says about the destination's load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Signal {
    Succeeded,
    TimedOut,
    Throttled,
    /// A throttle that stops all requests for a while, so that no more of them may follow.
    Paused,
    /// Any other transient error. A destination may be using it to shed load.
    Failed,
    /// A configuration error, such as a 403. A firewall may be using it to ban the sender.
    Refused,
}

/// The time at which a request was sent, and the load at that time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) departed: Instant,
    /// The number of requests in flight, including this one.
    pub(crate) in_flight: usize,
    /// The size of the request, or the same number for all requests if that is unknown.
    pub(crate) bytes: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct AdaptiveLimit {
    bounds: Bounds,
    limit: f64,
    /// The value toward which successes raise the limit.
    goal: f64,
    /// When the requests of about the last baseline succeeded.
    recent: VecDeque<Instant>,
    /// The share of the limit that was in use when a request last had to wait.
    usable: f64,
    /// The number of quick successes that must still follow one that came close to the timeout.
    wary_for: u32,
    floor: f64,
    /// The limit in the last period whose latency met the target.
    good_limit: f64,
    baseline: Option<Duration>,
    measured_at: Instant,
    /// Whether a measurement has ended since the limit was last unused.
    has_measured: bool,
    measurement: Option<Measurement>,
    raised_at: Option<Instant>,
    /// When a request last had to wait because of the limit.
    reached_at: Option<Instant>,
    /// When the limit was last reached or cut to its use, and the most requests in flight since then.
    used_at: Instant,
    peak: usize,
    overload: Option<Overload>,
    /// The ceiling of an overload that followed a raise, and its time. It becomes `lasting` at the
    /// next success, which shows how long the pause was.
    suspected: Option<Ceiling>,
    /// A ceiling that outlasts `overload`, and its end.
    lasting: Option<Ceiling>,
    last_timeout: Option<Timeout>,
    /// When a request last failed although no other was in flight.
    failed_alone_at: Option<Instant>,
    period: Period,
}

/// A measurement of the baseline that is in progress.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    /// The load in the last period before the measurement lowered the limit.
    before: Load,
    /// The latency before the last reduction.
    previous: Duration,
    /// The lowest limit that may follow.
    least: f64,
}

/// The last event that halved the limit.
#[derive(Clone, Copy, Debug)]
struct Overload {
    at: Instant,
    ceiling: f64,
    /// The overload is inferred only from errors, which may have another cause.
    is_presumed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Ceiling {
    limit: f64,
    time: Instant,
    is_refusal: bool,
}

/// A request that timed out. Later successes tell an outage from a slow uplink.
#[derive(Clone, Copy, Debug)]
struct Timeout {
    took: Duration,
    bytes: usize,
}

impl Timeout {
    /// Returns how many such requests would finish in half of their timeout, if they shared a link
    /// that needs `latency` for `bytes`.
    fn requests_in_time(self, bytes: usize, latency: Duration) -> f64 {
        let share = (bytes as f64 / self.bytes as f64).min(1.0);
        self.took.div_duration_f64(2 * latency) * share
    }
}

/// The mean latency and the mean number of requests in flight during a period.
#[derive(Clone, Copy, Debug)]
struct Load {
    latency: Duration,
    /// How far the mean latency is above the lowest.
    spread: Duration,
    in_flight: f64,
}

#[derive(Clone, Debug)]
struct Period {
    /// Successes before this time are ignored.
    begins: Instant,
    successes: u32,
    overloads: u32,
    errors: u32,
    /// The most requests that were in flight when one of the `errors` departed.
    error_load: usize,
    /// All failures, including those that may concern only their message or tenant.
    failures: u32,
    total_latency: Duration,
    min_latency: Duration,
    total_in_flight: usize,
    was_limit_reached: bool,
}

impl Period {
    fn new(begins: Instant) -> Self {
        Self {
            begins,
            successes: 0,
            overloads: 0,
            errors: 0,
            error_load: 0,
            failures: 0,
            total_latency: Duration::ZERO,
            min_latency: Duration::MAX,
            total_in_flight: 0,
            was_limit_reached: false,
        }
    }
}

impl AdaptiveLimit {
    pub(crate) fn new(bounds: Bounds, now: Instant) -> Self {
        let initial = bounds.initial as f64;
        Self {
            bounds,
            limit: initial,
            goal: initial,
            recent: VecDeque::new(),
            usable: 1.0,
            wary_for: 0,
            floor: 1.0,
            good_limit: initial,
            baseline: None,
            measured_at: now,
            has_measured: false,
            measurement: None,
            raised_at: None,
            reached_at: None,
            used_at: now,
            peak: 0,
            overload: None,
            suspected: None,
            lasting: None,
            last_timeout: None,
            failed_alone_at: None,
            period: Period::new(now),
        }
    }

    pub(crate) fn bounds(&self) -> Bounds {
        self.bounds
    }

    fn initial(&self) -> f64 {
        self.bounds.initial as f64
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit.round() as usize
    }

    /// Returns the limit, or less if the host's other requests need the files.
    pub(crate) fn limit_within(&self, files: Option<&FileBudget>) -> usize {
        let spare = files.map_or(usize::MAX, FileBudget::spare_requests);
        self.limit().min(self.bounds.initial.saturating_add(spare))
    }

    /// Keeps the limit at or above `floor`.
    pub(crate) fn set_floor(&mut self, floor: usize) {
        self.floor = floor as f64;
        self.limit = self.limit.max(self.floor);
    }

    /// Records that a request had to wait while `in_flight` were in flight. That can be less than the
    /// limit, if the caller reserves a part of it.
    pub(crate) fn reached(&mut self, in_flight: usize, now: Instant) {
        self.usable = (in_flight.max(1) as f64 / self.limit).min(1.0);
        self.period.was_limit_reached = true;
        self.reached_at = Some(now);
        (self.used_at, self.peak) = (now, in_flight);
    }

    /// Lowers a limit that has not been needed lately. Call it before a request starts.
    pub(crate) fn expire(&mut self, now: Instant) {
        let unused_for = now.saturating_duration_since(self.used_at);
        if unused_for < UNUSED_TIME {
            return;
        }

        // A longer time without a call had no requests.
        let peak = std::mem::take(&mut self.peak) * usize::from(unused_for < 2 * UNUSED_TIME);
        let needed = self.initial().max(2.0 * peak as f64);
        for limit in [&mut self.limit, &mut self.goal, &mut self.good_limit] {
            *limit = limit.min(needed);
        }
        (self.used_at, self.has_measured) = (now, false);
    }

    /// Records a failure that may be unrelated to the load. If they are frequent, the limit is not raised.
    pub(crate) fn doubt(&mut self) {
        self.period.failures += 1;
    }

    /// Records the result of a request. A failure does not lower the limit below `floor`.
    pub(crate) fn record(&mut self, sample: Sample, signal: Signal, floor: usize, now: Instant) {
        self.peak = self.peak.max(sample.in_flight);
        match signal {
            Signal::Succeeded => {
                let share = (now - sample.departed).div_duration_f64(self.bounds.timeout);
                self.wary_for = match share > TIMEOUT_SHARE {
                    true => WARY_REQUESTS,
                    false => self.wary_for.saturating_sub(1),
                };
                self.recover(sample, now);
                self.succeeded(sample, now);
                self.raise(now);
            }
            Signal::TimedOut => {
                let (took, bytes) = (now - sample.departed, sample.bytes);
                self.last_timeout = Some(Timeout { took, bytes });
                self.overloaded(sample, floor, now);
            }
            Signal::Throttled => {
                self.last_timeout = None;
                self.overloaded(sample, floor, now);
            }
            Signal::Paused if self.limit > self.initial() && !self.precedes_overload(sample) => {
                self.last_timeout = None;
                self.halve(sample, self.bounds.initial, false, now);
            }
            Signal::Paused => self.record(sample, Signal::Throttled, floor, now),
            Signal::Failed | Signal::Refused => {
                self.last_timeout = None;
                self.failed(sample, floor, now);
                if let Some(ceiling) = &mut self.suspected {
                    ceiling.is_refusal |= signal == Signal::Refused;
                }
            }
        }
    }

    fn succeeded(&mut self, sample: Sample, now: Instant) {
        if let Some(ceiling) = self.suspected.take_if(|it| it.time < sample.departed) {
            self.keep_ceiling(ceiling, sample.departed - ceiling.time, now);
        }

        let period = &mut self.period;
        if now < period.begins {
            return;
        }

        let latency = now - sample.departed;
        period.successes += 1;
        period.total_latency += latency;
        period.min_latency = period.min_latency.min(latency);
        period.total_in_flight += sample.in_flight;
        let mean = period.total_latency / period.successes;
        let load = Load {
            latency: mean,
            spread: mean - period.min_latency,
            in_flight: period.total_in_flight as f64 / f64::from(period.successes),
        };

        let requests = match self.measurement {
            Some(_) => PERIOD_REQUESTS / 2,
            None => PERIOD_REQUESTS,
        };
        let length = PERIOD_TIME.max(load.latency * 3 / 4);
        if period.successes < requests || now - period.begins < length {
            return;
        }

        let period = std::mem::replace(period, Period::new(now));
        let baseline = *self.baseline.get_or_insert(period.min_latency);
        match self.measurement.take() {
            Some(measurement) => self.measured(measurement, load, baseline, now),
            None => self.adjust(&period, load, baseline, now),
        }
    }

    /// Makes the ceiling of an overload last, once it is known how long its pause was.
    fn keep_ceiling(&mut self, ceiling: Ceiling, pause: Duration, now: Instant) {
        // A firewall counts requests over seconds, so the load at the ban can be far above its limit.
        let (limit, longest) = match ceiling.is_refusal && pause > MIN_BAN {
            true => (self.initial(), MAX_CEILING_TIME_AFTER_BAN),
            false => (ceiling.limit, MAX_CEILING_TIME),
        };
        let lasts = (pause * CEILING_PAUSES).min(longest);
        if lasts > CEILING_TIME {
            let time = self.lasting.map_or(now, |it| it.time).max(now + lasts);
            self.lasting = Some(Ceiling {
                limit,
                time,
                ..ceiling
            });
            self.set_limit(self.limit, now);
        }
    }

    /// Moves the limit toward its goal after a success.
    fn raise(&mut self, now: Instant) {
        let window = self.baseline.unwrap_or(Duration::MAX).max(target::MARGIN);
        let is_old = |at: &mut Instant| now - *at >= window;
        while self.recent.pop_front_if(is_old).is_some() {}
        if self.recent.len() == MAX_LIMIT {
            self.recent.pop_front();
        }
        self.recent.push_back(now);

        let proved = self.recent.len() as f64 / self.usable;
        let limit = self.goal.min(2.0 * proved);
        if limit > self.limit {
            self.limit = limit;
            self.raised_at = Some(now);
        }
    }

    /// Raises a limit that failures have lowered toward [`INITIAL_LIMIT`]. Light traffic would
    /// otherwise never raise it.
    fn recover(&mut self, success: Sample, now: Instant) {
        let Some(overload) = &mut self.overload else {
            return;
        };

        let has_backlog = self.reached_at >= Some(success.departed);
        let latency = now - success.departed;
        let is_quick = self
            .baseline
            .is_some_and(|it| latency <= Target::wide(it).latency);
        let requests = match self.last_timeout {
            _ if now - overload.at >= CEILING_TIME && !has_backlog => f64::INFINITY,
            // An equal request that has met no queue shows that there is room for one more.
            Some(timeout) if is_quick && success.bytes >= timeout.bytes => {
                (self.limit + 1.0).max(timeout.requests_in_time(success.bytes, latency))
            }
            Some(timeout) => timeout.requests_in_time(success.bytes, latency),
            None => return,
        };
        let requests = requests.min(INITIAL_LIMIT.min(self.bounds.initial) as f64);
        if overload.ceiling < requests {
            overload.ceiling = requests;
            self.limit = self.limit.max(requests);
        }
    }

    /// A request that departed before the last overload says nothing about the reduced limit.
    fn precedes_overload(&self, sample: Sample) -> bool {
        self.overload.is_some_and(|last| sample.departed <= last.at)
    }

    fn overloaded(&mut self, sample: Sample, floor: usize, now: Instant) {
        if self.precedes_overload(sample) {
            return;
        }
        self.period.overloads += 1;
        let overloads = self.period.overloads;
        if overloads >= MIN_OVERLOADS && f64::from(overloads) * OVERLOAD_ODDS >= self.requests() {
            self.halve(sample, floor, false, now);
        }
    }

    fn failed(&mut self, sample: Sample, floor: usize, now: Instant) {
        if sample.in_flight == 1 {
            self.failed_alone_at = Some(now);
            self.overload.take_if(|last| last.is_presumed);
        }

        if self.precedes_overload(sample) {
            return;
        }

        self.period.errors += 1;
        self.period.error_load = self.period.error_load.max(sample.in_flight);
        let errors = self.period.errors;
        let is_frequent = errors >= MIN_ERRORS && f64::from(errors) * ERROR_ODDS >= self.requests();
        // A request that failed while it was the only one in flight did not fail from this load.
        let is_unrelated = self
            .failed_alone_at
            .is_some_and(|at| now - at < UNRELATED_TIME);
        let floor = if is_unrelated {
            self.bounds.initial
        } else {
            floor
        };

        // The request that overloads a destination fails first. The errors that follow it can be
        // those of older requests, which departed under a lower load.
        let in_flight = self.period.error_load;
        if is_frequent && in_flight > floor {
            self.halve(
                Sample {
                    in_flight,
                    ..sample
                },
                floor,
                true,
                now,
            );
        }
    }

    /// The number of requests with which the failures of this period are compared.
    fn requests(&self) -> f64 {
        self.limit.max(f64::from(self.period.successes))
    }

    fn halve(&mut self, sample: Sample, floor: usize, is_presumed: bool, now: Instant) {
        let floor = self.limit.min(floor as f64).max(1.0);
        let in_flight = self.limit.min(sample.in_flight as f64);
        self.overload = Some(Overload {
            at: now,
            ceiling: (in_flight * 0.75).max(floor),
            is_presumed,
        });
        let patience = CEILING_TIME.saturating_add(self.bounds.timeout);
        if self.raised_at.is_some_and(|at| now - at < patience) || self.lasting(now).is_some() {
            let limit = self.initial().max(in_flight / 2.0);
            self.suspected.get_or_insert(Ceiling {
                limit,
                time: now,
                is_refusal: false,
            });
        }

        self.measurement = None;
        self.period = Period::new(now);
        self.set_limit((in_flight / 2.0).max(floor), now);
        self.good_limit = self.limit;
    }

    fn adjust(&mut self, period: &Period, load: Load, baseline: Duration, now: Instant) {
        let busy = period.total_latency.div_duration_f64(now - period.begins);
        let is_light = busy < self.limit / 4.0;
        if load.latency < baseline || (is_light && load.in_flight < 2.0) {
            // Move the baseline only halfway to this period's latency. The mean latencies are
            // noisy, so always adopting the lowest one would underestimate the baseline.
            self.baseline = Some((baseline + load.latency) / 2);
        }

        let target = Target::new(baseline, load);
        let is_congested = load.latency > target.latency;
        if !is_congested {
            self.good_limit = self.limit;
        }

        let least = self.limit.min(target.least_limit(load));
        let mut limit = target
            .limit_after(load, self.limit, self.has_measured)
            .max(least);
        let interval = MEASURE_INTERVAL.max(baseline * MEASURE_ROUND_TRIPS);
        // Measure only if queueing may be holding the limit down. Otherwise the lower limit of a
        // measurement would only delay requests.
        let is_held = is_congested || (period.was_limit_reached && limit < self.limit * 2.0);
        if is_light {
            // Under light load a measurement would take too long. Keep some room for bursts.
            limit = limit.max(self.limit.min(self.initial()));
        } else if (is_held && now - self.measured_at >= interval) || limit < self.good_limit * 0.45
        {
            let measurement = Measurement {
                before: load,
                previous: load.latency,
                least,
            };
            return self.measure(measurement, load, now);
        }

        let has_many_failures =
            f64::from(period.failures) * ERROR_ODDS > f64::from(period.successes);
        if self.wary_for > 0 || has_many_failures {
            limit = limit.min(self.limit.max(self.initial()));
        }
        if is_congested || period.was_limit_reached {
            let before = self.limit;
            self.set_limit(limit, now);
            self.limit = self.limit.min(before);
        } else {
            self.goal = self.limit;
        }
    }

    fn measure(&mut self, measurement: Measurement, load: Load, now: Instant) {
        self.measurement = Some(measurement);
        self.set_limit(self.limit.min(load.in_flight) / 3.0, now);
        // Skip the requests that are already in flight, whose latency still includes the queue.
        self.period = Period::new(now + load.latency * 3 / 2);
    }

    /// Ends a period of a measurement: either lowers the limit again, or adopts the new baseline.
    fn measured(&mut self, measurement: Measurement, load: Load, old: Duration, now: Instant) {
        let is_less = |a: Duration, b: Duration| a.mul_f64(TOLERANCE) < b;
        let has_changed = is_less(load.latency, old) || is_less(old, load.latency);
        if has_changed
            && is_less(load.latency, measurement.previous)
            && self.limit > measurement.least
        {
            // The latency fell with the limit, and may fall further.
            let measurement = Measurement {
                previous: load.latency,
                ..measurement
            };
            return self.measure(measurement, load, now);
        }

        let Measurement { before, least, .. } = measurement;
        self.baseline = Some(load.latency);
        (self.measured_at, self.has_measured) = (now, true);

        let target = Target::new(load.latency, before);
        let scale = target.latency.div_duration_f64(before.latency);
        self.set_limit(
            (before.in_flight * scale).min(self.good_limit).max(least),
            now,
        );
        self.good_limit = self.limit;
    }

    fn set_limit(&mut self, limit: f64, now: Instant) {
        let overload = self.overload.filter(|last| now - last.at < CEILING_TIME);
        let max = self.bounds.max.max(self.bounds.initial) as f64;
        let ceilings = [overload.map(|it| it.ceiling), self.lasting(now), Some(max)];
        let limit = ceilings.into_iter().flatten().fold(limit, f64::min);
        self.limit = limit.max(self.floor);
        self.goal = self.limit;
    }

    fn lasting(&self, now: Instant) -> Option<f64> {
        let ceiling = self.lasting.filter(|it| now < it.time);
        ceiling.map(|it| it.limit)
    }
}
