//! Cases for receives that fail.
//!
//! Each case stores one message, injects faults into the source's receive requests, and checks the
//! results. It then clears the faults, and checks that the message still arrives.
//!
//! `Case::needs_faults` lists the faults that a case requires, `Profile::plays` reports whether the
//! fixture supports one, and `Queue::inject` injects one.
//!
//! A *row* is an entry in the profile's error table: a broker error, and the class that the plugin
//! must assign to it. `Fault::Row` responds to a request with that error.

use std::slice;

use dispatch_api::ErrorClass;
use dispatch_api::consume::Settlement;

use super::helpers::check_content;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::{
    Capability, Case, Checked, Fault, FaultKind, Operation, Rule, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        receive_failures_are_errors_and_lose_nothing,
        "every failed receive returns an error, and the message arrives once the broker recovers"
    )
    .needs_faults(Operation::Receive, &[FaultKind::UnknownError]),
    case!(
        receive_error_classes_are_the_tables,
        "each broker error has the class that the profile's error table declares"
    )
    .needs_faults(Operation::Receive, &[FaultKind::Row]),
    case!(
        receive_with_a_wrong_digest_is_not_delivered,
        "a message that does not match its digest is neither delivered nor settled, and is \
         redelivered"
    )
    .needs(&[Capability::Digests])
    .needs_faults(Operation::Receive, &[FaultKind::Digest]),
];

async fn receive_failures_are_errors_and_lose_nothing(context: &Context<'_>) -> Checked {
    // Each fault gets a destination called `name`, and affects `times` consecutive requests.
    for (name, kind, fault, times) in [
        ("lost", FaultKind::LoseRequest, Fault::LoseRequest, 1),
        ("unanswered", FaultKind::LoseReply, Fault::LoseReply, 1),
        ("silent", FaultKind::Silence, Fault::Silence, 1),
        (
            "broken",
            FaultKind::UnknownError,
            Fault::UnknownError(500),
            6,
        ),
    ] {
        // A message in a lost response is redelivered only when its lease expires.
        let needs_lease = kind == FaultKind::LoseReply;
        if !context.profile.plays(Operation::Receive, kind)
            || needs_lease && !context.has(Capability::Lease)
        {
            continue;
        }

        // Use a new subscription, because an earlier subscription may already have prefetched the
        // message.
        let destination = context.named_destination(name).await?;
        let ids = context.put_hooks(&destination, 1).await?;
        let queue = context.subscribe(destination).await?;
        let rule = Rule::new(Operation::Receive, fault).times(times);
        context.add_fault(&queue.destination, rule)?;

        for number in 1..=times {
            let step = format!("receive {number} with {kind:?}");
            let result = match kind {
                FaultKind::Silence => queue.try_receive(1).await?,
                _ => queue.next_result().await?,
            };
            match result {
                Err(error) => {
                    let class = error.class();
                    let rule = "a retryable class";
                    check(class.is_retryable(), &step, rule, class.as_str())?;
                }
                // A source may return an empty result for a long poll that gets no response.
                Ok(received) => {
                    let is_silent = kind == FaultKind::Silence && received.is_empty();
                    let observed = format!("Ok of {} deliveries", received.len());
                    check(is_silent, &step, "an error", observed)?;
                }
            }
        }

        context.faults()?.clear();
        queue.only_these_are_left(&ids).await?;
    }
    Ok(())
}

async fn receive_error_classes_are_the_tables(context: &Context<'_>) -> Checked {
    let (queue, ids) = context.queue_of(1).await?;
    for row in context.rows()? {
        queue.inject(Operation::Receive, Fault::Row(row.name.clone()))?;
        let received = queue.next_result().await?;
        context.faults()?.clear();
        let class = received.err().map(|error| error.class().as_str());
        let step = format!("the row {}", row.name);
        check_eq(&step, &Some(row.class.as_str()), &class)?;
    }
    queue.only_these_are_left(&ids).await
}

async fn receive_with_a_wrong_digest_is_not_delivered(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(0).await?;
    let hook = context.hook();
    let ids = context
        .put(&queue.destination, slice::from_ref(&hook))
        .await?;

    queue.inject(Operation::Receive, Fault::WrongBodyDigest)?;
    match queue.try_receive(1).await? {
        Ok(received) => check_eq("deliveries with a wrong digest", &0, &received.len())?,
        Err(error) => check_eq("the class", &ErrorClass::Transient, &error.class())?,
    }

    context.faults()?.clear();
    // The broker must still hold the message. It redelivers the message when the lease expires or,
    // if it has no leases, when `for_redelivery` reopens the subscription.
    queue.expect_unsettled(1).await?;
    let queue = queue.for_redelivery().await?;
    let delivery = queue.next_is(&ids[0]).await?;
    let received = delivery.received();
    check_content(context, &hook, (received.body(), received.attributes()))?;
    context.settle_ok(delivery, Settlement::Ack).await
}
