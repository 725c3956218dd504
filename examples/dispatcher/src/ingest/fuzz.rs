//! The fuzzing entry point for everything that parses an unauthenticated request.

use std::sync::LazyLock;

use dispatch_api::plugin::Problems;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde_json::json;

use super::providers;
use super::request::{Request, Selector};
use super::settings::HttpSettings;
use super::source::{RawSource, Source};

/// The base points of the two curves serve as public keys.
const ED25519_KEY: &str = "5866666666666666666666666666666666666666666666666666666666666666";
const P256_KEY: &str = "036b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296";

static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| providers::names().map(source).collect());

/// The name of a provider's key, and a well-formed value for it.
pub(super) fn any_key(provider: &str) -> (&'static str, &'static str) {
    match provider {
        "discord" => ("public_key", ED25519_KEY),
        "sendgrid" => ("public_key", P256_KEY),
        "postmark" => ("secret", "a:b"),
        _ => ("secret", "abcd"),
    }
}

fn source(provider: &str) -> Source {
    let (key, value) = any_key(provider);
    let options = json!({"provider": provider, key: value, "verify_token": "a"});
    let raw: RawSource = serde_json::from_value(options).expect("these are keys of a source");
    let mut problems = Problems::new();
    let source = raw.validate(provider, &mut problems);
    assert!(problems.is_empty(), "{provider}: {problems}");
    source
}

/// Verifies arbitrary bytes as a request. Not part of the stable API.
///
/// The first byte selects the provider and, with its high bit, a form. One line each follows for
/// the query and for every header that the provider reads. The rest is the body.
pub fn fuzz_verify(data: &[u8]) {
    let Some((&first, data)) = data.split_first() else {
        return;
    };
    let source = &SOURCES[usize::from(first & 0x7f) % SOURCES.len()];
    let headers = source.selectors().filter_map(|selector| match selector {
        Selector::Header(name) => Some(name),
        _ => None,
    });
    let headers: Vec<_> = headers.collect();
    let mut lines = data.splitn(headers.len() + 2, |byte| *byte == b'\n');

    let (mut head, ()) = hyper::Request::new(()).into_parts();
    let target = [b"/a?", lines.next().unwrap_or_default()].concat();
    head.uri = target.try_into().unwrap_or_default();
    if first >= 0x80 {
        let form = HeaderValue::from_static("application/x-www-form-urlencoded");
        head.headers.insert(CONTENT_TYPE, form);
    }
    for (name, line) in headers.into_iter().zip(&mut lines) {
        if let Ok(value) = HeaderValue::from_bytes(line) {
            head.headers.insert(name, value);
        }
    }

    let settings = HttpSettings {
        public_url: Some("https://hooks.example.com".to_owned()),
        ..HttpSettings::default()
    };
    // At time zero, a fuzzer soon finds a timestamp within the tolerance.
    let body = lines.next().unwrap_or_default();
    let request = Request::new(&head, body, 0, &settings, &source.body_fields);

    if let Some(verifier) = &source.verifier {
        let _ = verifier.verify(&request);
    }
    for handshake in &source.handshakes {
        if handshake.rule.matches(&request) {
            let _ = handshake.respond(&request, None);
        }
    }
}
