//! The open subscription: receives records.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::ErrorClass;
use dispatch_api::consume::{Delivery, SourceError, Subscription};
use rdkafka::error::KafkaResult;
use rdkafka::message::{BorrowedMessage, Message as _};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Shared;
use super::client::Member;
use super::delivery::KafkaDelivery;
use super::offsets::Place;
use super::record::StoredRecord;

/// Fetching is paused when this many records are buffered, including delayed and spent ones.
const MAX_WAITING: usize = 1_000;

/// An idle poll pauses fetching when this many records are ready for the next receive. Fetching
/// resumes only when the buffer has room for this many.
const MAX_PREFETCHED: usize = 64;

/// The interval between idle polls, which keep the consumer in its group while no receive runs.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time for which an idle poll waits for a record or a group event.
const IDLE_POLL_TIMEOUT: Duration = Duration::from_millis(10);

/// The minimum time for which a receive waits for the polling lock. An idle poll holds that lock
/// briefly, and must not cause an empty result while records are available.
const MIN_LOCK_WAIT: Duration = Duration::from_millis(100);

/// The longest time before a delayed record is checked again. The system clock can be adjusted, and
/// a Tokio `Instant` can overflow.
const MAX_DELAY: Duration = Duration::from_secs(86_400);

const STALLED: &str =
    "receiving has stopped, because too many records wait for a retry or a dead letter";

/// The deadlines of a receive that is waiting for its first record.
#[derive(Clone, Copy)]
struct Wait {
    until: Instant,
    /// The time at which the receive fails if the group has not assigned partitions.
    joined_by: Instant,
    /// Whether `until` counts from a time at which the member had its partitions.
    is_since_joined: bool,
}

enum Fetched {
    /// Records are due for delivery. If the receive gets none of those records, it continues to
    /// wait with these deadlines.
    Due(Wait),
    Nothing,
}

/// An open subscription: one member of a consumer group.
#[derive(Debug)]
pub(super) struct KafkaSubscription(pub(super) Arc<Shared>);

#[async_trait]
impl Subscription for KafkaSubscription {
    async fn receive(&self, max: NonZeroUsize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let mut received = self.0.receive(max.get()).await;
        if received.is_err() {
            self.0
                .context
                .may_be_disconnected
                .store(true, Ordering::Relaxed);
        }
        if received.as_ref().is_ok_and(Vec::is_empty) {
            received = self.0.check_empty().await.and(received);
        }
        if self.0.is_stalled() && self.0.full_buffer_log.due().is_some() {
            tracing::warn!(source = self.0.settings.name, "{STALLED}");
        }

        match &received {
            Ok(deliveries) => self.0.context.meter.received(deliveries.len(), ""),
            Err(error) => self.0.context.meter.receive_failed(error.code()),
        }
        received
    }

    fn is_ordered(&self) -> bool {
        true
    }

    fn locks_groups(&self) -> bool {
        false
    }

    fn overlaps_acks(&self) -> bool {
        true
    }

    fn retries_as_copies(&self) -> bool {
        true
    }

    fn has_pending_dead_letters(&self) -> bool {
        self.0.has_pending_dead_letters()
    }

    fn is_stalled(&self) -> bool {
        self.0.is_stalled()
    }

    fn limit_wait(&self, limit: Duration) {
        self.0.is_batch_run.store(true, Ordering::Relaxed);
        let mut wait = self.0.wait.lock().unwrap_or_else(PoisonError::into_inner);
        *wait = limit.min(*wait);
    }

    fn name(&self) -> &str {
        &self.0.settings.name
    }

    async fn close(&self) {
        let shared = &self.0;
        if std::mem::replace(&mut shared.context.offsets().is_closed, true) {
            return;
        }
        shared.context.wakeup.notify_one();
        if let Some(committed) = shared.repeat_commit() {
            let _ = committed.await;
        }

        let time_limit = shared.settings.client.timeout;
        let committed = Arc::clone(&shared.committing).lock_owned();
        let committed = async move { drop(timeout(time_limit, committed).await) };
        let _ = shared.runtime.spawn(committed).await;
        shared.context.offsets().revoke_all();
        let member = shared.member.lock();
        drop(member.unwrap_or_else(PoisonError::into_inner).take());
        // The consumer leaves its group when its last reference is dropped. If that outlasts the
        // timeout, it finishes in the background.
        let _ = timeout(time_limit, shared.left.clone().changed()).await;
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("name", &self.settings.name)
            .finish_non_exhaustive()
    }
}

impl Shared {
    pub(super) fn member(&self) -> Result<Arc<Member>, SourceError> {
        let member = self.member.lock().unwrap_or_else(PoisonError::into_inner);
        member.clone().ok_or_else(SourceError::subscription_closed)
    }

    /// Checks that a broker responds, and that it has the topic.
    async fn find_topic(&self) -> Result<(), SourceError> {
        let client = &self.settings.client;
        let found = self
            .member()?
            .find_topic(&client.topic, client.timeout)
            .await;
        self.context
            .may_be_disconnected
            .store(found.is_err(), Ordering::Relaxed);
        found
    }

    /// Receives up to `max` records. Cancel safe: a record stays buffered in `Offsets` until the
    /// poll that returns it.
    async fn receive(self: &Arc<Self>, max: usize) -> Result<Vec<Box<dyn Delivery>>, SourceError> {
        let now = Instant::now();
        let mut wait = Wait {
            until: now + *self.wait.lock().unwrap_or_else(PoisonError::into_inner),
            joined_by: now + self.settings.wait + self.settings.client.timeout,
            is_since_joined: self.context.offsets().has_joined,
        };
        loop {
            match self.thread.run(Arc::clone(self).fetch(max, wait)).await {
                Ok(Fetched::Due(rest)) => wait = rest,
                Ok(Fetched::Nothing) => return Ok(Vec::new()),
                // The event may have been queued during an outage that has ended.
                Err(error)
                    if error.code() == "ConnectionLost" && Instant::now() < wait.joined_by =>
                {
                    self.find_topic().await?;
                    continue;
                }
                Err(error) => return Err(error),
            }

            let deliveries = self.take_due(max);
            if !deliveries.is_empty() || Instant::now() >= wait.until {
                return Ok(deliveries);
            }
        }
    }

    /// Whether fetching is paused, and cannot resume even if all due records are received.
    fn is_stalled(&self) -> bool {
        let offsets = self.context.offsets();
        if offsets.paused.is_empty() {
            return false;
        }
        let (waiting, ready) = offsets.waiting(Instant::now());
        waiting - ready + MAX_PREFETCHED > MAX_WAITING
    }

    /// Fails an empty receive that would hide an outage, or end a batch run too early.
    async fn check_empty(&self) -> Result<(), SourceError> {
        // librdkafka reports an outage only once, after which it looks like an empty topic.
        if self.context.may_be_disconnected.load(Ordering::Relaxed) {
            self.find_topic().await?;
        }
        if !self.is_batch_run.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.is_stalled() {
            return Err(SourceError::transient("MessagesWithheld", STALLED));
        }

        // The next run would count from the first attempt again, and never reach the dead letter.
        if self.dead_letter.is_some() && self.context.offsets().has_postponed() {
            return Err(SourceError::new(
                ErrorClass::RetryAfter(Duration::ZERO),
                "MessagesWithheld",
                "a record waits in memory for its retry, and ending the run would forget its \
                 attempts: wait, or keep retry delays within a minute",
            ));
        }

        // A steady consumer omits this check, because its backoff would delay the other partitions.
        self.member()?.reach_leaders().await.map_err(|error| {
            let text = "the leader of an assigned partition does not respond: check the brokers \
                        and their advertised addresses";
            SourceError::transient("MessagesWithheld", text).with_source(error)
        })
    }

    /// Moves records from the client to the buffer until `max` are due, or until some are due and
    /// the client has no more. Cancel safe.
    async fn fetch(self: Arc<Self>, max: usize, mut wait: Wait) -> Result<Fetched, SourceError> {
        // A concurrent receive waits for the lock only as long as it would wait for a record.
        let lock_deadline = wait.until.max(Instant::now() + MIN_LOCK_WAIT);
        let Ok(mut unreported) = timeout_at(lock_deadline, self.polling.lock()).await else {
            return Ok(Fetched::Nothing);
        };
        if let Some(error) = unreported.take() {
            return Err(self.member()?.failed(&error));
        }

        let count_due = || self.context.offsets().count_due(Instant::now());
        let mut due = count_due();
        loop {
            let member = self.member()?;
            if self.context.offsets().is_closed {
                return Err(SourceError::subscription_closed());
            }
            if due >= max.min(MAX_WAITING - MAX_PREFETCHED) {
                return Ok(Fetched::Due(wait));
            }

            let polled = match self.throttle(&member, max) {
                Ok(()) => self.next(&member, wait.until).await,
                Err(error) => Err(error),
            };
            let now = Instant::now();
            match polled {
                Ok(Some((place, record))) => self.context.offsets().delay(place, now, record),
                Err(error) if due == 0 => return Err(member.failed(&error)),
                Ok(None) if due == 0 => {}
                // The next receive reports the error.
                ended => {
                    *unreported = ended.err();
                    return Ok(Fetched::Due(wait));
                }
            }
            due = count_due();

            // Before the group has assigned partitions, an empty result would wrongly suggest an
            // empty topic. The wait therefore restarts when the member has joined.
            let has_joined = self.context.offsets().has_joined;
            if has_joined && !wait.is_since_joined {
                wait.is_since_joined = true;
                wait.until = now + self.settings.wait;
            } else if due == 0 && now >= wait.until {
                match has_joined {
                    true => return Ok(Fetched::Nothing),
                    false if now < wait.joined_by => wait.until = wait.joined_by,
                    false => return Err(not_joined(&self.settings.name)),
                }
            }
        }
    }

    /// Pauses fetching while the buffer is full, and resumes it once there is room. The client is
    /// polled either way, because a member that stops polling is removed from its group.
    fn throttle(&self, member: &Member, max: usize) -> KafkaResult<()> {
        let (waiting, ready, is_paused) = {
            let offsets = self.context.offsets();
            let (waiting, ready) = offsets.waiting(Instant::now());
            (waiting, ready, !offsets.paused.is_empty())
        };
        match waiting >= MAX_WAITING {
            true => member.pause(),
            // Resuming refetches a partition, so wait until there is room for many records.
            false if is_paused && ready < max && waiting + MAX_PREFETCHED <= MAX_WAITING => {
                member.resume()
            }
            false => Ok(()),
        }
    }

    /// Waits for the consumer's next record. Returns `None` at `latest`, when a buffered record
    /// becomes due, or when the subscription is woken.
    async fn next(
        &self,
        member: &Arc<Member>,
        latest: Instant,
    ) -> KafkaResult<Option<(Place, Arc<StoredRecord>)>> {
        let due = self.context.offsets().next_due();
        let latest = due.map_or(latest, |due| due.min(latest));
        tokio::select! {
            biased;
            message = member.recv() => Ok(self.taken(&message?)),
            () = self.context.wakeup.notified() => Ok(None),
            () = sleep_until(latest) => Ok(None),
        }
    }

    fn taken(&self, message: &BorrowedMessage<'_>) -> Option<(Place, Arc<StoredRecord>)> {
        let mut offsets = self.context.offsets();
        let place = offsets.take(message.partition(), message.offset())?;
        Some((place, Arc::new(StoredRecord::new(message))))
    }

    fn take_due(self: &Arc<Self>, max: usize) -> Vec<Box<dyn Delivery>> {
        let _guard = self.taking.lock().unwrap_or_else(PoisonError::into_inner);
        let mut deliveries: Vec<Box<dyn Delivery>> = Vec::new();
        while deliveries.len() < max {
            let Some((place, record)) = self.context.offsets().due(Instant::now()) else {
                break;
            };
            if let Some(delivery) = self.admit(place, record) {
                deliveries.push(Box::new(delivery));
            }
        }
        deliveries
    }

    /// Creates a record's delivery, unless the record is delayed, spent or a copy for another group.
    fn admit(self: &Arc<Self>, place: Place, record: Arc<StoredRecord>) -> Option<KafkaDelivery> {
        let now = Instant::now();
        let copy = record.redelivery.as_ref();
        let group = copy.and_then(|copy| copy.group.as_ref());
        if group.is_some_and(|group| *group != self.settings.group) {
            // Skip the copy. The commit is not awaited, because a later commit covers it if it
            // fails.
            drop(self.commit(place));
            return None;
        }

        let not_before = copy.and_then(|copy| copy.not_before).unwrap_or_default();
        let early = Duration::from_millis(not_before.saturating_sub(self.services.unix_ms()));
        let lease = {
            let mut offsets = self.context.offsets();
            if !early.is_zero() || offsets.is_blocked(place, now) {
                offsets.delay(place, now + early.min(MAX_DELAY), record);
                return None;
            }
            offsets.hold(place)
        };

        let policy = self.dead_letter.as_ref();
        if policy.is_some_and(|policy| record.count().get() > policy.max_attempts) {
            self.context.meter.received(1, "MaxAttemptsExceeded");
            self.dead_letter_later(place, record, Duration::ZERO);
            return None;
        }

        let is_last = policy.is_some_and(|policy| record.count().get() >= policy.max_attempts);
        Some(KafkaDelivery {
            shared: Arc::clone(self),
            place,
            received: record.received(lease).with_last_attempt(is_last),
            record,
            is_back: AtomicBool::new(false),
        })
    }

    /// Polls the consumer while no receive runs, so that it takes part in rebalances. Records that
    /// arrive are buffered for the next receive, and fetching is paused once enough are buffered.
    async fn idle_poll(&self) {
        let (Ok(mut unreported), Ok(member)) = (self.polling.try_lock(), self.member()) else {
            return;
        };
        // One record is enough. Filling the buffer would pause the client, which discards its queue.
        if let Ok(message) = timeout(IDLE_POLL_TIMEOUT, member.recv()).await {
            let taken = match message {
                Ok(message) => self.taken(&message),
                Err(error) => {
                    *unreported = Some(error);
                    None
                }
            };
            let Some((place, record)) = taken else {
                return;
            };

            let now = Instant::now();
            let (waiting, ready) = {
                let mut offsets = self.context.offsets();
                offsets.delay(place, now, record);
                offsets.waiting(now)
            };

            if (ready >= MAX_PREFETCHED || waiting >= MAX_WAITING)
                && let Err(error) = member.pause()
            {
                *unreported = Some(error);
            }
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
