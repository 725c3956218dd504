//! Cases for retries: the same message is redelivered, immediately or after its delay.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::slice;
use std::time::Duration;

use dispatch_api::consume::{Received, Settlement};
use futures_util::FutureExt as _;
use tokio::time::Instant;

use super::helpers::{Seen, check_content, check_identity, until_acked};
use super::settle::check_settlement_fails;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::id_of;
use crate::conformance::{
    Capability, Case, Checked, Failure, Fault, FaultKind, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        retry_brings_the_same_message_back,
        "a retried message is redelivered immediately, unchanged except for its delivery count"
    ),
    case!(
        retry_storm_loses_nothing,
        "many concurrent retries lose and duplicate no message"
    ),
    case!(
        retry_that_fails_is_no_success,
        "a failed retry returns an error, and the message is redelivered when its lease ends"
    )
    .needs_faults(Operation::Nack, &[FaultKind::UnknownError]),
    case!(
        retry_lost_reply_is_unknown,
        "a retry whose response is lost returns Unknown, and the message is redelivered"
    )
    .needs_faults(Operation::Nack, &[FaultKind::LoseReply]),
    case!(
        retry_after_comes_when_its_delay_is_over,
        "a retry delay still applies after the subscription closes; a source without delays \
         rejects the delay and loses no message"
    )
    .needs(&[Capability::Delay])
    .otherwise(|context| Box::pin(retry_after_is_said_to_be_unsupported(context))),
    case!(
        retry_after_above_the_maximum_is_shortened_or_refused,
        "a delay above the broker's maximum is shortened or rejected"
    )
    .needs(&[Capability::Delay]),
];

async fn retry_brings_the_same_message_back(context: &Context<'_>) -> Checked {
    const DELIVERIES: u32 = 12;
    let (mut queue, _) = context.queue_with(context.long_lease(), 0).await?;
    let hook = context.hook_of("größer \\u{1F4E6} \\t");
    let ids = context
        .put(&queue.destination, slice::from_ref(&hook))
        .await?;

    let mut first: Option<Received> = None;
    let (mut begun, mut count) = (Instant::now(), 0);
    for number in 1..=DELIVERIES {
        let is_reopened = number == 3;
        if is_reopened {
            queue = queue.reopened().await?;
        }
        let delivery = queue.next_is(&ids[0]).await?;
        let (waited, lease) = (begun.elapsed(), queue.options.lease);
        // Without a lease, only the retry can have caused the redelivery.
        let is_prompt = waited <= lease / 2 || !context.has(Capability::Lease);
        check(
            first.is_none() || is_reopened || is_prompt,
            "a retry",
            format!("it comes well within the lease of {lease:?}"),
            format!("a redelivery after {waited:?}"),
        )
        .map_err(Failure::timing)?;

        let received = delivery.received();
        count = context.check_count(&*delivery, count + 1, is_reopened)?;
        check_content(context, &hook, (received.body(), received.attributes()))?;
        check_identity(context, first.as_ref().unwrap_or(received), received)?;
        first.get_or_insert_with(|| received.clone());

        let settlement = match number {
            DELIVERIES => Settlement::Ack,
            _ => Settlement::Retry,
        };
        begun = Instant::now();
        context.settle_ok(delivery, settlement).await?;
    }
    queue.expect_unsettled(0).await
}

async fn retry_storm_loses_nothing(context: &Context<'_>) -> Checked {
    let (queue, ids) = context.queue_with(context.ample_lease(), 60).await?;
    let retries = ids.iter().cloned().map(|id| (id, context.random(4)));
    let retries: BTreeMap<String, usize> = retries.collect();

    let seen = Seen::default();
    let (handled, planned) = (seen.clone(), retries.clone());
    let report = until_acked(&queue, ids.len(), move |received| {
        let id = id_of(received.body());
        let settlement = match handled.note(&id) < planned.get(&id).copied().unwrap_or_default() {
            true => Settlement::Retry,
            false => Settlement::Ack,
        };
        async move { settlement }
    });
    let unsettled = report.await?.unsettled;
    check_eq("settlements without a result", &0, &unsettled)?;

    let seen = seen.all();
    for (id, retries) in &retries {
        let count = seen.iter().filter(|seen| *seen == id).count();
        check_eq("how often a message was handled", &(retries + 1), &count)?;
    }
    queue.expect_unsettled(0).await
}

async fn retry_that_fails_is_no_success(context: &Context<'_>) -> Checked {
    let fault = Fault::UnknownError(500);
    check_settlement_fails(context, Settlement::Retry, fault, (None, 1)).await
}

async fn retry_lost_reply_is_unknown(context: &Context<'_>) -> Checked {
    let fault = Fault::LoseReply;
    check_settlement_fails(context, Settlement::Retry, fault, (Some("unknown"), 1)).await
}

async fn retry_after_comes_when_its_delay_is_over(context: &Context<'_>) -> Checked {
    let short = context.short_delay();
    let step = match context.profile.delay_step {
        Duration::ZERO => short,
        step => step,
    };

    // A delay between two of the broker's steps is rounded up. A zero delay retries immediately.
    for delay in [short, step * 14 / 10, Duration::ZERO] {
        let (queue, id, delivery) = context.received().await?;
        let begun = Instant::now();
        let settlement = Settlement::RetryAfter(delay);
        context.settle_ok(delivery, settlement).await?;
        let answered = begun.elapsed();
        let is_prompt = delay.is_zero() || answered < delay;
        let rule = "before the delay is over";
        check(is_prompt, "the result", rule, format!("after {answered:?}"))
            .map_err(Failure::timing)?;

        let queue = queue.reopened().await?;
        queue.returns_after(&id, begun, delay).await?;
    }
    Ok(())
}

async fn retry_after_is_said_to_be_unsupported(context: &Context<'_>) -> Checked {
    let (queue, id, delivery) = context.received().await?;
    let settlement = Settlement::RetryAfter(context.profile.lease);
    match context.settled(delivery, settlement).await? {
        // A source that publishes copies may implement the delay with a separate destination.
        Ok(()) if context.has(Capability::Copies) => {}
        Ok(()) => {
            let failure = Failure::new("retry_after", "a rejection", "Ok");
            return Err(context.advise(failure, Capability::Delay, "delays retries"));
        }
        Err(error) => check_eq("a delay that is not supported", &"refused", &error.as_str())?,
    }
    queue.expect_unsettled(1).await?;
    let queue = queue.for_redelivery().await?;
    queue.only_these_are_left(&[id]).await
}

async fn retry_after_above_the_maximum_is_shortened_or_refused(context: &Context<'_>) -> Checked {
    let max = context.profile.max_delay;
    let above = max.map(|max| max + Duration::from_secs(1));
    for delay in above.into_iter().chain([Duration::MAX]) {
        let (queue, _, delivery) = context.received().await?;
        let settling = context.settled(delivery, Settlement::RetryAfter(delay));
        let Ok(settled) = AssertUnwindSafe(settling).catch_unwind().await else {
            let step = format!("retry_after {delay:?}");
            return Err(Failure::new(step, "Ok or an error", "a panic"));
        };
        if let Err(error) = settled? {
            check_eq("a delay that is too long", &"refused", &error.as_str())?;
        }
        queue.nothing_comes(context.profile.margin() * 2).await?;
        queue.expect_unsettled(1).await?;
    }
    Ok(())
}
