//! Decides which of a hook's headers are stored, and which its tenant receives.

use std::sync::Arc;

use dispatch_api::__private::{
    SignatureHeaders, is_unlisted_private_header, is_withheld_signature,
};
use dispatch_api::Envelope;
use dispatch_api::message::{HeaderField, HeaderForwarding};
use serde_json::Value;

use super::providers;

/// The header rules of one source.
pub(crate) struct HeaderRules {
    pub(crate) forwarding: HeaderForwarding,
    /// `dispatch.private_headers`.
    pub(crate) private: Arc<[String]>,
    /// `None` if the source knows of no signature.
    pub(crate) signatures: Option<Arc<SignatureHeaders>>,
}

impl HeaderRules {
    /// Whether this is a proxy's credential that no sink receives, and that is therefore not stored.
    pub(super) fn is_discarded(&self, name: &str) -> bool {
        is_unlisted_private_header(name, &self.forwarding, &self.private)
    }

    /// Call this after routing, because a filter may read any header of an arriving hook.
    pub(crate) fn for_storage(&self, hook: Envelope) -> Envelope {
        let is_kept = |header: &&HeaderField| !self.is_discarded(header.name());
        if hook.headers().iter().all(|header| is_kept(&header)) {
            return hook;
        }
        let kept = Vec::from_iter(hook.headers().iter().filter(is_kept).cloned());
        hook.with_headers(kept)
    }

    /// Whether the sinks receive this signature header with the hooks of `tenant`.
    pub(super) fn forwards_signature(&self, tenant: Option<&str>, name: &str) -> bool {
        self.forwarding.allows(name)
            && !self.is_discarded(name)
            && !is_withheld_signature(name, &self.forwarding, self.signatures.as_deref(), tenant)
    }
}

/// The signature headers of a source with this `provider` and `verify`. They do not come from its
/// verifier, because `send` runs without the secret, and so has none.
///
/// The headers of all providers are included, because some senders repeat a signature under
/// another name, and a source may have had another provider.
pub(super) fn signature_headers(provider: Option<&str>, verify: Option<&Value>) -> Vec<String> {
    let verify = verify.unwrap_or(&Value::Null);
    let alternatives = verify["alternatives"].as_array().into_iter().flatten();
    let forms = alternatives.chain([verify]);
    let mut names = Vec::from_iter(forms.filter_map(|form| form["signature_header"].as_str()));

    let mut presets = provider.into_iter().chain(verify["type"].as_str());
    if !names.is_empty() || presets.any(|name| providers::find(name).is_some()) {
        names.extend(providers::signature_headers().map(|name| -> &str { name }));
    }

    names.sort_unstable();
    names.dedup();
    Vec::from_iter(names.into_iter().map(|name| name.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_providers_signature_is_recognized_without_its_source() {
        for name in providers::signature_headers() {
            let unknown = SignatureHeaders::Unknown;
            assert!(unknown.withholds(Some("acme"), name), "{name}");
            assert!(!unknown.withholds(Some("default"), name), "{name}");
        }
    }
}
