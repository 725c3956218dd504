//! The errors of a request that has no credentials. None is final, because no message causes them.

use std::borrow::Cow;
use std::error::Error;
use std::time::Duration;

use aws_credential_types::provider::error::CredentialsError;
use dispatch_api::plugin::ErrorChain;
use dispatch_api::{Outcome, SinkError};

/// Begins the errors that the host's operator must fix.
pub(super) const HOST_STEP: &str = "cannot load the host identity";

pub(super) const APPLICATION: &str = "the application's provider";

/// Ends the error of a `credential_process`, which has the same code as those of other providers.
pub(super) const PROCESS_FAILED: &str = "the profile's credential_process failed: run its command \
    to see why; its output is withheld because it may contain secrets";

const SET_KEYS: &str = "; set access_key_id and secret_access_key in the options, or \
    AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment";

/// The code of a request whose role is waiting for its turn at STS.
pub(crate) const PENDING: &str = "CredentialsPending";

pub(super) fn unavailable(text: impl Into<Cow<'static, str>>) -> SinkError {
    SinkError::transient(Outcome::NotStored, "CredentialsUnavailable", text)
}

pub(super) fn no_credentials(why: &str) -> SinkError {
    let text = format!("{HOST_STEP}: no credentials: {why}{SET_KEYS}");
    SinkError::transient(Outcome::NotStored, "NoCredentials", text)
}

/// Makes a `NoCredentials` error retryable, and removes its advice to configure keys.
pub(super) fn no_longer_found(missing: &SinkError) -> SinkError {
    unavailable(missing.text().replace(SET_KEYS, ""))
}

pub(super) fn invalid_credentials(why: &str) -> SinkError {
    let text = format!("{HOST_STEP}: {why}");
    SinkError::transient(Outcome::NotStored, "InvalidCredentials", text)
}

pub(super) fn host_timed_out(after: Duration) -> SinkError {
    unavailable(format!("{HOST_STEP}: timed out after {after:.1?}"))
}

pub(super) fn pending(role_arn: &str) -> SinkError {
    /// Short, because the next call does the waiting.
    const DELAY: Duration = Duration::from_millis(100);
    let text = format!("the role {role_arn} is waiting while other roles are assumed");
    SinkError::retry_after(DELAY, Outcome::NotStored, PENDING, text)
}

/// Converts a provider's error without quoting its output, which can contain secrets.
pub(super) fn provider_failed(error: &CredentialsError, provider: &str) -> SinkError {
    let in_full = || ErrorChain(error).to_string().replace("\n  ", "; ");
    let why = match (io_cause(error), error) {
        _ if causes(error).any(is_from_process) => PROCESS_FAILED.to_owned(),
        (Some(cause), _) => cause,
        (None, CredentialsError::CredentialsNotLoaded(_)) if provider == APPLICATION => {
            // Without the usual advice, because the provider replaces the environment's keys.
            let text = format!("{HOST_STEP} from {provider}: {}", in_full());
            return SinkError::transient(Outcome::NotStored, "NoCredentials", text);
        }
        (None, CredentialsError::CredentialsNotLoaded(_)) => {
            return no_credentials(&format!("{provider}: {}", in_full()));
        }
        (
            None,
            CredentialsError::InvalidConfiguration(_) | CredentialsError::ProviderTimedOut(_),
        ) => in_full(),
        (None, _) => "its error is withheld because it may contain secrets".to_owned(),
    };
    let failure = unavailable(format!("{HOST_STEP} from {provider}: {why}"));
    or_out_of_files(failure, os_error(error))
}

/// The SDK has no type for these errors, so only their texts identify them.
fn is_from_process(cause: &(dyn Error + 'static)) -> bool {
    let text = cause.to_string();
    text.starts_with("Error retrieving credentials") && text.contains("external process")
}

pub(super) fn causes(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

/// The text of the file or network error that caused `error`.
pub(super) fn io_cause(error: &dyn Error) -> Option<String> {
    let cause = causes(error).find(|it| it.is::<std::io::Error>() || it.is::<reqwest::Error>())?;
    Some(ErrorChain(cause).to_string())
}

/// The operating system's number for the file or network error that caused `error`.
pub(super) fn os_error(error: &dyn Error) -> Option<i32> {
    causes(error).find_map(|it| it.downcast_ref::<std::io::Error>()?.raw_os_error())
}

/// Like [`SinkError::or_out_of_files`], for an error that omits its causes to protect secrets.
fn or_out_of_files(error: SinkError, os_error: Option<i32>) -> SinkError {
    let cause = os_error.map(std::io::Error::from_raw_os_error);
    let replaced = cause.map(|cause| error.clone().with_source(cause).or_out_of_files());
    replaced
        .filter(|it| it.code() != error.code())
        .unwrap_or(error)
}

/// A failed request to STS.
#[derive(Debug)]
pub(super) struct StsError {
    /// Empty if STS did not respond with a code.
    pub(super) code: String,
    pub(super) text: String,
    pub(super) request_id: Option<String>,
    pub(super) os_error: Option<i32>,
}

impl StsError {
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self {
            code: String::new(),
            text: text.into(),
            request_id: None,
            os_error: None,
        }
    }

    pub(super) fn timed_out(after: Duration) -> Self {
        Self::new(format!("STS did not respond within {after:.1?}"))
    }

    pub(super) fn into_error(self, step: &str, hint: &str) -> SinkError {
        let error = unavailable(format!("{step}: {}{hint}", self.text));
        let error = or_out_of_files(error, self.os_error);
        match self.request_id {
            Some(id) => error.with_request_id(id),
            None => error,
        }
    }
}
