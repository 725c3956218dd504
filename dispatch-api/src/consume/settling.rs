//! Settles one delivery, and reports the result.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::FutureExt as _;
use tokio::time::{Instant, sleep};

use super::handler::Observer;
use super::log::log_drop;
use crate::contract::panics::catch_recorder_panic;
use crate::contract::source::delivery::{Delivery, Received, Settlement};
use crate::contract::source::error::{SettleError, SourceError};

/// The time that a settlement may take after the shutdown deadline, or after the consumer is
/// dropped.
const LAST_SETTLEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason for a settlement: the handler's result, or a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disposition {
    Handled,
    /// Released without starting a handler.
    GivenBack,
    /// Released because a shutdown cancelled its handler.
    Abandoned,
}

/// The relation of a delivery to its ordered group.
#[derive(Clone, Debug)]
pub(super) enum Group {
    /// The delivery keeps the group busy, and counts as in progress, until it is settled.
    Handling(Bytes),
    /// The delivery keeps the group busy only while its handler runs. The group's releases wait for
    /// its settlement.
    Batched(Bytes),
    /// The delivery keeps the group busy, but no longer counts as in progress.
    Held(Bytes),
    /// The delivery is being released, and the group waits for the release to finish.
    Returning(Bytes),
}

/// A settlement that has been decided.
pub(super) struct Settling {
    pub(super) delivery: Box<dyn Delivery>,
    pub(super) received: Received,
    pub(super) group: Option<Group>,
    pub(super) disposition: Disposition,
    pub(super) settlement: Settlement,
}

/// The end of a delivery.
pub(super) struct Done {
    pub(super) group: Option<Group>,
    pub(super) received: Received,
    pub(super) disposition: Disposition,
    pub(super) settlement: Settlement,
    pub(super) is_settled: bool,
    pub(super) started_at: Instant,
}

impl Done {
    pub(super) fn is_dead_letter(&self) -> bool {
        self.is_settled && self.received.is_dead_lettered_by(self.settlement)
    }
}

/// A retry or, in a batch, a dead letter, whose settlement may have to wait.
pub(super) struct Retry {
    pub(super) settling: Settling,
    /// Whether the circuit breaker counts the result as a failure.
    pub(super) is_failure: bool,
    pub(super) delayed_from: Instant,
}

impl Retry {
    pub(super) fn received(&self) -> &Received {
        &self.settling.received
    }

    /// Shortens the retry's delay by the part that has elapsed.
    pub(super) fn deduct_wait(&mut self, now: Instant) {
        if let Settlement::RetryAfter(delay) = &mut self.settling.settlement {
            *delay = delay.saturating_sub(now.saturating_duration_since(self.delayed_from));
        }
        self.delayed_from = now;
    }
}

impl Settling {
    /// Settles the delivery. It returns even if the source panics, and at the latest
    /// [`LAST_SETTLEMENT_TIMEOUT`] after `abandoned` has completed.
    pub(super) async fn run(self, observer: &dyn Observer, abandoned: impl Future) -> Done {
        let Self {
            delivery,
            mut received,
            group,
            disposition,
            settlement,
        } = self;
        let started_at = Instant::now();
        // A deferred ack would delay the next handler of a group that waits for it.
        let may_defer = !matches!(group, Some(Group::Handling(_)));

        let settling = async {
            let interrupted = async {
                abandoned.await;
                // The timer is needed only at a shutdown. Boxing it keeps this future small.
                Box::pin(sleep(LAST_SETTLEMENT_TIMEOUT)).await;
            };
            let settling = match (disposition, settlement) {
                (Disposition::Handled, Settlement::Ack) if may_defer => delivery.ack_deferred(),
                (Disposition::Handled, _) => delivery.settle(settlement),
                (Disposition::GivenBack | Disposition::Abandoned, _) => delivery.give_back(),
            };
            tokio::select! {
                biased;
                result = settling => result,
                () = interrupted => {
                    unknown("Interrupted", "the consumer stopped before the settlement was confirmed")
                }
            }
        };
        let result = AssertUnwindSafe(settling).catch_unwind().await;
        let result = result.unwrap_or_else(|_| {
            unknown(
                "SourcePanicked",
                "the source panicked during this settlement",
            )
        });
        let result = result.as_ref().copied();

        catch_recorder_panic(|| {
            if log_drop(&received, settlement, result) {
                received.mark_drop_as_logged();
            }
        });
        catch_recorder_panic(|| observer.settled(&received, settlement, result));

        Done {
            group,
            received,
            disposition,
            settlement,
            is_settled: result.is_ok(),
            started_at,
        }
    }
}

fn unknown(code: &'static str, text: &'static str) -> Result<(), SettleError> {
    Err(SettleError::Unknown(SourceError::transient(code, text)))
}
