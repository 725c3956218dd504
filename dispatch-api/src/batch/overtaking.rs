//! Reports the entries that a partly failed batch has put out of order.
//!
//! No client can undo that after the response, so the entries are retried like any others.

use metrics::counter;

use super::reply::Answer;
use super::state::Caller;
use crate::contract::error::ErrorChain;
use crate::contract::panics::catch_recorder_panic;
use crate::support::rate_limited_log::RateLimitedLog;

/// Counts and logs each entry that may be retried, and of whose key the request has stored a later
/// entry. The log omits the key, which may come from a payload.
pub(super) fn report(callers: &[Caller], answers: &[Answer], log: &RateLimitedLog) {
    for (index, (caller, answer)) in callers.iter().zip(answers).enumerate() {
        let (Err(error), Some(key)) = (answer, &caller.ordering_key) else {
            continue;
        };
        let mut later = callers.iter().zip(answers).skip(index + 1);
        let is_overtaken =
            later.any(|(it, answer)| answer.is_ok() && it.ordering_key.as_ref() == Some(key));
        if !is_overtaken || !error.class().is_retryable() {
            continue;
        }

        catch_recorder_panic(|| counter!("ankusa_batch_overtaken_total").increment(1));
        if let Some(count) = log.due() {
            tracing::warn!(
                tenant = &*caller.tenant,
                count,
                error = %ErrorChain(error),
                "a batch failed in part, so the retry of a message follows later ones of its ordering key"
            );
        }
    }
}
