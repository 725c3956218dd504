//! Keeps order from multiplying the retry schedule of a key that keeps failing. It has no I/O and no
//! clock of its own.
//!
//! A key is *exhausted* from the failure of a last attempt until its next success. Its messages are
//! then retried only for the rest of a schedule that counts from their arrival. In an outage, that
//! would empty the queue into the dead letters, so it also needs evidence that other keys succeed.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use tokio::time::Instant;

use super::breaker::Ticket;
use crate::contract::source::delivery::Received;

/// The number of most recently failed keys that are remembered at least.
const MAX_KEYS: u64 = 10_000;
const UNKNOWN_RETENTION: Duration = Duration::from_secs(86_400);

/// Since a key began to fail, there must be this many successes for each other key that did. Some
/// messages succeed even in an outage, such as those that the handler ignores.
const SUCCESSES_PER_FAILING_KEY: i64 = 3;

/// The doubt shows an outage that began later than a key's failures. A success lowers it by one, and a
/// key that begins to fail raises it by one. One failure must not exceed this limit, because each wrong
/// judgment costs an exhausted key a whole retry delay.
const MAX_DOUBT: u32 = 8;
/// A key that fails a second time while no other succeeds adds this much, so that an outage of few keys
/// is noticed too.
const DOUBT_OF_SECOND_FAILURE: u32 = MAX_DOUBT;

/// A key is reported until this long after its next message was due.
const REPORT_MARGIN: Duration = Duration::from_secs(60);

/// Delays that the handler chose are reported only if they hold a key for longer than this.
const MAX_CHOSEN_HOLD: Duration = Duration::from_secs(600);

/// A hash, because a key can be large or share its memory with a body.
type KeyId = u64;

struct FailingKey {
    first_failed_at: Instant,
    /// The last handler that had started at that time.
    since: Ticket,
    /// The balance of all keys at that time.
    balance: i64,
    failures: u32,
    exhausted_at: Option<Instant>,
    /// The number of the key's latest failure, among those of all keys.
    latest_failure: u64,
}

/// A failed attempt.
pub(super) struct Failure<'a> {
    pub(super) received: &'a Received,
    /// The last handler that has started.
    pub(super) latest: Ticket,
    pub(super) is_exempt: bool,
}

#[derive(Default)]
pub(super) struct FailingKeys {
    keys: HashMap<KeyId, FailingKey>,
    hasher: RandomState,
    failures: u64,
    latest_success: Ticket,
    /// The successes, less those that the failing keys need.
    balance: i64,
    doubt: u32,
    /// The keys that have been failing for longer than a schedule, and when each is no longer reported.
    persistent: HashMap<KeyId, Instant>,
}

impl FailingKeys {
    pub(super) fn succeeded(&mut self, received: &Received, ticket: Ticket) {
        self.latest_success = self.latest_success.max(ticket);
        self.balance += 1;
        self.doubt = self.doubt.saturating_sub(1);

        if !self.keys.is_empty()
            && let Some(id) = self.id_of(received)
        {
            self.keys.remove(&id);
            self.persistent.remove(&id);
        }
    }

    pub(super) fn failed(&mut self, failure: &Failure<'_>, now: Instant) {
        let Some(id) = self.id_of(failure.received) else {
            return self.count_first(failure);
        };
        self.failures += 1;
        self.forget_oldest();

        let mut key = self.keys.remove(&id).unwrap_or_else(|| {
            self.count_first(failure);
            FailingKey {
                first_failed_at: now,
                since: failure.latest,
                balance: self.balance,
                failures: 0,
                exhausted_at: None,
                latest_failure: 0,
            }
        });
        key.latest_failure = self.failures;
        key.failures = key.failures.saturating_add(1);
        if key.failures == 2 && !failure.is_exempt && !self.do_others_succeed(&key) {
            self.add_doubt(DOUBT_OF_SECOND_FAILURE);
        }

        if key.exhausted_at.is_some() {
            self.persistent.insert(id, now + REPORT_MARGIN);
        } else if failure.received.is_last_attempt() {
            key.exhausted_at = Some(now);
        }
        self.keys.insert(id, key);
    }

    /// Whether the message's key is exhausted while other keys succeed. Its failure then says nothing
    /// about the handler.
    pub(super) fn fails_alone(&self, received: &Received) -> bool {
        let key = self.id_of(received).and_then(|id| self.keys.get(&id));
        key.is_some_and(|key| key.exhausted_at.is_some() && self.do_others_succeed(key))
    }

    /// Returns what remains of a failed message's `schedule`, or `None` if it keeps all its retries.
    pub(super) fn rest_of(
        &self,
        schedule: Duration,
        received: &Received,
        retention: Option<Duration>,
        now: Instant,
    ) -> Option<Duration> {
        let key = self.keys.get(&self.id_of(received)?)?;
        let exhausted_for = now - key.exhausted_at?;
        let age = received.age().unwrap_or(exhausted_for);

        let may_expire = age >= retention.unwrap_or(UNKNOWN_RETENTION) / 2;
        match may_expire {
            true => Some(Duration::ZERO),
            false => (self.do_others_succeed(key)).then(|| schedule.saturating_sub(age)),
        }
    }

    /// Records that a failed message waits for this long. `schedule` is given if the handler chose that.
    pub(super) fn delayed(
        &mut self,
        received: &Received,
        delay: Duration,
        schedule: Option<Duration>,
        now: Instant,
    ) {
        let Some((id, key)) = self
            .id_of(received)
            .and_then(|id| self.keys.get_key_value(&id))
        else {
            return;
        };

        let held_for = (now - key.first_failed_at).saturating_add(delay);
        let is_too_long = schedule.is_some_and(|it| held_for > it.max(MAX_CHOSEN_HOLD));
        if is_too_long || key.exhausted_at.is_some() {
            let until = now.checked_add(delay.saturating_add(REPORT_MARGIN));
            self.persistent.extend(until.map(|until| (*id, until)));
        }
    }

    /// Whether some key has been failing for longer than one retry schedule.
    pub(super) fn has_persistent(&self) -> bool {
        !self.persistent.is_empty()
    }

    /// Stops reporting the keys that have no more messages.
    pub(super) fn advance(&mut self, now: Instant) {
        // One key is enough for a report, so the others can stay until that one has ended.
        if (self.persistent.values().next()).is_some_and(|until| *until <= now) {
            self.persistent.retain(|_, until| *until > now);
        }
    }

    fn do_others_succeed(&self, key: &FailingKey) -> bool {
        self.latest_success > key.since && self.balance > key.balance && self.doubt <= MAX_DOUBT
    }

    /// Counts a key's first failure, or that of a message without a key.
    fn count_first(&mut self, failure: &Failure<'_>) {
        if !failure.is_exempt {
            self.balance -= SUCCESSES_PER_FAILING_KEY;
            self.add_doubt(1);
        }
    }

    fn add_doubt(&mut self, amount: u32) {
        self.doubt = (self.doubt + amount).min(2 * MAX_DOUBT);
    }

    fn forget_oldest(&mut self) {
        if self.keys.len() as u64 >= 2 * MAX_KEYS {
            let oldest_kept = self.failures - MAX_KEYS;
            self.keys.retain(|_, key| key.latest_failure >= oldest_kept);
            self.persistent.retain(|id, _| self.keys.contains_key(id));
        }
    }

    fn id_of(&self, received: &Received) -> Option<KeyId> {
        received.key().map(|key| self.hasher.hash_one(key))
    }
}
