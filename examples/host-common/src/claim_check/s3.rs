//! Configures S3 from the environment, including AWS settings that `object_store` ignores.
//!
//! The region is `AWS_REGION` or `AWS_DEFAULT_REGION`, or else `us-east-1` with a warning. Unless
//! an endpoint is set, it is derived from the region, `AWS_USE_FIPS_ENDPOINT` and
//! `AWS_USE_DUALSTACK_ENDPOINT`. `AWS_EC2_METADATA_DISABLED=true` excludes the instance role.
//! `AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true` cannot be combined with an endpoint.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::{CredentialProvider, Error, Result};
use url::Url;

const DEFAULT_REGION: &str = "us-east-1";

#[derive(Debug, thiserror::Error)]
enum SettingsError {
    #[error(
        "no credentials, and AWS_EC2_METADATA_DISABLED excludes the instance role: set \
         AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use a web identity or a container role"
    )]
    NoCredentials,
    #[error(
        "{0} names an endpoint for the claim check, but AWS_IGNORE_CONFIGURED_ENDPOINT_URLS is \
         true: to use AWS, unset the endpoint; to use that server, unset the switch and name the \
         server only in AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL_STS"
    )]
    IgnoredEndpoint(&'static str),
}

impl From<SettingsError> for Error {
    fn from(error: SettingsError) -> Self {
        Self::Generic {
            store: "S3",
            source: error.into(),
        }
    }
}

/// The `AWS_*` environment variables.
pub(super) struct Environment(BTreeMap<String, String>);

impl Environment {
    pub(super) fn of_process() -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self(
            variables
                .filter(|(name, _)| name.starts_with("AWS_"))
                .collect(),
        )
    }

    pub(super) fn builder(&self, url: &Url) -> Result<AmazonS3Builder> {
        self.check_no_endpoint_is_ignored()?;

        let mut builder = AmazonS3Builder::new().with_url(url.as_str());
        for (name, value) in &self.0 {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                builder = builder.with_config(key, value);
            }
        }
        if self.is_true("AWS_EC2_METADATA_DISABLED") && uses_instance_role(&builder) {
            builder = builder.with_credentials(Arc::new(NoCredentials));
        }
        Ok(match url.host_str() {
            // An `https://` URL determines its own region and endpoint.
            Some(bucket) if url.scheme() != "https" => self.with_endpoints(builder, bucket),
            _ => builder,
        })
    }

    /// An AWS SDK would ignore the endpoint, but the store's existing bodies may be there. Either
    /// guess could put bodies where their consumers do not look.
    fn check_no_endpoint_is_ignored(&self) -> Result<(), SettingsError> {
        if !self.is_true("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS") {
            return Ok(());
        }

        let is_set = |name: &str| self.0.get(name).is_some_and(|it| !it.trim().is_empty());
        let sts = is_set("AWS_WEB_IDENTITY_TOKEN_FILE").then_some("AWS_ENDPOINT_URL_STS");
        let mut used = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]
            .into_iter()
            .chain(sts);
        match used.find(|name| is_set(name)) {
            Some(name) => Err(SettingsError::IgnoredEndpoint(name)),
            None => Ok(()),
        }
    }

    /// Sets the endpoints that are not configured explicitly.
    fn with_endpoints(&self, mut builder: AmazonS3Builder, bucket: &str) -> AmazonS3Builder {
        let region = builder.get_config_value(&Key::Region);
        let endpoints = Endpoints {
            region: region.as_deref().unwrap_or(DEFAULT_REGION),
            is_fips: self.uses_fips(region.as_deref().unwrap_or(DEFAULT_REGION)),
            is_dual_stack: self.is_true("AWS_USE_DUALSTACK_ENDPOINT"),
        };

        if !has(&builder, Key::StsEndpoint) {
            builder = builder.with_config(Key::StsEndpoint, endpoints.sts_url());
        }

        // A directory bucket has a zonal endpoint, which `object_store` derives.
        let is_zonal = bucket.ends_with("--x-s3") || bucket.ends_with("--xa-s3");
        if is_zonal || has(&builder, Key::Endpoint) || has(&builder, Key::S3Endpoint) {
            return builder;
        }

        if region.is_none() {
            tracing::warn!(
                "AWS_REGION is not set, so the claim check's bucket must be in {DEFAULT_REGION}"
            );
        }

        let host = endpoints.s3_host();
        // FIPS endpoints need the bucket in the host name, where a dot would fail TLS verification.
        let is_virtual_hosted = self.is_true("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")
            || (endpoints.is_fips && !bucket.contains('.'));
        let endpoint = if is_virtual_hosted {
            format!("https://{bucket}.{host}")
        } else {
            format!("https://{host}")
        };
        builder
            .with_endpoint(endpoint)
            .with_virtual_hosted_style_request(is_virtual_hosted)
    }

    fn uses_fips(&self, region: &str) -> bool {
        let is_requested = self.is_true("AWS_USE_FIPS_ENDPOINT");
        let is_available = region.starts_with("us-") || region.starts_with("ca-");
        if is_requested && !is_available {
            tracing::warn!(
                region,
                "AWS_USE_FIPS_ENDPOINT is ignored: S3 has no FIPS endpoint in this region"
            );
        }
        is_requested && is_available
    }

    /// Returns whether a variable is set to true, in any spelling that `object_store` accepts.
    fn is_true(&self, name: &str) -> bool {
        let value = self.0.get(name).map(|value| value.to_ascii_lowercase());
        matches!(value.as_deref(), Some("true" | "1" | "on" | "yes" | "y"))
    }
}

fn has(builder: &AmazonS3Builder, key: Key) -> bool {
    builder.get_config_value(&key).is_some()
}

/// Returns whether `object_store` would fall back to the instance metadata service.
fn uses_instance_role(builder: &AmazonS3Builder) -> bool {
    let other_sources: [&[Key]; 5] = [
        &[Key::AccessKeyId],
        &[Key::SecretAccessKey],
        &[Key::WebIdentityTokenFile, Key::RoleArn],
        &[Key::ContainerCredentialsRelativeUri],
        &[
            Key::ContainerCredentialsFullUri,
            Key::ContainerAuthorizationTokenFile,
        ],
    ];
    !other_sources
        .iter()
        .any(|keys| keys.iter().all(|key| has(builder, *key)))
}

/// Fails at the first request, so that a configuration can be checked without credentials.
#[derive(Debug)]
struct NoCredentials;

#[async_trait]
impl CredentialProvider for NoCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>> {
        Err(SettingsError::NoCredentials.into())
    }
}

struct Endpoints<'a> {
    region: &'a str,
    is_fips: bool,
    is_dual_stack: bool,
}

impl Endpoints<'_> {
    fn s3_host(&self) -> String {
        let service = if self.is_fips { "s3-fips" } else { "s3" };
        let stack = if self.is_dual_stack { ".dualstack" } else { "" };
        format!("{service}{stack}.{}.{}", self.region, self.domain())
    }

    /// Returns the endpoint at which a web identity token is exchanged.
    fn sts_url(&self) -> String {
        let is_always_fips = self.region.starts_with("us-gov-") && !self.is_dual_stack;
        let service = if self.is_fips && !is_always_fips {
            "sts-fips"
        } else {
            "sts"
        };
        let domain = if self.is_dual_stack {
            self.dual_stack_domain()
        } else {
            self.domain()
        };
        format!("https://{service}.{}.{domain}", self.region)
    }

    fn domain(&self) -> &'static str {
        match self.region.split('-').next() {
            Some("cn") => "amazonaws.com.cn",
            Some("eusc") => "amazonaws.eu",
            _ => "amazonaws.com",
        }
    }

    fn dual_stack_domain(&self) -> &'static str {
        match self.region.split('-').next() {
            Some("cn") => "api.amazonwebservices.com.cn",
            Some("eusc") => "api.amazonwebservices.eu",
            _ => "api.aws",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each setting is `NAME=value` without the prefix `AWS_`, or `NAME` for the value `true`.
    fn builder(settings: &str) -> Result<AmazonS3Builder> {
        let variables = settings.split_whitespace().map(|setting| {
            let (name, value) = setting.split_once('=').unwrap_or((setting, "true"));
            (format!("AWS_{name}"), value.to_owned())
        });
        Environment(variables.collect()).builder(&"s3://bodies/prefix".parse().unwrap())
    }

    /// The AWS host names are those of botocore's endpoint rules.
    #[test]
    fn endpoints_follow_the_region_and_the_fips_and_dual_stack_settings() {
        for (settings, s3, sts) in [
            (
                "",
                "s3.us-east-1.amazonaws.com",
                "sts.us-east-1.amazonaws.com",
            ),
            (
                "DEFAULT_REGION=cn-north-1",
                "s3.cn-north-1.amazonaws.com.cn",
                "sts.cn-north-1.amazonaws.com.cn",
            ),
            (
                "REGION=cn-north-1 USE_DUALSTACK_ENDPOINT",
                "s3.dualstack.cn-north-1.amazonaws.com.cn",
                "sts.cn-north-1.api.amazonwebservices.com.cn",
            ),
            (
                "REGION=us-east-2 USE_FIPS_ENDPOINT USE_DUALSTACK_ENDPOINT",
                "bodies.s3-fips.dualstack.us-east-2.amazonaws.com",
                "sts-fips.us-east-2.api.aws",
            ),
            (
                "REGION=us-gov-west-1 USE_FIPS_ENDPOINT",
                "bodies.s3-fips.us-gov-west-1.amazonaws.com",
                "sts.us-gov-west-1.amazonaws.com",
            ),
            (
                "REGION=eusc-de-east-1 VIRTUAL_HOSTED_STYLE_REQUEST USE_FIPS_ENDPOINT",
                "bodies.s3.eusc-de-east-1.amazonaws.eu",
                "sts.eusc-de-east-1.amazonaws.eu",
            ),
            (
                "USE_FIPS_ENDPOINT ENDPOINT_URL=https://a.test ENDPOINT_URL_STS=https://b.test",
                "a.test",
                "b.test",
            ),
        ] {
            let builder = builder(settings).unwrap();
            for (key, host) in [(Key::Endpoint, s3), (Key::StsEndpoint, sts)] {
                assert_eq!(
                    builder.get_config_value(&key),
                    Some(format!("https://{host}"))
                );
            }
        }
    }

    #[test]
    fn an_endpoint_that_would_be_used_is_rejected_if_endpoints_are_to_be_ignored() {
        for (ignores, others, rejected) in [
            ("true", "", None),
            ("True", "ENDPOINT_URL=https://canary", Some("URL")),
            ("false", "ENDPOINT_URL=https://canary", None),
            ("true", "ENDPOINT_URL_S3=https://canary", Some("URL_S3")),
            ("true", "ENDPOINT_URL_SQS=https://canary", None),
            ("true", "ENDPOINT_URL_STS=https://canary", None),
            (
                "true",
                "ENDPOINT_URL_STS=https://canary WEB_IDENTITY_TOKEN_FILE=a",
                Some("URL_STS"),
            ),
        ] {
            let settings = format!("IGNORE_CONFIGURED_ENDPOINT_URLS={ignores} {others}");

            let error = builder(&settings).err().map(|it| it.to_string());

            assert_eq!(error.is_some(), rejected.is_some(), "{settings}");
            if let Some((error, name)) = error.zip(rejected) {
                assert!(error.contains(&format!("AWS_ENDPOINT_{name} ")), "{error}");
                assert!(!error.contains("canary"), "{error}");
            }
        }
    }

    #[tokio::test]
    async fn a_disabled_metadata_service_is_not_queried() {
        let metadata = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        metadata.set_nonblocking(true).unwrap();
        let address = metadata.local_addr().unwrap();
        let credential = async |keys: &str| {
            let settings =
                format!("EC2_METADATA_DISABLED METADATA_ENDPOINT=http://{address} {keys}");
            let store = builder(&settings).unwrap().build().unwrap();
            store.credentials().get_credential().await
        };
        let error = credential("").await.unwrap_err().to_string();
        assert!(error.contains("AWS_EC2_METADATA_DISABLED"), "{error}");
        credential("ACCESS_KEY_ID=id SECRET_ACCESS_KEY=key")
            .await
            .unwrap();
        assert!(metadata.accept().is_err());
    }
}
