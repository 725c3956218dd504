//! Collects the messages of several polls in one batch.

use std::num::NonZeroUsize;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::rounds::Round;
use super::state::Reservation;
use super::{Deliveries, Poller};
use crate::contract::error::{ErrorChain, ErrorClass};
use crate::contract::source::error::SourceError;
use crate::contract::source::received_batch::Batch;

/// The wait of a poll that adds to a batch. A poll without a wait can miss messages.
const COLLECTING_WAIT: Duration = Duration::from_secs(1);

/// A call that makes no progress for this long leaves its messages to other calls. It exceeds the
/// time in which a collecting poll fails on SQS.
const COLLECTED_RESERVATION: Duration = Duration::from_secs(15);

/// The minimum interval between empty polls, for a broker that responds without waiting.
const EMPTY_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Poller {
    /// Waits up to `wait` for a first message, and then collects more with one-second polls until
    /// it has `max`, `wait` has elapsed, or a poll is empty or fails. It awaits its last polls.
    /// With a [known request size](Self::with_max_receive), a backlog gets concurrent polls while
    /// they are quick.
    ///
    /// With [group locks](Self::with_group_locks), it returns the first poll's messages.
    ///
    /// It is cancel safe: the next call returns the collected messages at once. Other calls also
    /// get them if this one is not polled for 15 seconds.
    ///
    /// # Errors
    ///
    /// Returns `Permanent` with code `InvalidArgument` if `max` is 0, and the errors of
    /// [`receive`](Self::receive) if nothing has been collected. Later errors are logged.
    pub async fn receive_batch(&self, max: usize, wait: Duration) -> Result<Batch, SourceError> {
        let max = nonzero(max)?;

        // If this call collected more, a caller that always cancels might never get a message.
        let buffered = self.shared.state().buffer.take(max, &self.shared.changed);
        if !buffered.is_empty() {
            return Ok(Batch::new(buffered));
        }

        let began = Instant::now();
        let mut collected = self.first_messages(max, wait).await?;
        if collected.is_empty() || self.shared.state().buffer.locks_groups {
            return Ok(Batch::new(collected));
        }

        let mut round = Round::first(self.max_receive).next(&[collected.len()], began.elapsed());
        while let Some(room) = NonZeroUsize::new(max.get() - collected.len())
            && began.elapsed() < wait
        {
            let round_began = Instant::now();
            let earlier = Reservation::new(&self.shared, collected, COLLECTED_RESERVATION);
            let limits = round.limits(room).into_iter();
            let responses = join_all(limits.map(|max| self.reserve_more(max))).await;

            collected = earlier.claim();
            let mut counts = Vec::new();
            for more in responses.into_iter().map(Reservation::claim) {
                counts.push(more.len());
                collected.extend(more);
            }

            if counts.contains(&0) {
                break;
            }
            round = round.next(&counts, round_began.elapsed());
        }
        Ok(Batch::new(collected))
    }

    /// Waits up to `wait` for a poll with messages, and returns up to `max` of them without
    /// collecting more. It is cancel safe.
    ///
    /// # Errors
    ///
    /// See [`receive_batch`](Self::receive_batch).
    pub async fn receive_once(&self, max: usize, wait: Duration) -> Result<Batch, SourceError> {
        let deliveries = self.first_messages(nonzero(max)?, wait).await?;
        Ok(Batch::new(deliveries))
    }

    /// Reserves a response as it arrives, so that a cancellation during its round loses nothing.
    async fn reserve_more(&self, max: NonZeroUsize) -> Reservation<'_> {
        let polled = self.receive_within(max, Some(COLLECTING_WAIT)).await;
        if let Err(error) = &polled
            && !self.shared.state().is_closed
            && let Some(count) = self.collecting_failed.due()
        {
            let error = ErrorChain(error);
            tracing::warn!(count, %error, "a poll failed; returning the messages collected so far");
        }

        // If an error lasts, the next call reports it.
        let deliveries = polled.unwrap_or_default();
        Reservation::new(&self.shared, deliveries, COLLECTED_RESERVATION)
    }

    async fn first_messages(
        &self,
        max: NonZeroUsize,
        wait: Duration,
    ) -> Result<Deliveries, SourceError> {
        let (began, mut left) = (Instant::now(), wait);
        loop {
            let interval = sleep(EMPTY_POLL_INTERVAL.min(left));
            let deliveries = self.receive_within(max, Some(left)).await?;
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }

            interval.await;
            left = wait.saturating_sub(began.elapsed());
            if left.is_zero() {
                return Ok(deliveries);
            }
        }
    }
}

fn nonzero(max: usize) -> Result<NonZeroUsize, SourceError> {
    NonZeroUsize::new(max).ok_or_else(|| {
        let text = "max is 0: expected 1 or more";
        SourceError::new(ErrorClass::Permanent, "InvalidArgument", text)
    })
}
