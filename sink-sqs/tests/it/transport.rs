//! Truncated responses, idle connections and proxies.

use std::time::Duration;

use dispatch_api::plugin::ErrorChain;
use dispatch_api::{Outcome, Sink as _};
use sink_sqs::{HttpOptions, SinkOptions};
use sink_testkit::sqs::Fault;

use crate::bench::{Bench, QUEUE, config, ctx, envelope, parts, run_again, sink};
use crate::clock::count_only_idle_time;
use crate::raw::{RawServer, Then, answer};

#[tokio::test]
async fn an_answer_that_ends_too_soon_or_never_or_is_not_http_leaves_the_outcome_unknown() {
    count_only_idle_time();
    let half = b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{\"MessageId\"";
    for (then, code) in [
        (Then::Answer(half.to_vec()), "ConnectionLost"),
        (Then::Stall(half.to_vec()), "Timeout"),
        (Then::Answer(b"220 ESMTP\r\n".to_vec()), "ConnectionLost"),
    ] {
        let server = RawServer::start(then).await;
        let sink = sink(SinkOptions {
            timeout_ms: Some(200),
            ..config(&server.queue_url())
        });
        let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
        assert_eq!(parts(&error), ("transient", Outcome::Unknown, code));
        assert!(!ErrorChain(&error).to_string().contains("ESMTP"));
        assert_eq!(server.requests().len(), 1, "nothing is sent twice");
    }
}

#[tokio::test]
async fn idle_connections_are_dropped_after_their_time() {
    let bench = Bench::with(QUEUE, |options| {
        options.http = Some(HttpOptions {
            pool_idle_timeout_ms: Some(1),
            ..HttpOptions::default()
        });
    })
    .await;
    bench.deliver().await.unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    bench.deliver().await.unwrap();
    assert_eq!(bench.server.connections(), 2);
}

#[tokio::test]
async fn a_connection_that_is_never_idle_is_replaced_after_a_minute() {
    let bench = Bench::standard().await;
    for _ in 0..7 {
        bench.deliver().await.unwrap();
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(10)).await;
        tokio::time::resume();
    }
    let old = bench.server.connections();
    let mut deliveries = 0..10_000;
    while bench.server.connections() == 1 {
        deliveries.next().expect("the connection is replaced");
        bench.deliver().await.unwrap();
    }
    assert!(old <= 3, "{old} connections for 7 requests");
}

#[tokio::test]
async fn requests_go_through_the_configured_proxy_and_no_other() {
    let proxy = RawServer::start(Then::Answer(answer(
        "407 Proxy Authentication Required",
        "",
        "",
    )))
    .await;
    let sink = sink(SinkOptions {
        http: Some(HttpOptions {
            proxy: Some(proxy.origin()),
            ..HttpOptions::default()
        }),
        ..config("http://queue.invalid/000000000000/hooks")
    });
    let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert_eq!(parts(&error), ("transient", Outcome::Unknown, "HttpStatus"));
    assert_eq!(error.status(), Some(407));
    assert!(proxy.requests()[0].starts_with("POST http://queue.invalid/ HTTP/1.1"));
}

#[tokio::test]
async fn proxies_of_the_environment_are_not_used() {
    const PROXIED: &str = "SINK_SQS_TEST_WITH_PROXY";
    if std::env::var_os(PROXIED).is_some() {
        Bench::standard().await.deliver().await.unwrap();
        return;
    }
    // Nothing listens on the discard port.
    let nowhere = "http://127.0.0.1:9";
    run_again(
        "transport::proxies_of_the_environment_are_not_used",
        &[
            (PROXIED, "1"),
            ("HTTP_PROXY", nowhere),
            ("http_proxy", nowhere),
            ("ALL_PROXY", nowhere),
            ("NO_PROXY", ""),
            ("no_proxy", ""),
        ],
    );
}

#[tokio::test]
async fn an_answer_over_one_mebibyte_is_not_read_to_its_end() {
    let bench = Bench::faulty(Fault::padded(1_024 * 1_024)).await;
    let error = bench.deliver().await.unwrap_err();
    assert_eq!(
        parts(&error),
        ("transient", Outcome::Unknown, "UnexpectedReply")
    );
    assert!(error.text().contains("1048576"), "{error}");
    // A large response within the size limit is accepted.
    let bench = Bench::faulty(Fault::padded(1_000_000)).await;
    bench.deliver().await.unwrap();
}

#[tokio::test]
async fn an_emulator_without_the_json_protocol_is_named_as_such() {
    let body = "<ErrorResponse><Error><Code>MissingAction</Code></Error></ErrorResponse>";
    let server = RawServer::answering(move |_| Then::Answer(answer("400 Bad Request", "", body)));
    let server = server.await;
    let sink = sink(config(&format!("{}/000000000000/hooks", server.origin())));
    let error = sink.deliver(&envelope(), &ctx()).await.unwrap_err();
    assert!(error.text().contains("needs the JSON protocol"), "{error}");
}
