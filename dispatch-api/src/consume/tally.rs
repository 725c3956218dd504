//! Counts a consumer's results, and decides whether an empty receive shows an empty queue.

use std::time::Duration;

use tokio::time::Instant;

use super::settings::ConsumerReport;
use super::settling::{Disposition, Done};
use crate::contract::source::delivery::Settlement;

/// [`until_empty`](super::ConsumerSettings::until_empty) waits for redeliveries that are due within
/// this time.
const MAX_AWAITED_DELAY: Duration = Duration::from_secs(60);

/// Brokers may round a delay up to whole seconds.
const ROUNDING: Duration = Duration::from_secs(1);

pub(super) struct Tally {
    pub(super) report: ConsumerReport,
    /// The time by which all awaited redeliveries are due.
    all_due_at: Instant,
}

impl Tally {
    pub(super) fn new() -> Self {
        Self {
            report: ConsumerReport::default(),
            all_due_at: Instant::now(),
        }
    }

    /// Whether every awaited redelivery was already due when a receive started at `began`. If not,
    /// an empty response does not show an empty queue: a message may still have been hidden.
    pub(super) fn were_redeliveries_due_at(&self, began: Instant) -> bool {
        began >= self.all_due_at
    }

    /// Corrects the report by the acknowledgements that the source has accepted, and failed to store.
    pub(super) fn acks_failed(&mut self, count: u64) {
        let count = count.min(self.report.acked);
        self.report.acked -= count;
        self.report.unsettled += count;
    }

    pub(super) fn record(&mut self, done: &Done, now: Instant) {
        let report = &mut self.report;
        let count = match (done.is_settled, done.disposition, done.settlement) {
            _ if done.is_dead_letter() => &mut report.dead_lettered,
            (false, _, _) => &mut report.unsettled,
            (true, Disposition::GivenBack, _) => &mut report.given_back,
            (true, Disposition::Abandoned, _) => &mut report.abandoned,
            (true, Disposition::Handled, Settlement::Ack) => &mut report.acked,
            (true, Disposition::Handled, Settlement::Drop) => &mut report.dropped,
            (true, Disposition::Handled, Settlement::Retry | Settlement::RetryAfter(_)) => {
                &mut report.retried
            }
        };
        *count += 1;

        let mut delay = redelivery_delay(done, now);
        if delay > MAX_AWAITED_DELAY + ROUNDING {
            report.postponed += 1;
            delay = Duration::ZERO;
        }
        self.all_due_at = self.all_due_at.max(now + delay);
    }
}

/// Returns how long it may take until the message is available again.
fn redelivery_delay(done: &Done, now: Instant) -> Duration {
    match (done.settlement, done.received.lease().until()) {
        _ if done.is_dead_letter() => Duration::ZERO,
        (_, Some(until)) if !done.is_settled => until.saturating_duration_since(now),
        // If no lease expires, the source itself redelivers the message, even after a failure.
        (Settlement::RetryAfter(delay), _) => delay.saturating_add(ROUNDING),
        (Settlement::Retry, None) if done.disposition == Disposition::Handled => ROUNDING,
        _ => Duration::ZERO,
    }
}
