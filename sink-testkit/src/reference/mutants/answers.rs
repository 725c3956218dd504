//! Sink mutants that mishandle error classes, responses, or the results of a batch.

use std::time::Duration;

use dispatch_api::batch::BatchSettings;
use dispatch_api::retry::RETRY_AFTER_CEILING;
use dispatch_api::{DeliveryContext, ErrorClass, Outcome, Receipt, SinkError};
use tokio::time::Instant;

use super::changes::is_code;
use super::{Mutant, Seam};
use crate::reference::broker::{Alphabet, MAX_BYTES, QueueKind};
use crate::reference::config::ReferenceConfig;
use crate::reference::mode::Mode;
use crate::reference::wire::{Refusal, Results};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "takes every failure for one that time heals",
        "each_error_has_its_class",
        "row DestinationMissing: expected \"config\"",
        Seam::Class("", ErrorClass::Transient),
    ),
    Mutant::new(
        "does not say of a throttled message that it is not stored",
        "each_error_has_its_class",
        "row Throttled: expected NotStored",
        Seam::Outcome("Throttled", Outcome::Unknown),
    ),
    Mutant::new(
        "fails for ever once it has failed",
        "each_error_has_its_class",
        "the delivery after DestinationMissing: expected Ok",
        Seam::Answer(|call, answer| {
            let is_first = call.parts.own.is_new("a failure".to_owned());
            match answer {
                Ok(_) if !is_first => Err(SinkError::config("Sticky", "as before")),
                _ => answer,
            }
        }),
    ),
    Mutant::new(
        "quotes the body in its errors",
        "each_error_has_its_class",
        "the error of DestinationMissing: expected no secret and no payload",
        Seam::Answer(|call, answer| {
            let body = String::from_utf8_lossy(call.envelope.body()).into_owned();
            answer.map_err(|error| error.with_source(std::io::Error::other(body)))
        }),
    ),
    Mutant::new(
        "makes a code for each error",
        "each_error_has_its_class",
        "the code of DestinationMissing",
        Seam::Answer(|call, answer| {
            answer.map_err(|error| match error.class() {
                ErrorClass::Config => {
                    SinkError::config(format!("Error{}", call.parts.own.next()), "it failed")
                }
                _ => error,
            })
        }),
    ),
    Mutant::new(
        "sends up to three times before it says that the service failed",
        "a_failure_is_not_sent_again",
        "requests at Throttled: expected 1; observed 3",
        Seam::Carry(|link, request| {
            Box::pin(async move {
                let mut replied = link.wire.call(request.clone()).await;
                for _ in 0..2 {
                    if matches!(&replied, Err(refusal) if refusal.code == "Throttled") {
                        replied = link.wire.call(request.clone()).await;
                    }
                }
                replied
            })
        }),
    ),
    Mutant::new(
        "answers with an error, and delivers the message later",
        "a_failure_is_not_sent_again",
        "messages after failures: expected 0",
        Seam::Deliver(|call| {
            Box::pin(async move {
                let answer = call.deliver().await;
                if is_code(&answer, "Internal") {
                    call.deliver_later(500);
                }
                answer
            })
        }),
    ),
    Mutant::new(
        "gives a message up when it does not know the error",
        "an_unknown_error_loses_no_message",
        "expected a retryable class; observed permanent",
        Seam::Class("ServiceError", ErrorClass::Permanent),
    ),
    Mutant::new(
        "creates a destination that is missing",
        "a_missing_destination_is_a_config_error",
        "a missing destination: expected an error; observed Ok",
        Seam::Answer(|call, answer| {
            if is_code(&answer, "DestinationMissing") {
                let (broker, name) = (&call.parts.broker, &call.parts.config.destination);
                broker.create(name, QueueKind::Ordered, Alphabet::Text, MAX_BYTES);
            }
            answer
        }),
    ),
    Mutant::new(
        "tries again and again with a secret that is refused",
        "refused_credentials_are_a_config_error",
        "a wrong secret: expected \"config\"",
        Seam::Class("BadCredentials", ErrorClass::Transient),
    ),
    Mutant::new(
        "gives a message up for want of credentials",
        "missing_credentials_lose_no_message",
        "expected config or a retryable class",
        Seam::Class("NoCredentials", ErrorClass::Permanent),
    ),
    Mutant::new(
        "keeps the credentials that it found first",
        "credentials_rotate_without_a_rebuild",
        "deliveries with other credentials: expected Ok",
        Seam::Request(|link, request| {
            let found = [request.key_id.clone(), request.proof.clone()];
            [request.key_id, request.proof] = link.own.first(found);
        }),
    ),
    Mutant::new(
        "takes a message for not stored when nobody answers",
        "an_unreachable_server_is_transient_in_time",
        "a silent server: expected Unknown; observed NotStored",
        Seam::Outcome("Timeout", Outcome::NotStored),
    ),
    // Responses.
    Mutant::new(
        "does not pause for a throttle",
        "a_throttle_asks_for_a_pause",
        "expected retry_after; observed transient",
        Seam::Class("Throttled", ErrorClass::Transient),
    ),
    Mutant::new(
        "pauses for its own time whatever the destination asks for",
        "a_hint_of_a_pause_is_read_and_bounded",
        "the hint `7`: expected a delay of 7s",
        Seam::Reply(|_, replied| {
            if let Err(refusal) = replied {
                refusal.retry_after = None;
            }
        }),
    ),
    Mutant::new(
        "takes a hint as it is, however long",
        "a_hint_of_a_pause_is_read_and_bounded",
        "the hint `1e30`: expected a delay of 0ns to 3600s",
        Seam::Answer(|_, answer| {
            answer.map_err(|error| match error.class() {
                ErrorClass::RetryAfter(pause) if pause >= RETRY_AFTER_CEILING => {
                    SinkError::retry_after(Duration::MAX, error.outcome(), "Throttled", "later")
                }
                _ => error,
            })
        }),
    ),
    Mutant::new(
        "does not look at the host's deadline",
        "a_delivery_without_a_reply_ends_in_time",
        "the host's deadline: expected completion within",
        Seam::Attempt(|ctx| ctx.with_deadline(Instant::now() + Duration::from_secs(3_600))),
    ),
    Mutant::new(
        "waits for as long as it likes",
        "a_delivery_without_a_reply_ends_in_time",
        "the sink's own limit: expected completion within",
        Seam::Config(|config| config.timeout = Duration::from_secs(60)),
    ),
    Mutant::new(
        "makes a success of whatever it does not understand",
        "a_success_that_is_not_understood_is_unknown",
        "a success of Empty: expected an error; observed Ok",
        Seam::Answer(|_, answer| match is_code(&answer, "UnexpectedReply") {
            true => Ok(Receipt::new().with_provider_id("unknown")),
            false => answer,
        }),
    ),
    Mutant::new(
        "checks digests only of what a dispatcher delivers",
        "a_wrong_digest_leaves_the_outcome_unknown",
        "a wrong digest of the body: expected an error; observed Ok",
        Seam::Answer(|call, answer| match is_code(&answer, "DigestMismatch") {
            true if call.ctx.is_direct() => Ok(Receipt::new()),
            _ => answer,
        }),
    ),
    Mutant::new(
        "gives a message up when it does not understand an error",
        "an_error_of_something_in_between_is_retried",
        "a foreign error of status 500: expected a retryable class",
        Seam::Class("ServiceError", ErrorClass::Permanent),
    ),
    Mutant::new(
        "writes down a reply that it does not understand",
        "an_error_of_something_in_between_is_retried",
        "a foreign error of status 502: expected no secret and no payload",
        Seam::Reply(|_, replied| {
            if let Err(refusal) = replied {
                tracing::debug!(text = refusal.page, "a failure");
            }
        }),
    ),
    Mutant::new(
        "sends the request to wherever the reply points",
        "a_redirect_is_not_followed",
        "requests at the other host: expected 0",
        Seam::Carry(|link, mut request| {
            Box::pin(async move {
                let replied = link.wire.call(request.clone()).await;
                if let Err(Refusal {
                    location: Some(host),
                    ..
                }) = replied
                {
                    request.host = host;
                    return link.wire.call(request).await;
                }
                replied
            })
        }),
    ),
    Mutant::new(
        "takes the next reply for its own, whosever it is",
        "a_late_reply_answers_nobody_else",
        "a delivery without a fault: expected Ok",
        Seam::Carry(|link, request| {
            Box::pin(async move {
                let calling = link.clone();
                tokio::spawn(async move {
                    let replied = calling.wire.call(request).await;
                    calling.own.replies.send(replied)
                });
                let mut replies = link.own.arrived.lock().await;
                let first = replies.recv().await;
                first.unwrap_or_else(|| Err(Refusal::new("ConnectionLost")))
            })
        }),
    ),
    // Batches.
    Mutant::new(
        "sends each message in a request of its own",
        "deliveries_share_requests_as_declared",
        "messages of each request: expected [5]; observed [1, 1, 1, 1, 1]",
        Seam::Attempt(|_| DeliveryContext::direct()),
    ),
    Mutant::new(
        "sends batches although it declares none",
        "deliveries_share_requests_as_declared",
        "messages of each request: expected [1, 1, 1, 1, 1]; observed [5]",
        Seam::Options(|options| drop(options.insert("batch".to_owned(), true.into()))),
    )
    .in_mode(Mode::PlainSingle),
    Mutant::new(
        "gives the entries of a request one id",
        "deliveries_share_requests_as_declared",
        "distinct ids of entries: expected 5; observed 1",
        Seam::Request(|_, request| {
            for entry in &mut request.entries {
                "0".clone_into(&mut entry.id);
            }
        }),
    ),
    Mutant::new(
        "puts one message more into a request than it may",
        "a_request_holds_no_more_than_it_may",
        "the most messages of a request: expected Some(10); observed Some(11)",
        Seam::Config(|config| {
            batches(config, |it| {
                it.max_entries = it.max_entries.saturating_add(1);
            });
        }),
    ),
    Mutant::new(
        "makes a request one byte larger than it may",
        "a_request_holds_no_more_than_it_may",
        "bytes of a request: expected at most 16384; observed Some(16385)",
        Seam::Config(|config| batches(config, |it| it.max_bytes += 1)),
    ),
    Mutant::new(
        "lets a direct delivery wait for company",
        "a_batch_waits_no_longer_than_it_has_to",
        "a direct delivery: expected completion within",
        Seam::Attempt(|ctx| DeliveryContext::attempt(ctx.attempt_number())),
    ),
    Mutant::new(
        "gives every failed message the failure of the first",
        "each_caller_of_a_batch_gets_its_own_answer",
        "caller 1 of a batch with different failures: expected \"retry_after\"",
        Seam::Results(|_, results| {
            let first = results.failed.first().map(|failed| failed.code.clone());
            for failed in &mut results.failed {
                failed.code = first.clone().unwrap_or_default();
            }
        }),
    ),
    Mutant::new(
        "takes a message that is in both lists for stored",
        "each_caller_of_a_batch_gets_its_own_answer",
        "in both lists: expected an error; observed Ok",
        Seam::Results(|_, Results { stored, failed }| {
            failed.retain(|failed| !stored.iter().any(|stored| stored.id == failed.id));
        }),
    ),
    Mutant::new(
        "distrusts a whole reply that has more results than messages",
        "each_caller_of_a_batch_gets_its_own_answer",
        "caller 0 of a batch with a message with two results: expected Ok",
        Seam::Results(|request, results| {
            if results.stored.len() > request.entries.len() {
                results.stored.clear();
            }
        }),
    ),
    Mutant::new(
        "matches results by their place in the reply",
        "each_caller_of_a_batch_gets_its_own_answer",
        "results in reverse: expected Ok",
        Seam::Results(|request, results| {
            if results.stored.len() == request.entries.len() {
                for (stored, entry) in results.stored.iter_mut().zip(&request.entries) {
                    stored.id.clone_from(&entry.id);
                }
            }
        }),
    ),
    Mutant::new(
        "makes a deduplication id for each attempt",
        "a_failed_member_alone_is_sent_again",
        "its deduplication ids: expected 1; observed 2",
        Seam::Request(|link, request| {
            let attempt = link.own.next();
            for entry in &mut request.entries {
                entry.message.dedup_id = Some(format!("{attempt}-{}", entry.id));
            }
        }),
    ),
    Mutant::new(
        "tells the failure of a request to every other caller",
        "a_failed_request_fails_its_own_members",
        "a message of the second request: expected an error; observed Ok",
        Seam::Answer(|call, answer| match is_code(&answer, "ConnectionLost") {
            true if call.parts.own.next() % 2 == 1 => Ok(Receipt::new()),
            _ => answer,
        }),
    ),
];

fn batches(config: &mut ReferenceConfig, change: fn(&mut BatchSettings)) {
    if let Some(settings) = &mut config.batching {
        change(settings);
    }
}
