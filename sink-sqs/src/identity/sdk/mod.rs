//! The AWS SDK as a backend: the credential chain of `aws-config`, and an STS client.

mod connector;
mod errors;
mod files;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use aws_config::default_provider::credentials::DefaultCredentialsChain;
use aws_config::default_provider::use_dual_stack::use_dual_stack_provider;
use aws_config::default_provider::use_fips::use_fips_provider;
use aws_config::identity::IdentityCache;
use aws_config::meta::region::ProvideRegion;
use aws_config::profile::{ProfileFileCredentialsProvider, ProfileFileRegionProvider};
use aws_config::provider_config::ProviderConfig;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{self, ProvideCredentials as _};
use dispatch_api::SinkError;
use dispatch_api::plugin::{HostServices, Pool, Problems, RuntimeThread};
use futures_util::FutureExt as _;
use tokio::time::Instant;
use tracing::instrument::WithSubscriber as _;
use tracing::subscriber::NoSubscriber;

use self::connector::Connector;
use self::errors::{assume_role_failed, identity_failed};
use super::backend::Backend;
use super::errors::{APPLICATION, StsError};
use crate::configured::variant_of;
use crate::credentials::{AssumeRole, Credentials};
use crate::host_identity::host_region;
use crate::http::{Connection, HttpPool};
use crate::region::{EndpointVariant, can_issue_credentials, has_fips_endpoints, is_opt_in};

/// The STS client is rebuilt after this time, so that a corrected profile takes effect.
const CLIENT_LIFETIME: Duration = Duration::from_secs(60);

/// The environment variable that selects where roles are assumed.
const STS_REGION: &str = "AWS_STS_REGION";

const THREAD: &str = "sqs-credentials";

pub(super) struct Sdk {
    key: String,
    loader: Arc<Loader>,
    /// Finds the host's thread for loads. The host's own pool would not do, because building a sink
    /// can hold its lock.
    threads: Arc<Pool>,
    sts: Mutex<Option<StsClient>>,
}

/// The operations in which the SDK blocks while it reads profiles and tokens.
struct Loader {
    profile: Option<String>,
    region: StsRegion,
    /// Replaces `region` for the roles of sinks and sources, but not for the host identity.
    region_of_roles: Option<String>,
    /// The switches that `profile` turns on. The SDK reads only those of the host's profile.
    variant: EndpointVariant,
    pool: Arc<HttpPool>,
}

/// The host's region is preferred: the host's account may not have enabled the queue's, and the
/// host's VPC endpoint does not serve it.
#[derive(Debug)]
enum StsRegion {
    Host(String),
    /// The environment has no region in the partition of this one, but the profile may.
    Queue(String),
}

#[derive(Clone)]
struct StsClient {
    client: aws_sdk_sts::Client,
    built_at: Instant,
}

impl Sdk {
    pub(super) fn shared(
        connection: &Connection,
        sqs_pool: &HttpPool,
        services: &HostServices,
    ) -> Result<Arc<Self>, Problems> {
        let pool = sqs_pool.for_credentials(connection, services)?;

        let region = match host_region(services) {
            Some(host) if can_issue_credentials(&host, &connection.region) => StsRegion::Host(host),
            _ => StsRegion::Queue(connection.region.clone()),
        };
        let chosen = services.env(STS_REGION).map(|it| it.trim().to_owned());
        let is_usable = |region: &String| can_issue_credentials(region, &connection.region);
        if connection.assume_role.is_some() && !chosen.as_ref().is_none_or(is_usable) {
            let mut problems = Problems::new();
            let text = format!("{STS_REGION} must name a region in the partition of the queue");
            problems.add("assume_role", text);
            return Err(problems);
        }

        let threads = super::shared(services, THREAD, Pool::default);
        let profile = &connection.profile;
        // A profile that cannot be read fails when its credentials are loaded.
        let variant = profile
            .as_ref()
            .and_then(|it| variant_of(it, services).ok());
        let variant = variant.unwrap_or_default();
        let key = format!(
            "{profile:?} {region:?} {chosen:?} {variant:?} {}",
            pool.identity
        );
        services.pool().get_or_try_create(&key, || {
            let loader = Loader {
                profile: connection.profile.clone(),
                region,
                region_of_roles: chosen,
                variant,
                pool,
            };
            Ok(Self {
                key: key.clone(),
                loader: Arc::new(loader),
                threads,
                sts: Mutex::default(),
            })
        })
    }

    /// Runs an operation of the [`Loader`], whose caller may be on a thread that extends the leases
    /// of other tenants. The host's loads share a thread, which exists only while one is in progress.
    async fn off_thread<T: Send + 'static>(
        &self,
        loading: impl Future<Output = Result<T, SinkError>> + Send + 'static,
    ) -> Result<T, SinkError> {
        let make = || Ok::<_, Infallible>(RuntimeThread::new(THREAD));
        let Ok(thread) = self.threads.get_or_try_create(THREAD, make);

        // A read that hangs keeps the thread in the pool, so that retries do not start more.
        let kept = Arc::clone(&thread);
        let loading = Box::pin(loading).inspect(move |_| drop(kept));
        thread.run_unless_paused(loading).await
    }

    /// A client without credentials: each request brings its caller's.
    async fn sts(&self) -> Result<aws_sdk_sts::Client, SinkError> {
        let lock = || self.sts.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = lock().clone();
        if let Some(cached) = cached.filter(|it| it.built_at.elapsed() < CLIENT_LIFETIME) {
            return Ok(cached.client);
        }

        let loader = Arc::clone(&self.loader);
        let building = async move { Ok(aws_sdk_sts::Client::new(&loader.sts_config().await)) };
        let building = without_logs(building);
        let client = self.off_thread(building).await?;

        *lock() = Some(StsClient {
            client: client.clone(),
            built_at: Instant::now(),
        });
        Ok(client)
    }
}

impl Loader {
    async fn identity(&self) -> Result<Credentials, SinkError> {
        let connector = Connector::new(&self.pool);
        let loaded = without_logs(self.run_chain(&connector)).await;
        loaded.map(Credentials::from).map_err(|error| {
            let mut provider = match &self.profile {
                Some(name) => format!("the profile {name}"),
                None => "the default chain".to_owned(),
            };
            if let Some(response) = connector.last_error_response() {
                provider += &format!(" ({response})");
            }
            if matches!(error, CredentialsError::CredentialsNotLoaded(_))
                && let Some(fault) = files::encoding_fault()
            {
                provider += &format!(" ({fault})");
            }
            identity_failed(&error, &provider)
        })
    }

    async fn region(&self) -> Region {
        let queue = match &self.region {
            StsRegion::Host(region) => return Region::new(region.clone()),
            StsRegion::Queue(region) => region,
        };
        let mut profile = ProfileFileRegionProvider::builder();
        if let Some(name) = &self.profile {
            profile = profile.profile_name(name);
        }
        ProvideRegion::region(&profile.build())
            .await
            .filter(|host| can_issue_credentials(host.as_ref(), queue))
            .unwrap_or_else(|| Region::new(queue.clone()))
    }

    /// Combines the switches of the sink's profile with the host's, which `host` reads.
    async fn sts_variant(&self, region: &Region, host: &ProviderConfig) -> EndpointVariant {
        let own = self.variant;
        let wants_fips = own.is_fips || use_fips_provider(host).await == Some(true);
        EndpointVariant {
            is_fips: wants_fips && has_fips_endpoints(region.as_ref()),
            is_dual_stack: own.is_dual_stack || use_dual_stack_provider(host).await == Some(true),
        }
    }

    /// Builds new providers each time, because they cache the profile files.
    async fn run_chain(&self, connector: &Connector) -> provider::Result {
        let region = self.region().await;
        let config = ProviderConfig::without_region()
            .with_region(Some(region.clone()))
            .with_http_client(connector.client());
        let variant = self.sts_variant(&region, &config).await;
        let config = config
            .with_use_fips(Some(variant.is_fips))
            .with_use_dual_stack(Some(variant.is_dual_stack));

        match &self.profile {
            Some(name) => {
                let profile = ProfileFileCredentialsProvider::builder().configure(&config);
                let profile = profile.profile_name(name).build();
                profile.provide_credentials().await
            }
            None => {
                let chain = DefaultCredentialsChain::builder().configure(config);
                let chain = chain.region(region).build().await;
                chain.provide_credentials().await
            }
        }
    }

    async fn sts_config(&self) -> SdkConfig {
        let region = match &self.region_of_roles {
            Some(region) => Region::new(region.clone()),
            None => self.region().await,
        };
        let host = ProviderConfig::without_region();
        let variant = self.sts_variant(&region, &host).await;

        let config = aws_config::defaults(BehaviorVersion::latest())
            .use_fips(variant.is_fips)
            .use_dual_stack(variant.is_dual_stack)
            .region(region)
            .http_client(Connector::new(&self.pool).client())
            .identity_cache(IdentityCache::no_cache())
            .no_credentials();
        config.load().await
    }
}

#[async_trait]
impl Backend for Sdk {
    fn key(&self) -> &str {
        &self.key
    }

    async fn load_identity(&self) -> Result<Credentials, SinkError> {
        let loader = Arc::clone(&self.loader);
        self.off_thread(async move { loader.identity().await })
            .await
    }

    fn explain(&self, error: &CredentialsError) -> SinkError {
        identity_failed(error, APPLICATION)
    }

    async fn assume_role(
        &self,
        caller: &Credentials,
        role: &AssumeRole,
    ) -> Result<Credentials, StsError> {
        let caller = caller.for_signing().clone();
        let sts = self
            .sts()
            .await
            .map_err(|error| StsError::new(error.text()))?;
        let request = sts
            .assume_role()
            .role_arn(&role.role_arn)
            .role_session_name(&role.session_name)
            .set_external_id(role.external_id.clone())
            .customize()
            .config_override(aws_sdk_sts::Config::builder().credentials_provider(caller));
        let response = without_logs(request.send()).await;

        let response = response.map_err(|error| {
            let mut error = assume_role_failed(&error);
            let region = sts.config().region().filter(|it| is_opt_in(it.as_ref()));
            if let Some(region) = region.filter(|_| error.code == "AccessDenied") {
                error.text += &format!(
                    "; {region} is an opt-in region, where STS denies every role whose account has \
                     not enabled it: set {STS_REGION} to a region such as us-east-1"
                );
            }
            error
        })?;

        let session = response.credentials.and_then(|session| {
            Some(aws_credential_types::Credentials::new(
                session.access_key_id,
                session.secret_access_key,
                Some(session.session_token),
                Some(SystemTime::try_from(session.expiration).ok()?),
                "AssumeRole",
            ))
        });
        let session = session.ok_or_else(|| StsError::new("STS returned no credentials"))?;
        Ok(session.into())
    }
}

/// The SDK logs its requests and responses, including keys.
fn without_logs<F: Future>(future: F) -> impl Future<Output = F::Output> {
    future.with_subscriber(NoSubscriber::default())
}
