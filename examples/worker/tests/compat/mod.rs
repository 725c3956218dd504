//! The worker's interface in the previous release, on messages and a claim folder that older ones wrote.
//!
//! Together, the files in `5e6f9eb4` have every key and keyword value, except Kafka's. See
//! `CONTRIBUTING.md`.

use std::path::Path;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use crate::machine::free_port;
use crate::support::{Place, finish, get, serves};
use crate::wait::{HANG_TIMEOUT, eventually};

const FIRST_ID: &str = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e900";

/// The remaining metrics of the SQS source need faults; `sink-sqs` tests their names.
const METRICS: [&str; 6] = [
    "ankusa_worker_deliveries_total{queue=\"hooks\",outcome=\"ack\",reason=\"\"} 3",
    "ankusa_worker_queue_open{queue=\"hooks\"} 1",
    "# TYPE ankusa_sqs_held_messages gauge",
    "# TYPE ankusa_sqs_settlements_total counter",
    "# TYPE messaging_client_consumed_messages_total counter",
    "# TYPE messaging_client_operation_duration_seconds histogram",
];

#[tokio::test]
async fn old_messages_are_consumed_with_the_released_configuration_and_flags() {
    let fixture =
        Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("dispatcher/tests/compat/0e7d60a");
    let place = Place::new().await;
    for queue in ["idle", "hooks-dead"] {
        place.server.create_queue(queue, []).await.unwrap();
    }
    let messages = std::fs::read(fixture.join("messages.json")).unwrap();
    for message in serde_json::from_slice::<Vec<Value>>(&messages).unwrap() {
        place.send_raw(message["Body"].as_str().unwrap()).await;
    }
    let address = format!("127.0.0.1:{}", free_port());
    place.write(include_str!("5e6f9eb4/worker.toml"));
    let mut worker = place
        .command(&["--json", "--metrics-addr", &address])
        .env("SQS_URL", place.server.endpoint())
        .env("CLAIMS", fixture.join("claims"))
        .spawn()
        .unwrap();

    let mut lines = BufReader::new(worker.stdout.take().unwrap()).lines();
    let fields = json!({
        "queue": "hooks", "source_id": "github", "tenant_id": "acme", "redelivery_count": 1,
        "outcome": "ack", "settled": true, "error": null,
    });
    let mut bodies = Vec::new();
    for _ in 0..3 {
        let line = timeout(HANG_TIMEOUT, lines.next_line()).await.unwrap();
        let line: Value = serde_json::from_str(&line.unwrap().unwrap()).unwrap();
        for (name, value) in fields.as_object().unwrap() {
            assert_eq!(line.get(name), Some(value), "{name} in {line}");
        }
        bodies.push(std::fs::read(place.path(line["id"].as_str().unwrap())).unwrap());
    }
    bodies.sort();
    let expected = [
        b"large ".repeat(20),
        r#"{"city":"Zürich"}"#.into(),
        vec![0xff, 0],
    ];
    assert_eq!(bodies, expected);

    let environment = place.read(&format!("{FIRST_ID}.env"));
    for variable in [
        "DISPATCH_SOURCE_ID=github",
        "DISPATCH_TENANT_ID=acme",
        "DISPATCH_RECEIVED_AT=1764500000000",
        "DISPATCH_CONTENT_TYPE=application/json",
        "DISPATCH_SIZE=18",
        "DISPATCH_SENT_AT=",
        "DISPATCH_DEDUPE_KEY=d1",
        "DISPATCH_IDEMPOTENCY_KEY=acme:github:d1",
        "DISPATCH_REDELIVERY_COUNT=1",
        "DISPATCH_HEADER_X_GITHUB_EVENT=push",
    ] {
        assert!(
            environment.contains(variable),
            "{variable} in {environment}"
        );
    }

    for line in METRICS {
        serves(&format!("http://{address}/metrics"), line).await;
    }
    eventually(async || {
        let health = get(&format!("http://{address}/health")).await.unwrap();
        let health: Value = serde_json::from_str(&health).unwrap();
        (health["status"] == "ok").then_some(()).ok_or(health)
    })
    .await;
}

#[tokio::test]
async fn a_command_gets_the_event_type_and_the_ordering_key() {
    let place = Place::new().await;
    place.configure(
        "echo $$DISPATCH_EVENT_TYPE $$DISPATCH_ORDERING_KEY >seen",
        "",
    );
    place
        .send_raw(include_str!("ce319c1-message.json").trim())
        .await;
    let ran = place.run(&["--until-empty"]).await;
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert_eq!(place.read("seen"), "push acme/github/7\n");
}

#[tokio::test]
async fn a_raw_dead_letter_keeps_its_variables_report_metrics_and_health() {
    let place = Place::new().await;
    for queue in ["idle", "hooks-dead"] {
        place.server.create_queue(queue, []).await.unwrap();
    }
    let text = |value| json!({"DataType": "String", "StringValue": value});
    let request = json!({
        "MessageBody": "a,b",
        "MessageAttributes": {"shop.id": text("7")},
        "MessageSystemAttributes": {"AWSTraceHeader": text("Root=1-5759e988-bd862e3fe1be46a994272793")},
    });
    place.send_request(request).await;
    let address = format!("127.0.0.1:{}", free_port());
    place.write(include_str!("5e6f9eb4/raw.toml"));
    let mut worker = place
        .command(&["--json", "--metrics-addr", &address])
        .env("SQS_URL", place.server.endpoint())
        .spawn()
        .unwrap();

    let mut lines = BufReader::new(worker.stdout.take().unwrap()).lines();
    let line = timeout(HANG_TIMEOUT, lines.next_line()).await.unwrap();
    let line: Value = serde_json::from_str(&line.unwrap().unwrap()).unwrap();
    assert_eq!(line["dead_lettered"], true, "{line}");
    assert_eq!(place.read("body"), "a,b");
    let variables = place.read("variables");
    for variable in [
        "DISPATCH_ATTRIBUTE_SHOP_ID=7",
        "DISPATCH_ATTRIBUTE_AWSTRACEHEADER=Root=1-5759e988-bd862e3fe1be46a994272793",
        "DISPATCH_TRUSTED=false",
    ] {
        assert!(variables.contains(variable), "{variable} in {variables}");
    }

    for (path, expected) in [
        (
            "metrics",
            r#"ankusa_worker_dead_letters_total{queue="hooks"} 1"#,
        ),
        ("metrics", r#"ankusa_worker_queue_healthy{queue="hooks"} 0"#),
        ("health", r#""problems":{"hooks":"nothing_acknowledged"}"#),
    ] {
        serves(&format!("http://{address}/{path}"), expected).await;
    }
}

#[test]
fn the_schemas_keep_their_places() {
    let mut worker = std::process::Command::new(env!("CARGO_BIN_EXE_worker"));
    let output = worker.env_clear().arg("--schema").output().unwrap();
    let schemas: Value = serde_json::from_slice(&output.stdout).unwrap();
    for place in ["/file", "/handler", "/source", "/plugins/sqs"] {
        let properties = schemas.pointer(&format!("{place}/properties"));
        assert!(properties.is_some_and(Value::is_object), "{place}");
    }
}

#[tokio::test]
async fn a_rate_limit_the_default_file_and_the_short_flag_are_accepted() {
    let place = Place::new().await;
    place.write(include_str!("5e6f9eb4/rate-limit.toml"));

    for arguments in [&["--check"][..], &["--check", "-c", "worker.toml"]] {
        let ran = finish(place.bare_command().args(arguments).spawn().unwrap()).await;
        assert_eq!(ran.status, 0, "{}", ran.stderr);
    }
}

#[cfg(feature = "nats")]
#[tokio::test]
async fn the_remaining_keys_and_flags_are_accepted() {
    let configs = Path::new(env!("CARGO_MANIFEST_DIR"))
        .with_file_name("dispatcher/tests/compat/5e6f9eb4/configs");
    let place = Place::new().await;
    for config in [
        include_str!("5e6f9eb4/nats.toml"),
        include_str!("5e6f9eb4/aws.toml"),
        include_str!("5e6f9eb4/nats-credentials.toml"),
        include_str!("5e6f9eb4/fifo.toml"),
    ] {
        place.write(config);
        let mut check = place.command(&["--check", "--until-empty", "--log", "json"]);
        let output = check.env("CONFIGS", &configs).output().await.unwrap();
        let ran = crate::support::Ran::from(output);
        assert_eq!(ran.status, 0, "{}", ran.stderr);
    }
}
