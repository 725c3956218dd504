//! Errors of receiving and settling.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;

use crate::contract::error::{ErrorClass, Outcome, SinkError};

/// An error in opening a source, receiving from it or settling a delivery.
///
/// As in a [`SinkError`](crate::SinkError), the class says what the caller may do, the code is a
/// stable name for the fault, and [`Error::source`] returns the cause. The text never contains a
/// payload or a credential. `Permanent` means that this call can never succeed, and `Config` that
/// an operator must change something.
#[derive(Clone)]
pub struct SourceError {
    /// Holds the class, code, text and cause. Its outcome is unused.
    error: SinkError,
}

impl SourceError {
    /// Creates an error with this class, code and text.
    pub fn new(
        class: ErrorClass,
        code: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        SinkError::new(class, Outcome::Unknown, code, text).into()
    }

    /// Creates a `Config` error, which an operator must fix.
    pub fn config(code: impl Into<Cow<'static, str>>, text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorClass::Config, code, text)
    }

    /// Creates a `Transient` error, which may clear by itself.
    pub fn transient(
        code: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self::new(ErrorClass::Transient, code, text)
    }

    /// Creates the error for a receive on a closed subscription: `Permanent`, with code
    /// `SubscriptionClosed`.
    #[must_use]
    pub fn subscription_closed() -> Self {
        Self::new(
            ErrorClass::Permanent,
            "SubscriptionClosed",
            "the subscription is closed: open another",
        )
    }

    /// Adds the cause.
    #[must_use]
    pub fn with_source(self, source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        self.error.with_source(source).into()
    }

    /// Adds the response's HTTP status, or its equivalent.
    #[must_use]
    pub fn with_status(self, status: u16) -> Self {
        self.error.with_status(status).into()
    }

    /// Adds the id that the broker assigned to the request.
    #[must_use]
    pub fn with_request_id(self, id: impl Into<String>) -> Self {
        self.error.with_request_id(id).into()
    }

    /// Returns the class, which says what the caller may do next.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        self.error.class()
    }

    /// Whether waiting is unlikely to repair the fault. See [`SinkError::lasting`].
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        self.error.is_lasting()
    }

    /// Returns the stable name of the fault.
    #[must_use]
    pub fn code(&self) -> &str {
        self.error.code()
    }

    /// Returns a human-readable description of the fault and its remedy.
    #[must_use]
    pub fn text(&self) -> &str {
        self.error.text()
    }

    /// Returns the status of the response, if there was one.
    #[must_use]
    pub fn status(&self) -> Option<u16> {
        self.error.status()
    }

    /// Returns the id that the broker assigned to the request, if any.
    #[must_use]
    pub fn request_id(&self) -> Option<&str> {
        self.error.request_id()
    }
}

/// Converts the error of a client that a source shares with a sink. The class, code, text and cause
/// are preserved. A `SourceError` does not expose the outcome, so a caller that needs the outcome
/// must read `SinkError::outcome` before converting.
impl From<SinkError> for SourceError {
    fn from(error: SinkError) -> Self {
        Self { error }
    }
}

impl fmt::Display for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.error, f)
    }
}

impl fmt::Debug for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceError")
            .field("class", &self.class())
            .field("code", &self.code())
            .field("text", &self.text())
            .field("status", &self.status())
            .field("request_id", &self.request_id())
            .field("source", &self.source())
            .finish()
    }
}

impl Error for SourceError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.error.source()
    }
}

/// An error for a settlement that is not known to have taken effect. Unless it did take effect, the
/// broker redelivers the message.
///
/// This enum is exhaustive because its variants cover all that a caller can know about a failed
/// settlement.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SettleError {
    /// The lease expired before the settlement, and another receiver may have the message. Nothing
    /// was changed.
    #[error("the lease on the message ended before the delivery was settled")]
    Lost(#[source] Option<SourceError>),
    /// The broker rejected the settlement, or does not support it. The message stays at the broker.
    /// A source that failed to store a retry's copy or a dead letter may still count the attempt.
    #[error("the settlement was rejected")]
    Refused(#[source] SourceError),
    /// No response arrived. The settlement may have taken effect.
    #[error("it is not known whether the settlement took effect")]
    Unknown(#[source] SourceError),
}

impl SettleError {
    /// The kind as a label: `lost`, `refused` or `unknown`.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Lost(_) => "lost",
            Self::Refused(_) => "refused",
            Self::Unknown(_) => "unknown",
        }
    }

    /// Returns the stable code of the cause, or `HoldLost` if only the source's own clock showed
    /// that the lease had expired.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Lost(None) => "HoldLost",
            Self::Lost(Some(error)) | Self::Refused(error) | Self::Unknown(error) => error.code(),
        }
    }
}

/// Converts a call that did not take effect to `Refused`, and one that may have to `Unknown`.
impl From<SinkError> for SettleError {
    fn from(error: SinkError) -> Self {
        match error.outcome() {
            Outcome::NotStored => Self::Refused(error.into()),
            Outcome::Unknown => Self::Unknown(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::error::ErrorChain;

    #[test]
    fn a_source_error_reads_like_a_sink_error() {
        let error = SourceError::config("QueueDoesNotExist", "create the queue")
            .with_status(400)
            .with_request_id("r-1")
            .with_source(std::io::Error::other("cause"));
        assert_eq!(
            error.to_string(),
            "config: QueueDoesNotExist: create the queue (status 400) (request id r-1)"
        );
    }

    #[test]
    fn an_unknown_settlement_shows_its_cause() {
        let error = SettleError::Unknown(SourceError::transient("Timeout", "no answer in time"));
        assert_eq!(
            ErrorChain(&error).to_string(),
            "it is not known whether the settlement took effect: transient: Timeout: no answer in \
             time"
        );
    }

    #[test]
    fn a_sink_error_converts_to_a_settle_error_by_its_outcome() {
        let refused = SinkError::transient(Outcome::NotStored, "Throttled", "later");
        let refused = SettleError::from(refused);
        assert_eq!((refused.as_str(), refused.code()), ("refused", "Throttled"));
        let unknown = SinkError::transient(Outcome::Unknown, "Timeout", "no answer in time");
        let unknown = SettleError::from(unknown);
        assert_eq!((unknown.as_str(), unknown.code()), ("unknown", "Timeout"));
        assert_eq!(SettleError::Lost(None).code(), "HoldLost");
    }
}
