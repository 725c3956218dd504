//! Requests with which a sender tests an endpoint. They get a response, and are never stored.

use dispatch_api::plugin::Problems;
use hyper::Method;
use schemars::JsonSchema;
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;

use super::request::{Request, Selector};
use super::response::{RawConditions, RawResponse, Response, Rule, selector};
use super::verify::{Reason, Signer, TokenDigest, Verifier};

/// A request that tests the endpoint, and its response.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RawHandshake {
    /// `POST`, `GET`, `HEAD` or `OPTIONS`. Default: `POST`.
    method: Option<String>,
    /// Conditions that must all hold; required for `POST`. A key is `header:NAME`, `query:NAME` or
    /// `json:PATH`. Its value is the expected text or integer, `true` (present) or `false` (absent).
    when: RawConditions,
    /// Whether the request must pass the source's verification. Default: true.
    verified: Option<bool>,
    /// The value that must equal the source's `verify_token`, such as `query:hub.verify_token`.
    /// Default: none.
    pub(super) token_at: Option<String>,
    /// The value whose HMAC fills `{signature}` in the response, such as `json:challenge`.
    /// Default: none.
    sign: Option<String>,
    /// Makes `sign` use a derived key: the HMAC of this label. Required unless the value is in a
    /// verified body.
    key_label: Option<String>,
    /// The response. Default: an empty 200.
    respond: RawResponse,
}

pub(super) struct Handshake {
    pub(super) method: Method,
    pub(super) rule: Rule,
    is_verified: bool,
    token: Option<(Selector, Vec<TokenDigest>)>,
    challenge: Option<(Selector, Signer)>,
}

impl RawHandshake {
    pub(super) fn validate(
        &self,
        verifier: Option<&Verifier>,
        verify_token: Option<&SecretString>,
        problems: &mut Problems,
    ) -> Option<Handshake> {
        let name = self.method.as_deref().unwrap_or("POST");
        let method = [Method::POST, Method::GET, Method::HEAD, Method::OPTIONS]
            .into_iter()
            .find(|method| method.as_str().eq_ignore_ascii_case(name))
            .ok_or("expected POST, GET, HEAD or OPTIONS");
        let method = problems.ok_at("method", method)?;
        if method == Method::POST && self.when.is_empty() {
            problems.add("when", "required for POST, or no hook would be stored");
        }

        let token = match &self.token_at {
            Some(text) => {
                let at = selector("token_at", text, problems)?;
                let digests = TokenDigest::all_of(verify_token?.expose_secret().as_bytes(), &at);
                Some((at, digests))
            }
            None => None,
        };

        Some(Handshake {
            method,
            rule: Rule::read(&self.when, &self.respond, self.sign.is_some(), problems),
            is_verified: self.is_verified(),
            token,
            challenge: self.challenge(verifier, problems),
        })
    }

    fn is_verified(&self) -> bool {
        self.verified.unwrap_or(true)
    }

    fn challenge(
        &self,
        verifier: Option<&Verifier>,
        problems: &mut Problems,
    ) -> Option<(Selector, Signer)> {
        let challenge = selector("sign", self.sign.as_ref()?, problems)?;
        let signer = verifier
            .and_then(|verifier| verifier.signer(self.key_label.as_deref()))
            .ok_or("requires verification by HMAC; `handshakes = []` turns handshakes off");
        let signer = problems.ok_at("sign", signer)?;
        let is_authentic = self.is_verified()
            && challenge.field().is_some()
            && verifier.is_some_and(Verifier::signs_whole_body);
        if !is_authentic && self.key_label.is_none() {
            let text = "would sign a forged hook for anyone: sign a field of a verified body, or set `key_label`";
            problems.add("sign", text);
        }
        Some((challenge, signer))
    }
}

impl Handshake {
    pub(super) fn matches(&self, request: &Request<'_>) -> bool {
        self.method == request.head.method && self.rule.matches(request)
    }

    pub(super) fn respond(
        &self,
        request: &Request<'_>,
        verifier: Option<&Verifier>,
    ) -> Result<Response, Reason> {
        if let Some(verifier) = verifier.filter(|_| self.is_verified) {
            verifier.verify(request)?;
        }

        if let Some((selector, expected)) = &self.token {
            let token = request.text(selector).ok_or(Reason::Missing)?;
            let presented = TokenDigest::of(&*token);
            if !expected.iter().any(|digest| digest.matches(&presented)) {
                return Err(Reason::NoMatch);
            }
        }

        let signature = match &self.challenge {
            Some((selector, signer)) => {
                signer.sign(&request.text(selector).ok_or(Reason::Malformed)?)
            }
            None => String::new(),
        };
        Ok(self.rule.respond(request, &signature))
    }
}
