//! `LogObserver`: logs a consumer's events.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::handler::Observer;
use super::health::ConsumerHealth;
use crate::contract::error::ErrorChain;
use crate::contract::source::delivery::{Received, Settlement};
use crate::contract::source::error::{SettleError, SourceError};
use crate::support::rate_limited_log::RateLimitedLog;

/// A logged hook id is truncated to this length, because any producer can choose the id.
const MAX_ID_CHARS: usize = 128;

/// The default observer of a [`Consumer`](super::Consumer), which logs warnings through `tracing`.
///
/// | Event | Logged |
/// |---|---|
/// | A `Drop` settlement that deletes the message | Always, with the hook's id |
/// | A dead letter, a handler's panic or timeout, an unconfirmed settlement | Each at most once a minute, with a count |
/// | A [health](ConsumerHealth) problem | Each at most once a minute, and then the recovery |
/// | Failed receives | The first, second, fourth (and so on) in a row, and then the recovery |
///
/// No other record remains of a message that a `Drop` deletes. The consumer therefore logs such a
/// drop itself, even if another observer replaces this one.
///
/// Payloads are never logged.
#[derive(Debug, Default)]
pub struct LogObserver {
    panicked: RateLimitedLog,
    timed_out: RateLimitedLog,
    unsettled: RateLimitedLog,
    dead_lettered: RateLimitedLog,
    breaker_open: RateLimitedLog,
    settlements_failing: RateLimitedLog,
    nothing_acknowledged: RateLimitedLog,
    messages_expired: RateLimitedLog,
    partition_unreachable: RateLimitedLog,
    partition_blocked: RateLimitedLog,
    ack_limit_reached: RateLimitedLog,
    leases_lost: RateLimitedLog,
    /// Whether a health problem has been logged and the recovery from it has not been logged yet.
    awaits_recovery: AtomicBool,
}

impl LogObserver {
    /// Creates an observer.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl Observer for LogObserver {
    fn settled(
        &self,
        received: &Received,
        settlement: Settlement,
        result: Result<(), &SettleError>,
    ) {
        if let Err(error) = result
            && let Some(count) = self.unsettled.due()
        {
            tracing::warn!(
                message_id = received.id(),
                settlement = settlement.as_str(),
                count,
                error = %ErrorChain(error),
                "a settlement was not confirmed; the message may be redelivered"
            );
        }

        if received.is_dead_lettered_by(settlement)
            && result.is_ok()
            && let Some(count) = self.dead_lettered.due()
        {
            tracing::warn!(
                hook_id = hook_id(received),
                message_id = received.id(),
                deliveries = received.redelivery_count(),
                count,
                "a message was dead-lettered after its last attempt"
            );
        }

        if !received.is_drop_logged() {
            log_drop(received, settlement, result);
        }
    }

    fn handler_panicked(&self, received: &Received) {
        if let Some(count) = self.panicked.due() {
            tracing::warn!(message_id = received.id(), count, "a handler panicked");
        }
    }

    fn handler_timed_out(&self, received: &Received) {
        if let Some(count) = self.timed_out.due() {
            tracing::warn!(
                message_id = received.id(),
                count,
                "a handler exceeded handler_timeout and was cancelled; raise that setting for longer jobs"
            );
        }
    }

    fn receive_failed(&self, error: &SourceError, in_a_row: u64, pause: Duration) {
        if in_a_row.is_power_of_two() {
            tracing::warn!(
                in_a_row,
                pause_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
                error = %ErrorChain(error),
                "cannot receive; retrying"
            );
        }
    }

    fn receive_recovered(&self, failures: u64) {
        tracing::warn!(failures, "receiving again");
    }

    fn health_changed(&self, health: ConsumerHealth) {
        let (log, problem) = match health {
            ConsumerHealth::Ok => {
                if self.awaits_recovery.swap(false, Ordering::Relaxed) {
                    tracing::warn!("the consumer has recovered");
                }
                return;
            }
            // `receive_failed` logs the cause.
            ConsumerHealth::NotConsuming => return,
            ConsumerHealth::BreakerOpen => (
                &self.breaker_open,
                "the handler keeps failing, so the circuit breaker is open; failed messages are held",
            ),
            ConsumerHealth::SettlementsFailing => (
                &self.settlements_failing,
                "settlements keep failing; handled messages may be redelivered",
            ),
            ConsumerHealth::NothingAcknowledged => (
                &self.nothing_acknowledged,
                "the handler acknowledges nothing; messages are using up their attempts",
            ),
            ConsumerHealth::MessagesExpired => (
                &self.messages_expired,
                "the broker's retention has deleted messages that were never handled",
            ),
            ConsumerHealth::PartitionUnreachable => (
                &self.partition_unreachable,
                "a partition cannot be read, because its leader does not respond",
            ),
            ConsumerHealth::AckLimitReached => (
                &self.ack_limit_reached,
                "retries fill the broker's limit on unacknowledged messages, so it withholds new \
                 ones; on NATS, raise the consumer's max_ack_pending",
            ),
            ConsumerHealth::LeasesLost => (
                &self.leases_lost,
                "handlers keep losing their leases, so their messages are handled again",
            ),
            ConsumerHealth::PartitionBlocked => (
                &self.partition_blocked,
                "a message keeps failing, and holds back its key and its partition",
            ),
        };

        if let Some(count) = log.due() {
            self.awaits_recovery.store(true, Ordering::Relaxed);
            tracing::warn!(count, "{problem}");
        }
    }
}

/// Logs a warning if the settlement is a `Drop` that deleted the message or may have deleted it.
/// Returns `true` if the warning was logged.
pub(super) fn log_drop(
    received: &Received,
    settlement: Settlement,
    result: Result<(), &SettleError>,
) -> bool {
    let is_deleted = settlement == Settlement::Drop
        && !received.is_last_attempt()
        && matches!(result, Ok(()) | Err(SettleError::Unknown(_)));
    if is_deleted {
        tracing::warn!(
            hook_id = hook_id(received),
            message_id = received.id(),
            confirmed = result.is_ok(),
            "a message was dropped and deleted from the queue"
        );
    }
    is_deleted
}

/// Returns the id under which a host can resend the hook. The message format has this id in its
/// body, and the raw format has it in the attribute `ankusa_id`.
fn hook_id(received: &Received) -> Option<String> {
    let message = received.message();
    let id = match &message {
        Ok(message) => &message.id,
        Err(_) => received.attribute("ankusa_id")?,
    };
    Some(id.chars().take(MAX_ID_CHARS).collect())
}
