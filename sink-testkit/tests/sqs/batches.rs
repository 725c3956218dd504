//! Batch operations: errors that fail a whole batch, and faults in individual entries.

use std::time::Duration;

use serde_json::{Map, Value, json};
use sink_testkit::sqs::{EntryFault, Fault, Operation};

use crate::support::{fifo, standard, stored};

fn ids(answer: &Value, list: &str) -> Vec<String> {
    let entries = answer[list].as_array().cloned().unwrap_or_default();
    let ids = entries.iter().map(|entry| entry["Id"].as_str().unwrap());
    ids.map(str::to_owned).collect()
}

#[tokio::test]
async fn a_batch_fails_unless_it_has_one_to_ten_distinct_valid_ids() {
    let (server, client) = standard().await;
    let refused: [(&[&str], &str); 5] = [
        (&[], "EmptyBatchRequest"),
        (&["a"; 11], "TooManyEntriesInBatchRequest"),
        (&["a", "b", "a"], "BatchEntryIdsNotDistinct"),
        (&["good", ""], "InvalidBatchEntryId"),
        (&["good", "a/b"], "InvalidBatchEntryId"),
    ];
    for operation in [
        "SendMessageBatch",
        "DeleteMessageBatch",
        "ChangeMessageVisibilityBatch",
    ] {
        for (ids, name) in refused {
            // Apart from its id, the entry is valid for every batch operation.
            let entry = json!({ "MessageBody": "a", "ReceiptHandle": "x", "VisibilityTimeout": 0 });
            let entries = ids.iter().map(|id| {
                let mut entry = entry.clone();
                entry["Id"] = (*id).into();
                entry
            });
            let request = json!({ "Entries": entries.collect::<Value>() });
            let reply = client.on("q", operation, request).await;
            reply.assert_error(400, name);
        }
    }
    assert_eq!(stored(&server, "q"), [] as [&str; 0]);
}

#[tokio::test]
async fn a_message_without_a_body_fails_the_whole_batch() {
    let (server, client) = standard().await;
    for text in [Value::Null, json!("")] {
        let entries =
            json!([{ "Id": "0", "MessageBody": "a" }, { "Id": "1", "MessageBody": text }]);
        let request = json!({ "Entries": entries });
        let reply = client.on("q", "SendMessageBatch", request).await;
        reply.assert_error(400, "MissingRequiredParameterException");
    }
    assert_eq!(stored(&server, "q"), [] as [&str; 0]);
}

#[tokio::test]
async fn an_expired_fifo_handle_fails_its_entry() {
    let (server, client) = fifo().await;
    client.put_fifo("q.fifo", "g", "a").await;
    let handle = client.take("q.fifo").await.remove(0)["ReceiptHandle"].take();
    server.clock().advance(Duration::from_secs(30));
    for operation in ["DeleteMessageBatch", "ChangeMessageVisibilityBatch"] {
        let entry = json!({ "Id": "late", "ReceiptHandle": handle, "VisibilityTimeout": 0 });
        let request = json!({ "Entries": [entry] });
        let answer = client.on("q.fifo", operation, request).await.ok();
        assert_eq!(ids(&answer, "Failed"), ["late"]);
        assert_eq!(answer["Failed"][0]["Code"], "InvalidParameterValue");
    }
}

#[tokio::test]
async fn a_fault_selects_an_entry_by_position_or_body_and_leaves_the_others() {
    let (server, client) = standard().await;
    let (a, b, nothing): (&[&str], &[&str], &[&str]) = (&["0"], &["1"], &[]);
    let twice: &[&str] = &["0", "1", "1"];
    let without_id = |result: &mut Map<String, Value>| drop(result.remove("MessageId"));
    // Each row has the fault, the expected ids in both lists, and whether the second of two
    // messages is stored.
    for (fault, successful, failed, is_stored) in [
        (EntryFault::failed("InternalError", false), a, b, false),
        (EntryFault::Missing, a, nothing, false),
        (EntryFault::MissingAfterStoring, a, nothing, true),
        (EntryFault::InBothLists, &["0", "1"], b, true),
        (EntryFault::Repeated, twice, nothing, true),
        (EntryFault::Changed(without_id), &["0", "1"], nothing, true),
    ] {
        let played = format!("{fault:?}");
        let fault =
            Fault::entries(move |index, body| (index == 1 && body == "b").then(|| fault.clone()));
        server.fault(Operation::SendMessageBatch, fault);
        let send = async |bodies: [&str; 2]| {
            let entries = json!([
                { "Id": "0", "MessageBody": bodies[0] },
                { "Id": "1", "MessageBody": bodies[1] },
            ]);
            let request = json!({ "Entries": entries });
            client.on("q", "SendMessageBatch", request).await.ok()
        };
        let untouched = send(["b", "a"]).await;
        assert_eq!(ids(&untouched, "Successful"), ["0", "1"]);
        let before = stored(&server, "q").len();
        let answer = send(["a", "b"]).await;
        assert_eq!(ids(&answer, "Successful"), successful, "{played}");
        assert_eq!(ids(&answer, "Failed"), failed, "{played}");
        let added = stored(&server, "q").len() - before;
        assert_eq!(added, 1 + usize::from(is_stored), "{played}");
    }
}

#[tokio::test]
async fn a_fault_sees_the_message_of_a_receipt_handle_and_may_affect_every_entry() {
    let (server, client) = standard().await;
    client.put("q", "a").await;
    let handle = client.take("q").await.remove(0)["ReceiptHandle"].take();
    let gone = EntryFault::failed("ReceiptHandleIsInvalid", true);
    let fault = Fault::entries(move |_, body| (body == "a").then(|| gone.clone()));
    server.fault(Operation::DeleteMessageBatch, fault);
    let request = json!({ "Entries": [{ "Id": "0", "ReceiptHandle": handle }] });
    let answer = client.on("q", "DeleteMessageBatch", request).await.ok();
    let failed = json!([{
        "Id": "0",
        "Code": "ReceiptHandleIsInvalid",
        "Message": "scripted by a test",
        "SenderFault": true,
    }]);
    assert_eq!(answer, json!({ "Failed": failed }));
    assert_eq!(stored(&server, "q"), ["a"]);
}

#[tokio::test]
async fn an_entry_fault_fails_a_single_visibility_change_of_its_message() {
    let (server, client) = standard().await;
    let gone = EntryFault::failed("ReceiptHandleIsInvalid", true);
    let fault = Fault::entries(move |_, body| (body == "a").then(|| gone.clone()));
    server.fault(None, fault.always());

    for (body, status) in [("a", 400), ("b", 200)] {
        client.put("q", body).await;
        let message = client.take("q").await.remove(0);
        assert_eq!(client.hide("q", &message, 60).await.status, status);
    }
}
