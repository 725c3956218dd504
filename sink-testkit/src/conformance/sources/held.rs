//! Cases for a fault that strikes while deliveries are held.
//!
//! A broker may number its deliveries per connection, or its messages per queue. Those numbers start
//! again after the fault, so the number of an old delivery then names another message.
//!
//! A broker may also end its leases in the fault. A source that notices lost leases must then
//! report them.

use dispatch_api::ErrorClass;
use dispatch_api::consume::Settlement;
use tokio::time::{Instant, sleep};

use super::leases::is_lost;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{Deliveries, Queue, check_same, id_of, ids_of};
use crate::conformance::{Capability, Case, Checked, Failure};

pub(super) const CASES: &[Case] = &[
    case!(
        settlement_after_a_cut_affects_no_other_message,
        "settling a delivery that was received before its connection was cut consumes no other \
         message; with NoticesLoss, its lease is reported as lost if it is redelivered"
    )
    .optional(),
    case!(
        settlement_after_a_restart_affects_no_other_message,
        "settling a delivery that was received before the broker restarted consumes no other \
         message; with NoticesLoss, its lease is reported as lost if it is redelivered"
    )
    .needs(&[Capability::Restart]),
    case!(
        settlement_after_a_deletion_affects_no_other_message,
        "settling a delivery of a deleted queue consumes no message of a new queue of that name"
    )
    .needs(&[Capability::Deletion]),
];

const NAME: &str = "holding";

/// The settlements of the held deliveries.
const SETTLEMENTS: [Settlement; 2] = [Settlement::Ack, Settlement::Drop];

/// One more delivery stays unsettled, to show whether the loss of its lease is reported. Waiting
/// for that report on the others would keep their settlements from reaching the broker.
const HELD: usize = SETTLEMENTS.len() + 1;

/// As many messages are consumed before the held ones. These new messages therefore take the held
/// deliveries' numbers, whether or not those are redelivered first.
const NEW_MESSAGES: usize = 2 * HELD;

async fn settlement_after_a_cut_affects_no_other_message(context: &Context<'_>) -> Checked {
    let proxy = context.fixture.proxy();
    let proxy = proxy.filter(|_| context.has(Capability::SourceProxy));
    if proxy.is_none() && !context.has(Capability::IdleClose) {
        return Err(Failure::not_applicable(
            "no Capability::SourceProxy or IdleClose",
        ));
    }
    let (queue, held) = hold(context).await?;

    let watch = context.watch(proxy.map_or("close_idle", |_| "proxy"));
    match proxy {
        Some(proxy) => proxy.cut().await,
        None => {
            let closing = context.fixture.close_idle();
            context.of_fixture("close the connections", closing).await?;
        }
    }

    settle_beside_new_messages(queue, held).await?;
    context.expect_effect(watch);
    Ok(())
}

async fn settlement_after_a_restart_affects_no_other_message(context: &Context<'_>) -> Checked {
    let (queue, held) = hold(context).await?;

    let watch = context.watch("restart");
    let restarting = context.fixture.restart();
    context.of_fixture("restart the broker", restarting).await?;

    settle_beside_new_messages(queue, held).await?;
    context.expect_effect(watch);
    Ok(())
}

async fn settlement_after_a_deletion_affects_no_other_message(context: &Context<'_>) -> Checked {
    let (queue, held) = hold(context).await?;

    context.delete(context.fixture, &queue.destination).await?;
    let creating = context.fixture.create(NAME);
    context
        .of_fixture("create the queue again", creating)
        .await?;

    settle_beside_new_messages(queue, held).await
}

/// Returns a subscription that has consumed some messages, and holds the next ones.
async fn hold<'c>(context: &'c Context<'c>) -> Checked<(Queue<'c>, Deliveries)> {
    let destination = context.named_destination(NAME).await?;
    context.put_hooks(&destination, HELD).await?;
    let (options, plan) = (context.long_lease(), context.plan_for(&destination));
    let queue = context.subscribe_with(destination, options, plan).await?;
    let consumed = queue.take(HELD).await?;
    context.ack_all(consumed).await?;

    queue.put_hooks(HELD).await?;
    let held = queue.take(HELD).await?;
    Ok((queue, held))
}

async fn settle_beside_new_messages(queue: Queue<'_>, mut held: Deliveries) -> Checked {
    let context = queue.context;
    let reports_loss = context.has(Capability::NoticesLoss) && context.has(Capability::Extension);
    let unsettled = held.pop().expect("a case holds several deliveries");
    let watched = reports_loss.then(|| id_of(unsettled.received().body()));

    let ids = queue.put_hooks(NEW_MESSAGES).await?;
    let step = "messages after the fault";
    let (queue, new) = receive_new(queue, &ids, watched.as_ref(), step).await?;

    // An old delivery may be lost by now, so its own result does not matter.
    for (delivery, settlement) in held.into_iter().zip(SETTLEMENTS) {
        let _ = context.settled(delivery, settlement).await?;
    }
    context.sleep(context.profile.margin()).await;

    if watched.is_some_and(|id| ids_of(&new).contains(&id)) {
        let step = "the lease of a held message that was delivered again";
        let limit = queue.options.lease + context.latency();
        is_lost(step, unsettled.received().lease().clone(), limit).await?;
    }
    drop(unsettled);

    // A count could not tell a lost message from an old one that is redelivered late.
    for delivery in new {
        let _ = context.settled(delivery, Settlement::Retry).await?;
    }
    let step = "unhandled messages after the old deliveries were settled";
    receive_new(queue.reopened().await?, &ids, None, step)
        .await
        .map(drop)
}

/// Receives the messages with these ids, and holds them, as well as `watched` if it arrives.
/// Acknowledges all others.
async fn receive_new<'c>(
    mut queue: Queue<'c>,
    ids: &[String],
    watched: Option<&String>,
    step: &str,
) -> Checked<(Queue<'c>, Deliveries)> {
    let context = queue.context;
    let deadline = Instant::now() + queue.options.lease + context.profile.patience();
    let (mut new, mut redelivered) = (Deliveries::new(), None);

    // The broker may have requeued the watched message behind the new ones.
    let mut spare_receives = 0..usize::from(watched.is_some());

    while Instant::now() < deadline
        && (new.len() < ids.len() || redelivered.is_none() && spare_receives.next().is_some())
    {
        let deliveries = match queue.try_receive(ids.len()).await? {
            // A consumer opens the source again after such an error.
            Err(error) if error.class() == ErrorClass::Config => {
                queue = queue.reopened().await?;
                new.clear();
                redelivered = None;
                continue;
            }
            // Other errors are expected after the fault.
            received => received.unwrap_or_default(),
        };

        for delivery in deliveries {
            let id = id_of(delivery.received().body());
            if ids.contains(&id) {
                new.retain(|earlier| id_of(earlier.received().body()) != id);
                new.push(delivery);
            } else if watched == Some(&id) {
                redelivered = Some(delivery);
            } else {
                let _ = context.settled(delivery, Settlement::Ack).await?;
            }
        }
        sleep(context.profile.margin() / 10).await;
    }

    check_same(step, ids, &ids_of(&new))?;
    new.extend(redelivered);
    Ok((queue, new))
}
