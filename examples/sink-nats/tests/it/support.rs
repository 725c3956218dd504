//! Helpers that build sinks and envelopes for the integration tests.

#[path = "../live/server.rs"]
#[allow(dead_code, reason = "the conformance suites use more of it")]
pub(crate) mod server;

use std::future::Future;

use dispatch_api::plugin::{BuiltSink, HostServices, Registry};
use dispatch_api::{DeliveryContext, Envelope, Outcome, SinkError};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use self::server::NatsServer;
use crate::wait::HANG_TIMEOUT;
use sink_nats::NatsSink;

pub(crate) const SUBJECT: &str = "hooks.acme";

/// Builds a sink for `server` and [`SUBJECT`]. The options in `more` take precedence.
pub(crate) fn sink(server: &str, more: &Value) -> NatsSink {
    sink_in(&HostServices::new().with_seed(1), server, more)
}

/// Like [`sink`], with the given host services.
pub(crate) fn sink_in(services: &HostServices, server: &str, more: &Value) -> NatsSink {
    let mut options = json!({"servers": [server], "subject": SUBJECT});
    let members = options.as_object_mut().unwrap();
    members.extend(more.as_object().unwrap().clone());
    NatsSink::from_options(&options, services).unwrap()
}

/// A sink for a dispatcher, with these options and [`SUBJECT`].
pub(crate) fn built(options: &Value) -> BuiltSink {
    let mut options = options.clone();
    options["subject"] = json!(SUBJECT);
    let registry = Registry::linked().unwrap();
    registry
        .build("nats", &options, &HostServices::new())
        .unwrap()
}

/// A new envelope of tenant `acme` and source `github`.
pub(crate) fn envelope() -> Envelope {
    envelope_of("{}")
}

/// A new envelope with this body.
pub(crate) fn envelope_of(body: impl Into<bytes::Bytes>) -> Envelope {
    let id = HostServices::new().new_envelope_id();
    Envelope::new(id, "github", 1_767_225_600_123, body).with_tenant("acme")
}

pub(crate) fn ctx() -> DeliveryContext {
    DeliveryContext::direct()
}

pub(crate) fn parts(error: &SinkError) -> (&'static str, Outcome, &str) {
    (error.class().as_str(), error.outcome(), error.code())
}

/// Headers that the client can neither write nor read.
pub(crate) const NOT_UTF8: &[u8] = b"NATS/1.0\r\nA: \xE9";

/// Stores a message with the headers [`NOT_UTF8`].
pub(crate) async fn publish_unreadable(server: &NatsServer) {
    publish_headers(server, NOT_UTF8).await;
}

/// Stores a message without a body. `headers` begins with the version line, and is sent unchecked.
pub(crate) async fn publish_headers(server: &NatsServer, headers: &[u8]) {
    let size = headers.len() + "\r\n\r\n".len();
    let start = format!(
        "CONNECT {{\"headers\":true}}\r\nSUB stored 1\r\nHPUB {SUBJECT} stored {size} {size}\r\n"
    );
    let frames = [start.as_bytes(), headers, b"\r\n\r\n\r\n"].concat();
    let mut socket = TcpStream::connect(server.address()).await.unwrap();
    socket.write_all(&frames).await.unwrap();

    let mut lines = BufReader::new(socket).lines();
    while !lines
        .next_line()
        .await
        .unwrap()
        .unwrap()
        .starts_with("MSG ")
    {}
}

/// Awaits `future`, and panics if it hangs.
pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(HANG_TIMEOUT, future)
        .await
        .expect("the future completes")
}
