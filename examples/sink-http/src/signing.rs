//! Standard Webhooks secrets and signatures.

use std::convert::Infallible;
use std::sync::Arc;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use dispatch_api::plugin::{Fingerprint, HostServices};

const PREFIX: &str = "whsec_";
const MIN_KEY_BYTES: usize = 24;

/// The HMAC key of one secret.
pub(crate) struct SigningKey {
    hmac: hmac::Key,
    fingerprint: Fingerprint,
    warning: Option<&'static str>,
}

impl SigningKey {
    pub(crate) fn parse(secret: &str) -> Result<Self, &'static str> {
        let key = match secret.strip_prefix(PREFIX) {
            Some(encoded) => STANDARD_NO_PAD
                .decode(encoded.trim_end_matches('='))
                .map_err(|_| "expected base64 after whsec_, without whitespace")?,
            None => secret.trim().into(),
        };
        // Anybody could sign with an empty key.
        let hmac = (!key.is_empty()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &key));
        Ok(Self {
            hmac: hmac.ok_or("expected whsec_ and base64, not an empty secret")?,
            fingerprint: Fingerprint::of([secret.as_bytes()]),
            warning: warning(secret, &key),
        })
    }

    /// Shares the key among the sinks of a host, so that a sink per tenant logs its warning once.
    pub(crate) fn share(self, endpoint: &str, services: &HostServices) -> Arc<Self> {
        let Ok(key) = services
            .pool()
            .get_or_try_create(&self.fingerprint.to_hex(), || {
                if let Some(warning) = self.warning {
                    tracing::warn!(endpoint, "the secret of an HTTP sink {warning}");
                }
                Ok::<_, Infallible>(self)
            });
        key
    }

    /// Returns one entry of the `webhook-signature` header.
    pub(crate) fn sign(&self, id: &str, timestamp: &str, body: &[u8]) -> String {
        let mut hmac = hmac::Context::with_key(&self.hmac);
        hmac.update(format!("{id}.{timestamp}.").as_bytes());
        hmac.update(body);
        format!("v1,{}", STANDARD.encode(hmac.sign()))
    }
}

/// Returns a warning if a valid secret is probably a configuration mistake.
fn warning(secret: &str, key: &[u8]) -> Option<&'static str> {
    if secret != secret.trim() {
        Some(
            "has surrounding whitespace: the trimmed text, including any whsec_ prefix, is used \
             as the key without decoding",
        )
    } else if secret.starts_with("whsk_") || secret.starts_with("whpk_") {
        Some("is an ed25519 key, which is not supported: its text is used as an HMAC key")
    } else if !secret.starts_with(PREFIX) {
        Some(
            "has no whsec_ prefix, so its text is the key: a receiver that uses a Standard \
             Webhooks library needs whsec_ followed by the base64 of that text",
        )
    } else if key.len() < MIN_KEY_BYTES {
        Some("is shorter than the 24 bytes that Standard Webhooks requires")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_doubtful_secret_signs_with_its_documented_key_and_has_a_warning() {
        for (secret, key, warning) in [
            ("plain", "plain", "no whsec_ prefix"),
            ("plain\n", "plain", "whitespace"),
            (" whsec_a2V5", "whsec_a2V5", "whitespace"),
            ("whsk_a2V5", "whsk_a2V5", "ed25519"),
            ("whsec_a2V5", "key", "shorter"),
        ] {
            let parsed = SigningKey::parse(secret).unwrap();
            assert!(parsed.warning.unwrap().contains(warning), "{secret}");
            let reference = standardwebhooks::Webhook::from_bytes(key.into()).unwrap();
            let expected = reference.sign("id", 1, b"{}").unwrap();
            assert_eq!(parsed.sign("id", "1", b"{}"), expected, "{secret}");
        }
    }

    #[test]
    fn an_empty_or_undecodable_secret_is_rejected() {
        for secret in ["", " ", "whsec_", "whsec_==", "whsec_a2V5 ", "whsec_*"] {
            assert!(SigningKey::parse(secret).is_err(), "{secret}");
        }
    }
}
