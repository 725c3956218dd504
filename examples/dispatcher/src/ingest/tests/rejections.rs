use std::sync::Arc;

use dispatch_api::dispatch::Stop;
use dispatch_api::message::Verification;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Host;
use crate::health::Health;
use crate::ingest::Capture;
use crate::ingest::admit::Candidate;
use crate::ingest::request::Request;
use crate::model::{Arrival, Life};

const CONFIG: &str = "
    http.max_body_bytes = 1024
    rate_limits.default.max_backlog_bytes = 1
    sinks.audit.kind = 'log'
    sources.open.verify.type = 'none'
    sources.open.sinks = ['main', { name = 'audit', filter.'json.id'.eq = 'a' }]
    [sources.shop]
    sinks = ['main']
    verify = { type = 'token', location = 'query', param = 'token', secret = 'right' }
    [sources.held]
    sinks = ['main']
    verify = { type = 'token', location = 'query', param = 'token', secret = 'right' }
    on_verify_failure = 'quarantine'";

#[tokio::test]
async fn every_kind_of_rejection_is_recorded_with_its_source() {
    let host = Host::new(CONFIG);
    let intake = &host.ingest.0;
    intake.sources.load().insert_unavailable("acme.broken");
    host.post("open", "{}").await;
    assert_eq!(host.pending().await[0].skipped_sinks(), ["audit".into()]);
    assert_eq!(
        intake.sources.load().over_quota(&intake.store)[0].tenant_id,
        "default"
    );

    let mut settings = intake.settings.clone();
    settings.address = "127.0.0.1:0".parse().unwrap();
    let capture = Capture::bind(
        settings,
        Arc::clone(&intake.sources),
        Arc::clone(&intake.routes),
        intake.store.clone(),
        intake.services.clone(),
        Health::new("test", intake.store.clone(), Stop::new()),
    );
    let capture = capture.await.unwrap();
    let address = capture.address().unwrap();
    tokio::spawn(capture.run(Stop::new()));

    let many_headers = "x: y\r\n".repeat(100);
    for (target, headers, source, reason, status) in [
        ("shop?token=wrong", "", Some("shop"), "no_match", 401),
        ("held", "", Some("held"), "missing_signature", 202),
        ("shpo?token=right", "", Some("shpo"), "unknown_source", 404),
        (
            "shop",
            "content-length: 2000\r\n",
            Some("shop"),
            "payload_too_large",
            413,
        ),
        ("open", "", Some("open"), "tenant_overload", 429),
        (
            "acme/broken",
            "",
            Some("acme.broken"),
            "source_unavailable",
            503,
        ),
        ("shop", &many_headers, None, "headers_too_large", 431),
        ("shop", "no colon\r\n", None, "malformed_request", 400),
    ] {
        let request =
            format!("POST /webhooks/{target} HTTP/1.1\r\nconnection: close\r\n{headers}\r\n");
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{response}"
        );

        let all = intake.store.backend().rejections(0, None).await.unwrap();
        let found = all
            .iter()
            .find(|group| group.reason == reason)
            .expect(reason);
        assert_eq!(
            (found.source_id.as_deref(), found.status, found.count),
            (source, status, 1)
        );
        assert_eq!(found.quarantined, status == 202);
        assert_eq!(found.last_hook_at.is_some(), target == "open");
    }
}

#[tokio::test]
async fn a_hook_is_not_admitted_if_its_tenant_was_removed_during_verification() {
    let host = Host::new(CONFIG);
    let intake = &host.ingest.0;
    let sources = intake.sources.load();
    sources.insert_tenant("acme");
    let endpoint = sources.find(Some("acme"), "open").unwrap();
    let (head, ()) = hyper::Request::new(()).into_parts();
    let request = Request::new(&head, b"{}", 1, &intake.settings, &[]);
    let id = intake.services.new_envelope_id();
    let admit = || {
        let candidate = Candidate {
            id,
            has_new_id: true,
            body: "{}".into(),
            verification: Verification::new("ok", false),
            arrival: Arrival {
                at: 0,
                life: Life::ALL,
            },
            is_counted: false,
        };
        intake.admit(&endpoint, &request, candidate)
    };
    admit().unwrap();
    sources.remove_tenant("acme");
    admit().unwrap_err();
}
