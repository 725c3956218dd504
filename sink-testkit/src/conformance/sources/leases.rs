//! Cases for leases: no other consumer receives a message while its delivery is held.

use std::pin::pin;
use std::time::Duration;

use dispatch_api::consume::{Lease, Settlement};
use tokio::time::{Instant, sleep, timeout};

use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::profile::Clock;
use crate::conformance::queue::{Deliveries, Queue, id_of, ids_of};
use crate::conformance::{
    Capability, Case, Checked, Failure, Fault, FaultKind, Hold, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        lease_lasts_while_a_delivery_is_kept,
        "a held delivery is not redelivered, however long its handler takes, reports when its \
         lease ends, and counts as one attempt"
    ),
    case!(
        lease_expires_behind_held_deliveries,
        "the message of a dropped delivery is redelivered while many earlier ones are held"
    )
    .needs(&[Capability::Extension, Capability::Lease]),
    case!(
        lease_extension_stops_with_its_delivery,
        "lease extensions stop when a delivery is settled or dropped, and the message of a dropped \
         delivery is redelivered within one lease period"
    )
    .needs(&[Capability::Extension, Capability::Lease])
    .needs_faults(Operation::Extend, &[FaultKind::Requests]),
    case!(
        lease_extension_refused_is_lost,
        "a lease that the broker does not extend is reported as lost, and settling the delivery \
         fails"
    )
    .needs(&[Capability::Extension])
    .needs_faults(Operation::Extend, &[FaultKind::Gone]),
    case!(
        lease_extension_failure_is_tried_again,
        "an extension that did not reach the broker is retried while the lease lasts"
    )
    .needs(&[Capability::Extension])
    .needs_faults(Operation::Extend, &[FaultKind::LoseRequest]),
    case!(
        lease_extension_partial_failure_loses_only_those,
        "if one of ten extensions fails, only that lease is lost"
    )
    .optional()
    .needs(&[Capability::Extension])
    .needs_faults(Operation::Extend, &[FaultKind::Entries]),
    case!(
        settlement_wins_over_an_extension_under_way,
        "a retry delay overrides an extension that is in flight"
    )
    .needs(&[Capability::Extension, Capability::Delay])
    .needs_faults(Operation::Extend, &[FaultKind::HoldRequest]),
    case!(
        lease_settings_are_bounded,
        "a lease of zero or above the broker's maximum is rejected, if the lease is an option"
    )
    .optional()
    .needs(&[Capability::Lease]),
];

/// More deliveries than a source is likely to examine in one search for expired leases.
const MANY: u8 = 200;

fn check_leased(step: &str, lease: &Lease) -> Checked {
    check(
        !lease.is_lost(),
        step,
        "a lease that is still held",
        "a lease that is reported as lost",
    )
    .map_err(Failure::timing)
}

/// Checks that a lease is reported as lost within `limit`.
pub(super) async fn is_lost(step: &str, lease: Lease, limit: Duration) -> Checked {
    let reported = timeout(limit, lease.lost()).await.is_ok();
    let expected = format!("it is reported as lost within {limit:?}");
    check(reported, step, expected, "no report of the loss").map_err(Failure::timing)
}

async fn lease_lasts_while_a_delivery_is_kept(context: &Context<'_>) -> Checked {
    let is_extended = context.has(Capability::Extension);
    let options = match is_extended {
        true => context.options(),
        false => context.long_lease(),
    };
    let lease_time = options.lease;
    let (queue, ids) = context.queue_with(options, 10).await?;
    let mut deliveries = queue.take_these(&ids).await?;

    let (second, time) = match is_extended {
        true => (Some(queue.another().await?), lease_time * 3),
        false => (None, lease_time / 3),
    };
    let other = second.as_ref().unwrap_or(&queue);
    let begun = Instant::now();
    while begun.elapsed() < time {
        other
            .nothing_comes(Duration::ZERO)
            .await
            .map_err(Failure::timing)?;
        for delivery in &deliveries {
            let lease = delivery.received().lease();
            check_leased("a delivery that is kept", lease)?;
            if !context.has(Capability::Lease) {
                continue;
            }
            let now = Instant::now();
            let until = lease.until();
            let left = until.map(|until| until.saturating_duration_since(now));
            let most = lease_time + context.latency();
            check(
                left.is_some_and(|left| !left.is_zero() && left <= most),
                "the end of a lease that is kept",
                format!("in the future and within {most:?}"),
                left.map_or_else(|| "none".to_owned(), |left| format!("in {left:?}")),
            )
            .map_err(Failure::timing)?;
        }
    }

    // A source that prefetches could otherwise take the retried message.
    if let Some(second) = second {
        second.close().await?;
    }
    let retried = deliveries.pop_if(|_| context.has(Capability::Count));
    context.ack_all(deliveries).await?;
    if let Some(delivery) = retried {
        let id = id_of(delivery.received().body());
        context.settle_ok(delivery, Settlement::Retry).await?;
        let again = queue.next_is(&id).await?;
        let count = again.received().redelivery_count();
        check_eq("the count after one held delivery", &Some(2), &count)?;
        context.settle_ok(again, Settlement::Ack).await?;
    }
    queue.expect_unsettled(0).await
}

/// Receives and holds `count` deliveries, or as many as the source allows to be unsettled.
async fn hold_up_to(queue: &Queue<'_>, count: usize) -> Checked<Deliveries> {
    let mut held = queue.take(1).await?;
    let mut last_arrival = Instant::now();
    while held.len() < count && last_arrival.elapsed() < queue.context.latency() * 2 {
        // A source may report its limit as an error.
        let more = queue.try_receive(count - held.len()).await?;
        match more.unwrap_or_default() {
            more if more.is_empty() => sleep(Duration::from_millis(10)).await,
            more => {
                held.extend(more);
                last_arrival = Instant::now();
            }
        }
    }
    Ok(held)
}

async fn lease_expires_behind_held_deliveries(context: &Context<'_>) -> Checked {
    let (queue, _) = context
        .queue_with(context.long_lease(), MANY.into())
        .await?;
    let mut held = hold_up_to(&queue, MANY.into()).await?;
    let count = held.len();
    let dropped = held.pop().map(|last| id_of(last.received().body()));
    let held_ids = ids_of(&held);

    // A source may examine only ten leases in each receive.
    let scan = queue.options.wait * u32::from(MANY / 10);
    let limit = queue.options.lease + scan + context.latency();
    let begun = Instant::now();
    let mut has_returned = false;
    while !has_returned && begun.elapsed() < limit {
        for delivery in queue.try_receive(10).await?.unwrap_or_default() {
            let id = id_of(delivery.received().body());
            has_returned |= dropped.as_ref() == Some(&id);
            // A busy machine can let a lease expire. Any other message must make room.
            match held_ids.contains(&id) {
                true => held.push(delivery),
                false => drop(context.settled(delivery, Settlement::Ack).await?),
            }
        }
        sleep(Duration::from_millis(10)).await;
    }

    let step = format!("a dropped delivery behind {} held ones", held_ids.len());
    let expected = format!("a redelivery within {limit:?}");
    check(has_returned, &step, expected, "none").map_err(Failure::timing)?;
    match count < MANY.into() {
        true => Err(Failure::unproved(format!(
            "{MANY} held deliveries (the source delivered only {count})"
        ))),
        false => Ok(()),
    }
}

async fn lease_extension_stops_with_its_delivery(context: &Context<'_>) -> Checked {
    let lease = context.profile.lease;
    for is_settled in [true, false] {
        let (queue, id, delivery) = context.received().await?;
        context.sleep(lease * 3 / 2).await;
        check_leased("a delivery that is kept", delivery.received().lease())?;
        let extensions = || queue.requests(Operation::Extend);
        check(extensions() > 0, "extensions of a lease", "some", "none")?;

        match is_settled {
            true => context.settle_ok(delivery, Settlement::Ack).await?,
            false => drop(delivery),
        }
        let begun = Instant::now();
        if matches!(context.profile.clock, Clock::Real) {
            // An extension may still be in flight.
            context.sleep(lease / 3).await;
        }
        let ended = extensions();

        if is_settled {
            queue.is_gone().await?;
        } else {
            drop(queue.next_is(&id).await?);
            let (after, latest) = (begun.elapsed(), lease + context.latency());
            let expected = format!("within {latest:?}");
            let observed = format!("after {after:?}");
            check(after <= latest, "the redelivery", expected, observed)
                .map_err(Failure::timing)?;
        }
        let step = "extensions after the end of a delivery";
        check_eq(step, &ended, &extensions()).map_err(Failure::timing)?;
    }
    Ok(())
}

async fn lease_extension_refused_is_lost(context: &Context<'_>) -> Checked {
    let (queue, _, delivery) = context.received().await?;
    queue.inject_always(Operation::Extend, Fault::Gone)?;
    let lease = delivery.received().lease().clone();
    let limit = context.profile.lease + context.profile.margin();
    is_lost("a lease that is not extended", lease, limit).await?;
    context.faults()?.clear();
    context.settle_err(delivery, Settlement::Retry).await?;
    queue.expect_unsettled(1).await
}

async fn lease_extension_failure_is_tried_again(context: &Context<'_>) -> Checked {
    // Use a long lease, because the second attempt to extend it has only a fraction of the lease
    // period, and may need a new connection.
    let options = context.long_lease();
    let lease = options.lease;
    let (queue, ids) = context.queue_with(options, 1).await?;
    let delivery = queue.next_is(&ids[0]).await?;
    queue.inject(Operation::Extend, Fault::LoseRequest)?;
    let other = queue.another().await?;
    other
        .nothing_comes(lease * 3 / 2)
        .await
        .map_err(Failure::timing)?;
    check_leased("after a failed extension", delivery.received().lease())?;
    context.settle_ok(delivery, Settlement::Ack).await?;
    queue.expect_unsettled(0).await
}

async fn lease_extension_partial_failure_loses_only_those(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(10).await?;
    let deliveries = queue.take(10).await?;
    let bad = context.random(deliveries.len());
    let id = id_of(deliveries[bad].received().body());
    let fault = context.entry_fails(&*deliveries[bad])?;
    queue.inject_always(Operation::Extend, fault)?;

    let other = queue.another().await?;
    let came = other.receive_for(context.profile.lease * 2).await?;
    context.faults()?.clear();

    let others = ids_of(&came).iter().filter(|came| **came != id).count();
    check_eq("neighbours that another consumer got", &0, &others).map_err(Failure::timing)?;
    for (number, delivery) in deliveries.into_iter().enumerate() {
        let is_lost = delivery.received().lease().is_lost();
        check_eq("a lease is lost", &(number == bad), &is_lost).map_err(Failure::timing)?;
        if number != bad {
            context.settle_ok(delivery, Settlement::Ack).await?;
        }
    }
    queue.expect_unsettled(1).await
}

async fn settlement_wins_over_an_extension_under_way(context: &Context<'_>) -> Checked {
    let (queue, id, delivery) = context.received().await?;
    let request = Hold::new();
    queue.inject(Operation::Extend, Fault::HoldRequest(request.gate()))?;
    let limit = context.profile.lease;
    let arrived = context.within(limit, "wait for an extension", request.arrived());
    arrived.await?;

    let delay = context.short_delay();
    let begun = Instant::now();
    let mut settling = pin!(context.settle_ok(delivery, Settlement::RetryAfter(delay)));
    // The source may either wait for the extension or cancel the extension before it settles.
    let early = timeout(context.profile.margin(), &mut settling).await;

    request.release();
    match early {
        Ok(settled) => settled?,
        Err(_) => settling.await?,
    }
    queue.returns_after(&id, begun, delay).await
}

async fn lease_settings_are_bounded(context: &Context<'_>) -> Checked {
    let second = Duration::from_secs(1);
    let mut expected = vec![(Duration::ZERO, false), (second, true)];
    if let Some(max) = context.profile.max_lease {
        expected.extend([(max, true), (max + second, false)]);
    }

    for (lease, is_right) in expected {
        // Use a new destination, because a broker may retain the first subscription's settings.
        let destination = context.destination().await?;
        let mut options = context.options();
        options.lease = lease;
        let is_accepted = context.try_source(&destination, &options).is_ok() && {
            let plan = context.plan_for(&destination);
            let opened = context.try_open(&destination, &options, &plan);
            opened.await?.is_ok()
        };
        if is_accepted && !is_right && ignores_lease_option(context).await? {
            return Err(Failure::unclaimed("an option for the lease"));
        }

        let step = format!("a lease of {lease:?} is accepted");
        check_eq(&step, &is_right, &is_accepted)?;
    }
    Ok(())
}

/// Whether the length of a lease does not follow the options, as when the producer or the queue
/// sets it.
async fn ignores_lease_option(context: &Context<'_>) -> Checked<bool> {
    let time_left = async |lease| {
        let mut options = context.options();
        options.lease = lease;
        let (queue, ids) = context.queue_with(options, 1).await?;
        let until = queue.next_is(&ids[0]).await?.received().lease().until();
        Checked::Ok(until.map(|until| until.saturating_duration_since(Instant::now())))
    };

    let (short, long) = (Duration::from_secs(1), context.ample_lease().lease);
    let (Some(of_short), Some(of_long)) = (time_left(short).await?, time_left(long).await?) else {
        return Ok(false);
    };
    Ok(of_long.saturating_sub(of_short) < long.saturating_sub(short) / 2)
}
