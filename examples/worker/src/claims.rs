//! Redeems claims at a claim gateway, over HTTP.

use std::fmt;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef};
use dispatch_api::{Envelope, SinkError};
use reqwest::{Client, Url, redirect, retry};
use secrecy::{ExposeSecret as _, SecretString};

const EXPECTED: &str = "expected the URL of a claim gateway, such as http://127.0.0.1:4001, or of \
                        a folder, such as file:///var/lib/dispatcher/claims";

/// Reads bodies from `GET {base}/v1/claims/{tenant}/{claim id}`. Each request has 5 seconds to
/// connect, and fails where nothing comes for 10 seconds.
pub(crate) struct ClaimGateway {
    base: String,
    token: Option<SecretString>,
    client: Client,
}

impl ClaimGateway {
    /// A gateway at this URL, which is told the bearer token.
    ///
    /// # Errors
    ///
    /// What is wrong with the URL, or that the system has no certificates for `https`.
    pub(crate) fn new(url: &str, token: Option<SecretString>) -> Result<Self, &'static str> {
        let url = Url::parse(url).map_err(|_| EXPECTED)?;
        let mut builder = Client::builder()
            .redirect(redirect::Policy::none())
            .retry(retry::never())
            .no_proxy()
            // A connection that is always busy would never follow a DNS change.
            .pool_max_idle_per_host(0)
            .connect_timeout(Duration::from_secs(5))
            .read_timeout(Duration::from_secs(10));
        match url.scheme() {
            // The system's certificates are not needed, and need not exist.
            "http" => builder = builder.tls_certs_only([]),
            "https" => {}
            _ => return Err(EXPECTED),
        }

        let client = builder.build();
        Ok(Self {
            base: url.as_str().trim_end_matches('/').to_owned(),
            token,
            client: client.map_err(|_| "https needs root certificates: install the system's")?,
        })
    }
}

#[async_trait]
impl ClaimCheck for ClaimGateway {
    async fn check_in(&self, _: &Envelope) -> Result<ClaimRef, SinkError> {
        let text = "a claim gateway is read-only";
        Err(SinkError::permanent("ReadOnlyClaims", text))
    }

    async fn fetch(&self, claim: &ClaimRef) -> Result<Bytes, ClaimError> {
        // The URL can hold a signature.
        let failed = |error: reqwest::Error| ClaimError::Unavailable(error.without_url().into());
        let mut request = self.client.get(self.base.clone() + &claim.gateway_path());
        if let Some(token) = &self.token {
            request = request.bearer_auth(token.expose_secret());
        }
        let answer = request.send().await.map_err(failed)?;

        let hint = match answer.status().as_u16() {
            200 => return answer.bytes().await.map_err(failed),
            404 => return Err(ClaimError::NotFound),
            401 | 403 => ": check claim_check.token",
            408 | 429 => "",
            400..=499 => return Err(ClaimError::Rejected),
            _ => "",
        };
        let text = format!("the gateway responded with {}{hint}", answer.status());
        Err(ClaimError::Unavailable(text.into()))
    }
}

impl fmt::Debug for ClaimGateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClaimGateway").finish_non_exhaustive()
    }
}
