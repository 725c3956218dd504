//! Checks the log of the connection's thread, which only a process-wide subscriber captures.

#![expect(
    clippy::panic,
    clippy::unwrap_used,
    reason = "helpers of tests are tests"
)]

#[expect(dead_code, reason = "shared with the other tests")]
#[path = "it/support.rs"]
mod support;
#[path = "../../../sink-testkit/tests/shared/wait.rs"]
mod wait;

use std::sync::Mutex;

use dispatch_api::Sink as _;
use serde_json::json;

use crate::support::server::NatsServer;
use crate::support::{ctx, envelope_of, sink};

const SECRET: &str = "canarySecret";
const PAYLOAD: &str = "canaryPayload";
/// The start of the payload in base64.
const ENCODED: &str = "Y2FuYXJ5UGF5bG9hZ";

#[tokio::test]
#[ignore = "needs nats-server"]
async fn the_connection_logs_no_credential_and_no_payload() {
    let server = NatsServer::start(&format!(
        r#"authorization {{ users: [{{ user: "u", password: "{SECRET}" }}] }}
        no_auth_user: "u""#
    ));
    server.create_stream().await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_thread_names(true)
        .with_ansi(false)
        .with_writer(Mutex::new(log.reopen().unwrap()))
        .finish();
    tracing::subscriber::set_global_default(subscriber).unwrap();

    for (user, subject, is_stored) in [
        ("u", "hooks.acme", true),
        ("u", "missing", false),
        ("unknown", "hooks.acme", false),
    ] {
        let options = json!({"user": user, "password": SECRET, "subject": subject});
        let sink = sink(&server.address(), &options);
        let result = sink.deliver(&envelope_of(PAYLOAD), &ctx()).await;
        assert_eq!(result.is_ok(), is_stored, "{result:?}");
    }

    let log = std::fs::read_to_string(log.path()).unwrap();
    assert!(log.contains(" sink-nats "), "{log}");
    for forbidden in [SECRET, PAYLOAD, ENCODED] {
        assert_eq!(log.lines().find(|line| line.contains(forbidden)), None);
    }
}
