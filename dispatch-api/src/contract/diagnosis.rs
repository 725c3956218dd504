//! The result of [`Sink::diagnose`](crate::Sink::diagnose).

use crate::contract::error::SinkError;

/// The result of a check that an operator requested.
#[derive(Debug)]
#[non_exhaustive]
pub struct Diagnosis {
    /// Whether the destination is usable.
    pub status: CheckStatus,
    /// Risks that do not prevent delivery. They must not contain credentials.
    pub warnings: Vec<String>,
}

/// Whether a destination is usable.
#[derive(Debug)]
#[non_exhaustive]
pub enum CheckStatus {
    /// The destination exists and accepts the sink's credentials.
    Ok,
    /// Deliveries would fail.
    Failed(SinkError),
    /// The check was inconclusive, for this reason. For example, credentials that may send messages
    /// need not have permission to inspect the destination.
    NotVerified(String),
}

impl Diagnosis {
    /// Creates a diagnosis without warnings.
    #[must_use]
    pub const fn new(status: CheckStatus) -> Self {
        Self {
            status,
            warnings: Vec::new(),
        }
    }

    /// Converts the result of [`Sink::check`](crate::Sink::check).
    pub(crate) fn from_check(result: Option<Result<(), SinkError>>) -> Self {
        Self::new(match result {
            Some(Ok(())) => CheckStatus::Ok,
            Some(Err(error)) => CheckStatus::Failed(error),
            None => CheckStatus::NotVerified("no health check".to_owned()),
        })
    }
}

/// Converts to the result of [`Sink::check`](crate::Sink::check).
impl From<CheckStatus> for Option<Result<(), SinkError>> {
    fn from(status: CheckStatus) -> Self {
        match status {
            CheckStatus::Ok => Some(Ok(())),
            CheckStatus::Failed(error) => Some(Err(error)),
            CheckStatus::NotVerified(_) => None,
        }
    }
}
