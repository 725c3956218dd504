//! The error codes that steer an engine. Any other code is only a label.
//!
//! The documentation of [`SinkPlugin`](crate::plugin::SinkPlugin) lists them for plugin authors.

pub(crate) const OUT_OF_FILES: &str = "TooManyOpenFiles";

/// What a code means to the engines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CodeKind {
    /// With `RetryAfter`, the sink itself has deferred the delivery and sent nothing. This uses no
    /// attempt, and does not count as throttling. A sender needs this error at the first poll.
    Deferred,
    /// Like `Deferred`. If the error comes from `QueueFull::Bytes`, a sender also keeps small
    /// messages from starving this one.
    QueueFull,
    /// Like `Deferred`, at any poll, because the process cannot open a file. A dispatcher also logs
    /// it, and reports it to its host.
    OutOfFiles,
    /// A sender does not retry.
    Lasting,
    /// The sink has been drained. A sender retries only if it has routes, and the next swap
    /// replaces the sink, unless each tenant has its own.
    Closed,
    /// With `Transient`, an adaptive limit falls. If the error is `lasting`, a sender
    /// reports the previous attempt's error instead.
    TimedOut,
    /// The delivery must wait for an earlier one, or follow a swap.
    /// A sender prefers to report another sink's error.
    Recalled,
    /// With `Permanent`, the message is sent again with a claim-check reference. A `Publish` first
    /// gets it again without optional attributes.
    TooLarge,
    /// The error concerns only this hook. It does not count toward the circuit breaker, and with
    /// `Config` it dead-letters the hook even under strict order.
    NeedsClaimCheck,
    /// Another sink may accept the message, so a routed sender reports a `Config` error.
    Unsupported,
    Other,
}

impl CodeKind {
    pub(crate) fn of(code: &str) -> Self {
        match code {
            "CredentialsPending" | "LookupPending" => Self::Deferred,
            "BatchQueueFull" => Self::QueueFull,
            OUT_OF_FILES => Self::OutOfFiles,
            "NoCredentials" | "InvalidCredentials" | "SinkPanicked" => Self::Lasting,
            "SinkClosed" => Self::Closed,
            "Timeout" => Self::TimedOut,
            "Recalled" => Self::Recalled,
            "MessageTooLarge" => Self::TooLarge,
            "ClaimCheckMissing" => Self::NeedsClaimCheck,
            "Unsupported" | "TooManyAttributes" => Self::Unsupported,
            _ => Self::Other,
        }
    }
}

/// Whether a `RetryAfter` error with this code comes from the sink itself, which sent nothing.
pub(crate) fn is_deferral(code: &str) -> bool {
    matches!(
        CodeKind::of(code),
        CodeKind::Deferred | CodeKind::QueueFull | CodeKind::OutOfFiles
    )
}
