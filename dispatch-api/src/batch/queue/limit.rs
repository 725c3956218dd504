//! The limit on a queue's requests in flight, and how their results change it.

use std::time::Duration;

use tokio::time::Instant;

use super::{Queue, Reserved};
use crate::batch::feedback::{Feedback, LastTimeout};
use crate::contract::departure::BatchLimit;
use crate::support::adaptive::{INITIAL_LIMIT, Sample};

/// The concurrency limit is reported as reached for this long after a full batch had to wait.
const LIMIT_MEMORY: Duration = Duration::from_secs(1);

impl<T> Queue<T> {
    pub(super) fn initial_limit(&self) -> usize {
        self.settings.max_inflight.get().max(INITIAL_LIMIT)
    }

    pub(super) fn limit(&self) -> usize {
        match &self.adaptive {
            Some(adaptive) => adaptive.limit(),
            None => self.settings.max_inflight.get(),
        }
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

    pub(super) fn free_slot(&mut self, reserved: &Reserved, feedback: Feedback, now: Instant) {
        let is_limit_reached = self.requests >= self.limit() && self.is_full();
        if is_limit_reached {
            self.limit_reached_at = Some(now);
        }

        let (initial, has_backlog, bytes) = (self.initial_limit(), self.is_full(), reserved.bytes);
        if let Some(adaptive) = &mut self.adaptive {
            if is_limit_reached {
                adaptive.reached();
            }

            let sample = |departed| Sample {
                departed,
                in_flight: reserved.in_flight,
            };
            match feedback {
                Feedback::Succeeded { departed } => {
                    if let Some(timeout) = self.last_timeout {
                        adaptive.recover(match timeout.is_past(now) && !has_backlog {
                            true => f64::INFINITY,
                            false => timeout.requests_in_time(bytes, now - departed),
                        });
                    }
                    adaptive.succeeded(sample(departed), now);
                }
                // A slow uplink may carry only one request within the timeout.
                Feedback::TimedOut { departed } => {
                    let at = now;
                    self.last_timeout = Some(LastTimeout {
                        departed,
                        at,
                        bytes,
                    });
                    adaptive.overloaded(sample(departed), 1, now);
                }
                // Light traffic never raises the limit, so the limit must not fall so low that one
                // slow request blocks the others.
                Feedback::Throttled { departed } => {
                    adaptive.overloaded(sample(departed), INITIAL_LIMIT, now);
                }
                Feedback::Failed { departed } => adaptive.failed(sample(departed), initial, now),
                Feedback::Nothing => {}
            }
        }

        self.requests -= 1;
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
        feedback: Feedback,
    ) {
        let arrival = Arrival {
            tenant: "".into(),
            ordering_key: None,
            bytes,
            is_direct: false,
            entry: (),
        };
        queue.admit(arrival, departed).unwrap();
        queue.flush();
        if let Next::Send(batch) = queue.next(departed, Some) {
            queue.answered(
                batch.reserved,
                feedback,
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
                request(
                    &mut queue,
                    100_000,
                    departed,
                    5_000,
                    Feedback::TimedOut { departed },
                );
            }
            assert_eq!(queue.limit(), 1);

            let departed = start + Duration::from_secs(second);
            request(
                &mut queue,
                bytes,
                departed,
                millis,
                Feedback::Succeeded { departed },
            );
            assert_eq!(queue.limit(), limit, "{bytes} bytes in {millis} ms");
        }
    }
}
