//! Maps answers other than success, and requests without an answer, to error classes.

use std::time::{Duration, SystemTime};

use dispatch_api::Outcome::{NotStored, Unknown};
use dispatch_api::SinkError;
use dispatch_api::retry::RETRY_AFTER_CEILING;

/// Classifies a status other than 2xx. `delay` is that of the response's `Retry-After`.
pub(crate) fn rejected(
    status: u16,
    delay: Option<Duration>,
    final_statuses: &[u16],
    endpoint: &str,
) -> SinkError {
    let text = format!("HTTP {status} from {endpoint}");
    let config = |code, advice| SinkError::config(code, format!("{text}: {advice}"));
    let error = match status {
        _ if final_statuses.contains(&status) => SinkError::permanent("HookRefused", text),
        // The host replaces a delay of zero with its own backoff.
        429 => SinkError::retry_after(delay.unwrap_or_default(), NotStored, "Unavailable", text),
        408 | 425 | 500.. => match delay {
            Some(delay) => SinkError::retry_after(delay, Unknown, "Unavailable", text),
            None => SinkError::transient(Unknown, "Unavailable", text),
        },
        // A deployment or a secret rotation causes these for a short time.
        300..=399 => {
            config("Redirected", "redirects are not followed; correct url").with_grace_period()
        }
        401 | 403 => config("Unauthorized", "check secret and headers").with_grace_period(),
        404 => config("EndpointNotFound", "check url").with_grace_period(),
        410 => config("EndpointNotFound", "the endpoint is gone; correct url"),
        _ => SinkError::transient(NotStored, "HookRefused", text),
    };
    error.with_status(status)
}

/// Why there is no answer.
pub(crate) fn unanswered(error: reqwest::Error) -> SinkError {
    let (outcome, code, text) = match error.is_connect() {
        true => (NotStored, "ConnectFailed", "cannot connect: check url"),
        false => (Unknown, "NoAnswer", "no response from the endpoint"),
    };
    SinkError::transient(outcome, code, text).with_source(error.without_url())
}

/// The pause that a `Retry-After` header asks for, in whole seconds or until a date.
pub(crate) fn retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let seconds = value.parse().map(Duration::from_secs);
    let pause = seconds.or_else(|_| {
        httpdate::parse_http_date(value).map(|at| at.duration_since(now).unwrap_or_default())
    });
    Some(pause.ok()?.min(RETRY_AFTER_CEILING))
}
