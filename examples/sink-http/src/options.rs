//! What users write.

use std::collections::HashMap;

use schemars::JsonSchema;
use serde::Deserialize;
use url::Url;

use crate::signing::SigningKey;

const DEFAULT_FINAL_STATUSES: &[u16] = &[400, 413, 422, 451];

/// Posts hooks to an HTTP endpoint.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(extend("required" = ["url"]))]
pub(crate) struct HttpOptions {
    /// The endpoint, required. Errors, logs and metrics show it without what can be a token: its
    /// query, and parts of its path that have a digit and 16 characters or more.
    #[schemars(example = "https://example.com/hooks", extend("writeOnly" = true))]
    #[schemars(extend("x-destination" = "address", "x-template" = "tenant"))]
    url: String,
    /// Signs hooks by Standard Webhooks: `whsec_` and base64, or any other text. Each of a list
    /// signs, for a rotation. Default: hooks are not signed.
    #[schemars(extend("writeOnly" = true))]
    secret: Option<Secrets>,
    /// Headers of every request, such as `authorization`.
    #[schemars(extend("writeOnly" = true))]
    pub(crate) headers: HashMap<String, String>,
    /// Allows addresses of private networks and of this machine. Default false.
    pub(crate) allow_private: bool,
    /// How long one delivery may take, in milliseconds. 1 to 300000, default 15000.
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
        url.filter(|url| matches!(url.scheme(), "http" | "https"))
            .filter(|url| url.username().is_empty() && url.password().is_none())
            .ok_or("expected a URL such as https://example.com/hooks, without a user")
    }

    /// A key for each secret.
    pub(crate) fn keys(&self) -> Result<Vec<SigningKey>, &'static str> {
        let secrets = match &self.secret {
            None => return Ok(Vec::new()),
            Some(Secrets::One(secret)) => std::slice::from_ref(secret),
            Some(Secrets::Many(secrets)) => secrets,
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
