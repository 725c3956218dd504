//! Source mutants with defects in acks, drops and retries.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dispatch_api::consume::{Lease, SettleError, Settlement};
use dispatch_api::message::Message;

use super::changes::{
    DAY, ack_of, delayed, ignore_failure, rebuilt, replace_retry, set_all_results,
    unknown_is_refused,
};
use super::{Mutant, Seam};
use crate::conformance::Operation;
use crate::reference::memory_queue::MemoryQueue;
use crate::reference::mode::Mode;
use crate::reference::wire::{Handle, Refusal, Reply};

thread_local! {
    /// Whether a receive has run on this thread.
    static HAS_RECEIVED: Cell<bool> = const { Cell::new(false) };
}

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "reports an ack as successful before it is sent",
        "ack_and_drop_consume_for_good",
        "messages left right after the results: expected 0; observed 20",
        Seam::ConfirmEarly(|settlement| {
            (settlement == Settlement::Ack).then_some(Duration::from_secs(5))
        }),
    ),
    Mutant::new(
        "releases a message that is settled with Drop",
        "ack_and_drop_consume_for_good",
        "messages left right after the results: expected 0; observed 20",
        Seam::ChangeSettlement(|settlement, _| match settlement {
            Settlement::Drop => Settlement::Retry,
            other => other,
        }),
    ),
    Mutant::new(
        "omits the last ack from a large batch",
        "ack_and_drop_consume_for_good",
        "expected Ok; observed it is not known",
        Seam::Request(|_, request| {
            if request.handles.len() > 5 {
                request.handles.pop();
            }
        }),
    ),
    Mutant::new(
        "also acks every earlier message",
        "settlement_is_of_one_message",
        "an unconsumed message: expected a redelivery",
        Seam::Request(|_, request| {
            let first = request.handles.first().map_or(0, |handle| handle.message);
            let before = (1..first).map(|message| Handle {
                message,
                receive: 1,
            });
            request.handles.extend(before);
        }),
    ),
    Mutant::new(
        "also releases a later message on a retry",
        "settlement_is_of_one_message",
        "ack: expected Ok",
        Seam::Request(|_, request| {
            if request.operation == Operation::Nack {
                let next = request.handles.iter().map(|handle| Handle {
                    message: handle.message + 2,
                    ..*handle
                });
                let next: Vec<Handle> = next.collect();
                request.handles.extend(next);
            }
        }),
    ),
    Mutant::new(
        "sends its acks on the connection that a receive occupies",
        "ack_does_not_wait_for_a_receive",
        "an ack while a receive waits for 3s: expected completion within 2s",
        Seam::Carry(|link, request| {
            Box::pin(async move {
                let _turn = link.own.turn.acquire().await;
                link.wire.call(request).await
            })
        }),
    ),
    Mutant::new(
        "acks messages that are not hooks",
        "unsettled_messages_come_back",
        "messages while they are leased: expected 2; observed 1",
        Seam::Also(|request, reply| {
            ack_of(request, reply, |handed| {
                Message::decode(&handed.message.body).is_err()
            })
        }),
    ),
    Mutant::new(
        "acks a delivery that is dropped",
        "unsettled_messages_come_back",
        "messages after their deliveries were dropped: expected 2; observed 0",
        Seam::Abandoned(Some(Settlement::Ack)),
    ),
    Mutant::new(
        "releases a delivery that is dropped",
        "unsettled_messages_come_back",
        "acks, nacks and extensions: expected",
        Seam::Abandoned(Some(Settlement::Retry)),
    ),
    Mutant::new(
        "reports a failed ack as successful",
        "ack_that_fails_is_no_success",
        "ack: expected an error; observed Ok",
        Seam::ChangeSettleResult(|settlement, settled| {
            ignore_failure(Settlement::Ack, settlement, settled)
        }),
    ),
    Mutant::new(
        "reports a failed drop as successful",
        "drop_that_fails_is_no_success",
        "drop: expected an error; observed Ok",
        Seam::ChangeSettleResult(|settlement, settled| {
            ignore_failure(Settlement::Drop, settlement, settled)
        }),
    ),
    Mutant::new(
        "reports an ack whose response is lost as rejected",
        "ack_lost_reply_is_unknown",
        "the outcome: expected \"unknown\"; observed \"refused\"",
        Seam::ChangeSettleResult(|_, settled| unknown_is_refused(settled)),
    ),
    Mutant::new(
        "has no timeout for an ack",
        "ack_silence_is_unknown_and_bounded",
        "ack: expected completion within",
        Seam::Settings(|settings| settings.timeout = DAY),
    ),
    Mutant::new(
        "ignores failed entries in the response to a batch of acks",
        "ack_batch_partial_failure_is_told_per_message",
        "the ack that failed in its batch: expected an error; observed Ok",
        Seam::Reply(|_, reply| set_all_results(reply, &Ok(()))),
    ),
    Mutant::new(
        "fails every ack of a batch if one fails",
        "ack_batch_partial_failure_is_told_per_message",
        "an ack beside it: expected \"ok\"",
        Seam::Reply(|_, reply| {
            let Ok(Reply::Answers(answers)) = &*reply else {
                return;
            };
            let failure = answers.iter().find(|answer| answer.is_err()).cloned();
            set_all_results(reply, &failure.unwrap_or(Ok(())));
        }),
    ),
    Mutant::new(
        "reports an ack as successful after its lease was lost",
        "late_settlement_leaves_the_message_to_its_holder",
        "a late ack: expected \"lost\"; observed \"ok\"",
        Seam::ChangeSettleResult(|_, settled| match settled {
            Err(SettleError::Lost(_)) => Ok(()),
            other => other,
        }),
    ),
    Mutant::new(
        "acks a message that another consumer holds",
        "late_settlement_leaves_the_message_to_its_holder",
        "messages after a late ack: expected 2; observed 1",
        Seam::Request(|_, request| {
            for handle in &mut request.handles {
                handle.receive += 1;
            }
        }),
    ),
    Mutant::new(
        "settles by the handle of a message's first delivery",
        "late_settlement_leaves_the_message_to_its_holder",
        "ack: expected Ok",
        Seam::Request(|_, request| {
            if request.operation == Operation::Ack {
                request
                    .handles
                    .iter_mut()
                    .for_each(|handle| handle.receive = 1);
            }
        }),
    ),
    Mutant::new(
        "never reports a lease as lost",
        "late_settlement_leaves_the_message_to_its_holder",
        "a lease that another consumer has: expected it is reported as lost",
        Seam::Received(|received, _| rebuilt(&received, |_, _, lease| *lease = Lease::unlimited())),
    ),
    Mutant::new(
        "uses message ids as entry ids, so that two acks of one message are rejected",
        "ack_of_one_delivered_twice_in_one_request",
        "the ack of the second delivery: expected \"ok\"",
        Seam::Reply(|request, reply| {
            let messages: BTreeSet<u64> = request
                .handles
                .iter()
                .map(|handle| handle.message)
                .collect();
            if messages.len() < request.handles.len() {
                *reply = Err(Refusal::new("NotDistinct"));
            }
        }),
    ),
    Mutant::new(
        "can settle only on the thread that received",
        "ack_from_another_runtime",
        "an ack on another runtime: expected \"ok\"; observed \"unknown\"",
        Seam::Reply(|request, reply| {
            if request.operation == Operation::Receive {
                HAS_RECEIVED.set(true);
            } else if !HAS_RECEIVED.get() {
                *reply = Err(Refusal::new("WrongThread"));
            }
        }),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "delays an immediate retry",
        "retry_brings_the_same_message_back",
        "a retry: expected it comes well within the lease",
        Seam::ChangeSettlement(|settlement, _| {
            replace_retry(Settlement::RetryAfter(DAY / 1_000), settlement)
        }),
    ),
    Mutant::new(
        "acks a message at its tenth retry",
        "retry_brings_the_same_message_back",
        "received deliveries: expected 1; observed 0",
        Seam::ChangeSettlement(|settlement, received| match received.redelivery_count() {
            Some(10..) => Settlement::Ack,
            _ => settlement,
        }),
    ),
    Mutant::new(
        "counts only the deliveries of its own subscription",
        "retry_brings_the_same_message_back",
        "the count of deliveries: expected Some(3); observed Some(1)",
        Seam::Received(|received, count| received.with_redelivery_count(Some(count))),
    ),
    Mutant::new(
        "gives each delivery an id of its own",
        "retry_brings_the_same_message_back",
        "the broker's id: expected",
        Seam::Received(|received, count| {
            rebuilt(&received, |id, _, _| *id = format!("{id}-{count}"))
        }),
    ),
    Mutant::new(
        "reports the receive time as the send time",
        "retry_brings_the_same_message_back",
        "the time of sending: expected the same time",
        Seam::Received(|received, count| {
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(count.into());
            received.with_sent_at(Some(time))
        }),
    ),
    Mutant::new(
        "leaves the attributes out of a copy",
        "retry_brings_the_same_message_back",
        "the attribute ankusa_source: expected",
        Seam::Received(|received, _| match received.redelivery_count() {
            Some(2..) => received.with_attributes(Vec::new()),
            _ => received,
        }),
    )
    .in_mode(Mode::Log),
    Mutant::new(
        "acks a message on its third retry",
        "retry_storm_loses_nothing",
        "consume: expected completion within",
        Seam::ChangeSettlement(|settlement, received| match received.redelivery_count() {
            Some(3..) => replace_retry(Settlement::Ack, settlement),
            _ => settlement,
        }),
    ),
    Mutant::new(
        "reports a failed retry as successful",
        "retry_that_fails_is_no_success",
        "retry: expected an error; observed Ok",
        Seam::ChangeSettleResult(|settlement, settled| {
            ignore_failure(Settlement::Retry, settlement, settled)
        }),
    ),
    Mutant::new(
        "reports a retry whose response is lost as rejected",
        "retry_lost_reply_is_unknown",
        "the outcome: expected \"unknown\"; observed \"refused\"",
        Seam::ChangeSettleResult(|_, settled| unknown_is_refused(settled)),
    ),
    Mutant::new(
        "ignores the delay of a retry",
        "retry_after_comes_when_its_delay_is_over",
        "the redelivery time: expected between",
        Seam::ChangeSettlement(|settlement, _| delayed(settlement, |_| Settlement::Retry)),
    ),
    Mutant::new(
        "rounds a delay down to whole seconds",
        "retry_after_comes_when_its_delay_is_over",
        "the redelivery time: expected between",
        Seam::ChangeSettlement(|settlement, _| {
            delayed(settlement, |delay| {
                Settlement::RetryAfter(Duration::from_secs(delay.as_secs()))
            })
        }),
    ),
    Mutant::new(
        "acks a message whose retry it cannot delay",
        "retry_after_comes_when_its_delay_is_over",
        "messages left: expected 1; observed 0",
        Seam::ChangeSettlement(|settlement, _| delayed(settlement, |_| Settlement::Ack)),
    )
    .in_mode(Mode::Log),
    Mutant::new(
        "retries immediately if the delay exceeds the maximum",
        "retry_after_above_the_maximum_is_shortened_or_refused",
        "unexpected deliveries: expected 0; observed 1",
        Seam::ChangeSettlement(|settlement, _| delayed(settlement, |_| Settlement::Retry)),
    ),
    Mutant::new(
        "panics on a delay that overflows",
        "retry_after_above_the_maximum_is_shortened_or_refused",
        "expected Ok or an error; observed a panic",
        Seam::ChangeSettlement(|settlement, _| {
            delayed(settlement, |_| {
                resume_unwind(Box::new("the delay overflows"))
            })
        }),
    ),
    Mutant::new(
        "reports a retry as successful while its copy is in flight",
        "copy_is_stored_before_the_original_is_done",
        "retry: expected a wait for the copy",
        Seam::ConfirmEarly(|settlement| {
            (settlement == Settlement::Retry).then_some(Duration::ZERO)
        }),
    )
    .in_mode(Mode::Log),
    Mutant::new(
        "discards a retried message if there is no out_retry",
        "copy_that_fails_keeps_the_original",
        "a retry without out_retry: received deliveries: expected 1; observed 0",
        Seam::Open(|plan, _, _| {
            plan.out_retry.get_or_insert(Arc::new(MemoryQueue::new()));
        }),
    )
    .in_mode(Mode::Log),
    Mutant::new(
        "reports a retry as successful although its copy failed",
        "copy_that_fails_keeps_the_original",
        "retry: expected an error; observed Ok",
        Seam::ChangeSettleResult(|settlement, settled| {
            ignore_failure(Settlement::Retry, settlement, settled)
        }),
    )
    .in_mode(Mode::Log),
    Mutant::new(
        "acks a retried message without publishing a copy",
        "copy_outlives_what_is_acked_behind_its_original",
        "messages left: expected 1; observed 0",
        Seam::ChangeSettlement(|settlement, _| replace_retry(Settlement::Ack, settlement)),
    )
    .in_mode(Mode::Log),
    Mutant::new(
        "does not count an attempt whose copy failed",
        "copy_that_fails_counts_as_an_attempt",
        "the count of deliveries: expected Some(2); observed Some(1)",
        Seam::Received(|received, _| received.with_redelivery_count(Some(1))),
    )
    .in_mode(Mode::Log),
];
