//! Translates the AWS SDK's configuration into a queue's options.

use aws_types::SdkConfig;
use aws_types::service_config::ServiceConfigKey;
use dispatch_api::plugin::{HostServices, Problems};
use hyper_util::client::proxy::matcher::Matcher;

use crate::host_identity::HostIdentity;
use crate::options::QueueOptions;
use crate::receive::SqsQueue;
use crate::region::{EndpointVariant, regional_endpoint};

impl SqsQueue {
    /// Like [`SqsQueue::for_queue`], but sends its requests where the AWS SDK's client would.
    ///
    /// It takes the credentials, the region, the endpoint, and the FIPS and dual-stack settings
    /// from `config`, and follows `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`. The host
    /// of a queue's URL is used only if neither an endpoint nor a known region is set. The SDK's
    /// HTTP client, timeouts and retry settings do not apply.
    ///
    /// # Errors
    ///
    /// Fails if `queue` is invalid or in another region, `config` has no credentials provider, or
    /// the proxy's URL has credentials.
    pub fn from_sdk_config(config: &SdkConfig, queue: impl AsRef<str>) -> Result<Self, Problems> {
        Self::from_sdk_config_with(config, queue, QueueOptions::default())
    }

    /// Like [`SqsQueue::from_sdk_config`], with options that take precedence over `config`.
    ///
    /// # Errors
    ///
    /// Returns the problems, each with its key.
    pub fn from_sdk_config_with(
        config: &SdkConfig,
        queue: impl AsRef<str>,
        mut options: QueueOptions,
    ) -> Result<Self, Problems> {
        let mut problems = Problems::new();
        let variant = EndpointVariant {
            is_fips: config.use_fips().unwrap_or_default(),
            is_dual_stack: config.use_dual_stack().unwrap_or_default(),
        };
        let mut services = services_of(config, variant);
        match config.credentials_provider() {
            Some(provider) => services = services.with_extension(HostIdentity::new(provider)),
            None if options.access_key_id.is_some() || options.profile.is_some() => {}
            None => problems.add("credentials_provider", "missing: set it in the SdkConfig"),
        }

        options.region = options.region.or_else(|| services.env("AWS_REGION"));
        options.endpoint = options
            .endpoint
            .or_else(|| endpoint_of(config))
            .or_else(|| regional_endpoint(options.region.as_deref()?, variant).map(String::from));

        problems.into_result(())?;

        // The proxy depends on the endpoint, so a first handle is built only to resolve that.
        let direct = Self::for_queue_with(&queue, options.clone(), &services)?;
        let http = options.http.get_or_insert_default();
        if http.proxy.is_none() {
            http.proxy = proxy_for(direct.config.connection.endpoint())?;
        }
        Self::for_queue_with(queue, options, &services)
    }
}

/// Replaces the variables that the SDK has already applied, or was told to ignore. Each switch is set,
/// so that the profile cannot override `config`.
fn services_of(config: &SdkConfig, variant: EndpointVariant) -> HostServices {
    let config = config.clone();
    HostServices::new().with_environment(move |name| match name {
        "AWS_REGION" | "AWS_DEFAULT_REGION" => config.region().map(ToString::to_string),
        "AWS_USE_FIPS_ENDPOINT" => Some(variant.is_fips.to_string()),
        "AWS_USE_DUALSTACK_ENDPOINT" => Some(variant.is_dual_stack.to_string()),
        "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS" => Some("true".to_owned()),
        _ => std::env::var(name).ok(),
    })
}

/// Applies the SDK's precedence: the program's endpoint, the one for SQS, the one for all services.
fn endpoint_of(config: &SdkConfig) -> Option<String> {
    let general = config.endpoint_url().map(str::to_owned);
    if config.get_origin("endpoint_url").is_client_config() {
        return general;
    }

    let key = ServiceConfigKey::builder()
        .service_id("SQS")
        .env("AWS_ENDPOINT_URL")
        .profile("endpoint_url")
        .build()
        .expect("every field of the key is set");
    config
        .service_config()
        .and_then(|it| it.load_config(key))
        .or(general)
}

fn proxy_for(endpoint: &str) -> Result<Option<String>, Problems> {
    let endpoint = endpoint.parse().ok();
    let Some(proxy) = endpoint.and_then(|it| Matcher::from_env().intercept(&it)) else {
        return Ok(None);
    };

    let mut problems = Problems::new();
    if proxy.basic_auth().is_some() {
        let text = "the proxy variable has credentials, which are not supported: set this option, \
                    or add the endpoint to NO_PROXY";
        problems.add("http.proxy", text);
    }
    problems.into_result(Some(proxy.uri().to_string()))
}
