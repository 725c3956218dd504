//! A subscription in a source case, with helpers that receive its messages and check what is left.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{
    Delivery, GroupOrder, Settlement, SourceError, Subscription, SubscriptionPlan,
};
use dispatch_api::message::Message;
use dispatch_api::plugin::ErrorChain;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::failure::{Checked, Failure, check, check_eq};
use super::fault::{Fault, Operation, Rule};
use super::fixture::SourceOptions;
use super::profile::Capability;
use super::stored::Destination;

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
        let properties = self.subscription.properties();
        let most = properties.max_receive.map_or(10, |max| max.get().min(10));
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
            let expected = format!("{most} deliveries at most, according to `max_receive`");
            check(received.len() <= most, "receive", expected, observed)?;

            for delivery in received {
                if is_behind {
                    self.context.settle_ok(delivery, Settlement::Retry).await?;
                    continue;
                }

                let id = id_of(delivery.received().body());
                let settlement = handle(&id);
                is_behind =
                    settlement.brings_it_back() && properties.order != GroupOrder::Unordered;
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
