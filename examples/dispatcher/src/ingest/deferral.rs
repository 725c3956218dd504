//! The reasons for which a request is neither stored nor rejected for good.

use std::time::Duration;

use hyper::StatusCode;

use super::meters::Outcome;
use super::rejections::Cause;
use super::response::Response;
use crate::http::error::ApiError;
use crate::store::StoreError;

const STORE_RETRY_AFTER: Duration = Duration::from_secs(1);

/// A request that cannot be stored now. The sender should retry.
pub(super) struct Deferral {
    pub(super) outcome: Outcome,
    status: StatusCode,
    retry_after: Duration,
}

impl Deferral {
    pub(super) fn throttled(outcome: Outcome, retry_after: Duration) -> Self {
        Self {
            outcome,
            status: StatusCode::TOO_MANY_REQUESTS,
            retry_after,
        }
    }

    pub(super) fn unavailable(outcome: Outcome, retry_after: Duration) -> Self {
        Self {
            outcome,
            status: StatusCode::SERVICE_UNAVAILABLE,
            retry_after,
        }
    }

    pub(super) fn store_unavailable() -> Self {
        Self::unavailable(Outcome::StoreUnavailable, STORE_RETRY_AFTER)
    }

    pub(super) fn response(&self) -> Response {
        let code = self.outcome.code();
        let cause = self
            .outcome
            .warning()
            .map_or(Cause::Error(code), |_| Cause::Limit(code));
        cause.attach(
            ApiError::new(self.status, code)
                .with_retry_after(self.retry_after)
                .response(),
        )
    }
}

impl From<StoreError> for Deferral {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Overload => Self::unavailable(Outcome::Overload, STORE_RETRY_AFTER),
            _ => Self::store_unavailable(),
        }
    }
}

/// Why a source has not answered a request. Nothing was stored.
pub(super) enum Unanswered {
    /// The source, its route or its tenant has changed.
    Outdated,
    Deferred(Deferral),
}

impl From<Deferral> for Unanswered {
    fn from(deferral: Deferral) -> Self {
        Self::Deferred(deferral)
    }
}

impl From<StoreError> for Unanswered {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Outdated => Self::Outdated,
            error => Self::Deferred(error.into()),
        }
    }
}
