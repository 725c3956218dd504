//! Cases for redrive policies: the limit on attempts and the dead-letter queue.

use std::slice;

use dispatch_api::ErrorClass;
use dispatch_api::consume::Settlement;

use super::helpers::check_content;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{Queue, check_same, id_of};
use crate::conformance::{Capability, Case, Checked, Destination, Failure, check_eq};

pub(super) const CASES: &[Case] = &[
    case!(
        redrive_moves_a_spent_message_once,
        "after max_attempts deliveries a message is dead-lettered once, unchanged; a requeued \
         message starts again at its first attempt"
    )
    .needs(&[Capability::Redrive]),
    case!(
        redrive_takes_only_what_is_spent,
        "an ack on the last attempt, or a drop before that attempt, does not dead-letter a \
         message; a drop on the last attempt does if the profile declares DropAtCapIsDead"
    )
    .needs(&[Capability::Redrive]),
    case!(
        redrive_spends_only_what_was_handled,
        "a message that always fails does not use up the attempts of other messages with the same \
         key"
    )
    .needs(&[Capability::Redrive, Capability::SingleRetry]),
    case!(
        redrive_of_a_wrong_policy_is_refused,
        "these are configuration errors: an incomplete redrive policy, max_attempts out of range, \
         a missing dead-letter queue, and a queue that is its own dead-letter queue"
    )
    .needs(&[Capability::Redrive]),
    case!(
        redrive_marks_the_last_attempt,
        "is_last_attempt is true for the last delivery that a redrive policy allows, and no other"
    )
    .needs(&[Capability::Redrive, Capability::LastAttempt]),
];

/// Returns an empty queue that allows `cap` attempts per message, and its dead-letter queue.
pub(super) async fn capped<'c>(
    context: &'c Context<'c>,
    cap: u32,
) -> Checked<(Queue<'c>, Destination)> {
    let destination = context.destination().await?;
    let dead = context.named_destination("spent").await?;
    let plan = context.capped_plan(&destination, cap, &dead);
    let queue = context.subscribe_with(destination, context.options(), plan);
    Ok((queue.await?, dead))
}

async fn redrive_moves_a_spent_message_once(context: &Context<'_>) -> Checked {
    const CAP: u32 = 3;
    let (mut queue, dead) = capped(context, CAP).await?;
    let hook = context.hook_of("größer \\u{1F4E6} \\t");
    // Only the count shows whether a reopening has cost an attempt.
    let can_reopen = context.has(Capability::Count) || context.attempts_lost_by_reopening() == 0;
    if !can_reopen {
        context.unchecked("attempts across a reopening (Profile::prefetch without Count)");
    }

    for letters in 1..=2 {
        let ids = context
            .put(&queue.destination, slice::from_ref(&hook))
            .await?;

        let (mut count, mut is_reopened) = (0, false);
        while count < CAP {
            let delivery = queue.next_is(&ids[0]).await?;
            count = context.check_count(&*delivery, count + 1, is_reopened)?;
            context.settle_ok(delivery, Settlement::Retry).await?;

            is_reopened = count == 1 && can_reopen;
            if is_reopened {
                queue = queue.reopened().await?;
            }
        }

        // Some brokers dead-letter the message only on the next receive.
        let time = context.profile.lease + context.profile.margin();
        queue.nothing_comes(time).await?;
        for letter in context.dead_letters(&dead, letters).await? {
            check_content(context, &hook, (&letter.body, &letter.attributes))?;
        }
        queue.expect_unsettled(0).await?;
    }
    Ok(())
}

async fn redrive_takes_only_what_is_spent(context: &Context<'_>) -> Checked {
    let (queue, dead) = capped(context, 2).await?;
    let ids = queue.put_hooks(3).await?;
    // Each list holds the settlements of one message, which are applied from last to first.
    let mut settlements = [
        vec![Settlement::Ack, Settlement::Retry],
        vec![Settlement::Drop],
        vec![Settlement::Drop, Settlement::Retry],
    ];

    for _ in 0..5 {
        let delivery = queue.take(1).await?.remove(0);
        let id = id_of(delivery.received().body());
        let at = ids.iter().position(|known| *known == id);
        let settlement = at.and_then(|at| settlements[at].pop());
        let settlement = settlement
            .ok_or_else(|| Failure::new("receive", "remaining messages", "another message"))?;
        context.settle_ok(delivery, settlement).await?;
    }

    queue.nothing_comes(context.profile.margin()).await?;
    let spent = match context.has(Capability::DropAtCapIsDead) {
        true => &ids[2..],
        false => &[],
    };
    let letters = context.dead_letters(&dead, spent.len()).await;
    let letters = letters.map_err(|failure| {
        let behavior = "dead-letters a message that is dropped on its last attempt";
        context.advise(failure, Capability::DropAtCapIsDead, behavior)
    })?;
    let letters: Vec<String> = letters.iter().map(|letter| id_of(&letter.body)).collect();
    check_same("dead letters", spent, &letters)?;
    queue.expect_unsettled(0).await
}

async fn redrive_spends_only_what_was_handled(context: &Context<'_>) -> Checked {
    let (queue, dead) = capped(context, 3).await?;
    let hooks = [0; 10].map(|_| context.hook().with_key("quay-7"));
    let mut expected = context.put(&queue.destination, &hooks).await?;
    let poison = expected.remove(2);
    let handled = queue.handle_all(expected.len() + 3, |id| match *id == poison {
        true => Settlement::Retry,
        false => Settlement::Ack,
    });
    let (failed, good): (Vec<_>, Vec<_>) = handled.await?.into_iter().partition(|id| *id == poison);
    check_eq("attempts of the one that fails", &3, &failed.len())?;
    match context.has(Capability::Order) {
        true => check_eq("the others, in order", &expected, &good)?,
        false => check_same("the others", &expected, &good)?,
    }
    let letters = context.dead_letters(&dead, 1).await?;
    check_eq("the dead letter", &poison, &id_of(&letters[0].body))
}

async fn redrive_of_a_wrong_policy_is_refused(context: &Context<'_>) -> Checked {
    let highest = context.profile.max_attempts.unwrap_or(u32::MAX);
    let (queue, dead) = capped(context, highest).await?;
    queue.close().await?;

    let destination = context.destination().await?;
    let missing = context.fixture.missing();
    let before = context.destinations().await?;
    for (cap, dead, what) in [
        (Some(3), None, "max_attempts alone"),
        (None, Some(&dead), "a dead-letter queue alone"),
        (Some(0), Some(&dead), "max_attempts of zero"),
        (highest.checked_add(1), Some(&dead), "max_attempts too high"),
        (Some(3), Some(&missing), "a missing dead-letter queue"),
        (Some(3), Some(&destination), "the source itself"),
    ] {
        let mut plan = context.plan_for(&destination);
        plan.max_attempts = cap;
        plan.dead_letter = dead.map(|dead| dead.name().to_owned());
        let options = context.options();
        let opened = context.try_open(&destination, &options, &plan).await?;
        let class = opened.err().map(|error| error.class());
        check_eq("the destinations", &before, &context.destinations().await?)?;
        let step = format!("the class of {what}");
        check_eq(&step, &Some(ErrorClass::Config), &class)?;
    }
    Ok(())
}

async fn redrive_marks_the_last_attempt(context: &Context<'_>) -> Checked {
    let (uncapped, _, delivery) = context.received().await?;
    let is_last = delivery.received().is_last_attempt();
    check_eq("is_last_attempt without a policy", &false, &is_last)?;
    context.settle_ok(delivery, Settlement::Ack).await?;
    uncapped.close().await?;

    let (queue, _) = capped(context, 2).await?;
    let ids = queue.put_hooks(1).await?;
    for expected in [false, true] {
        let delivery = queue.next_is(&ids[0]).await?;
        let is_last = delivery.received().is_last_attempt();
        check_eq("is_last_attempt", &expected, &is_last)?;
        context.settle_ok(delivery, Settlement::Retry).await?;
    }
    Ok(())
}
