//! Helpers with which the source cases fill a queue, receive its messages and settle them.

use std::num::NonZeroUsize;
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
use super::failure::{Checked, Failure, FailureKind, check, check_eq};
use super::fault::{EntryFault, Fault, Operation, Rule};
use super::fixture::SourceOptions;
use super::profile::Capability;
use super::stored::{Destination, StoredMessage};

/// Half of [`Profile::patience`](super::Profile::patience) on a real clock, so that a message whose
/// lease has to expire still arrives in time.
const AMPLE_LEASE: Duration = Duration::from_secs(15);

pub(super) type Deliveries = Vec<Box<dyn Delivery>>;

/// A destination, and a subscription to it.
pub(super) struct Queue<'c> {
    pub(super) context: &'c Context<'c>,
    pub(super) destination: Destination,
    pub(super) options: SourceOptions,
    pub(super) plan: SubscriptionPlan,
    pub(super) subscription: Arc<dyn Subscription>,
}

/// Returns the id of the hook in a message body, or an empty string if the body is not a hook.
pub(super) fn id_of(body: &[u8]) -> String {
    let message = Message::decode(body);
    message.map_or_else(|_| String::new(), |message| message.id.into_owned())
}

/// The ids of the hooks in these deliveries, in order.
pub(super) fn ids_of(deliveries: &[Box<dyn Delivery>]) -> Vec<String> {
    let bodies = deliveries.iter().map(|delivery| delivery.received().body());
    bodies.map(|body| id_of(body)).collect()
}

/// Checks that `observed` contains exactly the `expected` ids, in any order.
pub(super) fn check_same(step: &str, expected: &[String], observed: &[String]) -> Checked {
    let sorted = |ids: &[String]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    let missing = expected.iter().filter(|id| !observed.contains(id)).count();
    let foreign = observed.iter().filter(|id| !expected.contains(id)).count();
    check(
        sorted(expected) == sorted(observed),
        step,
        format!("{} messages, each once", expected.len()),
        format!(
            "{} messages, {missing} of them missing, {foreign} of them unexpected",
            observed.len()
        ),
    )
}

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
    fn lease_may_have_expired(&self) -> bool {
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

impl<'c> Queue<'c> {
    /// Opens another subscription with the same destination, options and plan.
    pub(super) async fn another(&self) -> Checked<Queue<'c>> {
        let (options, plan) = (self.options.clone(), self.plan.clone());
        self.context
            .subscribe_with(self.destination.clone(), options, plan)
            .await
    }

    /// Closes the subscription, and fails the case if that takes too long.
    pub(super) async fn close(&self) -> Checked {
        let profile = self.context.profile;
        let limit = self.options.wait + profile.timeout * 4 + profile.margin();
        let closing = self.subscription.close();
        self.context.within(limit, "close", closing).await
    }

    /// Closes the subscription and opens another.
    pub(super) async fn reopened(self) -> Checked<Queue<'c>> {
        self.close().await?;
        self.another().await
    }

    /// Returns a subscription that will receive the unsettled messages. A broker with leases
    /// redelivers them to this subscription when their leases expire. With any other broker, the
    /// subscription is reopened.
    pub(super) async fn for_redelivery(self) -> Checked<Queue<'c>> {
        match self.context.has(Capability::Lease) {
            true => Ok(self),
            false => self.reopened().await,
        }
    }

    pub(super) async fn put_hooks(&self, count: usize) -> Checked<Vec<String>> {
        self.context.put_hooks(&self.destination, count).await
    }

    /// Injects a fault into the next request of this operation.
    pub(super) fn inject(&self, operation: Operation, fault: Fault) -> Checked {
        let rule = Rule::new(operation, fault);
        self.context.add_fault(&self.destination, rule)
    }

    /// Injects a fault into every request of this operation until the faults are cleared.
    pub(super) fn inject_always(&self, operation: Operation, fault: Fault) -> Checked {
        let rule = Rule::new(operation, fault).always();
        self.context.add_fault(&self.destination, rule)
    }

    pub(super) fn requests(&self, operation: Operation) -> usize {
        let faults = self.context.fixture.faults();
        faults.map_or(0, |faults| {
            faults.requests(&self.destination, operation).len()
        })
    }

    /// Expires every lease at the broker without notifying the source, and receives `count`
    /// messages again. Ends the case as not proved if not even a new subscription receives one.
    pub(super) async fn expire_and_take(&self, count: usize) -> Checked<Deliveries> {
        let expired = self.context.fixture.expire(&self.destination);
        self.context.of_fixture("end every lease", expired).await?;

        let deadline = Instant::now() + self.context.profile.patience();
        let mut taken = self.receive(count).await?;
        while taken.is_empty() && Instant::now() < deadline {
            sleep(Duration::from_millis(10)).await;
            taken = self.receive(count).await?;
        }
        if taken.is_empty() {
            let other = self.another().await?.next_result().await?;
            return Err(match other.is_ok_and(|it| it.is_empty()) {
                true => Failure::without_effect("expire"),
                false => Failure::new("received deliveries", count.to_string(), "0"),
            });
        }

        taken.extend(self.take(count - taken.len()).await?);
        Ok(taken)
    }

    // Receiving.

    pub(super) async fn try_receive(&self, max: usize) -> Checked<Result<Deliveries, SourceError>> {
        let max = NonZeroUsize::new(max).expect("a case requests at least one message");
        let profile = self.context.profile;
        let limit = self.options.wait + profile.timeout * 2 + profile.margin();
        let receiving = self.subscription.receive(max);
        self.context.within(limit, "receive", receiving).await
    }

    /// Returns the first error or non-empty result, or an empty result after a time limit. Empty
    /// results are skipped because a client that prefetches may report a fault late.
    pub(super) async fn next_result(&self) -> Checked<Result<Deliveries, SourceError>> {
        let deadline = Instant::now() + self.context.profile.patience();
        loop {
            let result = self.try_receive(1).await?;
            if !result.as_ref().is_ok_and(Vec::is_empty) || Instant::now() > deadline {
                return Ok(result);
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Receives once, and checks that the call succeeds with at most `max` deliveries.
    pub(super) async fn receive(&self, max: usize) -> Checked<Deliveries> {
        let received = self.try_receive(max).await?;
        let received = received
            .map_err(|error| Failure::new("receive", "Ok", ErrorChain(&error).to_string()))?;
        let (most, count) = (format!("{max} deliveries at most"), received.len());
        check(count <= max, "receive", most, count.to_string())?;
        Ok(received)
    }

    /// Receives until `count` deliveries have arrived.
    pub(super) async fn take(&self, count: usize) -> Checked<Deliveries> {
        let mut taken = Vec::new();
        self.take_into(&mut taken, count).await.map(|()| taken)
    }

    /// Receives one delivery for each of these ids, and returns the deliveries unsettled.
    pub(super) async fn take_these(&self, ids: &[String]) -> Checked<Deliveries> {
        let taken = self.take(ids.len()).await?;
        let received = ids_of(&taken);

        // A message arrives twice if its lease expires before the others have been received.
        let has_only_duplicates = received.iter().all(|id| ids.contains(id));
        let is_timing = has_only_duplicates && self.context.lease_may_have_expired();
        check_same("received messages", ids, &received)
            .map_err(|failure| failure.timing_if(is_timing))?;
        Ok(taken)
    }

    /// Like [`Queue::take`], but leaves the caller the deliveries that arrived before a failure.
    pub(super) async fn take_into(&self, taken: &mut Deliveries, count: usize) -> Checked {
        let mut begun = Instant::now();
        while taken.len() < count {
            let more = self.receive(count - taken.len()).await?;
            if !more.is_empty() {
                begun = Instant::now();
                taken.extend(more);
            } else if begun.elapsed() > self.context.profile.patience() {
                check_eq("received deliveries", &count, &taken.len())?;
            } else {
                // Let a paused clock advance even if `receive` returns immediately.
                sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    }

    /// Receives the next delivery, and checks that it contains the hook with this id.
    pub(super) async fn next_is(&self, id: &str) -> Checked<Box<dyn Delivery>> {
        let delivery = self.take(1).await?.remove(0);
        check_eq("the message", &id, &&*id_of(delivery.received().body()))?;
        Ok(delivery)
    }

    /// Receives for the given time, and returns the deliveries without settling them.
    pub(super) async fn receive_for(&self, time: Duration) -> Checked<Deliveries> {
        let until = Instant::now() + time;
        let mut taken = Vec::new();
        loop {
            taken.extend(self.receive(10).await?);
            if Instant::now() >= until {
                return Ok(taken);
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Checks that no message arrives for the given time.
    pub(super) async fn nothing_comes(&self, time: Duration) -> Checked {
        let came = self.receive_for(time).await?;
        check_eq("unexpected deliveries", &0, &came.len())
    }

    /// Checks that the message is redelivered once `delay` has elapsed since `begun`. Then
    /// acknowledges the message, and checks that the queue is empty.
    pub(super) async fn returns_after(&self, id: &str, begun: Instant, delay: Duration) -> Checked {
        let latest = begun.elapsed() + delay + self.context.latency();
        let delivery = self.next_is(id).await?;
        let after = begun.elapsed();
        let check_time = |holds| {
            let expected = format!("between {delay:?} and {latest:?}");
            check(
                holds,
                "the redelivery time",
                expected,
                format!("after {after:?}"),
            )
        };
        check_time(after >= delay)?;
        check_time(after <= latest).map_err(Failure::timing)?;

        self.context.settle_ok(delivery, Settlement::Ack).await?;
        self.expect_unsettled(0).await
    }

    /// Settles each message as `handle` decides until the queue is empty, and returns the ids in
    /// the order in which they were handled.
    ///
    /// If the subscription is ordered and a message is retried, the later deliveries of the same
    /// receive are released without being handled, before the next receive starts.
    ///
    /// A lagging count cannot show that the queue is empty. In its place, a receive must be empty
    /// after `min_handled` deliveries.
    pub(super) async fn handle_all(
        &self,
        min_handled: usize,
        handle: impl Fn(&str) -> Settlement,
    ) -> Checked<Vec<String>> {
        let most = match self.subscription.receives_singly() {
            true => 1,
            false => 10,
        };
        let mut handled = Vec::new();
        let mut begun = Instant::now();
        let mut was_empty = false;

        loop {
            let left = match self.context.has_exact_counts() {
                true => self.unsettled().await?,
                false => min_handled
                    .saturating_sub(handled.len())
                    .max(usize::from(!was_empty)),
            };
            // Even an exact count can omit a message for a moment after it was stored.
            let may_lag = handled.len() < min_handled && begun.elapsed() < self.context.latency();
            if left == 0 && !may_lag {
                return Ok(handled);
            }
            if begun.elapsed() > self.context.profile.patience() {
                let observed = format!("{left} messages are left, and no new message arrives");
                return Err(Failure::new(
                    "remaining messages",
                    "all of them arrive",
                    observed,
                ));
            }

            let mut is_behind = false;
            let received = self.receive(10).await?;
            was_empty = received.is_empty();
            let observed = received.len().to_string();
            let expected = format!("{most} deliveries at most, according to `receives_singly`");
            check(received.len() <= most, "receive", expected, observed)?;

            for delivery in received {
                if is_behind {
                    self.context.settle_ok(delivery, Settlement::Retry).await?;
                    continue;
                }

                let id = id_of(delivery.received().body());
                let settlement = handle(&id);
                is_behind = settlement.brings_it_back() && self.subscription.is_ordered();
                self.context.settle_ok(delivery, settlement).await?;
                // A redelivery does not count as progress.
                if !handled.contains(&id) {
                    begun = Instant::now();
                }
                handled.push(id);
            }

            sleep(Duration::from_millis(10)).await;
        }
    }

    // Remaining messages.

    /// Returns the number of messages that the group has not yet consumed permanently.
    pub(super) async fn unsettled(&self) -> Checked<usize> {
        let count = self
            .context
            .fixture
            .unsettled(&self.destination, &self.options.group);
        self.context.of_fixture("count messages", count).await
    }

    /// Checks that exactly `count` messages remain, allowing the broker a short time to catch up.
    pub(super) async fn expect_unsettled(&self, count: usize) -> Checked {
        let left = self
            .context
            .poll_until(|| self.unsettled(), |left| *left == count);
        check_eq("messages left", &count, &left.await?)
    }

    /// Checks that exactly `count` messages remain at this moment or, if counts lag, later.
    pub(super) async fn check_unsettled_now(&self, step: &str, count: usize) -> Checked {
        if self.context.has_exact_counts() {
            return check_eq(step, &count, &self.unsettled().await?);
        }

        self.context.lacks_exact_count();
        let checked = self.expect_unsettled(count).await;
        checked.map_err(|failure| failure.within(step))
    }

    /// Acknowledges every remaining message, and checks that exactly these ids arrived, once each.
    pub(super) async fn only_these_are_left(&self, ids: &[String]) -> Checked {
        let came = self.handle_all(ids.len(), |_| Settlement::Ack).await?;
        check_same("received messages", ids, &came)
    }

    /// Checks that no message remains, and that none arrives for the length of a lease.
    pub(super) async fn is_gone(&self) -> Checked {
        self.expect_unsettled(0).await?;
        let profile = self.context.profile;
        self.nothing_comes(profile.lease + profile.margin()).await
    }
}
