//! The host identity: the application's provider, the environment's keys, or the AWS SDK's chain.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::SinkError;
use dispatch_api::plugin::{Fingerprint, HostServices};
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::backend::Backend;
use super::cache::Source;
use super::errors::{PROCESS_FAILED, host_timed_out, invalid_credentials, no_longer_found};
use crate::credentials::{Credentials, TOKEN_RULE, is_token};
use crate::host_identity::HostIdentity;

const LOAD_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct HostSource {
    /// A named profile is the only source, because the others may belong to another account.
    pub(super) has_profile: bool,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) services: HostServices,
    pub(super) has_succeeded: AtomicBool,
}

impl HostSource {
    async fn find(&self) -> Result<Credentials, SinkError> {
        if !self.has_profile {
            if let Some(identity) = self.services.extension::<HostIdentity>() {
                return match identity.provider.provide_credentials().await {
                    Ok(keys) => Ok(keys.into()),
                    Err(error) => Err(self.backend.explain(&error)),
                };
            }
            if let Some(credentials) = from_environment(&self.services)? {
                return Ok(credentials);
            }
        }
        self.backend.load_identity().await
    }
}

#[async_trait]
impl Source for HostSource {
    async fn load(&self) -> Result<Credentials, SinkError> {
        let found = timeout(LOAD_TIMEOUT, self.find()).await;
        let found = found.map_err(|_| host_timed_out(LOAD_TIMEOUT))?;

        // A source that has worked may recover by itself. Any other usually needs setup or a login.
        let has_succeeded = self.has_succeeded.fetch_or(found.is_ok(), Relaxed);
        match found {
            Err(error) if !has_succeeded && error.text().ends_with(PROCESS_FAILED) => {
                Err(error.lasting())
            }
            // The SDK reports silent instance metadata as an absence of credentials.
            Err(error) if has_succeeded && error.code() == "NoCredentials" => {
                Err(no_longer_found(&error))
            }
            found => found,
        }
    }

    fn overdue(&self, waited: Duration) -> SinkError {
        host_timed_out(waited)
    }
}

/// Identifies the application's provider, or else the keys that are now in the environment.
pub(crate) fn host_fingerprint(services: &HostServices) -> Fingerprint {
    if let Some(identity) = services.extension::<HostIdentity>() {
        // The address is not reused, because whatever it is the key of keeps the services.
        let address = Arc::as_ptr(&identity.provider).addr();
        return Fingerprint::of([&address.to_ne_bytes()[..]]);
    }
    // A variable that is set is never empty.
    Fingerprint::of(
        variables(services)
            .iter()
            .map(|part| part.as_ref().map_or(&[][..], |part| part.as_bytes())),
    )
}

fn variables(services: &HostServices) -> [Option<Zeroizing<String>>; 3] {
    let read = |name| services.env(name).map(Zeroizing::new);
    [
        read("AWS_ACCESS_KEY_ID"),
        read("AWS_SECRET_ACCESS_KEY").or_else(|| read("SECRET_ACCESS_KEY")),
        read("AWS_SESSION_TOKEN"),
    ]
}

fn from_environment(services: &HostServices) -> Result<Option<Credentials>, SinkError> {
    let [id, secret, token] = variables(services);
    let (id, secret) = match (id, secret) {
        (Some(id), Some(secret)) => (id, secret),
        (None, None) => return Ok(None),
        // Falling through to the chain could select another account's credentials.
        _ => {
            return Err(invalid_credentials(
                "only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set: set both or \
                 neither",
            ));
        }
    };

    let token = token.as_ref().map(|token| token.as_str());
    let credentials = Credentials::new(&id, &secret, token, "environment");
    if !credentials.secrets().all(is_token) {
        return Err(invalid_credentials(&format!(
            "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY or AWS_SESSION_TOKEN is invalid: \
             {TOKEN_RULE}"
        )));
    }
    Ok(Some(credentials))
}
