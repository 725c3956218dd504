//! Helpers of the conformance cases.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::plugin::ErrorChain;
use dispatch_api::{Envelope, ErrorClass, Outcome, Receipt, SinkError};
use tokio::time::sleep;

use crate::conformance::context::Context;
use crate::conformance::early::EarlyResult;
use crate::conformance::failure::is_timeout;
use crate::conformance::producer::{Producer, succeeded};
use crate::conformance::{Checked, Clock, Failure, StoredMessage, check, check_eq};

/// The declaration that a sink with receipts needs.
pub(super) const RECEIPTS: &str = "Capability::Receipt (and set StoredMessage::provider_id)";

/// Returns the tolerance for an event that happens later than it is due. The tolerance is shorter
/// than the default settings, so that a case can distinguish its own setting from a default.
pub(super) fn slack(context: &Context<'_>) -> Duration {
    let linger = context.profile.batching.as_ref();
    let linger = linger.map_or(Duration::ZERO, |batching| batching.linger * 2);
    linger
        + match context.profile.clock {
            Clock::Paused => Duration::from_millis(50),
            Clock::Real => Duration::from_secs(2),
        }
}

/// Checks the class and the outcome of an error. The delay of `RetryAfter` is not compared.
pub(super) fn check_error(
    step: &str,
    class: ErrorClass,
    outcome: Outcome,
    error: &SinkError,
) -> Checked {
    check_eq(step, &class.as_str(), &error.class().as_str())
        .and_then(|()| check_eq(step, &outcome, &error.outcome()))
        // A timeout can hide the expected error, or expire before the request is sent.
        .map_err(|failure| failure.with_error(error).timing_if(is_timeout(error)))
}

/// Checks that the error is `Permanent`, with the outcome `NotStored`.
pub(super) fn check_refused(step: &str, error: &SinkError) -> Checked {
    check_error(step, ErrorClass::Permanent, Outcome::NotStored, error)
}

/// Checks that the error is `Transient`, with the outcome `Unknown`.
pub(super) fn check_unknown(step: &str, error: &SinkError) -> Checked {
    check_error(step, ErrorClass::Transient, Outcome::Unknown, error)
}

/// Checks that the error is retryable, so that the message is not lost.
pub(super) fn check_retried(step: &str, error: &SinkError) -> Checked {
    let class = error.class();
    let expected = "a retryable class";
    check(class.is_retryable(), step, expected, class.as_str()).map_err(|failure| {
        let failure = failure.with_error(error);
        match error.code() {
            "MessageTooLarge" => failure.unless_declared("Guarantees::with_max_message_bytes"),
            _ => failure,
        }
    })
}

/// Compares two byte strings. A failure reports the offset of the first difference, but no content.
pub(super) fn check_bytes(step: &str, should: &[u8], is: &[u8]) -> Checked {
    let differs = should.iter().zip(is).position(|(a, b)| a != b);
    let place = differs.unwrap_or_else(|| should.len().min(is.len()));
    let expected = format!("{} bytes, unchanged", should.len());
    let observed = format!("{} bytes, of which byte {place} differs", is.len());
    check(should == is, step, expected, observed)
}

/// Checks that all results are `Ok`.
pub(super) fn all_succeeded(step: &str, answers: Vec<Answer>) -> Checked {
    answers
        .into_iter()
        .try_for_each(|answer| succeeded(step, answer).map(drop))
}

/// Returns the error in every format in which it can be printed.
pub(super) fn printed(error: &SinkError) -> String {
    format!("{error} {error:?} {error:#?} {}", ErrorChain(error))
}

/// Returns as many envelopes as fit into one batch, but at least two and at most five. Returns five
/// if the sink does not batch.
pub(super) fn few(context: &Context<'_>) -> Vec<Envelope> {
    let batching = context.profile.batching.as_ref();
    let count = batching.map_or(5, |batching| batching.max_entries.clamp(2, 5));
    (0..count).map(|_| context.envelope()).collect()
}

/// Returns the number of messages in a full request, capped at 20 to keep the tests fast.
pub(super) fn full_batch_len(context: &Context<'_>) -> usize {
    let batching = context.profile.batching.as_ref();
    batching.map_or(1, |batching| batching.max_entries.min(20))
}

/// Returns envelopes that each have a different source, so that ordering does not make one wait for
/// another.
pub(super) fn unrelated(context: &Context<'_>, tenant: &str, count: usize) -> Vec<Envelope> {
    (0..count)
        .map(|index| context.envelope_from(Some(tenant), &format!("berth-{index}"), "crate"))
        .collect()
}

pub(super) fn ids(envelopes: &[Envelope]) -> Vec<String> {
    let ids = envelopes.iter().map(|envelope| envelope.id().to_string());
    ids.collect()
}

/// Polls each call once, and fails the case if any call completes.
pub(super) async fn start<T: EarlyResult>(
    step: &str,
    calls: &mut [Pin<Box<impl Future<Output = T>>>],
) -> Checked {
    for call in calls {
        let polled = poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx))).await;
        if let Poll::Ready(result) = polled {
            return Err(Failure::new(step, "the delivery waits", result.describe()));
        }
    }
    Ok(())
}

/// Awaits the future, but cancels it and returns `None` if it is not ready after `polls` polls.
pub(super) async fn poll_at_most<T>(polls: usize, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut polled = 0;
    if polls == 0 {
        return None;
    }
    poll_fn(|cx| {
        polled += 1;
        match future.as_mut().poll(cx) {
            Poll::Ready(value) => Poll::Ready(Some(value)),
            Poll::Pending if polled == polls => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Awaits a future, and fails unless it completes within `limit` plus the `slack` tolerance.
pub(super) async fn ends_by<T>(
    context: &Context<'_>,
    step: &str,
    limit: Duration,
    what: impl Future<Output = T>,
) -> Checked<T> {
    const TICKS: u32 = 20;
    let slack = slack(context);
    // A stall of the whole process, however long, uses up only one tick of the slack.
    let expiry = async {
        sleep(limit).await;
        for _ in 0..TICKS {
            sleep(slack / TICKS).await;
        }
    };

    context.step(step);
    tokio::select! {
        biased;
        value = what => Ok(value),
        () = expiry => {
            let expected = format!("completion within {:?}", limit + slack);
            Err(Failure::new(step, expected, "still running").timing())
        }
    }
}

/// Builds a sink that gets its credentials from the fixture's credential source.
pub(super) async fn sourced<'c>(context: &'c Context<'c>) -> Checked<Producer<'c>> {
    let sink = context.producer().await?;
    let options = context.fixture.sourced(&sink.destination);
    let text = "`Fixture::sourced` returned no options";
    let options = options.ok_or_else(|| Failure::of_kit("a source of credentials", text));
    sink.with_options(&options?)
}

/// Replaces the credentials in the fixture's credential source, and returns the name of the new
/// credentials.
pub(super) async fn replace_credentials(context: &Context<'_>) -> Checked<String> {
    let replaced = context.fixture.replace_credentials();
    context
        .of_fixture("replace the credentials", replaced)
        .await
}

/// Finds the stored message of this envelope.
pub(super) fn find<'m>(
    step: &str,
    stored: &'m [StoredMessage],
    envelope: &Envelope,
) -> Checked<&'m StoredMessage> {
    let id = envelope.id().to_string();
    let found = stored.iter().find(|message| message.envelope_id() == id);
    found.ok_or_else(|| {
        Failure::new(
            step,
            "a stored message with the envelope's id",
            "no such message",
        )
    })
}

/// Checks that the receipt identifies the stored message of this envelope. This applies to sinks
/// that declare receipts.
pub(super) fn check_receipt(
    step: &str,
    stored: &[StoredMessage],
    envelope: &Envelope,
    receipt: &Receipt,
) -> Checked {
    let message = find(step, stored, envelope)?;
    check_eq(step, &message.provider_id, &receipt.provider_id)
}
