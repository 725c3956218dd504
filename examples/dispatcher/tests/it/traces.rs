//! Traces: what a collector gets, and what reaches the queue.

use std::sync::{Arc, Mutex};

use crate::machine::free_port;
use crate::support::service::{Service, config, signed};
use crate::support::{self, Workplace, hooks, one_queue, server_with, sqs_sink};
use crate::wait::until;
use axum::Json;
use axum::routing::post;
use dispatch_api::message::Message;
use serde_json::{Value, json};
use sink_testkit::sqs::{Fault, Operation};
use tokio::net::TcpListener;

type Spans = Arc<Mutex<Vec<Value>>>;

/// Returns its address, and the spans that it gets.
async fn collector() -> (String, Spans) {
    let spans = Spans::default();
    let kept = Arc::clone(&spans);
    let export = async move |Json(request): Json<Value>| {
        let exported = request["resourceSpans"][0]["scopeSpans"][0]["spans"].clone();
        let mut spans = kept.lock().unwrap();
        spans.extend(exported.as_array().unwrap().iter().cloned());
        Json(json!({}))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let router = axum::Router::new().route("/v1/traces", post(export));
    tokio::spawn(async move { axum::serve(listener, router).await });
    (format!("http://{address}"), spans)
}

#[tokio::test]
async fn a_trace_leads_from_the_sender_over_each_attempt_to_the_queue() {
    let (collector, spans) = collector().await;
    let server = server_with(&["hooks.fifo"]).await;
    server.fault(Operation::SendMessageBatch, Fault::reset());
    let queue = sqs_sink(&server.queue_url("hooks.fifo"));
    let workplace = Workplace::new(&config(&queue, free_port()));
    let endpoint = format!("OTEL_EXPORTER_OTLP_ENDPOINT={collector}");
    let json = "OTEL_EXPORTER_OTLP_PROTOCOL=http/json";
    let under = ["env", &endpoint, json, "OTEL_BSP_SCHEDULE_DELAY=20"];
    let service = Service::start(&workplace, &under).await;
    let (body, signature) = signed(1);
    let request = support::client()
        .post(&service.url)
        .header("x-hub-signature-256", signature)
        .header(
            "traceparent",
            "00-7a1c9d2e54b84f0aa3c6e1d07f92b358-c41e07a95d3b6f28-01",
        )
        .header("tracestate", "yard=t61");
    assert_eq!(request.body(body).send().await.unwrap().status(), 201);

    until("all spans are exported", async || {
        spans.lock().unwrap().len() == 3
    })
    .await;
    let mut spans = spans.lock().unwrap();
    spans.sort_by_key(|span| span["startTimeUnixNano"].as_str().unwrap().to_owned());
    let ingest = &spans[0]["spanId"];
    let ended = |span: &Value| {
        let attributes = span["attributes"].as_array().unwrap();
        let error = attributes.iter().find(|found| found["key"] == "error.type");
        let error = error.map_or(&Value::Null, |error| &error["value"]["stringValue"]);
        json!([span["name"], span["parentSpanId"], span["traceId"], error])
    };
    let trace = "7a1c9d2e54b84f0aa3c6e1d07f92b358";
    let expected = [
        json!(["ankusa.ingest", "c41e07a95d3b6f28", trace, null]),
        json!(["ankusa.dispatch.attempt", ingest, trace, "ConnectionLost"]),
        json!(["ankusa.dispatch.attempt", ingest, trace, null]),
    ];
    assert_eq!(spans.iter().map(ended).collect::<Vec<_>>(), expected);
    let message = &server.messages("hooks.fifo").unwrap()[0];
    let message = Message::decode(message.body.as_bytes()).unwrap();
    let second = spans[2]["spanId"].as_str().unwrap();
    let expected = format!("00-{trace}-{second}-01");
    assert_eq!(message.traceparent.as_deref(), Some(&*expected));
    assert_eq!(message.tracestate.as_deref(), Some("yard=t61"));
}

#[tokio::test]
async fn what_is_left_is_exported_at_the_end() {
    let (collector, spans) = collector().await;
    let server = server_with(&["hooks"]).await;
    let workplace = Workplace::new(&one_queue(&server.queue_url("hooks")));
    workplace.write("hooks.ndjson", &hooks("acme", 3));
    let mut send = workplace.command(&["send", "--config", "dispatcher.toml"]);
    send.args(["--input", "hooks.ndjson"])
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", collector)
        .env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json")
        .env("OTEL_BSP_SCHEDULE_DELAY", "3600000");
    assert!(send.status().await.unwrap().success());
    assert_eq!(spans.lock().unwrap().len(), 3);
}

#[tokio::test]
async fn spans_are_exported_as_protobuf_by_default_and_for_an_unsupported_protocol() {
    let (sender, mut content_types) = tokio::sync::mpsc::unbounded_channel();
    let export = async move |headers: axum::http::HeaderMap, _: axum::body::Bytes| {
        sender.send(headers["content-type"].clone()).unwrap();
    };
    let router = axum::Router::new().route("/v1/traces", post(export));
    let address = dispatcher::listen(([127, 0, 0, 1], 0).into(), router)
        .await
        .unwrap();
    let workplace = Workplace::new(
        "sources.github = { verify.type = 'none', sinks = ['main'] }\nsinks.main.kind = 'log'",
    );
    workplace.write("hooks.ndjson", &hooks("default", 1));
    let mut send = workplace.command(&["send", "--config", "dispatcher.toml"]);
    send.args(["--input", "hooks.ndjson"])
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{address}"));
    assert!(send.status().await.unwrap().success());
    assert_eq!(content_types.try_recv().unwrap(), "application/x-protobuf");

    send.env("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc");
    let log = String::from_utf8(send.output().await.unwrap().stderr).unwrap();
    assert!(log.contains("the OTLP protocol is not supported"), "{log}");
    assert_eq!(content_types.try_recv().unwrap(), "application/x-protobuf");
}

#[tokio::test]
async fn a_fatal_error_is_logged_at_level_error() {
    let workplace = Workplace::new("not TOML");
    let mut serve = workplace.command(&["--log", "json", "serve", "--config", "dispatcher.toml"]);
    let line: Value = serde_json::from_slice(&serve.output().await.unwrap().stderr).unwrap();
    assert_eq!(line["level"], "ERROR");
}
