//! Source mutants with defects in leases, redrive policies, ordering, shutdown and recovery.

use std::time::Duration;

use dispatch_api::consume::{Lease, Settlement};

use super::changes::{DAY, delayed, rebuilt, replace_retry, retain, set_all_results};
use super::lifetimes::never_reconnect;
use super::{Mutant, Seam};
use crate::conformance::Operation;
use crate::reference::broker::{Alphabet, MAX_BYTES};
use crate::reference::mode::Mode;
use crate::reference::wire::Reply;

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "never extends a lease",
        "lease_lasts_while_a_delivery_is_kept",
        "unexpected deliveries: expected 0; observed",
        Seam::Settings(|settings| settings.extends = false),
    ),
    Mutant::new(
        "reports every lease as unlimited",
        "lease_lasts_while_a_delivery_is_kept",
        "the end of a lease that is kept: expected in the future",
        Seam::Received(|received, _| rebuilt(&received, |_, _, lease| *lease = Lease::unlimited())),
    ),
    Mutant::new(
        "extends a lease with a request that counts as a delivery",
        "lease_lasts_while_a_delivery_is_kept",
        "the count after one held delivery: expected Some(2); observed Some(3)",
        Seam::Carry(|link, request| {
            Box::pin(async move {
                if request.operation == Operation::Extend {
                    for handle in &request.handles {
                        link.own.is_new(handle.message.to_string());
                    }
                }
                let mut replied = link.wire.call(request).await;
                if let Ok(Reply::Messages(messages)) = &mut replied {
                    for handed in messages {
                        let was_extended = link.own.has_seen(&handed.handle.message.to_string());
                        handed.count += u32::from(was_extended);
                    }
                }
                replied
            })
        }),
    ),
    Mutant::new(
        "looks for expired leases only among the oldest 100 messages",
        "lease_expires_behind_held_deliveries",
        "a dropped delivery behind 199 held ones: expected a redelivery",
        Seam::Reply(|_, reply| retain(reply, |it| it.count == 1 || it.handle.message <= 100)),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "extends once more after an ack",
        "lease_extension_stops_with_its_delivery",
        "extensions after the end of a delivery: expected",
        Seam::Also(|request, _| {
            let mut extension = request.clone();
            extension.operation = Operation::Extend;
            (request.operation == Operation::Ack).then_some(extension)
        }),
    ),
    Mutant::new(
        "extends a delivery that was dropped",
        "lease_extension_stops_with_its_delivery",
        "received deliveries: expected 1; observed 0",
        Seam::Abandoned(None),
    ),
    Mutant::new(
        "treats a rejected extension as successful",
        "lease_extension_refused_is_lost",
        "a lease that is not extended: expected it is reported as lost",
        Seam::Reply(|_, reply| set_all_results(reply, &Ok(()))),
    ),
    Mutant::new(
        "keeps a lease that the broker has forgotten in a restart",
        "settlement_after_a_restart_affects_no_other_message",
        "the lease of a held message that was delivered again: expected it is reported as lost",
        Seam::Reply(|request, reply| {
            if request.operation == Operation::Extend {
                set_all_results(reply, &Ok(()));
            }
        }),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "abandons a lease after one failed extension",
        "lease_extension_failure_is_tried_again",
        "unexpected deliveries: expected 0; observed 1",
        Seam::Reply(|request, reply| {
            if request.operation == Operation::Extend && reply.is_err() {
                *reply = Ok(Reply::Answers(vec![Err("Gone".to_owned())]));
            }
        }),
    ),
    Mutant::new(
        "ignores failed entries in the response to an extension",
        "lease_extension_partial_failure_loses_only_those",
        "a lease is lost: expected true; observed false",
        Seam::Reply(|_, reply| set_all_results(reply, &Ok(()))),
    ),
    Mutant::new(
        "lets an extension override a retry delay",
        "settlement_wins_over_an_extension_under_way",
        "the redelivery time: expected between",
        Seam::ChangeSettlement(|settlement, _| {
            delayed(settlement, |_| {
                Settlement::RetryAfter(Duration::from_secs(30))
            })
        }),
    ),
    Mutant::new(
        "clamps an invalid lease instead of rejecting it",
        "lease_settings_are_bounded",
        "a lease of 0ns is accepted: expected false; observed true",
        Seam::Settings(|settings| {
            settings.lease = settings.lease.clamp(Duration::from_secs(1), DAY / 2);
        }),
    ),
    Mutant::new(
        "allows one attempt more than max_attempts",
        "redrive_moves_a_spent_message_once",
        "unexpected deliveries: expected 0; observed 1",
        Seam::Open(|plan, _, _| plan.max_attempts = plan.max_attempts.map(|cap| cap + 1)),
    ),
    Mutant::new(
        "allows one attempt fewer than max_attempts",
        "redrive_moves_a_spent_message_once",
        "received deliveries: expected 1; observed 0",
        Seam::Open(|plan, _, _| plan.max_attempts = plan.max_attempts.map(|cap| cap - 1)),
    ),
    Mutant::new(
        "acks a message that is dropped at its last attempt",
        "redrive_takes_only_what_is_spent",
        "dead letters: expected 1; observed 0",
        Seam::ChangeSettlement(|settlement, _| match settlement {
            Settlement::Drop => Settlement::Ack,
            other => other,
        }),
    ),
    Mutant::new(
        "dead-letters a message that succeeded on its last attempt",
        "redrive_takes_only_what_is_spent",
        "dead letters: expected 1; observed 2",
        Seam::ChangeSettlement(|settlement, received| match received.redelivery_count() {
            Some(2..) => Settlement::Retry,
            _ => settlement,
        }),
    ),
    Mutant::new(
        "receives ten messages of a key at once, so that a retry costs each an attempt",
        "redrive_spends_only_what_was_handled",
        "the others, in order: expected",
        Seam::Settings(|settings| settings.receives_singly = false),
    ),
    Mutant::new(
        "ignores max_attempts if there is no dead-letter queue",
        "redrive_of_a_wrong_policy_is_refused",
        "the class of max_attempts alone: expected Some(Config); observed None",
        Seam::Open(|plan, _, _| {
            if plan.dead_letter.is_none() {
                plan.max_attempts = None;
            }
        }),
    ),
    Mutant::new(
        "treats max_attempts of zero as one",
        "redrive_of_a_wrong_policy_is_refused",
        "the class of max_attempts of zero: expected Some(Config); observed None",
        Seam::Open(|plan, _, _| plan.max_attempts = plan.max_attempts.map(|cap| cap.max(1))),
    ),
    Mutant::new(
        "creates a missing dead-letter queue",
        "redrive_of_a_wrong_policy_is_refused",
        "the destinations: expected",
        Seam::Open(|plan, broker, settings| {
            if let Some(dead) = plan.dead_letter.as_ref()
                && !broker.queues().contains(dead)
            {
                broker.create(dead, settings.kind, Alphabet::Text, MAX_BYTES);
            }
        }),
    ),
    Mutant::new(
        "delivers the messages of a response in reverse order",
        "order_of_a_key_outlives_a_retry",
        "the order of a key",
        Seam::Reply(|_, reply| {
            if let Ok(Reply::Messages(messages)) = reply {
                messages.reverse();
            }
        }),
    ),
    Mutant::new(
        "skips messages that an earlier consumer received but did not settle",
        "order_outlives_a_handover",
        "remaining messages: expected all of them arrive",
        Seam::Reply(|_, reply| retain(reply, |handed| handed.count == 1)),
    ),
    Mutant::new(
        "acks the messages of handlers that were dropped",
        "stop_gives_back_what_was_not_handled",
        "messages left: expected 4; observed",
        Seam::ChangeSettlement(|settlement, _| replace_retry(Settlement::Ack, settlement)),
    ),
    Mutant::new(
        "delays the redelivery of unhandled messages when it stops",
        "stop_gives_back_what_was_not_handled",
        "redelivered messages: expected well within its lease",
        Seam::ChangeSettlement(|settlement, _| {
            replace_retry(Settlement::RetryAfter(DAY / 1_000), settlement)
        }),
    ),
    Mutant::new(
        "does not finish closing until the broker responds",
        "stop_with_a_silent_broker_is_bounded",
        "stop: expected completion within",
        Seam::Closing(Some(Settlement::Retry)),
    ),
    Mutant::new(
        "keeps receiving after it is closed",
        "close_is_honest",
        "deliveries of a closed subscription: expected 0; observed 1",
        Seam::Closing(None),
    ),
    Mutant::new(
        "consumes a message when it is closed",
        "resume_after_close_loses_nothing",
        "messages left: expected 4",
        Seam::Closing(Some(Settlement::Ack)),
    ),
    Mutant::new(
        "does not connect again after its connection broke",
        "resume_after_a_restart_of_the_broker",
        "received messages: expected 2 messages",
        Seam::Carry(never_reconnect),
    ),
    Mutant::new(
        "does not recognize a missing queue",
        "recovery_waits_for_a_missing_queue",
        "the consumer: expected one that keeps running; observed config: DestinationMissing",
        Seam::Settings(|settings| settings.missing_code = ""),
    ),
    Mutant::new(
        "treats a deleted queue as empty",
        "recovery_reports_a_deleted_queue_and_resumes",
        "report the missing queue: expected completion within",
        Seam::Reply(|request, reply| {
            if request.operation == Operation::Receive && reply.is_err() {
                *reply = Ok(Reply::Messages(Vec::new()));
            }
        }),
    ),
    Mutant::new(
        "skips as many messages of a new queue as it had received from the old one",
        "recovery_skips_nothing_in_a_replaced_queue",
        "handle the messages: expected completion within",
        Seam::Reply(|_, reply| retain(reply, |handed| !(7..=12).contains(&handed.handle.message))),
    ),
    Mutant::new(
        "receives on the runtime that opened the subscription",
        "a_subscription_works_on_any_runtime",
        "receive: expected completion within",
        Seam::FirstRuntime,
    ),
    Mutant::new(
        "never marks the last attempt",
        "redrive_marks_the_last_attempt",
        "is_last_attempt: expected true; observed false",
        Seam::Received(|received, _| received.with_last_attempt(false)),
    ),
    Mutant::new(
        "deduplicates dead letters across groups",
        "dead_letter_is_stored_for_each_group",
        "one for each of 2 groups; observed 1",
        Seam::DeadLetter(|broker, dead, letter| {
            if broker.stored(dead).iter().all(|it| it.body != letter.body) {
                broker.put(dead, letter, None);
            }
            Settlement::Ack
        }),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "consumes a message although its dead letter was rejected",
        "dead_letter_that_is_rejected_keeps_the_original",
        "dead letters after a rejection: expected 1 messages",
        Seam::DeadLetter(|broker, dead, letter| {
            let _ = broker.send(dead, letter);
            Settlement::Ack
        }),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "repeats the last attempt while its dead letter is rejected",
        "dead_letter_that_is_rejected_adds_no_attempt",
        "observed a spent message",
        Seam::DeadLetter(|broker, dead, letter| match broker.send(dead, letter) {
            Ok(_) => Settlement::Ack,
            Err(_) => Settlement::Retry,
        }),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "starts at the end again after a restart",
        "start_at_the_end_applies_only_once",
        "after a restart: received deliveries: expected 6; observed 0",
        Seam::Open(|_, broker, settings| broker.skip_to_end(&settings.queue, &settings.group)),
    )
    .in_mode(Mode::Log),
    Mutant::new(
        "delivers old messages to a group that starts at the end",
        "start_at_the_end_applies_only_once",
        "unexpected deliveries: expected 0; observed 2",
        Seam::Settings(|settings| settings.starts_at_end = false),
    )
    .in_mode(Mode::Log),
];
