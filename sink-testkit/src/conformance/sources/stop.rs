//! Cases that check that a stop, close or broker restart loses and duplicates no message.

use std::cell::Cell;
use std::time::Duration;

use dispatch_api::consume::{Settlement, Stop};
use tokio::time::{Instant, sleep};

use super::helpers::{Seen, consume};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{check_same, id_of};
use crate::conformance::{
    Capability, Case, Checked, Failure, Fault, FaultKind, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        stop_gives_back_what_was_not_handled,
        "a stopped consumer releases its unhandled messages well before their leases end"
    ),
    case!(
        stop_with_a_silent_broker_is_bounded,
        "an unresponsive broker does not prevent a consumer from stopping"
    )
    .needs_faults(Operation::Receive, &[FaultKind::Silence]),
    case!(
        close_is_honest,
        "a closed subscription receives nothing, returns an error for a settlement that it cannot \
         make, and can be closed again"
    ),
    case!(
        resume_after_close_loses_nothing,
        "a new subscription receives every message that earlier subscriptions did not settle"
    ),
    case!(
        resume_after_a_restart_of_the_broker,
        "a subscription survives a broker restart"
    )
    .needs(&[Capability::Restart]),
];

async fn stop_gives_back_what_was_not_handled(context: &Context<'_>) -> Checked {
    // Other sources may leave the messages to the end of their leases.
    let can_release = context.has(Capability::SingleRetry) && context.has(Capability::Lease);
    let options = match can_release {
        true => context.ample_lease(),
        false => context.long_lease(),
    };
    let (queue, _) = context.queue_with(options, 0).await?;
    let hooks = [0; 4].map(|_| context.hook().with_key("quay-7"));
    let ids = context.put(&queue.destination, &hooks).await?;

    let (seen, stop) = (Seen::default(), Stop::new());
    let noted = seen.clone();
    let consumer = consume(&queue, 8, stop.clone(), move |received| {
        noted.note(&id_of(received.body()));
        std::future::pending()
    });
    let stopping = async {
        let begun = Instant::now();
        while seen.all().is_empty() && begun.elapsed() < context.profile.patience() {
            sleep(Duration::from_millis(5)).await;
        }
        stop.by(Instant::now());
    };

    let limit = context.profile.patience() + context.profile.timeout * 4;
    let ended = async { tokio::join!(consumer, stopping) };
    let (report, ()) = context.within(limit, "stop", ended).await?;
    check_eq("acknowledged", &0, &report.acked)?;
    // Waiting for a lagging count could outlast the lease. The redeliveries also show what is left.
    if context.has_exact_counts() {
        queue
            .check_unsettled_now("messages left", ids.len())
            .await?;
    }

    let next = queue.another().await?;
    let (begun, last_arrival) = (Instant::now(), Cell::new(Duration::ZERO));
    let came = next.handle_all(ids.len(), |_| {
        last_arrival.set(begun.elapsed());
        Settlement::Ack
    });
    check_same("received messages", &ids, &came.await?)?;

    let (after, lease) = (last_arrival.get(), queue.options.lease);
    check(
        after < lease / 2 || !can_release,
        "redelivered messages",
        format!("well within its lease of {lease:?}"),
        format!("after {after:?}"),
    )
    .map_err(Failure::timing)
}

async fn stop_with_a_silent_broker_is_bounded(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(0).await?;
    queue.inject_always(Operation::Receive, Fault::Silence)?;
    let stop = Stop::new();
    let consumer = consume(&queue, 1, stop.clone(), |_| async { Settlement::Ack });

    let margin = context.profile.margin();
    let timeouts = context.profile.timeout * 4;
    let receiving = async {
        sleep(margin).await;
        // A consumer may first have to join its group, which takes longer on a busy machine.
        let deadline = Instant::now() + timeouts;
        while context.check_faults().is_err() && Instant::now() < deadline {
            sleep(margin).await;
        }
    };
    tokio::pin!(consumer);
    tokio::select! {
        biased;
        _ = &mut consumer => return Ok(()),
        () = receiving => {}
    }

    stop.by(Instant::now() + margin);
    context
        .within(margin + timeouts, "stop", consumer)
        .await
        .map(drop)
}

async fn close_is_honest(context: &Context<'_>) -> Checked {
    let (queue, id, delivery) = context.received().await?;
    queue.close().await?;
    queue.close().await?;
    let mut left = Vec::new();
    if context.settled(delivery, Settlement::Ack).await?.is_err() {
        left.push(id);
    }
    queue.expect_unsettled(left.len()).await?;
    left.extend(queue.put_hooks(1).await?);
    // A closed subscription may return either an error or an empty result.
    if let Ok(received) = queue.try_receive(1).await? {
        check_eq("deliveries of a closed subscription", &0, &received.len())?;
    }
    let open = queue.another().await?;
    open.only_these_are_left(&left).await
}

async fn resume_after_close_loses_nothing(context: &Context<'_>) -> Checked {
    let (queue, mut ids) = context.queue_of(5).await?;
    // Opening and closing a subscription must not consume a message.
    let queue = queue.reopened().await?;
    let mut received = queue.take(2).await?;
    let first = received.remove(0);
    let acked = id_of(first.received().body());
    context.settle_ok(first, Settlement::Ack).await?;
    drop(received);
    queue.close().await?;
    queue.expect_unsettled(4).await?;
    ids.retain(|id| *id != acked);
    ids.extend(queue.put_hooks(2).await?);
    let queue = queue.another().await?;
    queue.only_these_are_left(&ids).await
}

async fn resume_after_a_restart_of_the_broker(context: &Context<'_>) -> Checked {
    let (queue, acked, delivery) = context.received().await?;
    context.settle_ok(delivery, Settlement::Ack).await?;
    let mut ids = queue.put_hooks(1).await?;

    let watch = context.watch("restart");
    let restarted = context.fixture.restart();
    context.of_fixture("restart the broker", restarted).await?;
    ids.extend(queue.put_hooks(1).await?);

    let mut seen = Vec::new();
    let begun = Instant::now();
    while seen.len() < ids.len() && begun.elapsed() < context.profile.patience() {
        // A receive may fail because of the restart, so errors are ignored.
        if let Ok(received) = queue.try_receive(1).await? {
            for delivery in received {
                let id = id_of(delivery.received().body());
                // Ignore the message that was acknowledged before the restart, because a broker can
                // lose an ack that it confirmed just before it stopped.
                let is_new = id != acked && !seen.contains(&id);
                if context.settled(delivery, Settlement::Ack).await?.is_ok() && is_new {
                    seen.push(id);
                }
            }
        }
        sleep(Duration::from_millis(50)).await;
    }

    context.expect_effect(watch);
    check_same("received messages", &ids, &seen)
}
