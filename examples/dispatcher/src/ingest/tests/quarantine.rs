use hyper::Request;

use super::{Host, NOW, Release, assert_response};
use crate::ingest::body_holds_token;

fn source(name: &str, secret: &str) -> String {
    format!(
        "[sources.{name}]
        sinks = [{{ name = 'main', filter.'json.id'.neq = 'unwanted' }}]
        verify = {{ type = 'token', location = 'query', param = 'token', secret = '{secret}' }}
        on_verify_failure = 'quarantine'
        dedupe.json = 'id'
        "
    )
}

#[tokio::test]
async fn a_released_request_is_deduplicated_and_filtered_like_a_live_one() {
    let host = Host::new(&source("shop", "wrong"));
    for id in ["a", "a", "b", "unwanted", "ping"] {
        let response = host
            .post("shop?token=right", format!(r#"{{"id":"{id}"}}"#))
            .await;
        assert_response(
            &response,
            202,
            r#"{"status":"quarantined","reason":"no_match"}"#,
        );
    }
    for (text, reason) in [
        ("[sources]", "unknown_source"),
        (
            "sources.shop = { verify.type = 'none', sinks = ['main'] }",
            "no_verification",
        ),
    ] {
        host.reload(text);
        assert_eq!(host.release_all().await, [Release::Held(reason); 5]);
    }

    host.reload(&(source("shop", "right") + "handshakes = [{ when.'json:id' = 'ping' }]"));
    // A quarantined request must not have used up its key.
    assert_response(
        &host.post("shop?token=right", r#"{"id":"b"}"#).await,
        201,
        r#""ID"}"#,
    );
    let first = host.quarantined().await.remove(0);
    assert_eq!(
        host.release_all().await,
        [
            Release::Admitted,
            Release::Duplicate,
            Release::Duplicate,
            Release::Admitted,
            Release::Gone
        ]
    );
    assert_eq!(
        host.ingest.release(first, None).await.unwrap(),
        Release::Gone
    );
    let pending = host.pending().await;
    let keys: Vec<_> = pending
        .iter()
        .filter_map(|hook| hook.dedupe_key())
        .collect();
    assert_eq!(keys, ["b", "a"]);
    assert!(host.quarantined().await.is_empty());
}

#[tokio::test]
async fn the_dedupe_window_of_a_released_request_starts_on_arrival() {
    let shop = |secret| source("shop", secret) + "dedupe.ttl_seconds = 60";
    let host = Host::new(&shop("wrong"));
    for seconds in [0, 100, 200, 210] {
        host.set_time(NOW + seconds);
        host.post("shop?token=right", r#"{"id":"a"}"#).await;
    }
    host.reload(&shop("right"));
    host.release_all().await;
    assert_eq!(host.pending().await.len(), 3);
}

#[tokio::test]
async fn credentials_are_removed_or_their_body_is_marked() {
    for (location, query, header) in [
        ("'bearer'", "", "cookie"),
        ("'query', param = 't'", "t=canary", "x-api-key"),
        ("'header', header = 'X-Gate'", "", "x-gate"),
        ("'json', json = 't'", "", "cookie"),
    ] {
        let host = Host::new(&format!(
            "[sources.shop]
            sinks = ['main']
            tenant = 'default'
            on_verify_failure = 'quarantine'
            verify = {{ type = 'token', secret = 'wrong', location = {location} }}"
        ));
        let request = Request::post(format!("/webhooks/shop?{query}"))
            .header("authorization", "Bearer canary")
            .header(header, "canary");
        host.send(request, "").await;
        let stored = host.quarantined().await.remove(0);
        assert_eq!(body_holds_token(&stored), location.contains("json"));
        let head = String::from_utf8(stored.head).unwrap();
        assert!(!head.contains("canary"), "{head}");
    }
}

#[tokio::test]
async fn a_sender_that_waits_for_the_basic_challenge_gets_it() {
    for on_failure in ["reject", "quarantine"] {
        let host = Host::new(&format!(
            "[sources.mail]
            sinks = ['main']
            provider = 'postmark'
            secret = 'a:b'
            on_verify_failure = '{on_failure}'"
        ));
        assert_response(
            &host.post("mail", "").await,
            401,
            "www-authenticate: Basic realm=",
        );
        assert!(host.quarantined().await.is_empty());
    }
}

#[tokio::test]
async fn flooding_tenants_leave_the_others_some_of_the_rate() {
    let host = Host::new(&format!(
        "quarantine = {{ rate = 0.001, burst = 20 }}
         tenants = {{ a = {{}}, b = {{}}, c = {{}}, quiet = {{}} }}
         {}",
        source("shared", "right")
    ));
    for tenant in ["a", "b", "c"] {
        for _ in 0..20 {
            host.post(&format!("{tenant}/shared"), "").await;
        }
    }
    assert_response(
        &host.post("a/shared", "").await,
        429,
        "quarantine_rate_limited",
    );
    assert_response(&host.post("quiet/shared", "").await, 202, "quarantined");
}

#[tokio::test]
async fn a_flood_is_bounded_and_spares_genuine_hooks_and_other_sources() {
    for (limits, status, error) in [
        (
            "{ rate = 0.001, burst = 3 }",
            429,
            "quarantine_rate_limited",
        ),
        (
            "{ max_bytes = 70_000 }",
            503,
            r#"retry-after: 60 | {"error":"quarantine_full"}"#,
        ),
    ] {
        let sources = source("flooded", "right") + &source("quiet", "right");
        let host = Host::new(&format!("quarantine = {limits}\n{sources}"));
        let body = "x".repeat(10_000);
        for _ in 0..3 {
            assert_response(&host.post("flooded", &body).await, 202, "quarantined");
        }
        assert_response(&host.post("flooded", &body).await, status, error);
        assert_response(
            &host.post("flooded?token=right", &body).await,
            201,
            "accepted",
        );
        assert_response(&host.post("quiet", &body).await, 202, "quarantined");
        assert_eq!(host.quarantined().await.len(), 4);
    }
}

#[tokio::test]
async fn a_proxys_credential_is_stored_only_if_something_needs_it() {
    const NAMES: [&str; 3] = ["cf-access-client-secret", "x-edge-key", "x-other"];
    #[rustfmt::skip]
    let cases: [(&str, &[&str], &[&str]); 4] = [
        ("", &["x-other"], &["x-other"]),
        ("forward_headers = ['*']", &["x-other"], &["x-other"]),
        ("forward_headers = ['cf-access-*', 'x-edge-key']", &NAMES, &NAMES),
        ("verify.signature_header = 'x-edge-key'", &["x-edge-key", "x-other"], &["x-other"]),
    ];
    for (keys, in_quarantine, in_hook) in cases {
        let source = |name: &str, on_failure: &str| {
            format!(
                "[sources.{name}]
                provider = 'github'
                secret = 's'
                on_verify_failure = '{on_failure}'
                sinks = [{{ name = 'main', filter.'header.x-edge-key' = 'v' }}]
                {keys}\n"
            )
        };
        let sources = source("held", "quarantine") + &source("kept", "accept_flag");
        let host = Host::new(&format!(
            "dispatch.private_headers = ['x-edge-*']\n{sources}"
        ));
        for name in ["held", "kept"] {
            let request = Request::post(format!("/webhooks/{name}"));
            let request = NAMES.iter().fold(request, |it, name| it.header(*name, "v"));
            host.send(request, "{}").await;
        }

        let head = String::from_utf8(host.quarantined().await[0].head.clone()).unwrap();
        let held = Vec::from_iter(NAMES.into_iter().filter(|name| head.contains(name)));
        assert_eq!(held, in_quarantine, "{keys}");
        let hook = host.pending().await.remove(0);
        let kept = Vec::from_iter(hook.headers().iter().map(|header| header.name()));
        assert_eq!(kept, in_hook, "{keys}");
    }
}
