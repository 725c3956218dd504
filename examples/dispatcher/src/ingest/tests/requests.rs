use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::routing::get;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::stream;
use hyper::Request;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::net::TcpListener;

use super::{Host, assert_response};
use crate::model::{ConfigKey, Expect, Revision, Spec};
use crate::wait::until;

const SHOP: &str = "
    [tenants.acme]
    [tenants.globex]
    [sources.shop]
    sinks = ['main']
    verify = { type = 'token', location = 'query', param = 'token', secret = 'right' }
";

#[tokio::test]
async fn the_dedupe_key_is_found_in_any_ordinary_body() {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(br#"{"id":"e-1"}"#).unwrap();
    let large = format!(r#"{{"data":"{}","id":"e-1"}}"#, "x".repeat(1_100_000));
    let (json, form) = ("application/json", "application/x-www-form-urlencoded");
    for (path, content_type, body) in [
        ("id", json, gzip.finish().unwrap()),
        ("id", json, large.into()),
        ("$.id", json, "\u{feff}{\"id\":\"e-1\"}".into()),
        ("0.sg_event_id", json, r#"[{"sg_event_id":"e-1"}]"#.into()),
        ("id", form, "a=1&id=e-1".into()),
    ] {
        let host = Host::new(&format!("{SHOP}dedupe.json = '{path}'"));
        for receipt in [r#""ID"}"#, r#""ID","duplicate":true}"#] {
            let request =
                Request::post("/webhooks/shop?token=right").header("content-type", content_type);
            assert_response(&host.send(request, &body).await, 201, receipt);
        }
        assert!(host.pending().await[0].body() == &body, "{path}");
    }
}

#[tokio::test]
async fn a_token_in_the_query_may_be_encoded_or_pasted_as_it_is() {
    let host = Host::new(&format!(
        "{}
        [sources.page]
        provider = 'meta'
        secret = 's'
        verify_token = 'a+b/%41='
        sinks = ['main']",
        SHOP.replace("right", "a+b/%41=")
    ));
    for (token, is_right) in [
        ("a+b/%41=", true),
        ("a%2Bb%2F%2541%3D", true),
        ("a+b", false),
    ] {
        let hook = host.post(&format!("shop?token={token}"), "").await;
        assert_response(&hook, if is_right { 201 } else { 401 }, "");
        let target = format!("/webhooks/page?hub.mode=subscribe&hub.verify_token={token}");
        let handshake = host.send(Request::get(target), "").await;
        assert_response(&handshake, if is_right { 200 } else { 401 }, "");
    }
}

#[tokio::test]
async fn the_query_is_forwarded_without_the_token() {
    let host = Host::new(&format!("{SHOP}forward_query = 'X-Query'"));
    for (query, expected) in [
        ("a=1&token=right&b=%20", &["a=1&b=%20"][..]),
        ("token=right", &[]),
    ] {
        let request = Request::post(format!("/webhooks/shop?{query}")).header("x-query", "spoofed");
        host.send(request, "").await;
        let hook = host.pending().await.pop().unwrap();
        let values: Vec<_> = hook.headers().iter().map(|header| header.value()).collect();
        assert_eq!(values, expected);
    }
}

#[tokio::test]
async fn a_hook_that_no_sink_selects_is_stored_as_filtered() {
    let host = Host::new(
        "[sources.shop]
        verify.type = 'none'
        sinks = [{ name = 'main', filter.event_type = 'paid' }]
        event_type.json = 'type'
        dedupe.json = 'type'",
    );
    for (body, receipt) in [
        (r#"{"type":"paid"}"#, r#""ID"}"#),
        (r#"{"type":"void"}"#, r#""ID","filtered":true}"#),
        (r#"{"type":"void"}"#, r#""ID","duplicate":true}"#),
    ] {
        assert_response(&host.post("shop", body).await, 201, receipt);
    }
    assert_eq!(host.pending().await.len(), 1);
}

#[tokio::test]
async fn filters_do_not_depend_on_the_body_limit_of_the_listener() {
    let host = Host::new(
        "http.max_body_bytes = 500
        sources.shop.verify.type = 'none'
        sources.shop.sinks = [{ name = 'main', filter.'json.type' = 'paid' }]",
    );
    let body = format!(r#"{{"type":"void","data":"{}"}}"#, "x".repeat(1_000));
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(body.as_bytes()).unwrap();
    let response = host.post("shop", gzip.finish().unwrap()).await;
    assert_response(&response, 201, r#""filtered":true"#);
}

#[tokio::test]
async fn a_rate_limit_counts_each_tenants_verified_hooks_across_reloads() {
    let text = format!(
        "rate_limits.default = {{ rate = 0.001, burst = 2 }}
        rate_limits.tenants.globex.burst = 4
        {SHOP}"
    );
    let host = Host::new(&text);
    for (tenant, burst) in [("acme", 2), ("default", 2), ("globex", 4)] {
        let target = format!("{tenant}/shop?token=right");
        for _ in 0..burst {
            assert_response(
                &host.post(&format!("{tenant}/shop"), "").await,
                401,
                "missing",
            );
            assert_response(&host.post(&target, "").await, 201, "accepted");
        }
        host.reload(&text);
        let response = host.post(&target, "").await;
        assert_response(&response, 429, r#"{"error":"rate_limited"}"#);
        assert_response(&response, 429, "retry-after: ");
    }
}

#[tokio::test]
async fn a_full_backlog_stops_only_its_tenant() {
    let host = Host::new(&format!(
        "rate_limits.default.max_backlog_bytes = '25KB'\n{SHOP}"
    ));
    let body = "x".repeat(10_000);
    for _ in 0..3 {
        assert_response(
            &host.post("acme/shop?token=right", &body).await,
            201,
            "accepted",
        );
    }
    until("the backlog is counted", async || {
        host.ingest.0.store.backend().backlog_bytes("acme") >= 25_000
    })
    .await;
    let response = host.post("acme/shop?token=right", &body).await;
    assert_response(
        &response,
        429,
        r#"retry-after: 10 | {"error":"tenant_overload"}"#,
    );
    assert_response(
        &host.post("globex/shop?token=right", &body).await,
        201,
        "accepted",
    );
}

#[tokio::test]
async fn a_tenant_removed_while_its_request_arrives_gets_nothing_stored() {
    let host = Host::new(SHOP);
    let sources = host.ingest.0.sources.load_full();
    let body = Body::from_stream(stream::once(async move {
        sources.remove_tenant("acme");
        Ok::<_, Infallible>("{}")
    }));
    let request = Request::post("/webhooks/acme/shop?token=right").body(body);
    assert_eq!(host.ingest.0.respond(request.unwrap()).await.status(), 404);
    assert!(host.pending().await.is_empty());
}

#[tokio::test]
async fn counters_start_at_zero_and_name_the_source() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let host = Host::new(&format!("{SHOP}dedupe.json = 'id'"));
    for count in 0..2 {
        let metrics = recorder.handle().render();
        for series in [
            r#"ankusa_ingest_verify_failures_total{source_id="shop",reason="no_match"}"#,
            r#"ankusa_verify_failures_total{tenant_id="default",provider="token",scheme="token"}"#,
            r#"ankusa_ingest_dedupe_key_missing_total{source_id="shop"}"#,
            r#"ankusa_ingest_requests_total{tenant_id="default",outcome="rejected"}"#,
            r#"ankusa_ingest_refused_total{reason="unknown_source"}"#,
        ] {
            assert!(
                metrics.contains(&format!("{series} {count}\n")),
                "{series}: {metrics}"
            );
        }
        for target in ["shop?token=wrong", "shop?token=right", "gone"] {
            host.post(target, "{}").await;
        }
    }
}

#[tokio::test]
async fn the_router_works_inside_another_application() {
    let host = Host::new(SHOP);
    let app = Router::new()
        .route("/health", get(async || "own"))
        .merge(host.ingest.router())
        .nest("/api", host.ingest.router());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, app).into_future());

    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    for (target, status) in [
        ("/webhooks/shop?token=right", 201),
        ("/api/webhooks/acme/shop?token=right", 201),
        ("/api/webhooks/shop", 401),
    ] {
        // Above axum's default body limit.
        let request = client
            .post(format!("{base}{target}"))
            .body(vec![0; 3 << 20]);
        assert_eq!(request.send().await.unwrap().status(), status, "{target}");
    }
    let health = client.get(format!("{base}/health")).send().await.unwrap();
    assert_eq!(health.text().await.unwrap(), "own");
}

#[tokio::test]
async fn a_request_that_starts_again_is_charged_once_to_its_rate_limit() {
    let host = Host::new(
        "sources.open = { verify.type = 'none', sinks = ['main'] }\nrate_limits.default = { rate = 0.001, burst = 1 }",
    );
    let (store, sources) = (
        host.ingest.0.store.backend(),
        host.ingest.0.sources.load_full(),
    );
    let latest = async || {
        store
            .config_changes(Revision::default())
            .await
            .unwrap()
            .revision
    };
    sources.set_revision(latest().await);

    let key = ConfigKey::source("default", "open");
    store
        .put_config(&key, &Spec::new(), Expect::Any)
        .await
        .unwrap();
    let (revision, table) = (latest().await, Arc::clone(&sources));
    host.ingest.refresh_with(move || {
        table.set_revision(revision);
        Box::pin(async { true })
    });

    assert_response(&host.post("open", "1").await, 201, "accepted");
    assert_eq!(sources.revision(), Some(revision), "it has started again");
    assert_response(&host.post("open", "2").await, 429, "rate_limited");
}
