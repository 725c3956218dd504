use hyper::header::{HeaderName, HeaderValue};
use serde_json::json;

use super::*;

const BODY: &str = r#"{"id":"evt_901","type":"crate.sealed","weight":12}"#;
const NOW: u64 = 1_767_225_600;

/// Verifies a request with headers written as `name: value` lines.
fn verify(options: &Value, headers: &str, body: &str, now: u64) -> String {
    let mut problems = Problems::new();
    let verifier = Verifier::read(options, &mut problems);
    if !problems.is_empty() {
        return problems.to_string();
    }
    let mut map = HeaderMap::new();
    for (name, value) in headers
        .lines()
        .filter_map(|line| line.trim().split_once(": "))
    {
        map.insert(
            HeaderName::from_bytes(name.as_bytes()).unwrap(),
            HeaderValue::from_str(value).unwrap(),
        );
    }
    let verified =
        verifier
            .unwrap()
            .verify(&map, Some("a=1&token=dock%20gate"), body.as_bytes(), now);
    verified.map_or_else(|reason| reason.to_string(), |()| "ok".to_owned())
}

#[test]
fn signatures_of_every_scheme_are_told_from_all_others() {
    let whsec = "whsec_aGFyYm91ci1tYXN0ZXIta2V5LTAxMjM0NTY3ODlhYmM=";
    let standard = json!({"type": "standard_webhooks", "secret": whsec});
    let rotated = json!({"type": "standard_webhooks", "secret": ["whsec_bmV4dC1rZXk=", whsec]});
    let empty = json!({"type": "standard_webhooks", "secret": "whsec_"});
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
    let secret_problem = "secret: expected base64 after whsec_, and none empty";

    for (options, headers, body, now, expected) in [
        (&standard, &*good, BODY, NOW, "ok"),
        (&rotated, &good, BODY, NOW, "ok"),
        (&standard, &several, BODY, NOW, "ok"),
        (&standard, &good, BODY, NOW + 300, "ok"),
        (&standard, &good, BODY, NOW + 301, out_of_tolerance),
        (&standard, &good, BODY, NOW - 301, out_of_tolerance),
        (&standard, &other_version, BODY, NOW, "malformed_signature"),
        (&standard, &without_id, BODY, NOW, "missing_signature"),
        (&empty, &good, BODY, NOW, secret_problem),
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
fn options_that_would_verify_nothing_are_refused_with_what_to_do() {
    for (options, expected) in [
        (
            json!({"type": "githb"}),
            "type: unknown type `githb`, did you mean `github`? known: github, hmac, none, shopify, slack, standard_webhooks, stripe, token",
        ),
        (
            json!("github"),
            "expected a table such as { type = \"github\", secret = \"…\" }",
        ),
        (
            json!({"type": "github"}),
            "secret: expected text, or a list of 1 to 8, the newest first",
        ),
        (
            json!({"type": "github", "secret": 5}),
            "secret: expected text, or a list of 1 to 8, the newest first",
        ),
        (
            json!({"type": "github", "secret": ["a", ""]}),
            "secret: expected text, and none empty",
        ),
        (
            json!({"type": "github", "secrt": "a", "secret": "b"}),
            "secrt: unknown key `secrt`, did you mean `secret`? known: secret, tolerance_seconds",
        ),
        (
            json!({"type": "github", "secret": "a", "tolerance_seconds": 5}),
            "tolerance_seconds: no time is signed: remove it",
        ),
        (
            json!({"type": "stripe", "secret": "a", "tolerance_seconds": 3601}),
            "tolerance_seconds: expected 0 to 3600",
        ),
        (
            json!({"type": "hmac", "secret": "a", "signature_header": "s", "signed": "{ts}"}),
            "signed: expected {body}, or anybody could change the body\nsigned: holds {ts}: name the timestamp_header",
        ),
        (
            json!({"type": "hmac", "secret": "a", "signature_header": "s", "parse": "csv_pairs"}),
            "sig_key: goes with `csv_pairs`: give both or none",
        ),
        (
            json!({"type": "token", "secret": "a", "location": "header"}),
            "header: goes with `header`: give both or none",
        ),
    ] {
        assert_eq!(verify(&options, "", BODY, NOW), expected, "{options}");
    }
}
