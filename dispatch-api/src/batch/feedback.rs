//! What the result of a request says about the number of requests that may be in flight.

use tokio::time::Instant;

use super::reply::Answer;
use crate::contract::departure::signal_of;
use crate::support::adaptive::Signal;

/// The input for the adaptive limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Feedback {
    pub(super) signal: Signal,
    pub(super) departed: Instant,
}

impl Feedback {
    /// One stored entry makes a request a success. Otherwise the surest sign of overload counts.
    pub(super) fn of(answers: &[Answer], departed: Instant) -> Option<Self> {
        let signals = answers.iter().filter_map(|answer| match answer {
            Ok(_) => Some(Signal::Succeeded),
            Err(error) => signal_of(error),
        });
        let signal = signals.min()?;
        Some(Self { signal, departed })
    }

    pub(super) fn is_success(&self) -> bool {
        self.signal == Signal::Succeeded
    }
}
