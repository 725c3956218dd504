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
use crate::conformance::producer::{Producer, succeeded};
use crate::conformance::{Checked, Clock, Failure, StoredMessage, check, check_eq};

/// How much later than its time something may come. It is shorter than the defaults that
/// cases tell their own settings from.
pub(super) fn slack(context: &Context<'_>) -> Duration {
    let linger = context.profile.batching.as_ref();
    let linger = linger.map_or(Duration::ZERO, |batching| batching.linger * 2);
    linger
        + match context.profile.clock {
            Clock::Paused => Duration::from_millis(50),
            Clock::Real => Duration::from_secs(2),
        }
}

/// The class, of `RetryAfter` only the kind, and the outcome.
pub(super) fn check_error(
    step: &str,
    class: ErrorClass,
    outcome: Outcome,
    error: &SinkError,
) -> Checked {
    check_eq(step, &class.as_str(), &error.class().as_str())
        .and_then(|()| check_eq(step, &outcome, &error.outcome()))
        .map_err(|failure| failure.with_error(error))
}

/// The message is refused for good.
pub(super) fn check_refused(step: &str, error: &SinkError) -> Checked {
    check_error(step, ErrorClass::Permanent, Outcome::NotStored, error)
}

/// The error is `Transient`, with the outcome unknown.
pub(super) fn check_unknown(step: &str, error: &SinkError) -> Checked {
    check_error(step, ErrorClass::Transient, Outcome::Unknown, error)
}

/// The error loses no message.
pub(super) fn check_retried(step: &str, error: &SinkError) -> Checked {
    let class = error.class();
    let expected = "a retryable class";
    check(class.is_retryable(), step, expected, class.as_str())
        .map_err(|failure| failure.with_error(error))
}

/// All answers are Ok.
pub(super) fn all_succeeded(step: &str, answers: Vec<Answer>) -> Checked {
    answers
        .into_iter()
        .try_for_each(|answer| succeeded(step, answer).map(drop))
}

/// Everything that an error can be printed as.
pub(super) fn printed(error: &SinkError) -> String {
    format!("{error} {error:?} {error:#?} {}", ErrorChain(error))
}

/// As many envelopes as fit into one request with room to spare, at least two.
pub(super) fn few(context: &Context<'_>) -> Vec<Envelope> {
    let batching = context.profile.batching.as_ref();
    let count = batching.map_or(5, |batching| batching.max_entries.clamp(2, 5));
    (0..count).map(|_| context.envelope()).collect()
}

/// As many messages as a request may hold, as far as a test can afford them.
pub(super) fn full(context: &Context<'_>) -> usize {
    let batching = context.profile.batching.as_ref();
    batching.map_or(1, |batching| batching.max_entries.min(20))
}

/// Envelopes of sources of their own, so that no order holds one back for another.
pub(super) fn unrelated(context: &Context<'_>, tenant: &str, count: usize) -> Vec<Envelope> {
    (0..count)
        .map(|index| context.envelope_from(Some(tenant), &format!("berth-{index}"), "crate"))
        .collect()
}

pub(super) fn ids(envelopes: &[Envelope]) -> Vec<String> {
    let ids = envelopes.iter().map(|envelope| envelope.id().to_string());
    ids.collect()
}

/// Polls each of them once, after which it has to be open.
pub(super) async fn start<T>(
    step: &str,
    calls: &mut [Pin<Box<impl Future<Output = T>>>],
) -> Checked {
    for call in calls {
        let polled = poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx))).await;
        check(polled.is_pending(), step, "the delivery waits", "a result")?;
    }
    Ok(())
}

/// Polls whenever it is woken, at most `polls` times, and drops it then.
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

/// Waits for an end that has to come within `limit`, and a little slack.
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
            Err(Failure::new(step, expected, "still running"))
        }
    }
}

/// A sink that finds its credentials in the fixture's source.
pub(super) async fn sourced<'c>(context: &'c Context<'c>) -> Checked<Producer<'c>> {
    let sink = context.producer().await?;
    let options = context.fixture.sourced(&sink.destination);
    let text = "the fixture has no options";
    let options = options.ok_or_else(|| Failure::of_kit("a source of credentials", text));
    sink.with_options(&options?)
}

/// Puts other credentials into the fixture's source, and says whose they are.
pub(super) async fn replace_credentials(context: &Context<'_>) -> Checked<String> {
    let replaced = context.fixture.replace_credentials();
    context
        .of_fixture("replace the credentials", replaced)
        .await
}

/// Which of the messages that are stored is this envelope's.
pub(super) fn find<'m>(
    step: &str,
    stored: &'m [StoredMessage],
    envelope: &Envelope,
) -> Checked<&'m StoredMessage> {
    let id = envelope.id().to_string();
    let found = stored.iter().find(|message| message.envelope_id() == id);
    found.ok_or_else(|| Failure::new(step, "the message is there", "it is not"))
}

/// The receipt names what is stored for this envelope, where receipts are declared.
pub(super) fn check_receipt(
    step: &str,
    stored: &[StoredMessage],
    envelope: &Envelope,
    receipt: &Receipt,
) -> Checked {
    let message = find(step, stored, envelope)?;
    check_eq(step, &message.provider_id, &receipt.provider_id)
}
