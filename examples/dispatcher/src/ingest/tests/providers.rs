//! Runs `vectors.toml` against every provider.

use std::collections::BTreeMap;

use hyper::Request;
use serde::Deserialize;

use super::{Host, NOW, Release, assert_response, config};
use crate::ingest::providers;
use crate::test_size::sized;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Vectors {
    keys: toml::Table,
    tolerance_seconds: Option<u64>,
    hooks: Vec<Vector>,
    handshakes: Vec<Vector>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Vector {
    method: Option<String>,
    query: Option<String>,
    headers: BTreeMap<String, String>,
    body: String,
    authenticated: Option<String>,
    status: u16,
    response: Option<String>,
    dedupe_key: Option<String>,
    event_type: Option<String>,
}

fn vectors() -> BTreeMap<String, Vectors> {
    toml::from_str(include_str!("vectors.toml")).unwrap()
}

impl Vectors {
    fn source(&self, name: &str, more: &str) -> String {
        // Only some providers' sources may be shared.
        let tenant = match providers::find(name) {
            Some((_, row)) if row.verify.is_exposed_by_body() => "tenant = 'default'",
            _ => "",
        };
        format!(
            "[sources.{name}]\nsinks = ['main']\n{tenant}\n{}\n{more}\n",
            self.keys
        )
    }

    fn provider(&self, name: &str, on_failure: &str) -> String {
        self.source(
            name,
            &format!("provider = '{name}'\non_verify_failure = '{on_failure}'"),
        )
    }
}

impl Vector {
    fn tampered(&self) -> Self {
        let original = self.authenticated.as_deref().unwrap_or("genuine");
        let mut tampered = self.clone();
        let texts = tampered.headers.values_mut().chain(&mut tampered.query);
        for text in texts.chain([&mut tampered.body]) {
            *text = text.replace(original, "altered");
        }
        tampered
    }

    async fn send(&self, host: &Host, name: &str) -> String {
        let query = self.query.as_ref().map(|query| format!("?{query}"));
        let mut request = Request::builder()
            .method(self.method.as_deref().unwrap_or("POST"))
            .uri(format!("/webhooks/{name}{}", query.unwrap_or_default()))
            .header("cf-ipcity", &b"S\xe3o Paulo"[..]);
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        host.send(request, &self.body).await
    }

    fn response(&self) -> String {
        let receipt = r#"content-type: application/json | {"status":"accepted","id":"ID"}"#;
        self.response
            .clone()
            .unwrap_or_else(|| format!("{} | {receipt}", self.status))
    }
}

#[test]
fn every_provider_has_vectors_for_its_hooks_and_handshakes() {
    let vectors = vectors();
    for name in providers::names() {
        let (_, provider) = providers::find(name).unwrap();
        assert!(!vectors[name].hooks.is_empty(), "{name}");
        assert_eq!(
            vectors[name].handshakes.len(),
            provider.handshakes.len(),
            "{name}"
        );
    }
}

#[tokio::test]
async fn good_tampered_stale_and_duplicate_hooks_are_told_apart() {
    let vectors = vectors();
    let sources = vectors.iter().map(|(name, it)| it.provider(name, "reject"));
    let host = Host::new(&sources.collect::<String>());

    let mut stored = 0;
    for (name, vectors) in &vectors {
        for hook in &vectors.hooks {
            host.set_time(NOW);
            assert_eq!(
                &hook.tampered().send(&host, name).await[..3],
                "401",
                "{name}"
            );
            assert_eq!(hook.send(&host, name).await, hook.response(), "{name}");
            let envelope = &host.pending().await[stored];
            assert_eq!(envelope.body(), &hook.body, "{name}");
            assert_eq!(envelope.dedupe_key(), hook.dedupe_key.as_deref(), "{name}");
            assert_eq!(envelope.event_type(), hook.event_type.as_deref(), "{name}");

            // The same request again, at the limit of the tolerance.
            host.set_time(NOW + vectors.tolerance_seconds.unwrap_or(7_200));
            assert_eq!(
                hook.send(&host, name).await[..3],
                hook.response()[..3],
                "{name}"
            );
            stored += if hook.dedupe_key.is_some() { 1 } else { 2 };
            if let Some(tolerance) = vectors.tolerance_seconds {
                for time in [NOW - tolerance - 1, NOW + tolerance + 1] {
                    host.set_time(time);
                    assert_eq!(&hook.send(&host, name).await[..3], "401", "{name}");
                }
            }
            assert_eq!(host.pending().await.len(), stored, "{name}");
        }
    }
}

#[tokio::test]
async fn handshakes_get_their_response_and_are_never_stored() {
    let host = Host::new("[sources]");
    for (name, vectors) in &vectors() {
        for handshake in &vectors.handshakes {
            for source in [
                vectors.provider(name, "quarantine"),
                vectors.provider(name, "accept_flag"),
                vectors.source(name, &format!("verify.type = '{name}'")),
            ] {
                host.reload(&source);
                assert_eq!(
                    handshake.send(&host, name).await,
                    handshake.response(),
                    "{source}"
                );
                let tampered = handshake.tampered();
                if tampered != *handshake {
                    assert_eq!(&tampered.send(&host, name).await[..3], "401", "{source}");
                }
            }
        }
    }
    assert!(host.pending().await.is_empty());
    assert!(host.quarantined().await.is_empty());
}

#[tokio::test]
async fn hooks_quarantined_under_a_wrong_key_are_released_a_day_later() {
    for (name, vectors) in vectors().iter().step_by(sized(4, 1)) {
        let (key, wrong) = crate::ingest::fuzz::any_key(name);
        let corrected = vectors.provider(name, "quarantine");
        let host = Host::new(&corrected.replace(vectors.keys[key].as_str().unwrap(), wrong));
        for hook in &vectors.hooks {
            for request in [hook, &hook.tampered()] {
                let response = request.send(&host, name).await;
                match &**name {
                    "discord" | "xero" => assert_eq!(response, "401"),
                    _ => assert!(response.starts_with("20"), "{name}: {response}"),
                }
            }
        }
        let (held, count) = (Release::Held("no_match"), vectors.hooks.len());
        assert_eq!(
            host.release_all().await,
            [held, held].repeat(count),
            "{name}"
        );

        host.set_time(NOW + 86_400);
        host.reload(&corrected);
        assert_eq!(
            host.release_all().await,
            [Release::Admitted, held].repeat(count),
            "{name}"
        );
        let pending = host.pending().await;
        assert_eq!(pending.len(), count, "{name}");
        for (envelope, hook) in pending.iter().zip(&vectors.hooks) {
            assert_eq!(envelope.body(), &hook.body, "{name}");
            assert_eq!(envelope.dedupe_key(), hook.dedupe_key.as_deref(), "{name}");
            assert_eq!(envelope.received_at(), NOW.cast_signed() * 1_000);
            assert!(envelope.verification().unwrap().is_trusted());
            assert!(
                envelope
                    .headers()
                    .iter()
                    .any(|header| header.value() == "São Paulo")
            );
        }
    }
}

#[tokio::test]
async fn a_copy_of_a_row_works_without_the_providers_name() {
    let rows: toml::Table = toml::from_str(include_str!("../providers/providers.toml")).unwrap();
    let vectors = vectors();
    let sources = vectors.iter().map(|(name, vectors)| {
        let row = rows[name].as_table().unwrap().iter();
        let keys: Vec<_> = row.map(|(key, value)| format!("{key} = {value}")).collect();
        vectors.source(name, &keys.join("\n"))
    });
    let host = Host::new(&sources.collect::<String>());
    for (name, vectors) in &vectors {
        for request in vectors.hooks.iter().chain(&vectors.handshakes) {
            assert_eq!(
                request.send(&host, name).await,
                request.response(),
                "{name}"
            );
        }
    }
}

#[tokio::test]
async fn explicit_keys_override_the_row() {
    let slack = &vectors()["slack"];
    #[rustfmt::skip]
    let cases = [
        ("verify.type = 'slack'", 201, None, None),
        ("verify.type = 'slack'; dedupe = 'slack'; event_type = 'slack'", 201, Some("Ev1"), Some("message")),
        ("provider = 'slack'; dedupe = false; event_type = false; responses = []", 201, None, None),
        ("provider = 'slack'; dedupe.ttl_seconds = '1h'; accepted_status = 204", 204, Some("Ev1"), Some("message")),
        ("provider = 'slack'; dedupe.json = 'event.text'; event_type.json = 'type'", 200, Some("genuine"), Some("event_callback")),
    ];
    for (keys, status, dedupe_key, event_type) in cases {
        let keys = format!("{keys}; verify.tolerance_seconds = 900").replace(';', "\n");
        let host = Host::new(&slack.source("slack", &keys));
        host.set_time(NOW + 900);
        assert_response(&slack.hooks[0].send(&host, "slack").await, status, "");
        let hook = &host.pending().await[0];
        assert_eq!(
            (hook.dedupe_key(), hook.event_type()),
            (dedupe_key, event_type),
            "{keys}"
        );
    }
}

#[tokio::test]
async fn content_that_signs_as_empty_text_cannot_replace_signed_content() {
    let vectors = vectors();
    for (name, index, from, to) in [
        ("twilio", 3, r#"{"status":"genuine"}"#, ""),
        (
            "adyen",
            0,
            r#""success""#,
            r#""originalReference":["1"],"success""#,
        ),
    ] {
        let host = Host::new(&vectors[name].provider(name, "reject"));
        let mut hook = vectors[name].hooks[index].clone();
        hook.body = hook.body.replace(from, to);
        assert_response(&hook.send(&host, name).await, 401, "verification_failed");
    }
}

#[tokio::test]
async fn a_mailgun_token_carries_one_body_even_without_deduplication() {
    let mailgun = &vectors()["mailgun"];
    for keys in ["provider = 'mailgun'", "verify.type = 'mailgun'"] {
        let host = Host::new(&mailgun.source("mailgun", keys));
        for hook in &mailgun.hooks {
            host.set_time(NOW);
            hook.send(&host, "mailgun").await;
            host.set_time(NOW + 8 * 3_600);
            let mut forged = hook.clone();
            forged.body = hook.body.replace(r#""id":"e-"#, r#""id":"forged-"#);
            for request in [hook, &forged] {
                assert!(
                    request
                        .send(&host, "mailgun")
                        .await
                        .contains(r#""duplicate":true"#)
                );
            }
        }
        let pending = host.pending().await;
        let bodies = pending.iter().map(|hook| &**hook.body());
        assert!(bodies.eq(mailgun.hooks.iter().map(|hook| hook.body.as_bytes())));
    }
}

#[tokio::test]
async fn a_mailgun_token_admits_no_hook_of_another_tenant() {
    let mailgun = &vectors()["mailgun"];
    let host = Host::new(&format!(
        "[sources.mailgun]\nprovider = 'mailgun'\nsinks = ['main']\ntrust_url_tenant = true\n\
         expose_signature = true\n{}",
        mailgun.keys
    ));
    host.set_time(NOW);
    for path in ["acme/mailgun", "globex/mailgun"] {
        mailgun.hooks[0].send(&host, path).await;
    }
    assert_eq!(host.pending().await.len(), 1);
}

#[test]
fn a_preset_with_another_signed_text_needs_no_nonce() {
    let keys = "provider = 'mailgun'\nverify.signed = '{ts}{json:token}'";
    assert_eq!(
        config(&vectors()["mailgun"].source("mailgun", keys)).warnings,
        []
    );
}

#[tokio::test]
async fn gitlab_verifies_a_signing_token_as_the_warning_says() {
    let standard = &vectors()["standard_webhooks"];
    let warnings = config(&standard.provider("gitlab", "reject")).warnings;
    assert_eq!(warnings.len(), 1);
    assert_eq!(warnings[0].path, "sources.gitlab.secret");
    let (_, advice) = warnings[0].text.split_once(" set ").unwrap();
    let advised = standard.source("gitlab", &format!("provider = 'gitlab'\n{advice}"));
    assert_eq!(config(&advised).warnings, []);

    let host = Host::new(&advised);
    let mut hook = standard.hooks[0].clone();
    for (name, value) in [("x-gitlab-event", "Push Hook"), ("idempotency-key", "i-1")] {
        hook.headers.insert(name.to_owned(), value.to_owned());
    }
    assert_response(
        &hook.tampered().send(&host, "gitlab").await,
        401,
        "no_match",
    );
    assert_response(&hook.send(&host, "gitlab").await, 201, "accepted");
    let stored = &host.pending().await[0];
    assert_eq!(
        (stored.event_type(), stored.dedupe_key()),
        (Some("Push Hook"), Some("i-1"))
    );
}

#[test]
fn configurations_that_lose_or_admit_hooks_later_get_a_warning() {
    const APP: &str = "sinks.app = { kind = 'http', url = 'http://app.example' }";
    const SIGNED: &str = "sinks.app = { kind = 'http', url = 'http://app.example', secret = 's' }";
    #[rustfmt::skip]
    let cases = [
        (APP, "provider = 'stripe', sinks = ['main', 'app']", "sources.a.sinks: `app` does not sign"),
        (&format!("{APP}\ntenants.t.sinks = ['app']"), "provider = 'slack', sinks = ['main']", ""),
        (&format!("{APP}\ntenants.t.sinks = ['app']"), "provider = 'slack', sinks = ['main'], tenant = 't'", "tenants.t.sinks: `app` does not sign"),
        (&format!("{APP}\ntenants.t.sinks = ['app']"), "provider = 'slack', sinks = ['main'], forward_headers = ['x-slack-signature']", "tenants.t.sinks: `app` does not sign"),
        (&format!("{APP}\ntenants.default.sinks = ['app']"), "provider = 'slack', sinks = ['main']", "tenants.default.sinks: `app` does not sign"),
        (SIGNED, "provider = 'stripe', sinks = ['app']", ""),
        (APP, "provider = 'stripe', sinks = ['app'], forward_headers = ['user-agent']", ""),
        (APP, "provider = 'stripe', sinks = ['main']", ""),
        (APP, "provider = 'github', sinks = ['app']", ""),
        ("store.keep = '1h'", "provider = 'mailgun', tenant = 'default', sinks = ['main']", "sources.a.verify.tolerance_seconds: exceeds store.keep"),
        ("store.keep = '12h'", "provider = 'mailgun', tenant = 'default', sinks = ['main']", ""),
    ];
    for (more, source, expected) in cases {
        // Every sink must be in use, or it would get a warning of its own.
        let other = "sources.z = { provider = 'github', secret = 's', sinks = ['main', 'app'] }";
        let more = if more.contains("sinks.app") {
            more.to_owned()
        } else {
            format!("{more}\n{APP}")
        };
        let warnings = config(&format!(
            "{more}\n{other}\nsources.a = {{ secret = 's', {source} }}"
        ))
        .warnings;
        let found: String = warnings.iter().map(ToString::to_string).collect();
        assert!(
            found.starts_with(expected) && found.is_empty() == expected.is_empty(),
            "{source}: {found}"
        );
    }
}
