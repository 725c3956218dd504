//! The limit on a queue's requests in flight, and how their results change it.

use std::time::Duration;

use tokio::time::Instant;

use super::{Queue, Reserved};
use crate::batch::feedback::Feedback;
use crate::contract::departure::BatchLimit;
use crate::support::adaptive::{AdaptiveLimit, Bounds, INITIAL_LIMIT, MAX_LIMIT, Sample, Signal};

/// The concurrency limit is reported as reached for this long after a full batch had to wait.
const LIMIT_MEMORY: Duration = Duration::from_secs(1);
/// Fewer bytes than this in flight fill no uplink. They do not wait for a limit that timeouts have
/// lowered, or small requests to a silent destination would time out one after another.
const LIGHT_BYTES: usize = 32 << 10;

impl<T> Queue<T> {
    /// Starts the adaptive limit again if its settings have changed or a sender has arrived, and lowers
    /// it if it has not been needed.
    pub(super) fn configure_limit(&mut self, now: Instant) {
        let settings = &self.settings;
        let initial = match self.has_served_sender {
            true => settings.for_senders().initial_inflight,
            false => settings.max_inflight,
        };
        let bounds = settings.adaptive_inflight.then(|| Bounds {
            initial: initial.get().clamp(INITIAL_LIMIT, MAX_LIMIT),
            max: MAX_LIMIT,
            timeout: settings.timeout,
        });

        if bounds != self.adaptive.as_ref().map(AdaptiveLimit::bounds) {
            self.adaptive = bounds.map(|bounds| AdaptiveLimit::new(bounds, now));
        }
        if let Some(adaptive) = &mut self.adaptive {
            adaptive.expire(now);
        }
    }

    pub(super) fn limit(&self) -> usize {
        match &self.adaptive {
            Some(adaptive) => adaptive.limit_within(self.files.as_ref()),
            None => self.settings.max_inflight.get(),
        }
    }

    /// Whether another request may start.
    pub(super) fn has_slot(&self) -> bool {
        let is_light = self.adaptive.is_some() && self.request_bytes < LIGHT_BYTES;
        self.requests < self.limit() || (is_light && self.requests < INITIAL_LIMIT)
    }

    pub(super) fn batch_limit(&self, now: Instant) -> BatchLimit {
        BatchLimit {
            limit: self.limit(),
            is_adaptive: self.adaptive.is_some(),
            is_reached: self
                .limit_reached_at
                .is_some_and(|at| now - at < LIMIT_MEMORY),
        }
    }

    pub(super) fn free_slot(
        &mut self,
        reserved: &Reserved,
        feedback: Option<Feedback>,
        now: Instant,
    ) {
        let is_limit_reached = self.requests >= self.limit() && self.is_full();
        if is_limit_reached {
            self.limit_reached_at = Some(now);
        }

        if let (Some(adaptive), Some(feedback)) = (&mut self.adaptive, feedback) {
            if is_limit_reached && self.requests >= adaptive.limit() {
                adaptive.reached(self.requests, now);
            }

            let sample = Sample {
                departed: feedback.departed,
                in_flight: reserved.in_flight,
                bytes: reserved.bytes,
            };
            let floor = match feedback.signal {
                // A slow uplink may carry only one request within the timeout.
                Signal::Succeeded | Signal::TimedOut => 1,
                // The limit must not fall so low that one slow request blocks the others.
                Signal::Throttled | Signal::Paused => INITIAL_LIMIT,
                Signal::Failed | Signal::Refused => adaptive.bounds().initial,
            };
            adaptive.record(sample, feedback.signal, floor, now);
        }

        self.requests -= 1;
        self.request_bytes -= reserved.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchSettings;
    use crate::batch::queue::{Arrival, Next};

    /// Sends one entry at `departed`, and reports the result of its request after `millis`.
    fn request(
        queue: &mut Queue<()>,
        bytes: usize,
        departed: Instant,
        millis: u64,
        signal: Signal,
    ) {
        let arrival = Arrival {
            tenant: "".into(),
            ordering_key: None,
            bytes,
            is_direct: false,
            is_awaited: false,
            entry: (),
        };
        queue.admit(arrival, departed).unwrap();
        queue.flush();
        if let Next::Send(batch) = queue.next(departed, Some) {
            queue.answered(
                batch.reserved,
                Some(Feedback { signal, departed }),
                departed + Duration::from_millis(millis),
            );
        }
    }

    #[test]
    fn a_success_restores_the_limit_after_an_outage_but_not_on_a_slow_uplink() {
        for (bytes, second, millis, limit) in [
            (100_000, 11, 20, 8),
            (100_000, 11, 800, 3),
            (100, 11, 20, 1),
            (100, 20, 2_000, 8),
        ] {
            let mut queue = Queue::new(BatchSettings {
                adaptive_inflight: true,
                ..BatchSettings::default()
            });
            let start = Instant::now();
            for departed in [start, start + Duration::from_secs(5)] {
                request(&mut queue, 100_000, departed, 5_000, Signal::TimedOut);
            }
            assert_eq!(queue.limit(), 1);

            let departed = start + Duration::from_secs(second);
            request(&mut queue, bytes, departed, millis, Signal::Succeeded);
            assert_eq!(queue.limit(), limit, "{bytes} bytes in {millis} ms");
        }
    }
}
