//! The SQS wire format (AWS JSON 1.0): operations, requests and responses.

pub(crate) mod digest;
mod lenient;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use dispatch_api::message::push_json_string;
use serde::{Deserialize, Deserializer, Serialize};

use self::lenient::{ShortText, lenient, list, map, short_text};

/// The maximum number of entries that SQS accepts in a batch request.
pub(crate) const MAX_BATCH_ENTRIES: usize = 10;

/// The system attribute that carries an X-Ray trace context.
pub(crate) const TRACE_HEADER: &str = "AWSTraceHeader";

/// The names of an operation in SQS and in OpenTelemetry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    /// The `x-amz-target` header.
    pub(crate) target: &'static str,
    /// The `messaging.operation.name` attribute.
    pub(crate) name: &'static str,
    /// The `messaging.operation.type` attribute.
    pub(crate) kind: &'static str,
}

impl Operation {
    /// Returns the IAM action that the operation requires, without the `sqs:` prefix.
    pub(crate) fn iam_action(self) -> &'static str {
        let action = self.target.trim_start_matches("AmazonSQS.");
        action.trim_end_matches("Batch")
    }
}

const fn operation(target: &'static str, name: &'static str, kind: &'static str) -> Operation {
    Operation { target, name, kind }
}

pub(crate) const SEND_MESSAGE: Operation = operation("AmazonSQS.SendMessage", "send", "send");
pub(crate) const SEND_MESSAGE_BATCH: Operation =
    operation("AmazonSQS.SendMessageBatch", "send_batch", "send");
pub(crate) const RECEIVE_MESSAGE: Operation =
    operation("AmazonSQS.ReceiveMessage", "receive", "receive");
pub(crate) const DELETE_MESSAGE: Operation =
    operation("AmazonSQS.DeleteMessage", "delete", "settle");
pub(crate) const DELETE_MESSAGE_BATCH: Operation =
    operation("AmazonSQS.DeleteMessageBatch", "delete_batch", "settle");
pub(crate) const CHANGE_VISIBILITY: Operation = operation(
    "AmazonSQS.ChangeMessageVisibility",
    "change_visibility",
    "settle",
);
pub(crate) const CHANGE_VISIBILITY_BATCH: Operation = operation(
    "AmazonSQS.ChangeMessageVisibilityBatch",
    "change_visibility_batch",
    "settle",
);
pub(crate) const GET_QUEUE_URL: Operation =
    operation("AmazonSQS.GetQueueUrl", "get_queue_url", "create");
pub(crate) const GET_QUEUE_ATTRIBUTES: Operation = operation(
    "AmazonSQS.GetQueueAttributes",
    "get_queue_attributes",
    "create",
);
pub(crate) const SET_QUEUE_ATTRIBUTES: Operation = operation(
    "AmazonSQS.SetQueueAttributes",
    "set_queue_attributes",
    "create",
);
pub(crate) const CREATE_QUEUE: Operation =
    operation("AmazonSQS.CreateQueue", "create_queue", "create");
pub(crate) const PURGE_QUEUE: Operation =
    operation("AmazonSQS.PurgeQueue", "purge_queue", "settle");

/// Serializes a `SendMessage` request. `members` is the message's JSON object without its braces.
pub(crate) fn send_message(queue_url: &str, members: &str) -> Vec<u8> {
    let mut out = String::with_capacity(queue_url.len() + members.len() + 32);
    out.push_str("{\"QueueUrl\":");
    push_json_string(&mut out, queue_url);
    out.push(',');
    out.push_str(members);
    out.push('}');
    out.into_bytes()
}

/// Serializes a `SendMessageBatch` request from each message's JSON members. Entry ids are indexes,
/// which, unlike message ids, are always unique and contain only characters that SQS allows.
pub(crate) fn send_message_batch<'a>(
    queue_url: &str,
    entries: impl Iterator<Item = &'a str> + Clone,
) -> Vec<u8> {
    let members: usize = entries.clone().map(|members| members.len() + 16).sum();
    let mut out = String::with_capacity(queue_url.len() + members + 48);
    out.push_str("{\"QueueUrl\":");
    push_json_string(&mut out, queue_url);
    out.push_str(",\"Entries\":[");
    for (index, members) in entries.enumerate() {
        if index > 0 {
            out.push(',');
        }
        let _ = write!(out, "{{\"Id\":\"{index}\",");
        out.push_str(members);
        out.push('}');
    }
    out.push_str("]}");
    out.into_bytes()
}

/// Serializes a request that contains no pre-encoded messages.
pub(crate) fn to_json(request: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(request).expect("requests are structs of texts and numbers")
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ReceiveMessage<'a> {
    queue_url: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    receive_request_attempt_id: Option<&'a str>,
    max_number_of_messages: usize,
    wait_time_seconds: u64,
    visibility_timeout: u64,
    message_attribute_names: [&'static str; 1],
    // Send both parameters, because a server may support only the older or the newer one.
    attribute_names: [&'static str; 1],
    message_system_attribute_names: [&'static str; 1],
}

impl<'a> ReceiveMessage<'a> {
    /// Requests up to `max` messages. `wait` and `visibility` are in seconds.
    pub(crate) fn new(
        queue_url: &'a str,
        attempt_id: Option<&'a str>,
        max: usize,
        wait: u64,
        visibility: u64,
    ) -> Self {
        Self {
            queue_url,
            receive_request_attempt_id: attempt_id,
            max_number_of_messages: max,
            wait_time_seconds: wait,
            visibility_timeout: visibility,
            message_attribute_names: ["All"],
            attribute_names: ["All"],
            message_system_attribute_names: ["All"],
        }
    }
}

/// Identifies a message to delete or, if it has a timeout, one whose visibility is to change.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ReceiptEntry<'a> {
    pub(crate) receipt_handle: &'a str,
    /// In seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) visibility_timeout: Option<u64>,
}

/// A `DeleteMessage` or `ChangeMessageVisibility` request.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Settle<'a> {
    pub(crate) queue_url: &'a str,
    #[serde(flatten)]
    pub(crate) entry: ReceiptEntry<'a>,
}

/// A `DeleteMessageBatch` or `ChangeMessageVisibilityBatch` request.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct SettleBatch<'a> {
    queue_url: &'a str,
    entries: Vec<NumberedEntry<'a>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct NumberedEntry<'a> {
    id: String,
    #[serde(flatten)]
    entry: ReceiptEntry<'a>,
}

impl<'a> SettleBatch<'a> {
    /// Uses indexes as entry ids, because the same message can appear twice in a batch.
    pub(crate) fn new(queue_url: &'a str, entries: &[ReceiptEntry<'a>]) -> Self {
        let numbered = entries.iter().enumerate().map(|(index, entry)| {
            let id = index.to_string();
            NumberedEntry { id, entry: *entry }
        });
        Self {
            queue_url,
            entries: numbered.collect(),
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct GetQueueUrl<'a> {
    pub(crate) queue_name: &'a str,
    /// The account that owns the queue. Defaults to the caller's.
    #[serde(
        rename = "QueueOwnerAWSAccountId",
        skip_serializing_if = "Option::is_none"
    )]
    pub(crate) account: Option<&'a str>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct GetQueueAttributes<'a> {
    pub(crate) queue_url: &'a str,
    pub(crate) attribute_names: &'a [&'static str],
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct SetQueueAttributes<'a> {
    pub(crate) queue_url: &'a str,
    pub(crate) attributes: BTreeMap<&'static str, &'a str>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CreateQueue<'a> {
    pub(crate) queue_name: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) attributes: BTreeMap<&'a str, &'a str>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct PurgeQueue<'a> {
    pub(crate) queue_url: &'a str,
}

/// Parses a response body, treating an empty one as `{}`.
pub(crate) fn parse_reply<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, serde_json::Error> {
    let body = match body.trim_ascii().is_empty() {
        true => b"{}",
        false => body,
    };
    serde_json::from_slice(body)
}

/// A response whose fields are all ignored.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct EmptyReply {}

/// A `SendMessage` response, or a successful entry of any batch response.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Sent {
    /// The entry's index in its batch.
    #[serde(rename = "Id", deserialize_with = "entry_index")]
    pub(crate) index: Option<usize>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) message_id: Option<String>,
    #[serde(rename = "MD5OfMessageBody", deserialize_with = "short_text")]
    pub(crate) body_md5: Option<ShortText>,
    #[serde(rename = "MD5OfMessageAttributes", deserialize_with = "short_text")]
    pub(crate) attributes_md5: Option<ShortText>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) sequence_number: Option<String>,
}

/// The response to any batch request.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct BatchResponse {
    #[serde(deserialize_with = "list")]
    pub(crate) successful: Vec<Sent>,
    #[serde(deserialize_with = "list")]
    pub(crate) failed: Vec<FailedEntry>,
}

impl BatchResponse {
    pub(crate) fn is_empty(&self) -> bool {
        self.successful.is_empty() && self.failed.is_empty()
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct FailedEntry {
    #[serde(rename = "Id", deserialize_with = "entry_index")]
    pub(crate) index: Option<usize>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) code: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) message: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) sender_fault: Option<bool>,
}

/// Parses an entry id as an index into the request.
fn entry_index<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<usize>, D::Error> {
    let id = short_text(deserializer)?.unwrap_or_default();
    let id = str::from_utf8(&id).unwrap_or_default();
    // `parse` accepts ids such as `+1` and `01`, which no request contains.
    let is_written_so = id == "0" || !id.starts_with(['0', '+']);
    Ok(id.parse().ok().filter(|_| is_written_so))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ReceiveReply {
    #[serde(deserialize_with = "list")]
    pub(crate) messages: Vec<ReceivedMessage>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ReceivedMessage {
    #[serde(deserialize_with = "lenient")]
    pub(crate) message_id: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) receipt_handle: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) body: Option<String>,
    #[serde(rename = "MD5OfBody", deserialize_with = "short_text")]
    pub(crate) body_md5: Option<ShortText>,
    #[serde(rename = "MD5OfMessageAttributes", deserialize_with = "short_text")]
    pub(crate) attributes_md5: Option<ShortText>,
    #[serde(rename = "Attributes", deserialize_with = "lenient")]
    pub(crate) system: Option<SystemAttributes>,
    #[serde(deserialize_with = "map")]
    pub(crate) message_attributes: BTreeMap<String, MessageAttribute>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct SystemAttributes(
    #[serde(deserialize_with = "map")] pub(crate) BTreeMap<String, String>,
);

impl SystemAttributes {
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.0.get(name)?.parse().ok()
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct MessageAttribute {
    #[serde(deserialize_with = "lenient")]
    pub(crate) data_type: Option<String>,
    #[serde(deserialize_with = "lenient")]
    pub(crate) string_value: Option<String>,
    /// In base64.
    #[serde(deserialize_with = "lenient")]
    pub(crate) binary_value: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct QueueUrlReply {
    #[serde(deserialize_with = "lenient")]
    pub(crate) queue_url: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct QueueAttributesReply {
    #[serde(deserialize_with = "map")]
    pub(crate) attributes: BTreeMap<String, String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn written(request: &impl Serialize) -> Value {
        serde_json::from_slice(&to_json(request)).unwrap()
    }

    #[test]
    fn a_receive_asks_for_everything_a_delivery_is_made_of_under_both_names() {
        let names = json!(["All"]);
        assert_eq!(
            written(&ReceiveMessage::new("http://h/0/q", None, 7, 20, 30)),
            json!({
                "QueueUrl": "http://h/0/q",
                "MaxNumberOfMessages": 7,
                "WaitTimeSeconds": 20,
                "VisibilityTimeout": 30,
                "MessageAttributeNames": ["All"],
                "AttributeNames": names,
                "MessageSystemAttributeNames": names,
            })
        );
    }

    #[test]
    fn settlements_are_written_member_by_member_and_numbered_by_position() {
        let entry = |visibility_timeout| ReceiptEntry {
            receipt_handle: "h\"1",
            visibility_timeout,
        };
        let (queue_url, delete, change) = ("u", entry(None), entry(Some(0)));
        assert_eq!(
            written(&Settle {
                queue_url,
                entry: delete
            }),
            json!({"QueueUrl": "u", "ReceiptHandle": "h\"1"})
        );
        assert_eq!(
            written(&SettleBatch::new(queue_url, &[change, delete])),
            json!({"QueueUrl": "u", "Entries": [
                {"Id": "0", "ReceiptHandle": "h\"1", "VisibilityTimeout": 0},
                {"Id": "1", "ReceiptHandle": "h\"1"},
            ]})
        );
    }

    #[test]
    fn only_the_id_that_was_written_stands_for_an_index() {
        for (id, expected) in [("0", Some(0)), ("10", Some(10))].into_iter().chain(
            "|00|+1|-1| 1|1.0|a|99999999999999999999"
                .split('|')
                .map(|id| (id, None)),
        ) {
            let reply = json!({ "Id": id }).to_string();
            let sent: Sent = parse_reply(reply.as_bytes()).unwrap();
            assert_eq!(sent.index, expected, "{id}");
        }
    }

    #[test]
    fn a_reply_is_read_whatever_else_it_holds_and_nothing_else_is_one() {
        let reply: Sent = parse_reply(
            br#"{"MessageId":["m"],"MD5OfMessageBody":"b","MD5OfMessageAttributes":"",
                "SequenceNumber":18,"New":[1]}"#,
        )
        .unwrap();
        let expected = Sent {
            body_md5: Some(ShortText::from_slice(b"b")),
            sequence_number: Some("18".to_owned()),
            ..Sent::default()
        };
        assert_eq!(reply, expected);
        for body in [
            "",
            " \r\n",
            "{}",
            r#"{"Messages":null}"#,
            r#"{"Messages":[]}"#,
        ] {
            let reply: ReceiveReply = parse_reply(body.as_bytes()).unwrap();
            assert!(reply.messages.is_empty(), "{body}");
        }
        for body in ["<html>", "{\"MessageId\":"] {
            assert!(parse_reply::<Sent>(body.as_bytes()).is_err(), "{body}");
        }
    }

    #[test]
    fn an_odd_message_is_as_if_it_were_absent_and_spoils_no_other() {
        let body = br#"{"Messages":[null,7,{"ReceiptHandle":null,"MessageAttributes":{"a":null,
            "b":{"DataType":null,"StringValue":"v"}}},{"MD5OfMessageAttributes":"","Body":"b"}]}"#;
        let messages = parse_reply::<ReceiveReply>(body).unwrap().messages;
        let read = messages.iter().map(|message| {
            let names = message.message_attributes.keys();
            (message.body.as_deref(), names.cloned().collect())
        });
        assert_eq!(
            read.collect::<Vec<(Option<&str>, Vec<String>)>>(),
            [(None, vec!["b".to_owned()]), (Some("b"), vec![])]
        );
        assert_eq!(messages[1].attributes_md5, None);
    }

    #[test]
    fn a_count_is_read_as_text_or_number_and_is_unknown_otherwise() {
        for (count, expected) in [
            (json!("3"), Some(3)),
            (json!(3), Some(3)),
            (json!(""), None),
            (json!(null), None),
            (json!("-1"), None),
            (json!([3]), None),
        ] {
            let body = json!({"Messages": [{"Attributes": {"ApproximateReceiveCount": count}}]});
            let mut reply: ReceiveReply = parse_reply(body.to_string().as_bytes()).unwrap();
            let system = reply.messages.remove(0).system.unwrap();
            assert_eq!(
                system.number("ApproximateReceiveCount"),
                expected,
                "{count}"
            );
        }
    }
}
