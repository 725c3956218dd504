//! The serialized form of an envelope. Users store it, so every version must stay readable.

use std::sync::{Arc, OnceLock};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Envelope, EnvelopeId, Fields, HeaderField, Verification};

const VERSION: u32 = 1;

/// The stored form. No field may be skipped or reordered, because some formats identify fields by
/// position.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Envelope", expecting = "a stored envelope")]
struct Stored<Text> {
    #[serde(deserialize_with = "known_version")]
    envelope_version: u32,
    id: EnvelopeId,
    source_id: Text,
    tenant_id: Option<Text>,
    received_at: i64,
    method: Text,
    path: Text,
    headers: Vec<[Text; 2]>,
    content_type: Option<Text>,
    body_base64: String,
    dedupe_key: Option<Text>,
    idempotency_key: Option<Text>,
    event_type: Option<Text>,
    skipped_sinks: Vec<Text>,
    verification: Option<StoredVerification<Text>>,
    traceparent: Option<Text>,
    tracestate: Option<Text>,
}

#[derive(Serialize, Deserialize)]
struct StoredVerification<Text> {
    status: Text,
    flagged: bool,
}

fn known_version<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    match u32::deserialize(deserializer)? {
        VERSION => Ok(VERSION),
        other => Err(D::Error::custom(format!(
            "envelope_version is {other}, but this release reads only version {VERSION}"
        ))),
    }
}

impl Serialize for Envelope {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let headers = self.headers().iter().map(|it| [it.name(), it.value()]);
        let stored = Stored {
            envelope_version: VERSION,
            id: self.id(),
            source_id: self.source_id(),
            tenant_id: self.tenant_id(),
            received_at: self.received_at(),
            method: self.method(),
            path: self.path(),
            headers: headers.collect(),
            content_type: self.content_type(),
            body_base64: BASE64_STANDARD.encode(self.body()),
            dedupe_key: self.dedupe_key(),
            idempotency_key: self.fields.idempotency_key.as_deref(),
            event_type: self.event_type(),
            skipped_sinks: self.skipped_sinks().iter().map(|sink| &**sink).collect(),
            verification: self.verification().map(|it| StoredVerification {
                status: &*it.status,
                flagged: it.flagged,
            }),
            traceparent: self.traceparent(),
            tracestate: self.tracestate(),
        };
        stored.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Envelope {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stored = Stored::<String>::deserialize(deserializer)?;
        let body = BASE64_STANDARD
            .decode(stored.body_base64)
            .map_err(|_| D::Error::custom("body_base64 is not valid base64"))?;

        let header = |[name, value]: [String; 2]| HeaderField { name, value };
        let fields = Arc::new(Fields {
            id: stored.id,
            source_id: stored.source_id.into(),
            tenant_id: stored.tenant_id,
            received_at: stored.received_at,
            method: stored.method.into(),
            path: stored.path.into(),
            headers: stored.headers.into_iter().map(header).collect(),
            content_type: stored.content_type.map(Into::into),
            body: body.into(),
            dedupe_key: stored.dedupe_key,
            idempotency_key: stored.idempotency_key.filter(|key| !key.is_empty()),
            event_type: stored.event_type,
            skipped_sinks: stored.skipped_sinks.into_iter().map(Arc::from).collect(),
            verification: stored
                .verification
                .map(|it| Verification::new(it.status, it.flagged)),
            traceparent: stored.traceparent,
            tracestate: stored.tracestate,
            sha256: OnceLock::new(),
        });
        Ok(Self { fields })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This vector must never change. If a test fails, fix the code.
    const VERSION_1: &str =
        include_str!("../../../tests/vectors/envelope-v1.json").trim_ascii_end();

    #[test]
    fn every_field_is_stored_and_loaded() {
        let hook = Envelope::new(EnvelopeId::v7(1, &[0; 10]), "shop", -5, vec![0, 0xff])
            .with_tenant("acme")
            .with_request("PUT", "/in?a=1")
            .with_headers([
                HeaderField::new("Authorization", "é"),
                HeaderField::new("authorization", ""),
            ])
            .with_content_type("image/png")
            .with_dedupe_key("d")
            .with_idempotency_key("i")
            .with_event_type("paid")
            .with_skipped_sinks(vec!["audit".into()])
            .with_verification(Verification::new("failed", true))
            .with_trace("p", Some("s".to_owned()));
        let loaded: Envelope = serde_json::from_str(VERSION_1).unwrap();
        let through_toml = toml::from_str(&toml::to_string(&hook).unwrap()).unwrap();
        for hook in [hook, loaded, through_toml] {
            assert_eq!(serde_json::to_string(&hook).unwrap(), VERSION_1);
        }
    }

    #[test]
    fn an_unreadable_row_names_the_cause() {
        for (valid, invalid, expected) in [
            ("version\":1", "version\":2", "envelope_version is 2"),
            ("envelope_version", "v", "missing field `envelope_version`"),
            ("AP8=", "secret!", "body_base64 is not valid base64"),
        ] {
            let loaded = serde_json::from_str::<Envelope>(&VERSION_1.replace(valid, invalid));
            let error = loaded.unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
