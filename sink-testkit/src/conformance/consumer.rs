//! Helpers with which the source cases fill a destination, subscribe to it and settle deliveries.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{
    Delivery, SettleError, Settlement, Source, SourceError, Subscription, SubscriptionPlan,
};
use dispatch_api::message::{DEFAULT_INLINE_MAX_BYTES, Message};
use dispatch_api::plugin::ErrorChain;
use dispatch_api::{DeliveryContext, ErrorClass};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::failure::{Checked, Failure, FailureKind, check_eq};
use super::fault::{EntryFault, Fault};
use super::fixture::SourceOptions;
use super::profile::Capability;
use super::queue::{Deliveries, Queue, id_of};
use super::stored::{Destination, StoredMessage};

/// Half of [`Profile::patience`](super::Profile::patience) on a real clock, so that a message whose
/// lease has to expire still arrives in time.
const AMPLE_LEASE: Duration = Duration::from_secs(15);

impl Context<'_> {
    pub(super) fn has(&self, capability: Capability) -> bool {
        self.profile.has(capability)
    }

    /// Adds advice to a failure that a correct source causes if its profile lacks this capability.
    /// `behavior` completes "if the source …".
    pub(super) fn advise(
        &self,
        failure: Failure,
        capability: Capability,
        behavior: &str,
    ) -> Failure {
        if self.has(capability) || failure.kind() != FailureKind::Subject {
            return failure;
        }
        failure.with_note(&format!(
            "if the source {behavior}, declare Capability::{capability:?}"
        ))
    }

    pub(super) fn has_exact_counts(&self) -> bool {
        self.profile.count_lag.is_zero()
    }

    /// Creates a hook as an external producer would send it. The hook has a unique key, so that
    /// per-key ordering never delays it.
    pub(super) fn hook(&self) -> StoredMessage {
        self.hook_of("")
    }

    /// Creates a hook whose body contains `words`.
    pub(super) fn hook_of(&self, words: &str) -> StoredMessage {
        let envelope = self.envelope_of(format!(r#"{{"words":"{words}"}}"#));
        let ctx = DeliveryContext::direct();
        let message = Message::for_delivery(&envelope, &ctx, DEFAULT_INLINE_MAX_BYTES);
        let hook = StoredMessage::new(message.encode()).with_key(message.id);
        match self.has(Capability::Attributes) {
            true => hook.with_attribute("ankusa_source", "harbor"),
            false => hook,
        }
    }

    pub(super) async fn put(
        &self,
        destination: &Destination,
        messages: &[StoredMessage],
    ) -> Checked<Vec<String>> {
        let put = self.fixture.put(destination, messages);
        self.of_fixture("put messages", put).await?;
        Ok(messages.iter().map(|hook| id_of(&hook.body)).collect())
    }

    /// Adds `count` new hooks to the destination, and returns their ids in order.
    pub(super) async fn put_hooks(
        &self,
        destination: &Destination,
        count: usize,
    ) -> Checked<Vec<String>> {
        let hooks: Vec<StoredMessage> = (0..count).map(|_| self.hook()).collect();
        self.put(destination, &hooks).await
    }

    pub(super) fn options(&self) -> SourceOptions {
        SourceOptions::new(self.profile)
    }

    /// Returns options with a longer lease, so that leases do not expire on a busy machine.
    pub(super) fn long_lease(&self) -> SourceOptions {
        self.lease_up_to(self.profile.lease * 3)
    }

    /// Returns options with a lease that outlasts the delays of an overloaded machine, for a case
    /// that does not wait for a lease to end.
    pub(super) fn ample_lease(&self) -> SourceOptions {
        self.lease_up_to(AMPLE_LEASE.max(self.profile.lease * 3))
    }

    fn lease_up_to(&self, lease: Duration) -> SourceOptions {
        SourceOptions {
            lease: lease.min(self.profile.max_lease.unwrap_or(lease)),
            ..self.options()
        }
    }

    /// Returns the default subscription plan. If the source needs a sink for its retry copies, the
    /// plan includes one.
    pub(super) fn plan_for(&self, destination: &Destination) -> SubscriptionPlan {
        let mut plan = SubscriptionPlan::new();
        if self.has(Capability::Copies) && !self.has(Capability::OwnCopies) {
            plan.out_retry = self.fixture.sink(destination);
        }
        plan
    }

    /// Like [`Context::plan_for`], but moves a message to `dead` after `cap` attempts.
    pub(super) fn capped_plan(
        &self,
        destination: &Destination,
        cap: u32,
        dead: &Destination,
    ) -> SubscriptionPlan {
        let mut plan = self.plan_for(destination);
        plan.max_attempts = Some(cap);
        plan.dead_letter = Some(dead.name().to_owned());
        plan
    }

    /// Builds a source, or returns the reason why the options are invalid.
    pub(super) fn try_source(
        &self,
        destination: &Destination,
        options: &SourceOptions,
    ) -> Result<Arc<dyn Source>, String> {
        let source = self.fixture.source(destination, options);
        let source = source.inspect_err(|text| self.errors.note_text("build", text.clone()))?;
        Ok(self.errors.watch_source(source))
    }

    /// Like [`Context::try_source`], but fails the case if the options are rejected.
    pub(super) fn source(
        &self,
        destination: &Destination,
        options: &SourceOptions,
    ) -> Checked<Arc<dyn Source>> {
        let source = self.try_source(destination, options);
        source.map_err(|text| Failure::new("build", "a source", text))
    }

    /// Opens a source and returns the result. Fails the case if that takes too long.
    pub(super) async fn opened(
        &self,
        source: &dyn Source,
        plan: &SubscriptionPlan,
    ) -> Checked<Result<Arc<dyn Subscription>, SourceError>> {
        let limit = self.profile.timeout * 4 + self.profile.margin();
        self.within(limit, "open", source.open(plan)).await
    }

    pub(super) async fn try_open(
        &self,
        destination: &Destination,
        options: &SourceOptions,
        plan: &SubscriptionPlan,
    ) -> Checked<Result<Arc<dyn Subscription>, SourceError>> {
        self.opened(&*self.source(destination, options)?, plan)
            .await
    }

    pub(super) async fn subscribe_with(
        &self,
        destination: Destination,
        options: SourceOptions,
        plan: SubscriptionPlan,
    ) -> Checked<Queue<'_>> {
        let opened = self.try_open(&destination, &options, &plan).await?;
        let opened = opened.map_err(|error| {
            Failure::new("open", "a subscription", ErrorChain(&error).to_string())
        });
        Ok(Queue {
            context: self,
            destination,
            options,
            plan,
            subscription: opened?,
        })
    }

    pub(super) async fn subscribe(&self, destination: Destination) -> Checked<Queue<'_>> {
        let plan = self.plan_for(&destination);
        self.subscribe_with(destination, self.options(), plan).await
    }

    /// Creates a queue that contains `hooks` hooks, and returns it with their ids.
    pub(super) async fn queue_of(&self, hooks: usize) -> Checked<(Queue<'_>, Vec<String>)> {
        self.queue_with(self.options(), hooks).await
    }

    /// Like [`Context::queue_of`], but subscribes with the given options.
    pub(super) async fn queue_with(
        &self,
        options: SourceOptions,
        hooks: usize,
    ) -> Checked<(Queue<'_>, Vec<String>)> {
        let destination = self.destination().await?;
        let ids = self.put_hooks(&destination, hooks).await?;
        let plan = self.plan_for(&destination);
        let queue = self.subscribe_with(destination, options, plan).await?;
        Ok((queue, ids))
    }

    /// Creates a queue with one hook, and receives the hook. Returns the queue, the hook's id and
    /// the delivery.
    pub(super) async fn received(&self) -> Checked<(Queue<'_>, String, Box<dyn Delivery>)> {
        let (queue, mut ids) = self.queue_of(1).await?;
        let delivery = queue.next_is(&ids[0]).await?;
        Ok((queue, ids.remove(0), delivery))
    }

    // Settling.

    /// Settles a delivery and returns the result. Fails the case if the settlement takes too long.
    pub(super) async fn settled(
        &self,
        delivery: Box<dyn Delivery>,
        settlement: Settlement,
    ) -> Checked<Result<(), SettleError>> {
        let limit = self.profile.timeout * 2 + self.profile.margin();
        let settling = delivery.settle(settlement);
        self.within(limit, settlement.as_str(), settling).await
    }

    pub(super) async fn settle_ok(
        &self,
        delivery: Box<dyn Delivery>,
        settlement: Settlement,
    ) -> Checked {
        let Err(error) = self.settled(delivery, settlement).await? else {
            return Ok(());
        };

        let failure = Failure::new(settlement.as_str(), "Ok", ErrorChain(&error).to_string());
        match error {
            SettleError::Lost(_) => Err(failure.timing_if(self.lease_may_have_expired())),
            SettleError::Refused(_) if settlement == Settlement::Retry => {
                Err(self.advise(failure, Capability::Copies, "retries by publishing a copy"))
            }
            _ => Err(failure),
        }
    }

    /// Whether the case has run for long enough that a lease can have expired. A delivery's own
    /// `Lease::until` does not tell, because the broker starts a lease before the source reads the
    /// response.
    pub(super) fn lease_may_have_expired(&self) -> bool {
        self.has(Capability::Lease) && self.began.elapsed() >= self.profile.lease
    }

    /// Settles a delivery, checks that the settlement fails, and returns the name of the error.
    pub(super) async fn settle_err(
        &self,
        delivery: Box<dyn Delivery>,
        settlement: Settlement,
    ) -> Checked<&'static str> {
        match self.settled(delivery, settlement).await? {
            Ok(()) => Err(Failure::new(settlement.as_str(), "an error", "Ok")),
            Err(error) => Ok(error.as_str()),
        }
    }

    /// Acknowledges all deliveries concurrently.
    pub(super) async fn ack_all(&self, deliveries: Deliveries) -> Checked {
        let acks = deliveries.into_iter();
        let acks = acks.map(|delivery| self.settle_ok(delivery, Settlement::Ack));
        try_join_all(acks).await.map(drop)
    }

    /// Returns a fault that fails only this delivery's entry of a request, with a transient error.
    pub(super) fn entry_fails(&self, delivery: &dyn Delivery) -> Checked<Fault> {
        let id = id_of(delivery.received().body());
        let id = id
            .parse()
            .expect("every hook that the suite creates has a valid id");
        let row = self.row_of(ErrorClass::Transient)?.name.clone();
        Ok(Fault::Entries(vec![(id, EntryFault::Row(row))]))
    }

    // Timing.

    pub(super) async fn sleep(&self, time: Duration) {
        self.step(format!("wait for {time:?}"));
        sleep(time).await;
    }

    /// Returns the time allowed between the end of a delay or lease and the redelivery.
    pub(super) fn latency(&self) -> Duration {
        self.profile.delay_step + self.profile.margin() * 4
    }

    /// Returns a retry delay of a quarter of the lease, so that a case can distinguish a delayed
    /// retry from a lease expiry. The delay is rounded up to a multiple of the broker's delay step.
    pub(super) fn short_delay(&self) -> Duration {
        let (delay, step) = (self.profile.lease / 4, self.profile.delay_step);
        if step.is_zero() {
            return delay;
        }
        let steps = delay.as_nanos().div_ceil(step.as_nanos());
        step * u32::try_from(steps).unwrap_or(u32::MAX)
    }

    /// Returns how many attempts a message can lose when its subscription is reopened. A source that
    /// prefetches may already have received it again.
    pub(super) fn attempts_lost_by_reopening(&self) -> u32 {
        u32::from(self.profile.prefetch > 0)
    }

    /// Checks that a delivery has the count `expected`, and returns its count.
    pub(super) fn check_count(
        &self,
        delivery: &dyn Delivery,
        expected: u32,
        follows_reopening: bool,
    ) -> Checked<u32> {
        const STEP: &str = "the count of deliveries";
        let count = delivery.received().redelivery_count();
        let extra = u32::from(follows_reopening) * self.attempts_lost_by_reopening();
        if !self.has(Capability::Count) {
            return Ok(expected);
        }
        if count == Some(expected + extra) {
            return Ok(expected + extra);
        }

        let checked = check_eq(STEP, &Some(expected), &count).map(|()| expected);
        checked.map_err(|failure| match follows_reopening {
            true => failure.with_note(
                "the subscription was closed and opened again after the last retry, which may cost \
                 one attempt if the source declares Profile::prefetch",
            ),
            false => failure,
        })
    }

    /// Calls `query` until its result satisfies `is_expected` or a time limit expires, and returns
    /// the last result.
    pub(super) async fn poll_until<T, F: Future<Output = Checked<T>>>(
        &self,
        query: impl Fn() -> F,
        is_expected: impl Fn(&T) -> bool,
    ) -> Checked<T> {
        let begun = Instant::now();
        let limit = self.profile.margin() * 10 + self.profile.count_lag;
        let interval = match self.has_exact_counts() {
            true => self.profile.margin() / 10,
            false => self.profile.margin(),
        };
        loop {
            let seen = query().await?;
            if is_expected(&seen) || begun.elapsed() > limit {
                return Ok(seen);
            }
            sleep(interval).await;
        }
    }

    /// Waits until a destination without a consumer stores exactly `count` messages, and returns
    /// them.
    pub(super) async fn dead_letters(
        &self,
        destination: &Destination,
        count: usize,
    ) -> Checked<Vec<StoredMessage>> {
        let stored = || self.stored(destination);
        let letters = self
            .poll_until(stored, |stored| stored.len() >= count)
            .await?;
        check_eq("dead letters", &count, &letters.len())?;
        Ok(letters)
    }
}
