//! The sources: who sends hooks, and how each is verified and recognised as a repeat.

use std::time::Duration;

use dispatch_api::Field;
use dispatch_api::plugin::{Problems, read_options, unknown};
use hyper::StatusCode;
use hyper::header::HeaderMap;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::signature::{Verifier, check_name};

/// `[sources.NAME]` as it is written. It may hold secrets, so it has no `Debug`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct RawSource {
    pub(crate) sinks: Vec<String>,
    pub(crate) forward_headers: Option<Value>,
    pub(crate) retry: Option<Value>,
    pub(crate) tenant: Option<String>,
    verify: Option<Value>,
    on_verify_failure: Option<String>,
    dedupe: Option<Value>,
    trust_url_tenant: bool,
    accepted_status: Option<u16>,
}

/// A source whose configuration was checked.
#[derive(Debug)]
pub struct Source {
    pub(super) id: String,
    /// Its only tenant. `None`: it is shared by all.
    pub(super) tenant: Option<String>,
    /// `None`: it verifies nothing.
    pub(super) verifier: Option<Verifier>,
    pub(super) accepts_failed: bool,
    pub(super) dedupe: Option<Dedupe>,
    pub(super) trusts_url_tenant: bool,
    pub(super) accepted_status: StatusCode,
}

impl RawSource {
    /// Checks what capture needs of the source with this id.
    pub(crate) fn validate(&self, id: &str, problems: &mut Problems) -> Source {
        if !self.tenant.as_deref().is_none_or(is_tenant) {
            problems.add("tenant", "expected 1 to 64 letters, digits, `_` or `-`");
        }
        if self.tenant.is_some() && self.trust_url_tenant {
            problems.add(
                "trust_url_tenant",
                "needs a source that is shared: remove `tenant`",
            );
        }
        let verifier = self.verify.as_ref().and_then(|options| {
            let mut found = Problems::new();
            let verifier = Verifier::read(options, &mut found);
            problems.add_all_under("verify", found);
            verifier
        });
        let accepts_failed = match self.on_verify_failure.as_deref() {
            None | Some("reject") => false,
            Some("accept_flag") => true,
            Some("quarantine") => {
                problems.add(
                    "on_verify_failure",
                    "there is no quarantine yet: use `reject`, or `accept_flag` to deliver such \
                     hooks marked as failed",
                );
                false
            }
            Some(other) => {
                let text = unknown("value", other, ["reject", "accept_flag"]);
                problems.add("on_verify_failure", text);
                false
            }
        };
        let status = self.accepted_status.unwrap_or(201);
        if !(200..=202).contains(&status) {
            problems.add("accepted_status", "expected 200, 201 or 202");
        }
        Source {
            id: id.to_owned(),
            tenant: self.tenant.clone(),
            verifier,
            accepts_failed,
            dedupe: self.dedupe.as_ref().and_then(|value| {
                let mut found = Problems::new();
                let dedupe = Dedupe::read(value, &mut found);
                problems.add_all_under("dedupe", found);
                dedupe
            }),
            trusts_url_tenant: self.trust_url_tenant,
            accepted_status: StatusCode::from_u16(status).unwrap_or(StatusCode::CREATED),
        }
    }
}

/// Names of tenants stand in URLs, and so in paths of claims.
pub(crate) fn is_tenant(name: &str) -> bool {
    let mut bytes = name.bytes();
    (1..=64).contains(&name.len())
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
}

/// Which hooks of a source are the same event.
#[derive(Debug)]
pub(super) struct Dedupe {
    key: Field,
    pub(super) ttl: Duration,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct DedupeOptions {
    header: Option<String>,
    json: Option<String>,
    ttl_seconds: Option<u64>,
}

const DEDUPE_HEADERS: [(&str, &str); 4] = [
    ("github", "x-github-delivery"),
    ("standard_webhooks", "webhook-id"),
    ("svix", "svix-id"),
    ("shopify", "x-shopify-webhook-id"),
];

const DEFAULT_TTL: u64 = 72 * 3_600;
const MOST_TTL: u64 = 366 * 86_400;
/// Longer bodies are not searched for a key.
const MOST_SEARCHED: usize = 1 << 20;
/// Longer keys are kept as their digest.
const LONGEST_KEY: usize = 200;

impl Dedupe {
    fn read(value: &Value, problems: &mut Problems) -> Option<Self> {
        let options = match value.as_str() {
            Some("stripe") => DedupeOptions {
                json: Some("id".to_owned()),
                ..DedupeOptions::default()
            },
            Some(name) => {
                let header = DEDUPE_HEADERS.iter().find(|(known, _)| *known == name);
                if header.is_none() {
                    let known = DEDUPE_HEADERS.iter().map(|(known, _)| *known);
                    let text = unknown("provider", name, known.chain(["stripe"]));
                    problems.add(
                        "",
                        format!("{text}; or {{ header = \"…\" }}, {{ json = \"…\" }}"),
                    );
                }
                DedupeOptions {
                    header: Some(header?.1.to_owned()),
                    ..DedupeOptions::default()
                }
            }
            None => read_options(value, problems),
        };
        let ttl = options.ttl_seconds.unwrap_or(DEFAULT_TTL);
        if !(1..=MOST_TTL).contains(&ttl) {
            problems.add("ttl_seconds", format!("expected 1 to {MOST_TTL}"));
        }
        let key = parse_field(options.header, options.json, problems)?;
        Some(Self {
            key,
            ttl: Duration::from_secs(ttl),
        })
    }

    /// The sender's key of the event; none where it gives none that can be read.
    pub(super) fn key_of(&self, headers: &HeaderMap, body: &[u8]) -> Option<String> {
        if matches!(self.key, Field::Json(_)) && body.len() > MOST_SEARCHED {
            return None;
        }
        let key = self
            .key
            .read_parts(|name| headers.get(name)?.to_str().ok(), body)?;
        match key.len() {
            1..=LONGEST_KEY => Some(key),
            _ => Some(format!("sha256:{}", hex::encode(Sha256::digest(key)))),
        }
    }
}

/// Validates the keys `header` and `json` of a table that names a field.
pub(crate) fn parse_field(
    header: Option<String>,
    json: Option<String>,
    problems: &mut Problems,
) -> Option<Field> {
    match (header, json) {
        (Some(name), None) => {
            check_name("header", &name, problems);
            Some(Field::Header(name))
        }
        (None, Some(path)) => Some(Field::Json(path)),
        _ => {
            problems.add("", "expected one of `header` and `json`");
            None
        }
    }
}
