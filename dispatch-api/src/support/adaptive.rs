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
//! From its initial value, the limit doubles up to 1,024 while it is reached and the latency is
//! within 25% of the baseline. The target latency is 1.75 times the baseline plus 5 ms. While the
//! latency holds the limit down, a measurement runs every 60 round trips, and at most every 10
//! seconds.
//!
//! If requests repeatedly time out or are throttled, and more than one in 20 does, the limit is
//! halved, and stays below its old value for 10 seconds unless it recovers. Other errors halve it
//! when they exceed one in 10, because some destinations shed load with them. They leave it at its
//! initial value or more if they also occur without load, if tenants share the sink, or if the sink
//! batches.

use std::time::Duration;

use tokio::time::Instant;

pub(crate) const INITIAL_LIMIT: usize = 8;
const MAX_LIMIT: f64 = 1_024.0;

/// The target latency is this multiple of the baseline, plus a margin for the host's own delays.
const TARGET_FACTOR: f64 = 1.75;
const TARGET_MARGIN: Duration = Duration::from_millis(5);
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

/// The time at which a request was sent, and the load at that time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) departed: Instant,
    /// The number of requests in flight, including this one.
    pub(crate) in_flight: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct AdaptiveLimit {
    limit: f64,
    initial: f64,
    floor: f64,
    /// The limit in the last period whose latency met the target.
    good_limit: f64,
    baseline: Option<Duration>,
    measured_at: Instant,
    measurement: Option<Measurement>,
    overload: Option<Overload>,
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
}

/// The last event that halved the limit.
#[derive(Clone, Copy, Debug)]
struct Overload {
    at: Instant,
    ceiling: f64,
    /// The overload is inferred only from errors, which may have another cause.
    is_presumed: bool,
}

/// The mean latency and the mean number of requests in flight during a period.
#[derive(Clone, Copy, Debug)]
struct Load {
    latency: Duration,
    in_flight: f64,
}

#[derive(Clone, Debug)]
struct Period {
    /// Successes before this time are ignored.
    begins: Instant,
    successes: u32,
    overloads: u32,
    errors: u32,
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
            total_latency: Duration::ZERO,
            min_latency: Duration::MAX,
            total_in_flight: 0,
            was_limit_reached: false,
        }
    }
}

impl AdaptiveLimit {
    pub(crate) fn new(initial: usize, now: Instant) -> Self {
        let initial = MAX_LIMIT.min(initial as f64);
        Self {
            limit: initial,
            initial,
            floor: 1.0,
            good_limit: initial,
            baseline: None,
            measured_at: now,
            measurement: None,
            overload: None,
            failed_alone_at: None,
            period: Period::new(now),
        }
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit.round() as usize
    }

    /// Keeps the limit at or above `floor`.
    pub(crate) fn set_floor(&mut self, floor: usize) {
        self.floor = floor as f64;
        self.limit = self.limit.max(self.floor);
    }

    /// Records that a request had to wait because of the limit.
    pub(crate) fn reached(&mut self) {
        self.period.was_limit_reached = true;
    }

    pub(crate) fn succeeded(&mut self, sample: Sample, now: Instant) {
        let period = &mut self.period;
        if now < period.begins {
            return;
        }

        let latency = now - sample.departed;
        period.successes += 1;
        period.total_latency += latency;
        period.min_latency = period.min_latency.min(latency);
        period.total_in_flight += sample.in_flight;
        let load = Load {
            latency: period.total_latency / period.successes,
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

    /// Raises a limit that timeouts have lowered to `requests`, or to [`INITIAL_LIMIT`] if that is
    /// less. Light traffic would otherwise never raise it.
    pub(crate) fn recover(&mut self, requests: f64) {
        let requests = requests.min(INITIAL_LIMIT as f64);
        if let Some(overload) = self.overload.as_mut().filter(|it| it.ceiling < requests) {
            overload.ceiling = requests;
            self.limit = self.limit.max(requests);
        }
    }

    /// Records a timeout or a throttle. The event does not lower the limit below `floor`.
    pub(crate) fn overloaded(&mut self, sample: Sample, floor: usize, now: Instant) {
        if self.overload.is_some_and(|last| sample.departed <= last.at) {
            return;
        }
        self.period.overloads += 1;
        let overloads = self.period.overloads;
        if overloads >= MIN_OVERLOADS && f64::from(overloads) * OVERLOAD_ODDS >= self.requests() {
            self.halve(sample, floor, false, now);
        }
    }

    /// Records a transient error other than a timeout or a throttle. A destination may be using
    /// such errors to shed load.
    pub(crate) fn failed(&mut self, sample: Sample, floor: usize, now: Instant) {
        if sample.in_flight == 1 {
            self.failed_alone_at = Some(now);
            self.overload.take_if(|last| last.is_presumed);
        }

        // A request that departed before the last overload says nothing about the reduced limit.
        if self.overload.is_some_and(|last| sample.departed <= last.at) {
            return;
        }

        self.period.errors += 1;
        let errors = self.period.errors;
        let is_frequent = errors >= MIN_ERRORS && f64::from(errors) * ERROR_ODDS >= self.requests();
        // A request that failed while it was the only one in flight did not fail from this load.
        let is_unrelated = self
            .failed_alone_at
            .is_some_and(|at| now - at < UNRELATED_TIME);
        let floor = if is_unrelated {
            self.initial as usize
        } else {
            floor
        };

        if is_frequent && sample.in_flight > floor {
            self.halve(sample, floor, true, now);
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

        let is_congested = load.latency > target(baseline);
        if !is_congested {
            self.good_limit = self.limit;
        }

        let mut limit = self.limit_for(load, baseline);
        let interval = MEASURE_INTERVAL.max(baseline * MEASURE_ROUND_TRIPS);
        // Measure only if queueing may be holding the limit down. Otherwise the lower limit of a
        // measurement would only delay requests.
        let is_held = is_congested || (period.was_limit_reached && limit < self.limit * 2.0);
        if is_light {
            // Under light load a measurement would take too long. Keep some room for bursts.
            limit = limit.max(self.limit.min(self.initial));
        } else if (is_held && now - self.measured_at >= interval) || limit < self.good_limit * 0.45
        {
            let measurement = Measurement {
                before: load,
                previous: load.latency,
            };
            return self.measure(measurement, load, now);
        }

        if is_congested || period.was_limit_reached {
            self.set_limit(limit, now);
        }
    }

    fn limit_for(&self, load: Load, baseline: Duration) -> f64 {
        if load.latency <= baseline.mul_f64(TOLERANCE) + TARGET_MARGIN / 2 {
            return self.limit * 2.0;
        }
        let scale = target(baseline).div_duration_f64(load.latency);
        match scale < 1.0 {
            true => (load.in_flight * scale).clamp(self.limit / 2.0, self.limit),
            false => (load.in_flight * scale).clamp(self.limit, self.limit * 2.0),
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
        if has_changed && is_less(load.latency, measurement.previous) && self.limit() > 1 {
            // The latency fell with the limit, and may fall further.
            let measurement = Measurement {
                previous: load.latency,
                ..measurement
            };
            return self.measure(measurement, load, now);
        }

        let Measurement { before, .. } = measurement;
        self.baseline = Some(load.latency);
        self.measured_at = now;

        let scale = target(load.latency).div_duration_f64(before.latency);
        self.set_limit((before.in_flight * scale).min(self.good_limit), now);
        self.good_limit = self.limit;
    }

    fn set_limit(&mut self, limit: f64, now: Instant) {
        let overload = self.overload.filter(|last| now - last.at < CEILING_TIME);
        let ceiling = overload.map_or(MAX_LIMIT, |overload| overload.ceiling);
        self.limit = limit.min(ceiling).max(self.floor);
    }
}

fn target(baseline: Duration) -> Duration {
    baseline.mul_f64(TARGET_FACTOR) + TARGET_MARGIN
}
