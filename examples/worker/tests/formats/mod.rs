//! Raw messages, attributes, and the variables that a command inherits.

use std::num::NonZeroUsize;

use dispatch_api::DeliveryContext;
use dispatch_api::message::Message;
use serde_json::{Value, json};

use crate::support::{Place, Ran, envelope};

const RAW: &str = "source.format = 'raw'\n";
const TRACEPARENT: &str = "00-7a1c9d2e54b84f0aa3c6e1d07f92b358-c41e07a95d3b6f28-01";

fn text(value: &str) -> Value {
    json!({"DataType": "String", "StringValue": value})
}

#[tokio::test]
async fn a_raw_message_reaches_the_command_unchanged_with_only_its_own_variables() {
    let place = Place::new().await;
    let body = " {\"order\": 1} ✓\n";
    let attributes = json!({
        "shop.region": {"DataType": "String.code", "StringValue": "eu"},
        "total": {"DataType": "Number", "StringValue": "12.5"},
        "blob": {"DataType": "Binary", "BinaryValue": "/w=="},
    });
    place
        .send_request(json!({"MessageBody": body, "MessageAttributes": attributes}))
        .await;
    let message_id = format!("DISPATCH_MESSAGE_ID={}", place.stored()[0].message_id);
    let sent_at = place.stored()[0].system_attributes["SentTimestamp"].clone();
    place.configure("cat > body; env | grep ^DISPATCH_ | sort > variables", RAW);
    let mut worker = place.command(&["--until-empty"]);
    for name in [
        "TENANT_ID",
        "TRUSTED",
        "HEADER_X_A",
        "ATTRIBUTE_BLOB",
        "IDENTITY",
    ] {
        worker.env(format!("DISPATCH_{name}"), "inherited");
    }
    Ran::from(worker.output().await.unwrap()).says(&["1 acked"]);
    assert_eq!(place.read("body"), body);
    let variables = place.read("variables");
    let expected = [
        "DISPATCH_ATTRIBUTE_SHOP_REGION=eu",
        "DISPATCH_ATTRIBUTE_TOTAL=12.5",
        "DISPATCH_IDENTITY=inherited",
        &message_id,
        "DISPATCH_REDELIVERY_COUNT=1",
        &format!("DISPATCH_SENT_AT={sent_at}"),
        "DISPATCH_SIZE=18",
        "DISPATCH_TRUSTED=false",
    ];
    assert_eq!(variables.lines().collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn trace_headers_reach_the_command_in_both_formats() {
    const XRAY: &str = "Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1";
    let (hook, ctx) = (envelope("a hook"), DeliveryContext::direct());
    for format in ["", RAW] {
        let place = Place::new().await;
        let request = json!({
            "MessageBody": Message::for_delivery(&hook, &ctx, NonZeroUsize::MIN).encode(),
            "MessageAttributes": {"traceparent": text(TRACEPARENT)},
            "MessageSystemAttributes": {"AWSTraceHeader": text(XRAY)},
        });
        place.send_request(request).await;
        let script = "echo ${DISPATCH_TRACEPARENT} ${DISPATCH_ATTRIBUTE_AWSTRACEHEADER} > seen";
        place.configure(script, format);
        place.run(&["--until-empty"]).await.says(&["1 acked"]);
        assert_eq!(place.read("seen"), format!("{TRACEPARENT} {XRAY}\n"));
    }
}

#[tokio::test]
async fn raw_messages_are_deduplicated_only_by_their_idempotency_key() {
    let place = Place::new().await;
    let hook = json!({"ankusa_id": text("hook"), "ankusa_idempotency_key": text("key")});
    let mut replay = hook.clone();
    replay["ankusa_replay_id"] = text("-replay");
    for attributes in [&hook, &hook, &replay, &json!({}), &json!({})] {
        place
            .send_request(json!({"MessageBody": "same", "MessageAttributes": attributes}))
            .await;
    }
    let more = format!("{RAW}handler.dedupe = true\nsource.concurrency = 1");
    place.configure("echo \"$DISPATCH_ID$DISPATCH_REPLAY_ID\" >> runs", &more);
    place.run(&["--until-empty"]).await.says(&["5 acked"]);
    let runs = place.read("runs");
    let mut runs: Vec<_> = runs.lines().collect();
    runs.sort_unstable();
    assert_eq!(runs, ["", "", "hook", "hook-replay"]);
}
