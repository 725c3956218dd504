//! Cases for receiving: every message arrives at one subscription of each group.

use std::num::NonZeroUsize;
use std::time::Duration;

use dispatch_api::ErrorClass;
use dispatch_api::consume::{Settlement, SourceError};
use dispatch_api::plugin::ErrorChain;
use tokio::time::{Instant, sleep, timeout_at};

use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{Queue, check_same, ids_of};
use crate::conformance::scan::absent;
use crate::conformance::{
    Capability, Case, Checked, Failure, Fault, FaultKind, Hold, Operation, check, check_eq,
};

pub(super) const CASES: &[Case] = &[
    case!(
        receive_waits_for_a_first_message,
        "a receive waits until a message arrives or the wait time elapses; an empty result is not \
         an error, even if the wait is longer than the source's timeout"
    ),
    case!(
        receive_dropped_while_waiting_loses_nothing,
        "cancelling a receive loses no message"
    ),
    case!(
        missing_or_forbidden_destination_is_config,
        "a missing or forbidden destination is a configuration error, also when it is tried again; the \
         source does not create a missing destination, and other subscriptions are not affected"
    ),
    case!(
        receive_consumers_compete,
        "two subscriptions of one group share the messages, and one keeps receiving after the \
         other closes"
    )
    .needs(&[Capability::Compete]),
    case!(
        receive_groups_each_get_all,
        "each group receives every message; without groups, the group name has no effect"
    )
    .needs(&[Capability::Groups])
    .otherwise(|context| Box::pin(without_groups_all_share(context))),
    case!(
        receive_destinations_do_not_mix,
        "a source receives nothing from a destination with a similar name"
    ),
    case!(
        receive_prefetch_is_bounded,
        "a source leases no more messages than were requested, plus its declared prefetch"
    )
    .needs(&[Capability::InFlight]),
    case!(
        debug_shows_no_payload_and_no_secret,
        "no Debug text of a source, a subscription or a delivery shows a payload or a secret"
    ),
];

async fn receive_waits_for_a_first_message(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(0).await?;
    // Warm up, because the first receive may have to join the consumer group.
    let _ = queue.receive(1).await?;

    let wait = context.profile.wait;
    let begun = Instant::now();
    check_eq("deliveries", &0, &queue.receive(1).await?.len())?;
    let (waited, about) = (begun.elapsed(), format!("a wait of about {wait:?}"));
    let observed = format!("{waited:?}");
    check(waited >= wait / 2, "an empty receive", about, observed)?;

    // A busy machine can delay one round, but a source that always waits the full time is late in
    // every round.
    let mut fastest = Duration::MAX;
    for _ in 0..10 {
        let begun = Instant::now();
        let put = async {
            sleep(wait / 10).await;
            queue.put_hooks(1).await
        };
        let (received, put) = tokio::join!(queue.take(1), put);
        fastest = fastest.min(begun.elapsed());
        let received = received?;
        check_same("received messages", &put?, &ids_of(&received))?;
        if fastest < wait {
            return wait_may_exceed_the_timeout(context).await;
        }
        context.ack_all(received).await?;
    }

    let observed = format!("the fastest receive returned after {fastest:?}");
    Err(Failure::new(
        "a first message",
        "the receive returns as soon as a message arrives",
        observed,
    )
    .timing())
}

/// Checks that the timeout of a receive starts after its wait. Default options often have the
/// longer wait, whereas a profile has a short one.
async fn wait_may_exceed_the_timeout(context: &Context<'_>) -> Checked {
    let timeout = context.profile.timeout;
    let mut options = context.options();
    // Some brokers accept only whole seconds.
    let wait = Duration::from_secs(timeout.as_secs() + 2);
    if options.wait >= wait {
        return Ok(());
    }
    options.wait = wait;

    // The wait may exceed the maximum of the source or of its broker.
    let rejected = || Failure::unproved("a wait above the timeout (the source rejects it)".into());
    let is_rejection =
        |error: &SourceError| matches!(error.class(), ErrorClass::Config | ErrorClass::Permanent);
    let step = format!("an empty receive with a wait of {wait:?} and a timeout of {timeout:?}");
    let failure = |error: SourceError| match is_rejection(&error) {
        true => rejected(),
        false => Failure::new(&step, "Ok", ErrorChain(&error).to_string()),
    };

    let destination = context.named_destination("idle").await?;
    let source = context.try_source(&destination, &options);
    let source = source.map_err(|_| rejected())?;
    let plan = context.plan_for(&destination);
    let queue = Queue {
        subscription: context.opened(&*source, &plan).await?.map_err(failure)?,
        context,
        destination,
        options,
        plan,
    };

    // A receive may end early, for example after it has joined the consumer group.
    let begun = Instant::now();
    while begun.elapsed() <= timeout {
        let received = queue.try_receive(1).await?.map_err(failure)?;
        check_eq("deliveries", &0, &received.len())?;
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn receive_dropped_while_waiting_loses_nothing(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(0).await?;
    // Warm up, because the first receive may have to join the consumer group.
    let _ = queue.receive(1).await?;

    for _ in 0..3 {
        let deadline = Instant::now() + context.profile.wait / 4;
        let _ = timeout_at(deadline, queue.try_receive(1)).await;
        let step = "a receive of an empty queue";
        check(
            Instant::now() >= deadline,
            step,
            "the receive waits",
            "a result",
        )?;
        let ids = queue.put_hooks(1).await?;
        queue.only_these_are_left(&ids).await?;
    }

    let can_hold_reply = (context.profile).plays(Operation::Receive, FaultKind::HoldReply);
    if !context.has(Capability::Lease) || !can_hold_reply {
        return Ok(());
    }

    let ids = queue.put_hooks(1).await?;
    let reply = Hold::new();
    queue.inject(Operation::Receive, Fault::HoldReply(reply.gate()))?;
    tokio::select! {
        _ = queue.try_receive(1) => {
            return Err(Failure::of_kit("receive", "the fixture did not hold the response"));
        }
        () = reply.arrived() => {}
    }
    reply.release();
    queue.only_these_are_left(&ids).await
}

async fn missing_or_forbidden_destination_is_config(context: &Context<'_>) -> Checked {
    const CONFIG: Option<ErrorClass> = Some(ErrorClass::Config);
    let (bystander, _) = context.queue_with(context.long_lease(), 0).await?;

    let before = context.destinations().await?;
    let missing = context.fixture.missing();
    let mut options = context.options();
    let (source, plan) = (
        context.source(&missing, &options)?,
        context.plan_for(&missing),
    );
    for round in ["", ", repeated"] {
        let opened = context.opened(&*source, &plan).await?;
        check_eq("the destinations", &before, &context.destinations().await?)?;
        let step = format!("the class of a missing destination{round}");
        check_eq(&step, &CONFIG, &opened.err().map(|error| error.class()))?;
    }

    if context.has(Capability::Forbidden) {
        let destination = context.destination().await?;
        context.put_hooks(&destination, 1).await?;
        options.is_forbidden = true;
        let source = context.source(&destination, &options)?;
        let plan = context.plan_for(&destination);

        // Some brokers report the missing permission only on a receive.
        for round in ["", ", repeated"] {
            let error = match context.opened(&*source, &plan).await? {
                Err(error) => Some(error),
                Ok(subscription) => {
                    let receiving = subscription.receive(NonZeroUsize::MIN);
                    let error = context.ended("receive", receiving).await?.err();
                    context.ended("close", subscription.close()).await?;
                    error
                }
            };
            let step = format!("the class of a forbidden destination{round}");
            check_eq(&step, &CONFIG, &error.map(|error| error.class()))?;
        }
    }

    let ids = bystander.put_hooks(1).await?;
    let served = bystander.only_these_are_left(&ids).await;
    served.map_err(|failure| failure.within("another subscription afterwards"))
}

/// Consumes until each group member has acknowledged a message and the queue is empty. Until then,
/// the broker can still move a partition between the members and redeliver that partition's
/// messages.
async fn wait_for_rebalance(context: &Context<'_>, members: [&Queue<'_>; 2]) -> Checked {
    let deadline = Instant::now() + context.profile.patience();
    let mut has_received = [false; 2];
    while Instant::now() < deadline {
        if members[0].unsettled().await? == 0 {
            if has_received == [true; 2] {
                break;
            }
            // One member's buffer must not be able to take them all.
            members[0]
                .put_hooks(4 + 2 * context.profile.prefetch)
                .await?;
        }
        for (member, has_received) in members.iter().zip(&mut has_received) {
            for delivery in member.receive(2).await? {
                *has_received |= context.settled(delivery, Settlement::Ack).await?.is_ok();
            }
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

async fn receive_consumers_compete(context: &Context<'_>) -> Checked {
    let (first, _) = context.queue_with(context.long_lease(), 0).await?;
    let second = first.another().await?;
    if !context.has(Capability::Lease) {
        wait_for_rebalance(context, [&first, &second]).await?;
    }

    let ids = first.put_hooks(20).await?;
    let (mut to_first, mut to_second) = (Vec::new(), Vec::new());
    let mut begun = Instant::now();
    while to_first.len() + to_second.len() < ids.len()
        && begun.elapsed() < context.profile.patience()
    {
        let before = to_first.len() + to_second.len();
        to_first.extend(first.receive(2).await?);
        to_second.extend(second.receive(2).await?);
        if to_first.len() + to_second.len() > before {
            begun = Instant::now();
        }
        sleep(Duration::from_millis(10)).await;
    }

    let came = [ids_of(&to_first), ids_of(&to_second)].concat();
    check_same("messages of both consumers", &ids, &came)?;
    let have_both = !to_first.is_empty() && !to_second.is_empty();
    let rule = "a share of the messages";
    check(have_both, "messages of each consumer", rule, "nothing")?;

    context.ack_all(to_first).await?;
    context.ack_all(to_second).await?;
    second.expect_unsettled(0).await?;

    first.close().await?;
    let ids = second.put_hooks(1).await?;
    second.only_these_are_left(&ids).await
}

async fn receive_groups_each_get_all(context: &Context<'_>) -> Checked {
    let destination = context.destination().await?;
    let mut queues = Vec::new();
    for group in ["workers", "clerks"] {
        let mut options = context.options();
        group.clone_into(&mut options.group);
        let plan = context.plan_for(&destination);
        let queue = context.subscribe_with(destination.clone(), options, plan);
        let queue = queue.await?;
        // Warm up, because the first receive may have to join the consumer group.
        let _ = queue.receive(1).await?;
        queues.push(queue);
    }

    let ids = context.put_hooks(&destination, 5).await?;
    for queue in queues {
        let received = queue.take_these(&ids).await?;
        context.ack_all(received).await?;
        queue.expect_unsettled(0).await?;
        queue.close().await?;
    }
    Ok(())
}

async fn without_groups_all_share(context: &Context<'_>) -> Checked {
    let (mut queue, ids) = context.queue_of(5).await?;
    queue.only_these_are_left(&ids).await?;
    "clerks".clone_into(&mut queue.options.group);
    let other = queue.reopened().await?;
    let checked = other.nothing_comes(context.profile.margin()).await;
    checked.map_err(|it| context.advise(it, Capability::Groups, "gives each group every message"))
}

async fn receive_destinations_do_not_mix(context: &Context<'_>) -> Checked {
    let mut all = Vec::new();
    for (name, count) in [("hooks", 3), ("hooks-late", 2)] {
        let destination = context.named_destination(name).await?;
        let ids = context.put_hooks(&destination, count).await?;
        all.push((destination, ids));
    }
    for (destination, ids) in all {
        let queue = context.subscribe(destination).await?;
        queue.only_these_are_left(&ids).await?;
    }
    Ok(())
}

async fn receive_prefetch_is_bounded(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(30).await?;
    let taken = queue.take(2).await?;
    let most = taken.len() + context.profile.prefetch;
    let count = || {
        let in_flight = context.fixture.in_flight(&queue.destination, "workers");
        context.of_fixture("count leases", in_flight)
    };

    for _ in 0..3 {
        let in_flight = if context.has_exact_counts() {
            count().await?
        } else {
            context.lacks_exact_count();
            context.poll_until(count, |it| *it >= taken.len()).await?
        };
        check(
            in_flight >= taken.len() && in_flight <= most,
            "messages in flight after a receive of 2",
            format!("from 2 to {most}"),
            in_flight.to_string(),
        )
        .map_err(|failure| match in_flight > most {
            true => failure.with_note("if the source prefetches, declare Profile::prefetch"),
            false => failure,
        })?;
        context.sleep(context.profile.margin() / 3).await;
    }
    Ok(())
}

async fn debug_shows_no_payload_and_no_secret(context: &Context<'_>) -> Checked {
    const PAYLOAD: &str = "canary-of-the-payload-4711";
    const VALUE: &str = "canary-of-the-attribute-0815";
    let destination = context.destination().await?;
    let mut hook = context.hook_of(PAYLOAD);
    if context.has(Capability::Attributes) {
        hook = hook.with_attribute("mooring", VALUE);
    }
    let ids = context.put(&destination, &[hook]).await?;

    let source = context.source(&destination, &context.options())?;
    let queue = context.subscribe(destination).await?;
    let delivery = queue.next_is(&ids[0]).await?;
    let (received, subscription) = (delivery.received(), &queue.subscription);

    let mut hidden = context.fixture.secrets();
    hidden.extend([PAYLOAD, VALUE].map(str::to_owned));
    for (place, text) in [
        ("a source", format!("{source:?}{source:#?}")),
        ("a received message", format!("{received:?}{received:#?}")),
        ("a delivery", format!("{delivery:?}{delivery:#?}")),
        (
            "a subscription",
            format!("{subscription:?}{subscription:#?}{}", subscription.name()),
        ),
    ] {
        absent(place, &hidden, &text)?;
    }
    context.settle_ok(delivery, Settlement::Ack).await
}
