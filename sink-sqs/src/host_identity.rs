//! The AWS credentials and region that an application gives its sinks and sources.

use std::fmt;
use std::sync::Arc;

use aws_credential_types::provider::ProvideCredentials;
use dispatch_api::plugin::{Extension, HostServices};

/// The application's own AWS credentials, which replace the environment's keys and the default
/// credential chain.
///
/// Every sink and source that is built with these services uses them, to sign requests or to assume
/// its role, unless its options have keys or a `profile`. Set the identity before you build them.
///
/// The provider is the result of `SdkConfig::credentials_provider`, or your own implementation
/// of the trait in version 1 of the crate `aws-credential-types`:
///
/// ```
/// use aws_credential_types::Credentials;
/// use aws_credential_types::provider::{ProvideCredentials, future};
/// use dispatch_api::plugin::HostServices;
/// use sink_sqs::HostIdentity;
///
/// #[derive(Debug)]
/// struct Vault;
///
/// impl ProvideCredentials for Vault {
///     fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
///     where
///         Self: 'a,
///     {
///         future::ProvideCredentials::new(async {
///             let (token, expiry) = (None, None);
///             Ok(Credentials::new("AKID", "secret", token, expiry, "vault"))
///         })
///     }
/// }
///
/// let identity = HostIdentity::new(Vault).with_region("eu-west-1");
/// let services = HostServices::new().with_extension(identity);
/// ```
#[derive(Clone)]
pub struct HostIdentity {
    pub(crate) provider: Arc<dyn ProvideCredentials>,
    region: Option<String>,
}

impl HostIdentity {
    /// Creates an identity whose credentials come from `provider`.
    ///
    /// The provider needs no cache. It is called on first use, before its credentials expire, and
    /// when AWS rejects them. A call may take 15 seconds. It must not block, because it may run on a
    /// thread that serves many subscriptions: use [`tokio::task::spawn_blocking`] for blocking work.
    ///
    /// If it fails, requests fail as transient. The error quotes a `CredentialsError::not_loaded` or
    /// `invalid_configuration`, and an I/O error among the causes. Any other text is withheld,
    /// because it may contain secrets.
    ///
    /// Give temporary keys their expiry time. Without it, a send
    /// [fails promptly](crate#missing-or-rejected-credentials) if the provider returns the same
    /// expired keys again.
    #[must_use]
    pub fn new(provider: impl ProvideCredentials + 'static) -> Self {
        Self {
            provider: Arc::new(provider),
            region: None,
        }
    }

    /// Sets the host's region, in place of `AWS_REGION`. Roles are assumed there, and it is the
    /// region of queues that specify none.
    #[must_use]
    pub fn with_region(mut self, region: impl AsRef<str>) -> Self {
        self.region = Some(region.as_ref().to_owned());
        self
    }
}

impl Extension for HostIdentity {}

impl fmt::Debug for HostIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The provider's own output may contain secrets.
        f.debug_struct("HostIdentity")
            .field("region", &self.region)
            .finish_non_exhaustive()
    }
}

/// The region that the application or the environment specifies.
pub(crate) fn host_region(services: &HostServices) -> Option<String> {
    let region = services
        .extension::<HostIdentity>()
        .and_then(|identity| identity.region.clone())
        .or_else(|| services.env("AWS_REGION"))
        .or_else(|| services.env("AWS_DEFAULT_REGION"))?;
    Some(region.trim().to_owned())
}
