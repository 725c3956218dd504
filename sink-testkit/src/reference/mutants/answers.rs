//! Sink mutants that mishandle error classes, responses, or the results of a batch.

use std::time::Duration;

use dispatch_api::batch::BatchSettings;
use dispatch_api::retry::RETRY_AFTER_CEILING;
use dispatch_api::{DeliveryContext, ErrorClass, Outcome, Receipt, Sink as _, SinkError};
use tokio::time::Instant;

use super::changes::is_code;
use super::{Mutant, Seam};
use crate::reference::broker::{Alphabet, MAX_BYTES, QueueKind};
use crate::reference::config::ReferenceConfig;
use crate::reference::mode::Mode;
use crate::reference::wire::{Refusal, Results};

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::new(
        "classifies every error as transient",
        "each_error_has_its_class",
        "row DestinationMissing: expected \"config\"",
        Seam::Class("", ErrorClass::Transient),
    ),
    Mutant::new(
        "reports the outcome of a throttled message as unknown",
        "each_error_has_its_class",
        "row Throttled: expected NotStored",
        Seam::Outcome("Throttled", Outcome::Unknown),
    ),
    Mutant::new(
        "fails every delivery after its first",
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
        "generates a unique code for each configuration error",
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
        "sends a throttled request three times before it returns the error",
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
        "returns an error, and delivers the message later",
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
        "classifies an unknown error as permanent",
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
        "classifies rejected credentials as a transient error",
        "refused_credentials_are_a_config_error",
        "a wrong secret: expected \"config\"",
        Seam::Class("BadCredentials", ErrorClass::Transient),
    ),
    Mutant::new(
        "classifies missing credentials as a permanent error",
        "missing_credentials_lose_no_message",
        "expected config or a retryable class",
        Seam::Class("NoCredentials", ErrorClass::Permanent),
    ),
    Mutant::new(
        "never reloads its credentials",
        "credentials_rotate_without_a_rebuild",
        "deliveries with other credentials: expected Ok",
        Seam::Request(|link, request| {
            let found = [request.key_id.clone(), request.proof.clone()];
            [request.key_id, request.proof] = link.own.first(found);
        }),
    ),
    Mutant::new(
        "reports a timed-out message as not stored",
        "an_unreachable_server_is_transient_in_time",
        "a silent server: expected Unknown; observed NotStored",
        Seam::Outcome("Timeout", Outcome::NotStored),
    ),
    // Responses.
    Mutant::new(
        "classifies a throttle as transient",
        "a_throttle_asks_for_a_pause",
        "expected retry_after; observed transient",
        Seam::Class("Throttled", ErrorClass::Transient),
    ),
    Mutant::new(
        "ignores the destination's retry hint",
        "a_hint_of_a_pause_is_read_and_bounded",
        "the hint `7`: expected a delay of 7s",
        Seam::Reply(|_, replied| {
            if let Err(refusal) = replied {
                refusal.retry_after = None;
            }
        }),
    ),
    Mutant::new(
        "does not cap a retry hint",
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
        "ignores the host's deadline",
        "a_delivery_without_a_reply_ends_in_time",
        "the host's deadline: expected completion within",
        Seam::Attempt(|ctx| ctx.with_deadline(Instant::now() + Duration::from_secs(3_600))),
    ),
    Mutant::new(
        "ignores its configured timeout",
        "a_delivery_without_a_reply_ends_in_time",
        "the sink's own limit: expected completion within",
        Seam::Config(|config| config.timeout = Duration::from_secs(60)),
    ),
    Mutant::new(
        "shares a client that keeps the first sink's timeout",
        "each_sink_has_its_own_timeout",
        "a response later than another sink's timeout: expected Ok",
        Seam::Deliver(|call| {
            Box::pin(async move {
                let own = call.parts.config.timeout;
                let first = *call.parts.host.first_timeout.get_or_init(|| own);
                let shared = call
                    .parts
                    .reconfigured(|config| config.timeout = own.min(first));
                shared.deliver(&call.envelope, &call.ctx).await
            })
        }),
    ),
    Mutant::new(
        "treats an unreadable response as a success",
        "a_success_that_is_not_understood_is_unknown",
        "a success of Empty: expected an error; observed Ok",
        Seam::Answer(|_, answer| match is_code(&answer, "UnexpectedReply") {
            true => Ok(Receipt::new().with_provider_id("unknown")),
            false => answer,
        }),
    ),
    Mutant::new(
        "ignores a wrong digest in a direct delivery",
        "a_wrong_digest_leaves_the_outcome_unknown",
        "a wrong digest of the body: expected an error; observed Ok",
        Seam::Answer(|call, answer| match is_code(&answer, "DigestMismatch") {
            true if call.ctx.is_direct() => Ok(Receipt::new()),
            _ => answer,
        }),
    ),
    Mutant::new(
        "classifies a proxy's error as permanent",
        "an_error_of_something_in_between_is_retried",
        "a foreign error of status 500: expected a retryable class",
        Seam::Class("ServiceError", ErrorClass::Permanent),
    ),
    Mutant::new(
        "logs the body of an unreadable error response",
        "an_error_of_something_in_between_is_retried",
        "a foreign error of status 502: expected no secret and no payload",
        Seam::Reply(|_, replied| {
            if let Err(refusal) = replied {
                tracing::debug!(text = refusal.page, "a failure");
            }
        }),
    ),
    Mutant::new(
        "follows a redirect",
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
        "attributes a late response to the next request",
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
        "gives every entry of a request the same id",
        "deliveries_share_requests_as_declared",
        "distinct ids of entries: expected 5; observed 1",
        Seam::Request(|_, request| {
            for entry in &mut request.entries {
                "0".clone_into(&mut entry.id);
            }
        }),
    ),
    Mutant::new(
        "exceeds the entry limit of a request by one",
        "a_request_holds_no_more_than_it_may",
        "the most messages of a request: expected Some(10); observed Some(11)",
        Seam::Config(|config| {
            batches(config, |it| {
                it.max_entries = it.max_entries.saturating_add(1);
            });
        }),
    ),
    Mutant::new(
        "exceeds the size limit of a request by one byte",
        "a_request_holds_no_more_than_it_may",
        "bytes of a request: expected at most 16384; observed Some(16385)",
        Seam::Config(|config| batches(config, |it| it.max_bytes += 1)),
    ),
    Mutant::new(
        "makes a direct delivery wait for a batch",
        "a_batch_waits_no_longer_than_it_has_to",
        "a direct delivery: expected completion within",
        Seam::Attempt(|ctx| DeliveryContext::attempt(ctx.attempt_number())),
    ),
    Mutant::new(
        "reports the first failed entry's error for every failed entry",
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
        "treats an entry reported as both stored and failed as stored",
        "each_caller_of_a_batch_gets_its_own_answer",
        "in both lists: expected an error; observed Ok",
        Seam::Results(|_, Results { stored, failed }| {
            failed.retain(|failed| !stored.iter().any(|stored| stored.id == failed.id));
        }),
    ),
    Mutant::new(
        "discards all results of a response that has more results than entries",
        "each_caller_of_a_batch_gets_its_own_answer",
        "caller 0 of a batch with a message with two results: expected Ok",
        Seam::Results(|request, results| {
            if results.stored.len() > request.entries.len() {
                results.stored.clear();
            }
        }),
    ),
    Mutant::new(
        "matches results to entries by position",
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
        "generates a new deduplication id for a retried batch entry",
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
        "reports a lost request to only half of its callers",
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
