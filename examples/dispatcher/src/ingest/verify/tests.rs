use std::io::Write as _;

use dispatch_api::__private::take_hazards;
use dispatch_api::plugin::read_options;
use flate2::Compression;
use flate2::write::GzEncoder;
use hmac::{Hmac, KeyInit as _, Mac as _};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::options::Encoding;
use super::{Problems, Reason, Request};
use crate::ingest::{HttpSettings, RawSource, Source, fuzz_verify};

const BODY: &str = r#"{"id":"evt_901","type":"crate.sealed","weight":12}"#;
const NOW: u64 = 1_767_225_600;

fn source(keys: &Value) -> Result<Source, Problems> {
    let mut problems = Problems::new();
    let raw: RawSource = read_options(keys, &mut problems);
    let source = raw.validate("test", &mut problems);
    source.check_public_url(&HttpSettings::default(), &mut problems);
    problems.into_result(source)
}

/// Verifies a request with headers written as `name: value` lines.
fn verify(options: &Value, headers: &str, body: impl AsRef<[u8]>, now: u64) -> &'static str {
    let source = source(&json!({"verify": options})).unwrap();
    let mut request = hyper::Request::post("/?a=1&token=dock%20gate");
    for (name, value) in headers
        .lines()
        .filter_map(|line| line.trim().split_once(": "))
    {
        request = request.header(name, value);
    }
    let (head, ()) = request.body(()).unwrap().into_parts();
    let settings = HttpSettings {
        max_body_bytes: 1_000,
        ..HttpSettings::default()
    };
    let now = now.cast_signed() * 1_000;
    let request = Request::new(&head, body.as_ref(), now, &settings, &source.body_fields);
    let verified = source.verifier.unwrap().verify(&request);
    verified.map_or_else(Reason::code, |()| "ok")
}

fn hmac(secret: &str, content: impl AsRef<[u8]>) -> Vec<u8> {
    let mac = Hmac::<sha2::Sha256>::new_from_slice(secret.as_bytes()).unwrap();
    mac.chain_update(content).finalize().into_bytes().to_vec()
}

#[test]
fn signatures_of_every_scheme_are_told_from_all_others() {
    let whsec = "whsec_aGFyYm91ci1tYXN0ZXIta2V5LTAxMjM0NTY3ODlhYmM=";
    let standard = json!({"type": "standard_webhooks", "secret": whsec});
    let rotated = json!({"type": "standard_webhooks", "secret": ["whsec_bmV4dC1rZXk=", whsec]});
    let stripe = json!({"type": "stripe", "secret": "whsec_stripe_demo"});
    let github = json!({"type": "github", "secret": "github-demo"});
    let shopify = json!({"type": "shopify", "secret": "shopify-demo"});
    let slack = json!({"type": "slack", "secret": "slack-demo"});
    let sha512 = json!({"type": "hmac", "secret": "custom-demo", "signature_header": "X-Yard-Signature",
        "parse": "csv_pairs", "sig_key": "s", "hash": "sha512", "encoding": "base64",
        "signed": "{ts}/{header:x-gate}/{body}", "timestamp_header": "X-Yard-Time"});
    let sha1 = json!({"type": "hmac", "secret": "custom-demo", "signature_header": "X-Old",
        "hash": "sha1", "sig_prefix": "sha1="});
    let token = |location: &str, secret: &str| json!({"type": "token", "location": location, "secret": secret});
    let header = json!({"type": "token", "location": "header", "header": "X-Gate", "secret": ["new", "dock"]});
    let query =
        json!({"type": "token", "location": "query", "param": "token", "secret": "dock gate"});

    let id = "webhook-id: msg_2f81\n";
    let time = "webhook-timestamp: 1767225600\n";
    let signature = "v1,y7gL1dVnfC4lzmJJuzEVt3WkKwvHbd1ZsBruiXvZAhM=";
    let good = format!("{id}{time}webhook-signature: {signature}");
    let several = format!("{id}{time}webhook-signature: v1a,xx v1,AAAA {signature}");
    let other_version = format!("{id}{time}webhook-signature: v1a,xx");
    let without_id = format!("{time}webhook-signature: {signature}");
    let stripe_hex = "ea046592eb843057e5a40f7eda2fa56349cac81c250be641e3f92037840a3559";
    let stripe_at = |time: u64| format!("Stripe-Signature: t={time},v1={stripe_hex}");
    let github_good = "X-Hub-Signature-256: sha256=8ba1eda9659b586e68d01943b039dfcd45a92e5e017359f90950ed331a215038";
    let longer_body = format!("{BODY} ");
    let out_of_tolerance = "timestamp_out_of_tolerance";

    for (options, headers, body, now, expected) in [
        (&standard, &*good, BODY, NOW, "ok"),
        (&rotated, &good, BODY, NOW, "ok"),
        (&standard, &several, BODY, NOW, "ok"),
        (&standard, &good, BODY, NOW + 300, "ok"),
        (&standard, &good, BODY, NOW + 301, out_of_tolerance),
        (&standard, &good, BODY, NOW - 301, out_of_tolerance),
        (&standard, &other_version, BODY, NOW, "malformed_signature"),
        (&standard, &without_id, BODY, NOW, "missing_signature"),
        (&stripe, &stripe_at(NOW), BODY, NOW, "ok"),
        (&stripe, &stripe_at(NOW + 1), BODY, NOW, "no_match"),
        (&github, github_good, BODY, NOW, "ok"),
        (&github, github_good, &longer_body, NOW, "no_match"),
        (&github, "X-Hub-Signature-256: sha1=00", BODY, NOW, "malformed_signature"),
        (&github, "", BODY, NOW, "missing_signature"),
        (&shopify, "X-Shopify-Hmac-SHA256: e+ixc6hLWVnsHx3rg0XOeqVu5FMpxE68CIQ5mJlglHA=", BODY, NOW, "ok"),
        (&slack, "X-Slack-Request-Timestamp: 1767225600
            X-Slack-Signature: v0=5a78227bd6942c3baac98e107b2f74a272d323c5f8bb22d5ca765eec8da76d23", BODY, NOW, "ok"),
        (&sha512, "X-Yard-Time: 1767225600
            X-Gate: north
            X-Yard-Signature: s=O+IuhHOcE75vkXkYg5VogvkkC8BLTDEqPmGqup4rUVPF3bc35EeGvSx8O1bd2aOK0Qdx23ps71jqO++HClj2zA==", BODY, NOW, "ok"),
        (&sha1, "X-Old: sha1=c3552d6cf5a65ecca554680fe5390c1ddbd3e08f", BODY, NOW, "ok"),
        (&token("basic", "dock:gate-7"), "Authorization: Basic ZG9jazpnYXRlLTc=", BODY, NOW, "ok"),
        (&token("bearer", "dock"), "Authorization: bearer dock", BODY, NOW, "ok"),
        (&token("bearer", "dock"), "Authorization: Bearer dock2", BODY, NOW, "no_match"),
        (&token("bearer", "dock"), "Authorization: Basic ZG9jaw==", BODY, NOW, "malformed_signature"),
        (&header, "x-gate: dock", BODY, NOW, "ok"),
        (&header, "", BODY, NOW, "missing_signature"),
        (&query, "", BODY, NOW, "ok"),
    ] {
        assert_eq!(verify(options, headers, body, now), expected, "{options} {headers}");
    }
}

#[test]
fn a_secret_that_ends_in_a_line_break_matches_with_and_without_it() {
    let options = json!({"type": "sentry", "secret": "key\n"});
    for (secret, expected) in [("key", "ok"), ("key\n", "ok"), ("key ", "no_match")] {
        let header = format!("sentry-hook-signature: {}", hex::encode(hmac(secret, BODY)));
        assert_eq!(verify(&options, &header, BODY, NOW), expected, "{secret:?}");
    }
}

#[test]
fn a_body_signed_before_compression_is_inflated_within_the_body_limit() {
    for (inflate, size, expected) in [
        (true, 1_000, "ok"),
        (true, 1_001, "malformed_signature"),
        (false, 1_000, "no_match"),
    ] {
        let body = "x".repeat(size);
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(body.as_bytes()).unwrap();
        let options =
            json!({"type": "hmac", "secret": "key", "signature_header": "s", "inflate": inflate});
        let header = format!("s: {}", hex::encode(hmac("key", body)));
        assert_eq!(
            verify(&options, &header, gzip.finish().unwrap(), NOW),
            expected
        );
    }
}

#[test]
fn a_batch_passes_only_if_every_item_does() {
    let options =
        json!({"type": "token", "secret": "key", "each": "v", "location": "json", "json": "t"});
    let nested = format!(r#"{{"v":{}"#, "[".repeat(100_000));
    for (body, expected) in [
        (r#"{"v":[{"t":"key"},{"t":"key"}]}"#, "ok"),
        ("\u{feff}{\"v\":[{\"t\":\"key\"}]}", "ok"),
        (r#"{"v":[{"t":"key"},{"t":"x"},{"t":"key"}]}"#, "no_match"),
        (r#"{"v":[{"t":"key"},{}]}"#, "missing_signature"),
        (r#"{"v":[]}"#, "missing_signature"),
        (r#"{"v":[{}],"v":[{"t":"key"}]}"#, "missing_signature"),
        (r#"{"v":{"t":"key"}}"#, "malformed_signature"),
        (r#"{"v":[{"t":"key"}]}{}"#, "malformed_signature"),
        (&nested, "missing_signature"),
    ] {
        assert_eq!(verify(&options, "", body, NOW), expected, "{body:.80}");
    }
}

#[test]
fn a_source_that_cannot_work_is_rejected_with_the_key_and_the_cause() {
    let hmac = "secret = 'a'; verify.type = 'hmac'; verify.signature_header = 's'";
    let github = "provider = 'github'; secret = 'a'";
    #[rustfmt::skip]
    let cases = [
        ("", "provider = 'githb'", "provider: unknown provider `githb`, did you mean `github`?"),
        ("", "verify.type = 'githb'", "verify.type: unknown type `githb`, did you mean `github`?"),
        ("", "verify = 'github'", "verify: expected a table"),
        ("", "verify.secret = 'a'", "verify.type: required unless `provider` is set"),
        ("", "secret = 'a'", "provider: required with `secret`"),
        ("", "provider = 'GitHub'", "secret: required"),
        ("", "verify.type = 'github'", "verify.secret: required"),
        ("", "provider = 'github'; secret = 1.5", "secret: expected a string or a list"),
        ("", "provider = 'github'; secret = ['a', '']", "secret: must not be empty"),
        ("", "provider = 'svix'; secret = 'whsec_'", "secret: expected `whsec_` followed by"),
        ("", "provider = 'adyen'; secret = 'xyz'", "secret: expected a key in hex"),
        ("", "provider = 'postmark'; secret = 'a'", "secret: expected user:password"),
        ("", "provider = 'discord'; public_key = 'abcd'", "public_key: expected an Ed25519"),
        ("", "provider = 'meta'; secret = 'a'", "verify_token: required"),
        ("", "provider = 'twilio'; secret = 'a'", "the signature covers the URL: set http.public_url"),
        ("", "provider = 'stripe'; secret = 'a'; verify.tolerance_seconds = '8d'", "verify.tolerance_seconds: expected 0 to 604800"),
        ("", "verify = { type = 'token', secret = 'a', location = 'header' }", "verify.header: required with location"),
        (github, "dedupe = 'woocommerce'", "dedupe: no such field is known"),
        (github, "dedupe = { json = 'id', ttl = 1 }", "dedupe.ttl: unknown key"),
        (github, "event_type.json = 'a[*].b'", "event_type.json: a path must select one value"),
        (github, "event_type = ['type']", "event_type: put a list in"),
        (github, "verify.type = false", "verify.type: expected a string"),
        (github, "accepted_status = 302", "accepted_status: expected 200, 201, 202 or 204"),
        (github, "forward_query = 'Cookie'", "forward_query: this header is never forwarded"),
        (github, "handshakes = [{}]", "handshakes[0].when: required for POST"),
        (github, "handshakes = [{ metod = 'GET' }]", "handshakes[0].metod: "),
        (github, "responses = [{ respond.text = '{body}' }]", "responses[0].respond.text: unknown placeholder"),
        (github, "verify.secret = 'b'", "verify: the key is set both here and on the source"),
        (github, "verify.secrt = 'a'", "verify.secrt: unknown key `secrt`, did you mean `secret`?"),
        (github, "verify.tolerance_seconds = 5", "verify.tolerance_seconds: this signature has no timestamp"),
        (github, "verify.location = 'basic'", "verify.location: does not apply to type `hmac`"),
        (github, "handshakes = [{ method = 'GET', sign = 'query:c' }]", "handshakes[0].sign: would sign a forged hook"),
        (github, "handshakes = [{ when.'json:c' = true, sign = 'json:c', verified = false }]", "handshakes[0].sign: would sign a forged hook"),
        (hmac, "verify.signed = '{method}'", "verify.signed: must contain {body}"),
        (hmac, "verify.signed = '{ts}{body}'", "verify.signed: {ts} requires"),
        (hmac, "verify.parse = 'csv_pairs'", "verify.sig_key: required with parse"),
        (hmac, "verify.body_digest_param = 'd'", "verify.body_digest_param: requires {url}"),
    ];
    for (base, keys, expected) in cases {
        let text = format!("{base};{keys}").replace(';', "\n");
        let problems = source(&toml::from_str(&text).unwrap()).expect_err(keys);
        assert!(
            problems.to_string().starts_with(expected),
            "{keys}: {problems}"
        );
        assert_eq!(problems.iter().count(), 1, "{keys}: {problems}");
    }
}

#[test]
fn keys_beside_type_none_are_hazards_with_which_a_stored_source_loads() {
    for (keys, hazards) in [
        ("", 0),
        ("verify.comment = 'off'", 1),
        ("verify.secret = 1; verify.hash = 'md5'", 1),
        ("verify.tolerance_seconds = 9_999_999", 1),
        ("provider = 'github'; secret = 'a'", 1),
    ] {
        let text = format!("verify.type = 'none';{keys}").replace(';', "\n");
        let mut problems = Problems::new();
        let raw: RawSource = read_options(&toml::from_str(&text).unwrap(), &mut problems);
        assert!(raw.validate("test", &mut problems).verifier.is_none());
        assert!(problems.is_empty(), "{keys}: {problems}");
        assert_eq!(
            take_hazards(&mut problems).iter().count(),
            hazards,
            "{keys}"
        );
    }
}

#[test]
fn a_source_is_not_shared_if_its_bodies_let_one_tenant_post_to_another() {
    const ADYEN: &str = "provider = 'adyen'; secret = '00'";
    const GRAPH: &str = "provider = 'microsoft_graph'; secret = 'a'";
    const MAILGUN: &str = "provider = 'mailgun'; secret = 'a'";
    const HMAC: &str = "verify.type = 'hmac'; secret = 'a'";
    const TOKEN: &str = "verify.type = 'token'; secret = 'a'";
    const REQUIRED: &str = "tenant: required";
    const IGNORED: &str = "expose_signature: has no effect";

    for (source, keys, expected) in [
        (ADYEN, "", REQUIRED),
        (ADYEN, "verify.alternatives = []", ""),
        (GRAPH, "", REQUIRED),
        (GRAPH, "trust_url_tenant = true", REQUIRED),
        (GRAPH, "tenant = 'default'", ""),
        (GRAPH, "expose_signature = true", ""),
        (GRAPH, "expose_signature = true; tenant = 'acme'", IGNORED),
        (MAILGUN, "", REQUIRED),
        (HMAC, "verify.signature_header = 'x-mac'", ""),
        (HMAC, "verify.signature_json = 'mac'", REQUIRED),
        (TOKEN, "", ""),
        (TOKEN, "expose_signature = true", IGNORED),
        (
            TOKEN,
            "verify.location = 'json'; verify.json = 't'",
            REQUIRED,
        ),
        (
            "verify.type = 'internal'",
            "expose_signature = true",
            IGNORED,
        ),
    ] {
        let text = format!("{source};{keys}").replace(';', "\n");
        let mut problems = Problems::new();
        let raw: RawSource = read_options(&toml::from_str(&text).unwrap(), &mut problems);
        raw.validate("test", &mut problems);
        assert!(problems.is_empty(), "{text}: {problems}");

        let hazards = take_hazards(&mut problems).to_string();
        assert!(hazards.starts_with(expected), "{text}: {hazards}");
        assert_eq!(hazards.is_empty(), expected.is_empty(), "{text}: {hazards}");
    }
}

/// Pieces of signature headers, queries and bodies, separated by `|`.
const FRAGMENTS: &str = "\n|\n|\n|0|-1|99999999999999999999|,|;| |=|&|%|%3A|t=0|ts=0|v0=|v1=|v1,|h1=|\
    sha256=|abcd|Basic |bodySHA256=|1970-01-01T00:00:00Z|é|{|}|[|]|\"|{\"value\":[|{\"type\":1}";

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_signature_is_found_among_other_entries_and_covers_every_bit(
        (parse, key, marker, separator) in select(vec![
            ("csv_pairs", "sig_key", "v1=", ", "),
            ("semicolon_pairs", "sig_key", "v1=", ";"),
            ("space_versions", "version", "v1,", " "),
        ]),
        is_hex in any::<bool>(),
        mut entries in vec("(v1=|v1,|v0=)?[a-f0-9=,; é]{0,12}", 0..8),
        mut body in vec(any::<u8>(), 1..64),
        index in any::<Index>(),
        bit in 0..8_u8,
    ) {
        let (name, encoding) = if is_hex { ("hex", Encoding::Hex) } else { ("base64", Encoding::Base64) };
        let options = json!({
            "type": "hmac", "secret": ["next", "key"], "signature_header": "s",
            "parse": parse, key: "v1", "encoding": name,
        });
        let header = |entries: &[String]| format!("s: {}", entries.join(separator));
        let signature = hmac("key", &body);

        // A prefix of the right signature is not enough.
        entries.push(format!("{marker}{}", encoding.encode(&signature[..index.index(32)])));
        prop_assert_eq!(verify(&options, &header(&entries), &body, NOW), "no_match");

        let position = index.index(entries.len() + 1);
        entries.insert(position, format!("{marker}{}", encoding.encode(&signature)));
        prop_assert_eq!(verify(&options, &header(&entries), &body, NOW), "ok");

        *index.get_mut(&mut body) ^= 1_u8 << bit;
        prop_assert_eq!(verify(&options, &header(&entries), &body, NOW), "no_match");
    }

    #[test]
    fn no_request_makes_any_provider_panic(
        fragments in vec(select(FRAGMENTS.split('|').collect::<Vec<_>>()), 0..40),
        tail in vec(any::<u8>(), 0..4),
    ) {
        for provider in (0..32).chain(128..160) {
            fuzz_verify(&[&[provider], fragments.concat().as_bytes(), &tail].concat());
        }
    }
}
