//! The credentials that sign requests.
//!
//! ```text
//! sink or source ─► role session (optional) ─► keys in the options, or the host identity
//! ```
//!
//! The host identity and each role session are a [`Cache`] that a host's sinks share. The key of a
//! cache contains everything that determines its credentials.

mod backend;
mod cache;
mod errors;
mod host;
mod provider;
mod retained;
mod role;
#[cfg(feature = "default-chain")]
mod sdk;
mod slots;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;

use dispatch_api::SinkError;
use dispatch_api::plugin::{Fingerprint, HostServices, PerRuntime, Problems, RateLimitedLog};
use tokio::time::{Instant, timeout_at};

use self::backend::Backend;
use self::cache::{Cache, Lease};
pub(crate) use self::errors::PENDING;
use self::errors::unavailable;
use self::host::HostSource;
pub(crate) use self::host::host_fingerprint;
use self::provider::Provider;
pub(crate) use self::provider::{DENIAL_INTERVAL, Rejection};
use self::retained::RetainedSessions;
use self::role::Role;
use crate::credentials::Credentials;
use crate::host_identity::HostIdentity;
use crate::http::{Connection, HttpPool};

/// The credentials of one sink or source.
#[derive(Clone)]
pub(crate) struct Identity {
    provider: Provider,
    role: Option<Role>,
    _sessions: Option<Arc<RetainedSessions>>,
    key: Arc<str>,
    missing_log: Arc<RateLimitedLog>,
}

impl Identity {
    /// Loads no credentials yet.
    #[cfg_attr(not(feature = "default-chain"), expect(unused_variables))]
    pub(crate) fn new(
        connection: &Connection,
        pool: &HttpPool,
        services: &HostServices,
    ) -> Result<Self, Problems> {
        #[cfg(feature = "default-chain")]
        let backend = sdk::Sdk::shared(connection, pool, services)?;
        #[cfg(not(feature = "default-chain"))]
        let backend = Arc::new(backend::WithoutSdk);
        Ok(Self::with_backend(connection, backend, services))
    }

    fn with_backend(
        connection: &Connection,
        backend: Arc<dyn Backend>,
        services: &HostServices,
    ) -> Self {
        let mut identity = Self {
            provider: caller(connection, &backend, services),
            role: None,
            _sessions: None,
            key: caller_fingerprint(connection, services).to_hex().into(),
            missing_log: shared(services, "sqs: no credentials", RateLimitedLog::new),
        };
        let Some(options) = &connection.assume_role else {
            return identity;
        };

        identity.key = format!("{} {}", identity.key, options.fingerprint().to_hex()).into();
        let session_key = format!("{} {}", identity.key, backend.key());
        let role = Role {
            options: options.clone(),
            caller: identity.provider,
            backend,
            slots: shared(services, "", PerRuntime::new),
        };

        let sessions = shared(services, "", RetainedSessions::default);
        let create = || Cache::new(role.source(), failure_log(services), services);
        Self {
            provider: Provider::Cached(sessions.get_or_create(session_key, create)),
            role: Some(role),
            _sessions: Some(sessions),
            ..identity
        }
    }

    /// Replaces the shared role session with a private one, so that the role is assumed again.
    pub(crate) fn use_new_session(&mut self, services: &HostServices) {
        if let Some(role) = &self.role {
            let cache = Cache::new(role.source(), failure_log(services), services);
            self.provider = Provider::Cached(Lease::new(Arc::new(cache)));
        }
    }

    /// Equal for sinks that sign as the same principal. It contains no secret.
    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    /// Returns credentials for a request that must finish by `deadline`.
    pub(crate) async fn credentials(&self, deadline: Instant) -> Result<Credentials, SinkError> {
        self.until(deadline, self.provider.get()).await
    }

    /// Returns other credentials than those that SQS has rejected, or `None` if the rejection stands.
    pub(crate) async fn replace(
        &self,
        rejected: &Credentials,
        rejection: Rejection,
        deadline: Instant,
    ) -> Result<Option<Credentials>, SinkError> {
        let replacing = self.provider.replace(rejected, rejection);
        self.until(deadline, replacing).await
    }

    /// When these credentials were loaded, or `None` if they have been replaced.
    pub(crate) fn loaded_at(&self, credentials: &Credentials) -> Option<Instant> {
        self.provider.loaded_at(credentials)
    }

    /// Whether there is a role with an external id, which STS also grants without the id.
    pub(crate) async fn is_role_open_without_external_id(
        &self,
        deadline: Instant,
    ) -> Result<bool, SinkError> {
        let Some(role) = &self.role else {
            return Ok(false);
        };
        let probed = timeout_at(deadline, role.is_open_without_external_id()).await;
        probed.unwrap_or_else(|_| Err(unavailable("STS did not respond in time")))
    }

    async fn until<T>(
        &self,
        deadline: Instant,
        loading: impl Future<Output = Result<T, SinkError>>,
    ) -> Result<T, SinkError> {
        let mut loading = pin!(loading);
        let Some(cache) = self.provider.cache() else {
            return loading.await;
        };

        let start = Instant::now();
        // A queued role is deferred early. Otherwise its session could arrive just before the
        // deadline, and the wait would make the SQS request time out.
        let early = start + deadline.saturating_duration_since(start) * 3 / 4;
        let result = match timeout_at(early, &mut loading).await {
            Ok(result) => result,
            Err(_) => match cache.overdue(start.elapsed()) {
                error if error.code() == PENDING => Err(error),
                _ => timeout_at(deadline, loading)
                    .await
                    .unwrap_or_else(|_| Err(cache.overdue(start.elapsed()))),
            },
        };
        result.inspect_err(|error| self.log_missing(error))
    }

    /// The host sees an ordinary transient error, although an operator usually has to act.
    fn log_missing(&self, error: &SinkError) {
        if error.code() != PENDING
            && let Some(count) = self.missing_log.due()
        {
            tracing::warn!(
                code = error.code(),
                error = error.text(),
                count,
                "no AWS credentials are available; requests will be retried"
            );
        }
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

/// The credentials that assume the role, or that sign requests if there is no role.
fn caller(
    connection: &Connection,
    backend: &Arc<dyn Backend>,
    services: &HostServices,
) -> Provider {
    if let Some(credentials) = &connection.credentials {
        return Provider::Fixed(credentials.clone());
    }

    let has_profile = connection.profile.is_some();
    let mut key = caller_fingerprint(connection, services).to_hex();
    // The application's provider has its own region and HTTP client.
    if has_profile || services.extension::<HostIdentity>().is_none() {
        key += backend.key();
    }

    let source = HostSource {
        has_profile,
        backend: Arc::clone(backend),
        services: services.clone(),
        has_succeeded: false.into(),
    };
    let log = failure_log(services);
    Provider::Cached(Lease::new(shared(services, &key, || {
        Cache::new(source, log, services)
    })))
}

/// Shared, so that an outage does not cause a warning for every role.
fn failure_log(services: &HostServices) -> Arc<RateLimitedLog> {
    shared(services, "sqs: refresh failed", RateLimitedLog::new)
}

fn caller_fingerprint(connection: &Connection, services: &HostServices) -> Fingerprint {
    let (kind, value) = match (&connection.credentials, &connection.profile) {
        (Some(credentials), _) => ("keys", credentials.fingerprint().to_hex()),
        (None, Some(profile)) => ("profile", profile.clone()),
        (None, None) => ("host", host_fingerprint(services).to_hex()),
    };
    Fingerprint::of([kind.as_bytes(), value.as_bytes()])
}

fn shared<T: Send + Sync + 'static>(
    services: &HostServices,
    key: &str,
    create: impl FnOnce() -> T,
) -> Arc<T> {
    let create = || Ok::<_, Infallible>(create());
    let Ok(shared) = services.pool().get_or_try_create(key, create);
    shared
}
