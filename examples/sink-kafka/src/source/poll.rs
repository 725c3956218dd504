//! Polls the client on the subscription's thread, and moves its records to the buffer.

use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dispatch_api::consume::SourceError;
use rdkafka::error::KafkaResult;
use rdkafka::message::{BorrowedMessage, Message as _};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Shared;
use super::buffer::Demand;
use super::client::Member;
use super::record::StoredRecord;

/// The most records that are taken from the client without letting a commit run.
const MAX_BURST: usize = 1_000;

/// While buffered records are withheld, a receive checks them and the client at least this often.
const WITHHELD_INTERVAL: Duration = Duration::from_millis(100);

/// The shortest wait for withheld records. A consumer would pause after an empty result.
const MIN_WITHHELD_WAIT: Duration = Duration::from_secs(1);

/// The interval between idle polls, which keep the consumer in its group while no receive runs.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time for which an idle poll waits for a record or a group event.
const IDLE_POLL_TIMEOUT: Duration = Duration::from_millis(10);

/// The minimum time for which a receive waits for the polling lock. An idle poll holds that lock
/// briefly, and must not cause an empty result while records are available.
const MIN_LOCK_WAIT: Duration = Duration::from_millis(100);

/// A close waits for the group's first assignment until this long after the open.
const MAX_JOIN_WAIT: Duration = Duration::from_secs(2);

/// The deadlines of a receive that is waiting for its first record.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) until: Instant,
    /// The time at which the receive fails if the group has not assigned partitions.
    pub(super) joined_by: Instant,
    /// Whether `until` counts from a time at which the member had its partitions.
    pub(super) is_since_joined: bool,
}

pub(super) enum Fetched {
    /// Records are due for delivery. If the receive gets none of those records, it continues to
    /// wait with these deadlines.
    Due(Wait),
    Nothing,
}

impl Shared {
    /// Moves records from the client to the buffer until some are due. Cancel safe.
    pub(super) async fn fetch(
        self: Arc<Self>,
        max: usize,
        mut wait: Wait,
    ) -> Result<Fetched, SourceError> {
        // A concurrent receive waits for the lock only as long as it would wait for a record.
        let lock_deadline = wait.until.max(Instant::now() + MIN_LOCK_WAIT);
        let Ok(mut unreported) = timeout_at(lock_deadline, self.polling.lock()).await else {
            return Ok(Fetched::Nothing);
        };
        if let Some(error) = unreported.take() {
            return Err(self.member()?.failed(&error));
        }

        let began = Instant::now();
        loop {
            let member = self.member()?;
            if self.context.offsets().is_closed {
                return Err(SourceError::subscription_closed());
            }
            member.check_epochs()?;

            let polled = self.poll(&member, max.min(MAX_BURST), wait.until).await;
            let now = Instant::now();
            if self.context.offsets().count_due(now) > 0 {
                // The next receive reports the error.
                *unreported = polled.err();
                return Ok(Fetched::Due(wait));
            }
            polled.map_err(|error| member.failed(&error))?;

            if self.context.offsets().buffer.is_withholding() {
                wait.until = wait.until.max(began + MIN_WITHHELD_WAIT);
            }

            // Before the group has assigned partitions, an empty result would wrongly suggest an
            // empty topic. The wait therefore restarts when the member has joined.
            let has_joined = self.context.offsets().has_joined;
            if has_joined && !wait.is_since_joined {
                wait.is_since_joined = true;
                wait.until = now + self.settings.wait;
            } else if now >= wait.until {
                match has_joined {
                    true => return Ok(Fetched::Nothing),
                    false if now < wait.joined_by => wait.until = wait.joined_by,
                    false => return Err(not_joined(&self.settings.name)),
                }
            }
            yield_now().await;
        }
    }

    /// Takes the records that the client has now, for a receive of `max`. If none is due yet, first
    /// waits for a change, until `latest`.
    ///
    /// The client is always polled at least once, because that also handles the group's events.
    async fn poll(&self, member: &Arc<Member>, max: usize, latest: Instant) -> KafkaResult<()> {
        member.throttle()?;
        let now = Instant::now();
        let (due, demand, wake_at) = {
            let mut offsets = self.context.offsets();
            let (due, buffer) = (offsets.count_due(now), &offsets.buffer);
            let recheck = buffer.has_ready().then(|| now + WITHHELD_INTERVAL);
            let times = [recheck, buffer.next_delayed()].into_iter().flatten();
            (due, buffer.demand(max), times.fold(latest, Instant::min))
        };

        if due == 0 {
            tokio::select! {
                biased;
                message = member.recv(), if demand != Demand::Nothing => {
                    self.store(&message?);
                }
                () = self.context.wakeup.notified() => {}
                () = sleep_until(wake_at) => {}
            }
        }

        let wanted = match demand {
            Demand::Nothing => 0,
            Demand::Receive => max.saturating_sub(due),
            Demand::All => MAX_BURST,
        };
        for _ in 0..wanted.max(1) {
            let has_room = tokio::select! {
                biased;
                message = member.recv() => self.store(&message?),
                () = ready(()) => break,
            };
            if !has_room {
                break;
            }
        }
        Ok(())
    }

    /// Buffers a record, and returns whether its partition has room for more.
    fn store(&self, message: &BorrowedMessage<'_>) -> bool {
        let record = Arc::new(StoredRecord::new(message));
        let mut offsets = self.context.offsets();
        let (partition, offset) = (message.partition(), message.offset());
        if let Some(count) = offsets.expiry.lost_before(partition, offset) {
            tracing::error!(
                source = self.settings.name,
                partition,
                count,
                next_offset = offset,
                "the topic's retention has deleted records that the group had not read"
            );
        }

        let record_id = offsets.take(partition, offset);
        record_id.is_some_and(|record_id| offsets.buffer.push(record_id, record))
    }

    /// Lets a new member finish joining. If librdkafka is closed while it joins, it may not leave
    /// the group, whose other members then wait for its whole session timeout.
    pub(super) async fn finish_joining(self: Arc<Self>) {
        // The caller of `open` may have had a paused clock.
        let deadline = self.opened_at.min(Instant::now()) + MAX_JOIN_WAIT;
        while !self.context.offsets().has_joined && Instant::now() < deadline {
            self.idle_poll().await;
            sleep(IDLE_POLL_TIMEOUT).await;
        }
    }

    /// Polls the client while no receive runs, so that it takes part in rebalances. One record is
    /// enough for that, and more would only fill the buffer.
    async fn idle_poll(&self) {
        let (Ok(mut unreported), Ok(member)) = (self.polling.try_lock(), self.member()) else {
            return;
        };
        let polled = match timeout(IDLE_POLL_TIMEOUT, member.recv()).await {
            Ok(message) => message.map(|it| _ = self.store(&it)),
            Err(_) => Ok(()),
        };
        if let Err(error) = polled.and_then(|()| member.throttle()) {
            *unreported = Some(error);
        }
    }
}

fn not_joined(name: &str) -> SourceError {
    SourceError::transient(
        "NotJoined",
        format!("`{name}`: the consumer group is rebalancing and has not assigned partitions yet"),
    )
}

/// Runs idle polls until the subscription is closed or dropped.
pub(super) async fn run_idle_polls(subscription: Weak<Shared>) {
    loop {
        sleep(IDLE_POLL_INTERVAL).await;
        match subscription.upgrade() {
            Some(shared) if !shared.context.offsets().is_closed => {
                shared.repeat_commit();
                shared.idle_poll().await;
            }
            _ => return,
        }
    }
}
