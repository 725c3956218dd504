//! Keeps a caller that stops at an empty topic from stopping while a backlog remains.
//!
//! An empty receive proves nothing: a quota can delay a fetch, and skipping another group's copies
//! can take longer than any wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::ErrorClass;
use dispatch_api::consume::{Delivery, SourceError};
use tokio::time::Instant;

use super::Shared;
use super::delivery::REDELIVERY_DELAY;
use super::receive::FULL;

const WITHHELD: &str = "MessagesWithheld";

/// How often a waiting receive checks whether the backlog is finished.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often it checks that the leaders respond.
const LEADER_INTERVAL: Duration = Duration::from_secs(2);
/// How long it waits for a backlog that does not move. A quota delays a fetch for about ten seconds.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// The next offset of each partition that has a backlog, if it is known.
type Unfinished = BTreeMap<i32, Option<i64>>;

/// The backlog that one receive waits for.
struct Remaining {
    /// Where each partition ended when the receive first asked.
    ends: BTreeMap<i32, i64>,
    next_leader_check: Instant,
    unfinished: Unfinished,
    moved_at: Instant,
}

impl Remaining {
    fn new(now: Instant) -> Self {
        Self {
            ends: BTreeMap::new(),
            next_leader_check: now,
            unfinished: Unfinished::new(),
            moved_at: now,
        }
    }

    /// Records what remains, and fails if that has not changed for too long.
    fn advance(&mut self, unfinished: Unfinished, now: Instant) -> Result<(), SourceError> {
        if unfinished != self.unfinished {
            (self.unfinished, self.moved_at) = (unfinished, now);
        }
        if now < self.moved_at + PROGRESS_TIMEOUT {
            return Ok(());
        }

        let text = "an assigned partition has records that do not arrive: check the brokers and \
                    the client's quota";
        Err(SourceError::transient(WITHHELD, text))
    }
}

impl Shared {
    /// Continues an empty receive until it has records, every assigned partition has been read to
    /// its end, or the caller shuts down. Cancel safe.
    pub(super) async fn receive_backlog(
        self: &Arc<Self>,
        max: usize,
    ) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let mut is_stopping = self.is_stopping.subscribe();
        tokio::select! {
            biased;
            _ = is_stopping.wait_for(|it| *it) => Ok(Vec::new()),
            received = self.wait_for_backlog(max) => received,
        }
    }

    async fn wait_for_backlog(
        self: &Arc<Self>,
        max: usize,
    ) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let mut remaining = Remaining::new(Instant::now());
        loop {
            self.check_withheld()?;
            // The run cannot end yet, and the backlog may have to wait for these deliveries.
            if self.context.offsets().buffer.has_deliveries() {
                return Ok(Vec::new());
            }

            self.check_leaders(&mut remaining).await?;
            // The caller waits for the delays that it has asked for, but the source can add one.
            let next_delayed = self.context.offsets().buffer.next_delayed();
            let is_retry_near =
                next_delayed.is_some_and(|it| it <= Instant::now() + REDELIVERY_DELAY);
            let unfinished = self.unfinished(&remaining)?;
            if unfinished.is_empty() && !is_retry_near && self.context.offsets().has_joined {
                return Ok(Vec::new());
            }
            remaining.advance(unfinished, Instant::now())?;

            let deliveries = self.receive(max, CHECK_INTERVAL).await?;
            if !deliveries.is_empty() {
                return Ok(deliveries);
            }
        }
    }

    /// Fails if records remain that waiting will not bring.
    fn check_withheld(&self) -> Result<(), SourceError> {
        let is_paused = self.context.offsets().buffer.has_full_partition();
        if let Some(reason) = self.stall().or(is_paused.then_some(FULL)) {
            return Err(SourceError::transient(WITHHELD, reason));
        }

        // The next run would count from the first attempt again, and never reach the dead letter.
        if self.dead_letter.is_some() && self.context.offsets().buffer.has_postponed() {
            return Err(SourceError::new(
                ErrorClass::RetryAfter(Duration::ZERO),
                WITHHELD,
                "a record waits in memory for its retry, and ending the run would forget its \
                 attempts: wait, or keep retry delays within a minute",
            ));
        }
        Ok(())
    }

    /// Checks that the leader of every assigned partition responds, if that check is due. A steady
    /// consumer omits it, because its backoff would delay the other partitions.
    async fn check_leaders(&self, remaining: &mut Remaining) -> Result<(), SourceError> {
        if Instant::now() < remaining.next_leader_check {
            return Ok(());
        }

        let assigned = self.context.offsets().buffer.assigned().clone();
        let ends = self.leaders.ends(&self.settings.client, &assigned).await;
        let ends = ends.map_err(|error| {
            let text = "the leader of an assigned partition does not respond: check the brokers \
                        and their advertised addresses";
            SourceError::transient(WITHHELD, text).with_source(error)
        })?;

        for (partition, end) in ends {
            remaining.ends.entry(partition).or_insert(end);
        }
        remaining.next_leader_check = Instant::now() + LEADER_INTERVAL;
        Ok(())
    }

    /// Returns the assigned partitions that have not been read to their ends.
    ///
    /// Positions alone cannot show that: a partition that retention has emptied has none. Nor can
    /// end events, which never come while another group keeps appending its copies.
    fn unfinished(&self, remaining: &Remaining) -> Result<Unfinished, SourceError> {
        let member = self.member()?;
        let positions = member.positions().map_err(|error| member.failed(&error))?;
        let (offsets, topic_ids) = (self.context.offsets(), self.context.topic_ids());

        let mut unfinished = Unfinished::new();
        for &partition in offsets.buffer.assigned() {
            let buffered = offsets.buffer.first_ready(partition);
            let next = buffered.or(positions.get(&partition).copied());
            let end = remaining.ends.get(&partition);
            let is_at_end = buffered.is_none() && offsets.at_end.contains(&partition);
            let is_past_end = next.zip(end).is_some_and(|(next, end)| next >= *end);

            let may_be_rewound =
                topic_ids.unread().contains(&partition) || topic_ids.is_stale(partition);
            if may_be_rewound || !(is_at_end || is_past_end) {
                unfinished.insert(partition, next);
            }
        }
        Ok(unfinished)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_awaited_only_while_it_moves() {
        let start = Instant::now();
        let mut remaining = Remaining::new(start);

        for (seconds, next, is_awaited) in [
            (0, None, true),
            (59, Some(7), true),
            (118, Some(7), true),
            (119, Some(7), false),
        ] {
            let now = start + Duration::from_secs(seconds);
            let result = remaining.advance(Unfinished::from([(0, next)]), now);
            assert_eq!(result.is_ok(), is_awaited, "after {seconds} s");
        }
    }
}
