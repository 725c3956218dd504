use dispatch_api::dispatch::{DueDelivery, Tries};
use dispatch_api::message::HeaderField;
use dispatch_api::{Outcome, SinkError};
use serde_json::Value;

use super::*;
use crate::cli::send::dead_letters::dead_letter_line;
use crate::store::Key;

fn parse(line: &str) -> Result<Hook, String> {
    Hook::parse(line.as_bytes(), &HostServices::new()).map_err(|problems| problems.to_string())
}

#[test]
fn source_and_body_are_enough() {
    let hook = parse(r#"{"source_id":"github","body":"{}"}"#).unwrap();
    assert_eq!(hook.envelope.source_id(), "github");
    assert_eq!(&**hook.envelope.body(), b"{}");
    assert_eq!(hook.envelope.tenant_id(), None);
    assert!(hook.envelope.received_at() > 1_700_000_000_000);
}

#[test]
fn every_field_is_carried_over() {
    let hook = parse(
        r#"{"source_id":"github","tenant_id":"acme","id":"0199f3a0-4c11-7b2e-9d10-6f2a7c55e901",
            "received_at":1764500000000,"method":"PUT","path":"/h","headers":[["A","1"],["A","2"]],
            "content_type":"text/plain","dedupe_key":"d1","body_base64":"/w=="}"#,
    )
    .unwrap()
    .envelope;
    assert_eq!(hook.tenant_id(), Some("acme"));
    assert_eq!(
        hook.id().to_string(),
        "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901"
    );
    assert_eq!(hook.received_at(), 1_764_500_000_000);
    assert_eq!((hook.method(), hook.path()), ("PUT", "/h"));
    let headers = hook.headers().iter().map(|header| header.value());
    assert_eq!(headers.collect::<Vec<_>>(), ["1", "2"]);
    assert_eq!(hook.content_type(), Some("text/plain"));
    assert_eq!(hook.dedupe_key(), Some("d1"));
    assert_eq!(&**hook.body(), b"\xff");
}

#[test]
fn the_content_type_is_its_member_or_else_the_header_or_else_that_of_the_body() {
    for (members, expected) in [
        (r#""headers":{"Content-Type":"text/xml"}"#, "text/xml"),
        (
            r#""headers":[["content-type","a/b+json"]],"body":{}"#,
            "a/b+json",
        ),
        (
            r#""headers":{"Content-Type":"text/xml"},"content_type":"text/csv""#,
            "text/csv",
        ),
        (
            r#""headers":{"Content-Type":""},"body":{}"#,
            "application/json",
        ),
    ] {
        assert_eq!(
            hook_with(members).unwrap().envelope.content_type(),
            Some(expected)
        );
    }
}

/// A valid hook whose members are overridden by `members`.
fn hook_with(members: &str) -> Result<Hook, String> {
    let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";
    parse(&format!(
        r#"{{"source_id":"s","id":"{id}","received_at":0,"body":"",{members}}}"#
    ))
}

#[test]
fn exported_spellings_give_the_same_hook() {
    for (exported, canonical) in [
        (
            r#""body":{"b": 1.10,"a":1e999}"#,
            r#""body":"{\"b\": 1.10,\"a\":1e999}","content_type":"application/json""#,
        ),
        (
            r#""body_base64":"+/\n8""#,
            r#""body":null,"body_base64":"+/8=""#,
        ),
        (r#""body":"a","body_base64":"""#, r#""body":"a""#),
        (
            r#""headers":{"B":1,"A":["x",true],"C":null}"#,
            r#""headers":[["B","1"],["A","x"],["A","true"]]"#,
        ),
        (
            r#""headers":[{"name":"A","value":"1"}]"#,
            r#""headers":[["A","1"]]"#,
        ),
        (
            r#""dedupe_key":123456789012345678901234"#,
            r#""dedupe_key":"123456789012345678901234""#,
        ),
        (
            r#""tenant_id":42,"source_id":7"#,
            r#""tenant_id":"42","source_id":"7""#,
        ),
        (r#""tenant_id":"acme ""#, r#""tenant_id":"acme""#),
        (
            r#""received_at":"2026-01-01 00:00:00+00""#,
            r#""received_at":1767225600000"#,
        ),
    ] {
        let [read, expected] = [exported, canonical].map(|members| hook_with(members).unwrap());
        assert_eq!(read.envelope, expected.envelope, "{exported}");
    }
    hook_with(r#""id":"","received_at":"","headers":"""#).unwrap();
}

#[test]
fn an_invalid_member_is_named_with_the_cause_and_without_its_value() {
    let many_headers = format!(r#""headers":[{}]"#, [r#"["x","v"]"#; 1_001].join(","));
    for (members, expected) in [
        (
            r#""tenat_id":"canary""#,
            "tenat_id: unknown key `tenat_id`, did you mean `tenant_id`?",
        ),
        (r#""id":"canary""#, "id: "),
        (
            r#""dedupe_key":4.711e20"#,
            "dedupe_key: expected a string or an integer",
        ),
        (
            r#""received_at":1767225600"#,
            "received_at: looks like seconds",
        ),
        (
            r#""received_at":1767225600000000"#,
            "received_at: looks like microseconds",
        ),
        (
            r#""received_at":999999999999999"#,
            "received_at: the value is out of range",
        ),
        (
            r#""body":"canary","body_base64":"YQ==""#,
            "has both `body` and `body_base64`",
        ),
        (
            r#""body":"canary\ud800""#,
            "body: contains an unpaired UTF-16 surrogate",
        ),
        (
            r#""body_base64":"-_8""#,
            "body_base64: expected base64 in the standard alphabet",
        ),
        (r#""body_base64":"canary!""#, "body_base64: expected base64"),
        (
            r#""headers":[["cookie ","canary"]]"#,
            "headers: `cookie ` is not a header name",
        ),
        (
            r#""headers":[["canary"]]"#,
            "headers: expected an object, or a list",
        ),
        (&many_headers, "headers: expected at most 1000 entries"),
        (
            r#""dead_letter":{"snk":"canary"}"#,
            "dead_letter.snk: unknown key",
        ),
    ] {
        let problems = hook_with(members).unwrap_err();
        assert!(problems.starts_with(expected), "{problems}");
        assert!(
            !problems.contains("canary") && !problems.contains('\n'),
            "{problems}"
        );
    }
}

#[test]
fn an_invalid_line_is_named_with_the_cause() {
    for (line, expected) in [
        (
            &b"{}"[..],
            "source_id: is missing\nneeds `body` or `body_base64`",
        ),
        (
            b"{\"source_id\":",
            "not JSON: EOF while parsing a value at column 13",
        ),
        (b"{\"body\":\"M\xfcller\"}", "not valid UTF-8"),
        (b"source_id,body", "not JSON: expected one object per line"),
    ] {
        let problems = Hook::parse(line, &HostServices::new())
            .unwrap_err()
            .to_string();
        assert!(problems.starts_with(expected), "{problems}");
    }
}

#[test]
fn an_unusual_tenant_is_accepted_with_a_warning() {
    let hook = hook_with(r#""tenant_id":"acme.com""#).unwrap();
    assert_eq!(hook.envelope.tenant_id(), Some("acme.com"));
    assert_eq!(hook.warnings[0].path, "tenant_id");
}

#[test]
fn a_dead_letter_keeps_values_that_an_earlier_version_accepted() {
    let hook = hook_with(r#""tenant_id":"a ","received_at":1767225600,"dead_letter":{}"#).unwrap();
    assert_eq!(hook.envelope.tenant_id(), Some("a "));
    assert_eq!(hook.envelope.received_at(), 1_767_225_600);
}

#[test]
fn a_dead_letter_that_the_service_received_keeps_its_verification() {
    for (status, flagged) in [("ok", false), ("skipped", false), ("failed", true)] {
        let verification = Verification::new(status, flagged);
        let envelope = Envelope::new(HostServices::new().new_envelope_id(), "github", 5, "text")
            .with_verification(verification.clone());
        let delivery = DueDelivery::new(Key::default(), envelope, "main");
        let line = dead_letter_line(&delivery, &SinkError::permanent("HookRefused", "no"));
        assert_eq!(
            parse(&line).unwrap().envelope.verification(),
            Some(&verification)
        );
    }
}

#[test]
fn a_dead_letter_is_the_same_hook_again_for_the_sink_that_refused_it() {
    for body in [&b"text"[..], b"\xff\x00"] {
        let envelope = Envelope::new(
            HostServices::new().new_envelope_id(),
            "github",
            5,
            body.to_vec(),
        )
        .with_tenant("acme")
        .with_headers([HeaderField::new("A", "1")])
        .with_content_type("text/plain")
        .with_dedupe_key("d1");
        let error = SinkError::transient(Outcome::Unknown, "Timeout", "no answer");
        let mut tries = Tries::default();
        (tries.attempts, tries.maybe_stored) = (3, true);
        let delivery = DueDelivery::new(Key::default(), envelope.clone(), "main").with_tries(tries);
        let line = dead_letter_line(&delivery, &error);
        let hook = parse(&line).unwrap();
        assert_eq!(hook.envelope, envelope);
        assert_eq!(hook.only_sink.as_deref(), Some("main"));
        let dead: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(
            dead["dead_letter"],
            serde_json::json!({"sink": "main", "class": "transient", "code": "Timeout",
                "reason": "no answer", "outcome": "unknown", "attempts": 3})
        );
    }
}
