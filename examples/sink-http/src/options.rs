//! The configuration options of the HTTP sink, and their validation.

use std::collections::HashMap;

use schemars::JsonSchema;
use serde::Deserialize;
use url::Url;

use crate::signing::SigningKey;

pub(crate) const EXPECTED_URL: &str = "expected a URL such as https://example.com/hooks";

const DEFAULT_FINAL_STATUSES: &[u16] = &[400, 413, 422, 451];

/// Posts hooks to an HTTP endpoint.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["url"]))]
pub(crate) struct HttpOptions {
    /// The endpoint. With `{tenant_id}`, each tenant has its own. Errors, logs and metrics show
    /// only its scheme, host and port.
    #[schemars(example = "https://example.com/hooks", extend("writeOnly" = true))]
    #[schemars(extend("x-destination" = "address", "x-template" = "tenant"))]
    url: String,
    /// The Standard Webhooks signing secret: `whsec_` followed by base64. With a list, each secret
    /// signs, which allows rotation. Default: hooks are not signed.
    #[schemars(extend("writeOnly" = true, "x-signs" = true))]
    secret: Option<Secrets>,
    /// Whether the sink may be configured without a `secret`. Default: true.
    allow_unsigned: Option<bool>,
    /// Headers for every request, such as `authorization`. They replace headers of the same name.
    /// Default: none.
    #[schemars(extend("writeOnly" = true))]
    pub(crate) headers: HashMap<String, String>,
    /// Allows loopback, private and other special-use addresses. Default: false.
    pub(crate) allow_private: bool,
    /// The HTTP or HTTPS proxy for every request, such as `http://proxy.internal:3128`. It may
    /// have `user:password@`. Default: none; the environment's proxy variables are ignored.
    pub(crate) proxy: Option<String>,
    /// PEM files of root certificates to trust in addition to the system's. Default: none.
    #[schemars(extend("x-file" = true))]
    pub(crate) root_certificates: Vec<String>,
    /// A PEM file with the certificate to present to the endpoint, followed by its intermediates.
    /// Default: none.
    #[schemars(extend("x-file" = true))]
    pub(crate) client_certificate: Option<String>,
    /// A PEM file with the unencrypted private key of `client_certificate`. Default: none.
    #[schemars(extend("x-file" = true))]
    pub(crate) client_key: Option<String>,
    /// The delivery timeout in milliseconds; connecting may take half of it. 1 to 300000. Default:
    /// 15000.
    #[schemars(range(min = 1, max = 300_000))]
    pub(crate) timeout_ms: Option<u64>,
    /// Response statuses, 300 to 599, that dead-letter a hook without a retry. Replaces the
    /// default: 400, 413, 422 and 451.
    #[schemars(example = [400, 409, 422])]
    final_statuses: Option<Vec<u16>>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(untagged)]
enum Secrets {
    One(String),
    Many(Vec<String>),
}

impl HttpOptions {
    pub(crate) fn endpoint(&self) -> Result<Url, &'static str> {
        let url = Url::parse(self.url.trim()).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let mut url = url.ok_or(EXPECTED_URL)?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(
                "expected a URL without credentials: set headers.authorization to `Basic ` \
                        and the base64 of user:password",
            );
        }
        url.set_fragment(None);
        Ok(url)
    }

    pub(crate) fn secrets(&self) -> &[String] {
        match &self.secret {
            None => &[],
            Some(Secrets::One(secret)) => std::slice::from_ref(secret),
            Some(Secrets::Many(secrets)) => secrets,
        }
    }

    /// Parses each secret into a signing key.
    pub(crate) fn keys(&self) -> Result<Vec<SigningKey>, &'static str> {
        let secrets = match &self.secret {
            None if self.allow_unsigned == Some(false) => {
                return Err("required when allow_unsigned is false");
            }
            None => return Ok(Vec::new()),
            Some(_) => self.secrets(),
        };
        if secrets.is_empty() {
            return Err("expected at least one secret: whsec_ and base64");
        }
        secrets
            .iter()
            .map(|secret| SigningKey::parse(secret))
            .collect()
    }

    pub(crate) fn final_statuses(&self) -> Result<Vec<u16>, &'static str> {
        let statuses = self
            .final_statuses
            .as_deref()
            .unwrap_or(DEFAULT_FINAL_STATUSES);
        if statuses.iter().any(|status| !(300..=599).contains(status)) {
            return Err("expected HTTP statuses from 300 to 599");
        }
        Ok(statuses.to_vec())
    }
}
