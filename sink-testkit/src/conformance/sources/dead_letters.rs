//! Cases for a dead-letter destination that several groups share, or that rejects messages.

use std::time::Duration;

use dispatch_api::consume::Settlement;
use tokio::time::{Instant, sleep};

use super::redrive::capped;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{Queue, check_same, id_of};
use crate::conformance::{Capability, Case, Checked, Destination, check};

pub(super) const CASES: &[Case] = &[
    case!(
        dead_letter_is_stored_for_each_group,
        "a message that fails in two groups with one dead-letter destination is stored there twice"
    )
    .needs(&[Capability::Redrive, Capability::Groups]),
    case!(
        dead_letter_that_is_rejected_keeps_the_original,
        "a message whose dead letter is rejected is kept until the broker accepts that letter"
    )
    .optional()
    .needs(&[Capability::Redrive]),
    case!(
        dead_letter_that_is_rejected_adds_no_attempt,
        "a message whose dead letter is rejected is not delivered again, blocks no other message, \
         and is dead-lettered later without a restart"
    )
    .optional()
    .needs(&[Capability::Redrive, Capability::CountsFailedCopies]),
];

/// Calls `receive` until `dead` has `count` messages or a time limit expires, and returns their
/// ids. Some sources dead-letter a message only during a receive.
pub(super) async fn await_letters(
    context: &Context<'_>,
    dead: &Destination,
    count: usize,
    receive: impl AsyncFn() -> Checked,
) -> Checked<Vec<String>> {
    let deadline = Instant::now() + context.profile.lease + context.profile.patience();
    loop {
        let letters = context.stored(dead).await?;
        if letters.len() >= count || Instant::now() > deadline {
            return Ok(letters.iter().map(|letter| id_of(&letter.body)).collect());
        }
        receive().await?;
        sleep(Duration::from_millis(10)).await;
    }
}

async fn dead_letter_is_stored_for_each_group(context: &Context<'_>) -> Checked {
    let (first, dead) = capped(context, 1).await?;
    let mut options = context.options();
    "auditors".clone_into(&mut options.group);
    let second = context.subscribe_with(first.destination.clone(), options, first.plan.clone());
    let second = second.await?;
    let id = first.put_hooks(1).await?.remove(0);

    let (one, other) = tokio::try_join!(first.next_is(&id), second.next_is(&id))?;
    context.settle_ok(one, Settlement::Retry).await?;
    context.settle_ok(other, Settlement::Retry).await?;

    let receive = async || {
        first.nothing_comes(Duration::ZERO).await?;
        second.nothing_comes(Duration::ZERO).await
    };
    let letters = await_letters(context, &dead, 2, receive).await?;
    check(
        letters == [&*id; 2],
        "dead letters",
        "one for each of 2 groups",
        letters.len().to_string(),
    )?;
    first.expect_unsettled(0).await?;
    second.expect_unsettled(0).await
}

/// Receives once, and retries the delivery if there is one. Errors are ignored, because a server
/// that rejects writes may also reject these requests.
async fn retry_next(queue: &Queue<'_>) -> Checked {
    for delivery in queue.try_receive(1).await?.unwrap_or_default() {
        let _ = queue.context.settled(delivery, Settlement::Retry).await?;
    }
    Ok(())
}

async fn dead_letter_that_is_rejected_keeps_the_original(context: &Context<'_>) -> Checked {
    let (queue, dead) = capped(context, 1).await?;
    context.set_writable(&dead, true).await?;
    let id = queue.put_hooks(1).await?.remove(0);
    let delivery = queue.next_is(&id).await?;

    // The settlement succeeds if the source moves the message only during a later receive.
    context.set_writable(&dead, false).await?;
    let _ = context.settled(delivery, Settlement::Retry).await?;
    retry_next(&queue).await?;
    context.sleep(context.profile.margin()).await;

    // The restart shows that the broker has the message, and not only the subscription's memory.
    queue.close().await?;
    context.expect_rejected(&dead, 0).await?;
    context.set_writable(&dead, true).await?;
    let queue = queue.another().await?;
    let mut letters = await_letters(context, &dead, 1, async || retry_next(&queue).await).await?;
    letters.dedup();
    check_same("dead letters after a rejection", &[id], &letters)
}

async fn dead_letter_that_is_rejected_adds_no_attempt(context: &Context<'_>) -> Checked {
    let (queue, dead) = capped(context, 1).await?;
    context.set_writable(&dead, true).await?;
    let mut ids = queue.put_hooks(3).await?;
    context.set_writable(&dead, false).await?;

    // Two spent messages can starve a source that repeats their dead letters within a receive.
    let mut spent = Vec::new();
    while !ids.is_empty() {
        let delivery = queue.take(1).await?.remove(0);
        let id = id_of(delivery.received().body());
        check(
            ids.contains(&id),
            "receive",
            "a message with an attempt left",
            "a spent message",
        )?;
        ids.retain(|other| *other != id);

        if ids.is_empty() {
            context.settle_ok(delivery, Settlement::Ack).await?;
        } else {
            let _ = context.settled(delivery, Settlement::Retry).await?;
            spent.push(id);
        }
    }
    queue
        .nothing_comes(context.profile.lease + context.profile.margin())
        .await?;

    context.expect_rejected(&dead, 0).await?;
    context.set_writable(&dead, true).await?;
    let receive = async || queue.nothing_comes(Duration::ZERO).await;
    let letters = await_letters(context, &dead, spent.len(), receive).await?;
    check_same("dead letters after a rejection", &spent, &letters)?;
    queue.expect_unsettled(0).await
}
