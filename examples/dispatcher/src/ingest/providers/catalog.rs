//! What the admin API reports about the providers.

use hyper::HeaderMap;
use serde::Serialize;
use utoipa::ToSchema;

use super::PROVIDERS;

/// A value of a source's `provider`.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ProviderSummary {
    pub(crate) name: String,
    /// The keys that a source with this provider must set: `secret` or `public_key`, and possibly
    /// `verify_token`.
    pub(crate) requires: Vec<String>,
}

/// In order of name.
pub(crate) fn provider_summaries() -> Vec<ProviderSummary> {
    let summaries = PROVIDERS.iter().map(|(name, provider)| {
        let mut requires = vec![match provider.verify.kind.as_deref() {
            Some("ed25519" | "ecdsa") => "public_key".to_owned(),
            _ => "secret".to_owned(),
        }];
        if provider.handshakes.iter().any(|it| it.token_at.is_some()) {
            requires.push("verify_token".to_owned());
        }
        ProviderSummary {
            name: name.clone(),
            requires,
        }
    });
    summaries.collect()
}

/// The providers whose signature header is among these.
pub(in crate::ingest) fn resembling(headers: &HeaderMap) -> Vec<String> {
    let mut names = Vec::new();
    for (name, provider) in PROVIDERS.iter() {
        let header = provider.verify.distinctive_header();
        if header.is_some_and(|header| headers.contains_key(header)) {
            names.push(name.clone());
        }
    }
    // Some providers share a header, but name themselves in another.
    let is_named = |name: &String| headers.keys().any(|key| key.as_str().contains(name));
    if names.iter().any(is_named) {
        names.retain(is_named);
    }
    names
}
