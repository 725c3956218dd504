//! Cases for acks, drops and late settlements, each of which must affect only its own message.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use dispatch_api::consume::{Delivery, Lease, SettleError, Settlement};
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::helpers::outcome;
use super::leases::is_lost;
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::queue::{check_same, id_of, ids_of};
use crate::conformance::{
    Capability, Case, Checked, Failure, Fault, FaultKind, Operation, StoredMessage, check, check_eq,
};

/// The shortest wait of a receive with which a blocked ack differs clearly from a slow one.
const LONG_WAIT: Duration = Duration::from_secs(3);

pub(super) const CASES: &[Case] = &[
    case!(
        ack_and_drop_consume_for_good,
        "acknowledged and dropped messages are never redelivered, and their leases are not \
         reported as lost"
    ),
    case!(
        settlement_is_of_one_message,
        "an ack, a drop or a retry changes no other message that is held"
    ),
    case!(
        ack_does_not_wait_for_a_receive,
        "an ack does not wait until an open receive of its subscription ends"
    ),
    case!(
        unsettled_messages_come_back,
        "holding a delivery, or dropping it without a settlement, does not consume its message"
    ),
    case!(
        ack_that_fails_is_no_success,
        "a failed ack returns an error, and the message is redelivered"
    )
    .needs_faults(Operation::Ack, &[FaultKind::UnknownError]),
    case!(
        drop_that_fails_is_no_success,
        "a failed drop returns an error, and the message is redelivered"
    )
    .needs_faults(Operation::Ack, &[FaultKind::LoseRequest]),
    case!(
        ack_lost_reply_is_unknown,
        "an ack whose response is lost returns Unknown"
    )
    .needs_faults(Operation::Ack, &[FaultKind::LoseReply]),
    case!(
        ack_silence_is_unknown_and_bounded,
        "an ack without a response times out as Unknown, and the message is redelivered"
    )
    .needs_faults(Operation::Ack, &[FaultKind::Silence]),
    case!(
        ack_batch_partial_failure_is_told_per_message,
        "each ack of a batch gets its own result"
    )
    .optional()
    .needs(&[Capability::BatchedSettlement])
    .needs_faults(Operation::Ack, &[FaultKind::Entries]),
    case!(
        late_settlement_leaves_the_message_to_its_holder,
        "settling a message that another consumer now holds returns Lost and has no effect"
    )
    .needs(&[Capability::Expire]),
    case!(
        ack_of_one_delivered_twice_in_one_request,
        "acknowledging two deliveries of one message together affects no other ack"
    )
    .needs(&[Capability::BatchedSettlement, Capability::Expire]),
    case!(
        ack_from_another_runtime,
        "a delivery that was received on one runtime can be settled on another"
    ),
];

async fn ack_and_drop_consume_for_good(context: &Context<'_>) -> Checked {
    let (queue, ids) = context.queue_of(40).await?;
    let received = queue.take_these(&ids).await?;
    let leases = received.iter().map(|delivery| delivery.received().lease());
    let leases: Vec<Lease> = leases.cloned().collect();

    let settling = received.into_iter().enumerate().map(|(number, delivery)| {
        let settlement = [Settlement::Ack, Settlement::Drop][number % 2];
        context.settle_ok(delivery, settlement)
    });
    try_join_all(settling).await?;
    if context.has(Capability::Confirmed) {
        queue
            .check_unsettled_now("messages left right after the results", 0)
            .await?;
    }
    queue.expect_unsettled(0).await?;

    let queue = queue.reopened().await?;
    queue.is_gone().await?;
    let is_lost = leases.iter().any(Lease::is_lost);
    check_eq("the lease of a settled message is lost", &false, &is_lost)?;

    // A new message must arrive, which shows that the subscription was empty and not broken.
    let ids = queue.put_hooks(1).await?;
    queue.only_these_are_left(&ids).await
}

async fn settlement_is_of_one_message(context: &Context<'_>) -> Checked {
    let (queue, ids) = context.queue_of(6).await?;
    let received = queue.take(ids.len()).await?;
    let ids = ids_of(&received);
    let mut received: Vec<_> = received.into_iter().map(Some).collect();

    // Settle the first message with `Drop`, so that a broker that stores only an offset advances
    // that offset by one.
    let settled = [
        (0, Settlement::Drop),
        (2, Settlement::Retry),
        (4, Settlement::Ack),
    ];
    for (number, settlement) in settled {
        let delivery = received[number]
            .take()
            .expect("each delivery is settled only once");
        context.settle_ok(delivery, settlement).await?;
    }
    drop(received);

    let queue = queue.for_redelivery().await?;
    let came = queue.handle_all(4, |_| Settlement::Ack).await?;
    let expected = [1, 2, 3, 5].map(|number| ids[number].clone());
    for id in &expected {
        let step = "an unconsumed message";
        check(came.contains(id), step, "a redelivery", "no redelivery")?;
    }
    // A broker that stores only an offset also redelivers the later, acknowledged messages.
    match context.has(Capability::Lease) {
        true => check_same("redelivered messages", &expected, &came),
        false => Ok(()),
    }
}

async fn ack_does_not_wait_for_a_receive(context: &Context<'_>) -> Checked {
    let unproved = |reason: &str| {
        let check = format!("an ack during a receive ({reason})");
        Err(Failure::unproved(check))
    };

    let wait = LONG_WAIT.max(context.profile.wait);
    let mut options = context.long_lease();
    options.wait = wait;
    let destination = context.destination().await?;
    if context.try_source(&destination, &options).is_err() {
        return unproved("the source rejects a long wait");
    }
    let ids = context.put_hooks(&destination, 1).await?;
    let plan = context.plan_for(&destination);
    let queue = context.subscribe_with(destination, options, plan).await?;
    let delivery = queue.next_is(&ids[0]).await?;

    // A source may end a receive early in order to acknowledge, so only the ack's time counts.
    let receiving = async {
        loop {
            if let Err(failure) = queue.try_receive(1).await {
                return failure;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let acking = async {
        sleep(wait / 10).await;
        let step = format!("an ack while a receive waits for {wait:?}");
        let acking = context.settle_ok(delivery, Settlement::Ack);
        context.within(wait * 2 / 3, &step, acking).await?
    };
    let failure = tokio::select! {
        failure = receiving => return Err(failure),
        acked = acking => match acked {
            Ok(()) => return queue.expect_unsettled(0).await,
            Err(failure) => failure,
        },
    };

    // The receive is not the cause if the source's acks are always slow.
    let (_queue, _, delivery) = context.received().await?;
    let acking = context.settle_ok(delivery, Settlement::Ack);
    match timeout(wait / 3, acking).await {
        Ok(acked) => acked.and(Err(failure)),
        Err(_) => unproved("acks are slow without one too"),
    }
}

async fn unsettled_messages_come_back(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(0).await?;
    // A message that is not a hook has an empty id.
    let messages = [
        StoredMessage::new("no hook at all").with_key("berth"),
        context.hook(),
    ];
    let ids = context.put(&queue.destination, &messages).await?;
    let deliveries = queue.take(2).await?;
    context.sleep(context.profile.margin()).await;
    queue
        .check_unsettled_now("messages while they are leased", 2)
        .await?;

    let requests = || {
        let operations = [Operation::Ack, Operation::Nack, Operation::Extend];
        operations.map(|operation| queue.requests(operation))
    };
    let before = requests();
    drop(deliveries);
    context.sleep(context.profile.margin()).await;
    queue
        .check_unsettled_now("messages after their deliveries were dropped", 2)
        .await?;
    if (context.profile).plays(Operation::Nack, FaultKind::Requests) {
        // On a slow machine, an extension may have been in flight.
        let after = requests();
        check_eq("acks, nacks and extensions", &before, &after)
            .map_err(|failure| failure.timing_if(before[..2] == after[..2]))?;
    }

    let queue = queue.for_redelivery().await?;
    queue.only_these_are_left(&ids).await
}

/// Checks that a settlement fails and that `left` messages remain. If `outcome` is given, the error
/// must have that name. The fault affects every request, because a source may retry internally.
pub(super) async fn check_settlement_fails(
    context: &Context<'_>,
    settlement: Settlement,
    fault: Fault,
    (outcome, left): (Option<&'static str>, usize),
) -> Checked {
    let (queue, id, delivery) = context.received().await?;
    let operation = match settlement {
        Settlement::Ack | Settlement::Drop => Operation::Ack,
        _ => Operation::Nack,
    };
    queue.inject_always(operation, fault)?;
    let word = context.settle_err(delivery, settlement).await?;
    // A source without leases may repeat a commit until it is closed, so the fault must last as long.
    if left > 0 && word == "unknown" && !context.has(Capability::Lease) {
        queue.close().await?;
    }
    context.faults()?.clear();
    check_eq("the outcome", &outcome.unwrap_or(word), &word)?;
    if left == 0 {
        return queue.is_gone().await;
    }
    queue.expect_unsettled(left).await?;
    let queue = queue.for_redelivery().await?;
    queue.only_these_are_left(&[id]).await
}

async fn ack_that_fails_is_no_success(context: &Context<'_>) -> Checked {
    let fault = Fault::UnknownError(500);
    check_settlement_fails(context, Settlement::Ack, fault, (None, 1)).await
}

async fn drop_that_fails_is_no_success(context: &Context<'_>) -> Checked {
    check_settlement_fails(context, Settlement::Drop, Fault::LoseRequest, (None, 1)).await
}

async fn ack_lost_reply_is_unknown(context: &Context<'_>) -> Checked {
    let fault = Fault::LoseReply;
    check_settlement_fails(context, Settlement::Ack, fault, (Some("unknown"), 0)).await
}

async fn ack_silence_is_unknown_and_bounded(context: &Context<'_>) -> Checked {
    let fault = Fault::Silence;
    check_settlement_fails(context, Settlement::Ack, fault, (Some("unknown"), 1)).await
}

async fn ack_batch_partial_failure_is_told_per_message(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(6).await?;
    let received = queue.take(6).await?;
    let ids = ids_of(&received);

    let failing = context.random(ids.len());
    let fault = context.entry_fails(&*received[failing])?;
    queue.inject_always(Operation::Ack, fault)?;
    let settling = received.into_iter();
    let settling = settling.map(|delivery| context.settled(delivery, Settlement::Ack));
    let settled = try_join_all(settling).await?;
    context.faults()?.clear();

    for (number, settled) in settled.iter().enumerate() {
        if number == failing {
            let step = "the ack that failed in its batch";
            check(settled.is_err(), step, "an error", "Ok")?;
        } else {
            check_eq("an ack beside it", &"ok", &outcome(settled))?;
        }
    }
    queue.only_these_are_left(&ids[failing..=failing]).await
}

async fn late_settlement_leaves_the_message_to_its_holder(context: &Context<'_>) -> Checked {
    let (queue, ids) = context.queue_of(2).await?;
    let mut late = queue.take(2).await?;
    let leased = queue.expire_and_take(2).await?;
    check_same("received messages", &ids, &ids_of(&leased))?;

    // Settle before the source can notice that the lease has expired.
    let settled = context.settled(late.remove(0), Settlement::Ack).await?;
    context.sleep(context.profile.margin() / 3).await;
    queue
        .check_unsettled_now("messages after a late ack", 2)
        .await?;
    if context.has(Capability::NoticesLoss) {
        check_eq("a late ack", &"lost", &outcome(&settled))?;
    }

    let late = late.remove(0);
    if context.has(Capability::NoticesLoss) && context.has(Capability::Extension) {
        let lease = late.received().lease().clone();
        let limit = context.profile.lease * 2;
        is_lost("a lease that another consumer has", lease, limit).await?;
        context.settle_err(late, Settlement::Retry).await?;
    }

    let is_lost = leased.iter().any(|it| it.received().lease().is_lost());
    check_eq("the other's lease is lost", &false, &is_lost)?;
    context.ack_all(leased).await?;
    queue.expect_unsettled(0).await
}

async fn ack_of_one_delivered_twice_in_one_request(context: &Context<'_>) -> Checked {
    let (queue, id, late) = context.received().await?;
    let second = queue.expire_and_take(1).await?.remove(0);
    check_eq("the message", &id, &id_of(second.received().body()))?;
    let ids = queue.put_hooks(1).await?;
    let neighbour = queue.next_is(&ids[0]).await?;
    let (late, second, neighbour) = tokio::join!(
        context.settled(late, Settlement::Ack),
        context.settled(second, Settlement::Ack),
        context.settled(neighbour, Settlement::Ack),
    );
    late.map(drop)?;
    check_eq("the ack of the second delivery", &"ok", &outcome(&second?))?;
    check_eq("the ack of a neighbour", &"ok", &outcome(&neighbour?))?;
    queue.expect_unsettled(0).await
}

/// Acknowledges on another thread's runtime, which uses the real clock, while this runtime keeps
/// running.
async fn ack_elsewhere(
    context: &Context<'_>,
    delivery: Box<dyn Delivery>,
) -> Checked<Result<(), SettleError>> {
    const STEP: &str = "ack on another runtime";
    context.step(STEP);
    let limit = context.profile.timeout * 2 + Duration::from_secs(5);

    let (answer, answered) = mpsc::channel();
    thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        if let Ok(runtime) = runtime {
            let settling = async { timeout(limit, delivery.settle(Settlement::Ack)).await };
            let settled = runtime.block_on(settling);
            // Cancel any tasks that the settlement left on this runtime before the case continues.
            drop(runtime);
            let _ = answer.send(settled);
        }
    });

    loop {
        match answered.recv_timeout(Duration::from_millis(1)) {
            Ok(Ok(settled)) => return Ok(settled),
            Ok(Err(_)) => return Err(Failure::new(STEP, "completion in time", "still running")),
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                return Err(Failure::new(STEP, "a result", "a panic"));
            }
            // The other thread needs real time. Sleeping also advances a paused clock, so that this
            // runtime's tasks make progress.
            Err(mpsc::RecvTimeoutError::Timeout) => sleep(Duration::from_millis(1)).await,
        }
    }
}

async fn ack_from_another_runtime(context: &Context<'_>) -> Checked {
    let (queue, _) = context.queue_of(2).await?;
    for delivery in queue.take(2).await? {
        let settled = ack_elsewhere(context, delivery).await?;
        check_eq("an ack on another runtime", &"ok", &outcome(&settled))?;
    }
    let ids = queue.put_hooks(1).await?;
    queue.only_these_are_left(&ids).await
}
