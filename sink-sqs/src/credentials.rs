//! Access keys, and roles to assume with them.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use aws_credential_types::credential_feature::AwsCredentialFeature;
use dispatch_api::plugin::Fingerprint;

/// One set of keys. They are hidden from `Debug`, and zeroed when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Credentials {
    keys: aws_credential_types::Credentials,
    role_arn: Option<Arc<str>>,
    /// The keys are written in the options or the environment, or a reload has returned them again.
    /// Clones share it, so that a rejected request sees the result of the reload that it caused.
    is_static: Arc<AtomicBool>,
}

impl From<aws_credential_types::Credentials> for Credentials {
    fn from(keys: aws_credential_types::Credentials) -> Self {
        Self {
            is_static: Arc::default(),
            keys,
            role_arn: None,
        }
    }
}

impl Credentials {
    pub(crate) fn new(
        access_key_id: &str,
        secret_access_key: &str,
        session_token: Option<&str>,
        provider: &'static str,
    ) -> Self {
        let keys = aws_credential_types::Credentials::new(
            access_key_id,
            secret_access_key,
            session_token.map(ToOwned::to_owned),
            None,
            provider,
        );
        Self {
            is_static: Arc::new(true.into()),
            ..keys.into()
        }
    }

    /// Marks both sets as static if a reload has returned the same keys, without an expiry.
    pub(crate) fn record_reload(&self, reloaded: &Self) {
        if !reloaded.is_temporary() && self.fingerprint() == reloaded.fingerprint() {
            self.is_static.store(true, Relaxed);
            reloaded.is_static.store(true, Relaxed);
        }
    }

    /// Whether this error code of AWS says that keys have expired which nothing will refresh.
    pub(crate) fn have_expired_for_good(&self, code: &str) -> bool {
        self.is_static.load(Relaxed) && code == "ExpiredToken"
    }

    pub(crate) fn is_valid(&self, at: SystemTime) -> bool {
        self.keys.expiry().is_none_or(|end| at < end)
    }

    pub(crate) fn is_temporary(&self) -> bool {
        self.keys.expiry().is_some()
    }

    /// The time until the credentials expire, or `None` if they do not.
    pub(crate) fn remaining(&self, now: SystemTime) -> Option<Duration> {
        Some(self.keys.expiry()?.duration_since(now).unwrap_or_default())
    }

    /// Checks credentials that a provider has just returned.
    pub(crate) fn validate(&self, now: SystemTime) -> Result<(), String> {
        let subject = self.role_arn().unwrap_or("the host identity");
        let problem = if !self
            .secrets()
            .all(|part| is_token(part) && !part.is_empty())
        {
            TOKEN_RULE
        } else if !self.is_valid(now) {
            "they have already expired; check the host's clock"
        } else {
            return Ok(());
        };
        Err(format!(
            "the credentials of {subject} are invalid: {problem}"
        ))
    }

    pub(crate) fn with_role_arn(mut self, role_arn: &str) -> Self {
        self.role_arn = Some(role_arn.into());
        self
    }

    /// The role in the option `assume_role`, if these are the credentials of its session.
    pub(crate) fn role_arn(&self) -> Option<&str> {
        self.role_arn.as_deref()
    }

    /// The AWS SDK's name for the provider that loaded them.
    pub(crate) fn source(&self) -> Option<String> {
        let features = self.keys.get_property::<Vec<AwsCredentialFeature>>()?;
        Some(format!("{features:?}"))
    }

    pub(crate) fn for_signing(&self) -> &aws_credential_types::Credentials {
        &self.keys
    }

    /// The values that must not appear in any error or log.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &str> {
        [
            Some(self.keys.access_key_id()),
            Some(self.keys.secret_access_key()),
            self.keys.session_token(),
        ]
        .into_iter()
        .flatten()
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        // The number of parts distinguishes an absent token from an empty one.
        Fingerprint::of(self.secrets().map(str::as_bytes))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(redacted)")
    }
}

/// The error text for a value that [`is_token`] rejects.
pub(crate) const TOKEN_RULE: &str = "expected printable ASCII characters without white space";

/// Whether the text can be a key or a token. For a secret with a trailing newline, AWS would report
/// only an invalid signature.
pub(crate) fn is_token(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// A role to assume.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct AssumeRole {
    pub(crate) role_arn: String,
    pub(crate) external_id: Option<String>,
    pub(crate) session_name: String,
}

impl AssumeRole {
    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let Self {
            role_arn,
            external_id,
            session_name,
        } = self;
        // An external id is never empty.
        let external_id = external_id.as_deref().unwrap_or_default();
        Fingerprint::of([role_arn, external_id, session_name].map(str::as_bytes))
    }
}

impl fmt::Debug for AssumeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The external id is treated as a secret.
        f.debug_struct("AssumeRole")
            .field("role_arn", &self.role_arn)
            .field("session_name", &self.session_name)
            .finish_non_exhaustive()
    }
}
