//! Cases for sources that retry by publishing a copy, because their broker cannot delay a message.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::Settlement;
use dispatch_api::plugin::{DrainReport, Guarantees};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Receipt, Sink, SinkError};
use tokio::time::Instant;

use super::dead_letters::await_letters;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{check_same, id_of};
use crate::conformance::{Capability, Case, Checked, Gate, Hold, check, check_eq};

pub(super) const CASES: &[Case] = &[
    case!(
        copy_is_stored_before_the_original_is_done,
        "a retry copy is published once, only through the plan's sink, and the original message is \
         consumed when the copy is stored"
    )
    .needs(&[Capability::Copies]),
    case!(
        copy_that_fails_keeps_the_original,
        "a retry whose copy cannot be published returns an error and keeps the original; without \
         a sink for copies, a retry is rejected or the message is redelivered"
    )
    .needs(&[Capability::Copies]),
    case!(
        copy_that_fails_counts_as_an_attempt,
        "a message whose retry copies are rejected is redelivered with a rising count, up to \
         max_attempts"
    )
    .optional()
    .needs(&[
        Capability::Copies,
        Capability::Count,
        Capability::CountsFailedCopies,
    ]),
    case!(
        copy_outlives_what_is_acked_behind_its_original,
        "acknowledging later messages does not acknowledge a retry copy"
    )
    .needs(&[Capability::Copies]),
];

/// A sink that waits at a gate before each delivery. Without a gate, every delivery fails.
struct Publisher {
    inner: Arc<dyn Sink>,
    gate: Option<Arc<Gate>>,
}

#[async_trait]
impl Sink for Publisher {
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let Some(gate) = &self.gate else {
            let text = "this sink stores nothing";
            return Err(SinkError::transient(Outcome::NotStored, "Broken", text));
        };
        gate.pass().await;
        self.inner.deliver(envelope, ctx).await
    }

    fn guarantees(&self) -> Guarantees {
        self.inner.guarantees()
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.inner.drain(deadline).await
    }
}

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publisher").finish_non_exhaustive()
    }
}

fn publisher(inner: Option<Arc<dyn Sink>>, gate: Option<Arc<Gate>>) -> Option<Arc<dyn Sink>> {
    let inner = inner?;
    Some(Arc::new(Publisher { inner, gate }))
}

async fn copy_is_stored_before_the_original_is_done(context: &Context<'_>) -> Checked {
    let destination = context.destination().await?;
    let ids = context.put_hooks(&destination, 1).await?;
    let elsewhere = context.named_destination("later").await?;
    let hold = Hold::new();
    let mut plan = context.plan_for(&elsewhere);
    plan.out_retry = publisher(context.fixture.sink(&elsewhere), Some(hold.gate()));
    let options = context.options();
    let queue = context.subscribe_with(destination, options, plan).await?;

    let delivery = queue.next_is(&ids[0]).await?;
    let mut settling = pin!(context.settle_ok(delivery, Settlement::Retry));
    // Allow time for the copy to reach the gate, and for a faulty source to acknowledge early.
    let early = tokio::time::timeout(context.profile.margin() * 3, &mut settling).await;
    let rule = "a wait for the copy";
    check(
        early.is_err(),
        "retry",
        rule,
        "a result before the copy was stored",
    )?;
    queue
        .check_unsettled_now("remaining messages before the copy is stored", 1)
        .await?;

    hold.release();
    settling.await?;
    queue.expect_unsettled(0).await?;
    let copies = context.dead_letters(&elsewhere, 1).await?;
    check_eq("the copy", &ids[0], &id_of(&copies[0].body))
}

async fn copy_that_fails_keeps_the_original(context: &Context<'_>) -> Checked {
    let sinks: &[bool] = match context.has(Capability::OwnCopies) {
        true => &[true],
        false => &[true, false],
    };
    for &has_sink in sinks {
        let destination = context.destination().await?;
        let ids = context.put_hooks(&destination, 1).await?;
        let mut plan = context.plan_for(&destination);
        let sink = context.fixture.sink(&destination);
        plan.out_retry = publisher(sink.filter(|_| has_sink), None);
        let broken = context.subscribe_with(destination.clone(), context.options(), plan);
        match broken.await {
            Ok(broken) => {
                let delivery = broken.next_is(&ids[0]).await?;
                if has_sink {
                    context.settle_err(delivery, Settlement::Retry).await?;
                } else if let Err(error) = context.settled(delivery, Settlement::Retry).await? {
                    check_eq("a retry without out_retry", &"refused", &error.as_str())?;
                } else {
                    // The source retries in place.
                    let again = broken.next_is(&ids[0]).await;
                    drop(again.map_err(|it| it.within("a retry without out_retry"))?);
                }
                broken.close().await?;
            }
            // A source may also reject a plan without a sink when the subscription opens.
            Err(failure) if has_sink => return Err(failure),
            Err(_) => {}
        }

        let queue = context.subscribe(destination).await?;
        queue.expect_unsettled(1).await?;
        queue.only_these_are_left(&ids).await?;
    }
    Ok(())
}

async fn copy_that_fails_counts_as_an_attempt(context: &Context<'_>) -> Checked {
    const CAP: u32 = 3;
    let destination = context.destination().await?;
    let dead = context.named_destination("spent").await?;
    let ids = context.put_hooks(&destination, 1).await?;
    let mut plan = match context.has(Capability::Redrive) {
        true => context.capped_plan(&destination, CAP, &dead),
        false => context.plan_for(&destination),
    };
    match context.has(Capability::OwnCopies) {
        true => context.set_writable(&destination, false).await?,
        false => plan.out_retry = publisher(plan.out_retry, None),
    }
    let queue = context
        .subscribe_with(destination, context.options(), plan)
        .await?;

    let attempt = async |number| {
        let delivery = queue.next_is(&ids[0]).await?;
        let count = delivery.received().redelivery_count();
        check_eq("the count of deliveries", &Some(number), &count).map(|()| delivery)
    };
    for number in 1..CAP {
        let failed = context.settle_err(attempt(number).await?, Settlement::Retry);
        let failed = failed.await;
        if failed.is_err() && context.has(Capability::OwnCopies) {
            context.expect_rejected(&queue.destination, 1).await?;
        }
        failed?;
    }
    let last = attempt(CAP).await?;

    // The rejection may affect the whole server, including the dead-letter destination.
    if context.has(Capability::OwnCopies) {
        context.set_writable(&queue.destination, true).await?;
    }
    if context.has(Capability::Redrive) {
        context.settle_ok(last, Settlement::Retry).await?;
        let receive = async || queue.nothing_comes(Duration::ZERO).await;
        let letters = await_letters(context, &dead, 1, receive).await?;
        check_same("dead letters", &ids, &letters)?;
    } else {
        context.settle_ok(last, Settlement::Ack).await?;
    }
    queue.expect_unsettled(0).await
}

async fn copy_outlives_what_is_acked_behind_its_original(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(3).await?;
    let mut received = queue.take(3).await?;
    let retried = received.remove(0);
    let id = id_of(retried.received().body());
    context.settle_ok(retried, Settlement::Retry).await?;
    context.ack_all(received).await?;
    queue.expect_unsettled(1).await?;
    let queue = queue.reopened().await?;
    queue.only_these_are_left(&[id]).await
}
