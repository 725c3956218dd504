//! The SQS service under test, and a client for it that shares no code with the crate.

use std::time::Duration;

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4;
use dispatch_api::plugin::HostServices;
use serde_json::Value;
use sink_testkit::conformance::FixtureError;

pub(crate) const LOCAL_KEY: &str = "AKIDHARBOR";
pub(crate) const LOCAL_SECRET: &str = "harbor-s3cret-41c09be77d2f4a";

const CONTENT_TYPE: &str = "application/x-amz-json-1.0";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) endpoint: String,
    pub(crate) credentials: Credentials,
    region: String,
    pub(crate) kind: Kind,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Aws,
    /// The test server in its realistic mode, which runs the same checks as AWS.
    Realistic,
    /// A third-party emulator with this name.
    Emulator(String),
}

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl Service {
    /// Returns the service that the environment selects. AWS credentials alone never select AWS.
    pub(crate) fn from_environment() -> Result<Option<Self>, FixtureError> {
        if let Some(endpoint) = variable("SQS_EMULATOR_URL") {
            let name = variable("SQS_EMULATOR").unwrap_or_else(|| "moto".to_owned());
            return Ok(Some(Self::local(endpoint, Kind::Emulator(name))));
        }
        let Some(region) = variable("SQS_TEST_AWS_REGION") else {
            return Ok(None);
        };
        let required = |name| {
            variable(name).ok_or_else(|| {
                FixtureError::new(format!(
                    "{name} is not set; see `aws configure export-credentials --format env`"
                ))
            })
        };
        Ok(Some(Self {
            endpoint: variable("AWS_ENDPOINT_URL_SQS")
                .unwrap_or_else(|| format!("https://sqs.{region}.amazonaws.com")),
            credentials: Credentials::new(
                required("AWS_ACCESS_KEY_ID")?,
                required("AWS_SECRET_ACCESS_KEY")?,
                variable("AWS_SESSION_TOKEN"),
                None,
                "environment",
            ),
            region,
            kind: Kind::Aws,
        }))
    }

    pub(crate) fn local(endpoint: String, kind: Kind) -> Self {
        Self {
            endpoint,
            credentials: Credentials::new(LOCAL_KEY, LOCAL_SECRET, None, None, "tests"),
            region: "us-east-1".to_owned(),
            kind,
        }
    }

    /// Whether a receive returns the visible messages, each once.
    pub(crate) fn is_exact(&self) -> bool {
        matches!(self.kind, Kind::Emulator(_))
    }

    pub(crate) fn count_lag(&self) -> Duration {
        Duration::from_secs(match self.kind {
            Kind::Aws => 90,
            Kind::Realistic => 1,
            Kind::Emulator(_) => 0,
        })
    }

    /// Adds the endpoint, region and credentials to the options of a sink or source.
    pub(crate) fn configure(&self, mut options: Value) -> Value {
        options["endpoint"] = self.endpoint.as_str().into();
        options["region"] = self.region.as_str().into();
        options["access_key_id"] = self.credentials.access_key_id().into();
        options["secret_access_key"] = self.credentials.secret_access_key().into();
        if let Some(token) = self.credentials.session_token() {
            options["session_token"] = token.into();
        }
        options
    }
}

/// Its connections belong to the runtime that first uses it.
pub(crate) struct Client {
    service: Service,
    http: reqwest::Client,
}

impl Client {
    pub(crate) fn new(service: &Service) -> Result<Self, FixtureError> {
        let mut http = reqwest::Client::builder().timeout(REQUEST_TIMEOUT);
        if service.endpoint.starts_with("http://") {
            // A local emulator needs neither a proxy nor the system's roots, which load slowly.
            http = http.no_proxy().tls_certs_only([]);
        }
        Ok(Self {
            service: service.clone(),
            http: http.build()?,
        })
    }

    pub(crate) async fn call(
        &self,
        operation: &str,
        request: Value,
    ) -> Result<Value, FixtureError> {
        let response = self.call_if_exists(operation, request).await?;
        response.ok_or_else(|| FixtureError::new(format!("{operation}: the queue does not exist")))
    }

    /// Returns `None` if the queue does not exist.
    pub(crate) async fn call_if_exists(
        &self,
        operation: &str,
        request: Value,
    ) -> Result<Option<Value>, FixtureError> {
        let response = self.signed(operation, request.to_string())?.send().await?;
        let status = response.status();
        let body: Value = serde_json::from_str(&response.text().await?).unwrap_or_default();
        if status.is_success() {
            return Ok(Some(body));
        }
        // The error's message is left out, because it can quote the session token.
        let code = body["__type"].as_str().unwrap_or("no error code");
        if code.contains("QueueDoesNotExist") || code.contains("NonExistentQueue") {
            return Ok(None);
        }
        Err(FixtureError::new(format!("{operation}: {status}: {code}")))
    }

    fn signed(
        &self,
        operation: &str,
        body: String,
    ) -> Result<reqwest::RequestBuilder, FixtureError> {
        let url = &self.service.endpoint;
        let identity = self.service.credentials.clone().into();
        let params = v4::SigningParams::builder()
            .identity(&identity)
            .region(&self.service.region)
            .name("sqs")
            .time(HostServices::new().now())
            .settings(SigningSettings::default())
            .build()?
            .into();
        let target = format!("AmazonSQS.{operation}");
        let headers = [("content-type", CONTENT_TYPE), ("x-amz-target", &target)];
        let payload = SignableBody::Bytes(body.as_bytes());
        let signable = SignableRequest::new("POST", url, headers.into_iter(), payload)?;
        let (signature, _) = sign(signable, &params)?.into_parts();
        let mut request = self.http.post(url);
        for (name, value) in headers.into_iter().chain(signature.headers()) {
            request = request.header(name, value);
        }
        Ok(request.body(body))
    }
}
