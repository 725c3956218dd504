//! Tracks a consumer's deliveries from their receive to their settlement.
//!
//! ```text
//! receive ─► behind its group ─► ready ─► handler ─► held ─► settlement
//! ```
//!
//! Most deliveries go straight from the receive to a handler, and from there to the settlement. A
//! delivery waits behind its group while an earlier delivery of the same ordered group is
//! unsettled or, in a batch or if acknowledgements overlap, unhandled.
//!
//! A held delivery is one whose retry is postponed, by the open circuit breaker or by a shutdown.
//! To give a delivery back is to release it unhandled.
//!
//! This state machine has no I/O. [`Workers`](super::workers::Workers) carries out its decisions.

mod handlers;
mod last_attempts;
mod receives;
mod releases;
mod results;
mod verdicts;

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

pub(super) use self::handlers::{Handled, Started};
use self::last_attempts::Shutdown;
use super::batches::Batches;
use super::breaker::Breaker;
use super::failed_groups::FailedGroups;
use super::failing_keys::FailingKeys;
use super::followers::Followers;
use super::groups::Groups;
use super::health::{ConsumerHealth, Streaks};
use super::intake::{Intake, Next};
use super::prefetch::Prefetch;
use super::settings::ConsumerSettings;
use super::settling::{Disposition, Retry, Settling};
use super::shared::Shared;
use super::tally::Tally;
use super::waiting_retries::WaitingRetries;
use crate::contract::source::delivery::Delivery;
use crate::contract::source::properties::{AttemptLimit, GroupOrder, Properties};
use crate::support::rate_limit::TokenBucket;
use crate::support::rate_limited_log::RateLimitedLog;
use crate::support::stop::Stop;

/// A delivery that waits only for a handler or for the rate limit.
struct Ready {
    group: Option<Bytes>,
    delivery: Box<dyn Delivery>,
    since: Instant,
}

/// What the consumer's loop knew when it last went to sleep.
#[derive(Clone, Copy)]
pub(super) struct Sleep {
    pub(super) until: Option<Instant>,
    /// The health of the deliveries alone.
    pub(super) health: ConsumerHealth,
    /// Whether the subscription had no problem either.
    pub(super) is_healthy: bool,
    /// Whether the loop ends when the deliveries are finished.
    pub(super) is_ending: bool,
    /// Whether the loop would start a receive if there were room for one.
    pub(super) may_receive: bool,
}

pub(super) struct Deliveries {
    settings: ConsumerSettings,
    concurrency: NonZeroUsize,
    broker: Properties,
    /// The limit on attempts that the plan has set, for a source that does not report it.
    planned_attempts: Option<u32>,
    intake: Intake,
    prefetch: Prefetch,
    rate: Option<TokenBucket>,
    breaker: Breaker,
    streaks: Streaks,
    groups: Groups,
    followers: Option<Arc<Followers>>,
    batches: Batches,
    failed_groups: FailedGroups,
    failing_keys: FailingKeys,
    shortened_retries: RateLimitedLog,
    waiting_retries: WaitingRetries,
    ready: VecDeque<Ready>,
    /// When to look for prefetched deliveries that have waited too long.
    review_at: Option<Instant>,
    /// Failed deliveries whose settlement is postponed, oldest first. They occupy no handler.
    held: VecDeque<Retry>,
    /// The length of `held` when the consumer's loop last looked at it.
    held_at_advance: usize,
    /// The settlements that have been decided and not started.
    decided: VecDeque<Settling>,
    /// The number of deliveries that are being handled or settled.
    active: usize,
    /// The number of workers, including those that are about to take a delivery.
    workers: usize,
    /// The number of running handlers.
    handlers: usize,
    /// How many of the running handlers have a last attempt.
    handled_last_attempts: usize,
    cancels_early: bool,
    /// The number of groups that wait for a settlement before their next handler.
    settling_groups: usize,
    source_limit: Option<usize>,
    /// Whether the source limits the deliveries that wait behind their groups.
    is_limit_delegated: bool,
    started_receives: u64,
    ended_receives: u64,
    shutdown: Option<Shutdown>,
    /// `None` while the consumer's loop is running, or has been woken.
    sleep: Option<Sleep>,
    /// Whether a settlement has failed, which may have changed the subscription's status.
    has_failed_settlement: bool,
    pub(super) tally: Tally,
}

impl Deliveries {
    pub(super) fn new(
        consumer: &Shared,
        broker: Properties,
        planned_attempts: Option<u32>,
    ) -> Self {
        let (settings, broker, now) = (&consumer.settings, normalized(broker), Instant::now());
        Self {
            settings: settings.clone(),
            concurrency: settings.concurrency,
            broker,
            planned_attempts,
            intake: Intake::new(broker),
            prefetch: Prefetch::new(broker, settings.concurrency.get(), consumer.cancels_early),
            rate: settings.rate_limit.map(|it| TokenBucket::new(it, now)),
            breaker: Breaker::new(settings.breaker_limit),
            streaks: Streaks::default(),
            groups: Groups::new(broker),
            followers: consumer.followers.clone(),
            batches: Batches::default(),
            failed_groups: FailedGroups::default(),
            failing_keys: FailingKeys::default(),
            shortened_retries: RateLimitedLog::new(),
            waiting_retries: WaitingRetries::default(),
            ready: VecDeque::new(),
            review_at: None,
            held: VecDeque::new(),
            held_at_advance: 0,
            decided: VecDeque::new(),
            active: 0,
            workers: 0,
            handlers: 0,
            handled_last_attempts: 0,
            cancels_early: consumer.cancels_early,
            settling_groups: 0,
            source_limit: consumer.source_limit,
            is_limit_delegated: false,
            started_receives: 0,
            ended_receives: 0,
            shutdown: None,
            sleep: None,
            has_failed_settlement: false,
            tally: Tally::new(),
        }
    }

    /// Switches to a new subscription, while no receive is open. Deliveries of the previous one
    /// keep running, and keep their groups busy.
    pub(super) fn use_subscription(&mut self, broker: Properties) {
        self.broker = normalized(broker);
        self.intake = Intake::new(self.broker);
        self.prefetch = Prefetch::new(self.broker, self.concurrency.get(), self.cancels_early);
    }

    pub(super) fn handlers(&self) -> usize {
        self.handlers
    }

    pub(super) fn are_finished(&self) -> bool {
        self.active == 0 && self.ready.is_empty() && self.held.is_empty()
    }

    pub(super) fn health(&self) -> ConsumerHealth {
        // A log's offset cannot advance past a failing key.
        let holds_offset = self.broker.order.is_log() && self.failing_keys.has_persistent();
        match self.streaks.health(&self.breaker) {
            ConsumerHealth::Ok | ConsumerHealth::NothingAcknowledged if holds_offset => {
                ConsumerHealth::PartitionBlocked
            }
            health => health,
        }
    }

    pub(super) fn set_other_consumers(&mut self, count: usize) {
        self.waiting_retries.set_other_consumers(count);
    }

    fn max_attempts(&self) -> Option<u32> {
        match self.broker.attempt_limit {
            AttemptLimit::Max(attempts) => Some(attempts),
            AttemptLimit::Unknown | AttemptLimit::Unlimited => self.planned_attempts,
        }
    }

    /// Applies the timers that have expired.
    pub(super) fn advance(&mut self, now: Instant) {
        self.streaks.advance(now);
        self.failing_keys.advance(now);
        self.waiting_retries.advance(now);
        self.settle_lost();
        let probes = self.breaker.advance(now);
        self.settle_held(probes, now);
        if !self.holds_failures() {
            self.settle_held(usize::MAX, now);
        }
        self.held_at_advance = self.held.len();
        self.review_prefetched(now);
    }

    /// Returns the latest time at which [`advance`](Self::advance) must be called again.
    pub(super) fn next_timer(&self, now: Instant) -> Option<Instant> {
        let is_limited = |rate: &&TokenBucket| !self.ready.is_empty() && rate.tokens(now) == 0;
        let next_token = self.rate.as_ref().filter(is_limited);
        let next_token = next_token.map(|rate| rate.time_of(1, now));
        let timers = [
            next_token,
            self.breaker.next_timer(),
            self.waiting_retries.next_timer(),
            self.review_at,
            self.next_interruption(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Records that the consumer's loop goes to sleep or, with `None`, that it is running.
    pub(super) fn set_sleep(&mut self, sleep: Option<Sleep>) {
        self.sleep = sleep;
        self.has_failed_settlement &= sleep.is_some();
    }

    /// Whether the consumer's loop must be woken after a change. It then counts as running.
    pub(super) fn needs_loop(&mut self, now: Instant) -> bool {
        // Any result can end a problem.
        let is_needed = self.sleep.is_some_and(|it| !it.is_healthy) || self.has_work_for_loop(now);
        self.sleep.take_if(|_| is_needed).is_some()
    }

    /// Whether the consumer's loop is asleep although it has work to do.
    pub(super) fn has_work_for_loop(&mut self, now: Instant) -> bool {
        let Some(sleep) = self.sleep else {
            return false;
        };
        let is_missed = |at: Instant| sleep.until.is_none_or(|until| at < until);

        self.has_failed_settlement
            || self.health() != sleep.health
            || self.held.len() != self.held_at_advance
            || sleep.is_ending && self.are_finished()
            || self.next_timer(now).is_some_and(is_missed)
            || sleep.may_receive
                && match self.next_receive(now) {
                    Next::Receive(_) => true,
                    Next::At(at) => is_missed(at),
                    Next::Later => false,
                }
    }

    /// Takes the next settlement to start. Once a stop is requested, a retry waits until the source
    /// knows of that, because an open receive could otherwise get the message and use up an attempt.
    pub(super) fn next_settlement(&mut self, stop: &Stop) -> Option<Settling> {
        let is_stopping = self.is_stopping();
        self.decided.pop_front_if(|next| {
            is_stopping || !next.settlement.brings_it_back() || stop.deadline().is_none()
        })
    }

    fn settle(&mut self, mut settling: Settling) {
        if settling.disposition != Disposition::Handled && !self.broker.release_is_attempt {
            settling.received = settling.received.with_last_attempt(false);
        }
        self.active += 1;
        self.decided.push_back(settling);
    }

    fn is_stopping(&self) -> bool {
        self.shutdown.is_some()
    }

    fn make_ready(&mut self, group: Option<Bytes>, delivery: Box<dyn Delivery>, now: Instant) {
        let is_urgent = self.is_urgent(delivery.received())
            && self.handlers + self.ready.len() >= self.concurrency.get();

        let ready = Ready {
            group,
            delivery,
            since: now,
        };
        match is_urgent {
            true => self.ready.push_front(ready),
            false => self.ready.push_back(ready),
        }
    }
}

fn normalized(mut broker: Properties) -> Properties {
    if broker.order == GroupOrder::LockedInBatches && broker.max_receive.is_none() {
        broker.order = GroupOrder::Locked;
    }
    broker
}
