//! The example `portable`.

#[path = "../../examples/portable.rs"]
#[allow(dead_code, reason = "the test does not call `main`")]
mod example;
#[path = "../../../sink-nats/tests/it/fake.rs"]
#[allow(dead_code, reason = "the plugin's tests use more of it")]
mod nats;

use std::sync::{Arc, Mutex};

use axum::http::{HeaderMap, StatusCode};
use dispatch_api::message::Message;
use sink_testkit::sqs::{Fault, Operation};
use tokio::net::TcpListener;

use crate::support::{server_with, sqs_body, sqs_sink};

fn copy(order: usize) -> String {
    format!(r#"acme:shop:order-{order} {{"order":{order}}}"#)
}

#[tokio::test]
async fn one_sending_code_suits_every_broker_and_its_copies_have_one_key() {
    let (sqs, nats) = (
        server_with(&["a.fifo", "b"]).await,
        nats::FakeServer::start(None).await,
    );
    let posted = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&posted);
    let endpoint = move |headers: HeaderMap, body: String| async move {
        let key = headers["x-ankusa-idempotency-key"].to_str().unwrap();
        let mut recorded = recorded.lock().unwrap();
        recorded.push(format!("{key} {body}"));
        match recorded.len() {
            1 => StatusCode::BAD_GATEWAY,
            _ => StatusCode::OK,
        }
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(endpoint)).into_future());

    let config = format!(
        "[fifo]\n{}[standard]\n{}\
         [nats]\nkind = 'nats'\nservers = ['{}']\nsubject = 'orders'\n\
         [http]\nkind = 'http'\nurl = '{url}'\nallow_private = true",
        sqs_sink(&sqs.queue_url("a.fifo")),
        sqs_sink(&sqs.queue_url("b")),
        nats.address(),
    );
    // Each queue stores its first message, and loses the response.
    for queue in ["a.fifo", "b"] {
        let is_own = move |request: &serde_json::Value| {
            request["QueueUrl"].as_str().unwrap().ends_with(queue)
        };
        sqs.fault(
            Operation::SendMessageBatch,
            Fault::truncated().when(is_own).times(1),
        );
    }

    let moves = ["fifo", "standard", "nats", "http", "fifo"].map(str::to_owned);
    example::run(&config, &moves).await.unwrap();

    let stored = |queue| {
        let messages = sqs.messages(queue).unwrap().into_iter();
        Vec::from_iter(messages.map(|it| {
            let key = Message::decode(it.body.as_bytes())
                .unwrap()
                .idempotency_key()
                .into_owned();
            format!("{key} {}", sqs_body(&it.body))
        }))
    };
    assert_eq!(stored("a.fifo"), [copy(0), copy(4)]);
    assert_eq!(stored("b"), [copy(1), copy(1)]);
    assert_eq!(nats.published().len(), 1);
    assert_eq!(*posted.lock().unwrap(), [copy(3), copy(3)]);
}
