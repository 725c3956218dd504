//! The messages that the mock queue returns.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dispatch_api::message::Message;
use md5::{Digest as _, Md5};
use memchr::memmem;
use serde_json::{Map, Value, json};

use crate::server::AttributesDigest;
use crate::workload::{HOOK_BYTES, Workload, context, message};

const MAX_MESSAGES: usize = 10;

#[derive(Debug)]
pub(crate) struct Stored {
    messages: Vec<Value>,
    /// A standard queue's responses to a receive, for one to ten messages.
    responses: Vec<Bytes>,
    /// The sequence number of a FIFO queue's next message.
    sequence: AtomicUsize,
}

impl Stored {
    /// Creates messages with JSON bodies of 1 KiB or, with `are_hooks`, the sink's messages for
    /// such bodies.
    pub(crate) fn new(are_hooks: bool) -> Self {
        let workload = Workload::new(HOOK_BYTES, MAX_MESSAGES);
        let ctx = context();
        let (mut messages, mut responses) = (Vec::new(), Vec::new());
        while let Some(hook) = workload.take() {
            messages.push(match are_hooks {
                true => with_attributes(&message(hook, &ctx), messages.len()),
                false => plain(&String::from_utf8_lossy(hook.body()), messages.len()),
            });
            responses.push(json!({ "Messages": messages }).to_string().into());
        }
        Self {
            messages,
            responses,
            sequence: AtomicUsize::new(0),
        }
    }

    pub(crate) fn response(&self, messages: usize) -> Option<Bytes> {
        self.responses.get(messages.checked_sub(1)?).cloned()
    }

    /// Returns the first of `count` new sequence numbers.
    pub(super) fn reserve(&self, count: usize) -> usize {
        self.sequence.fetch_add(count, Ordering::Relaxed)
    }

    /// Returns a response with `count` messages of one group, which are numbered from `first`.
    pub(super) fn group(&self, group: usize, first: usize, count: usize) -> Option<Bytes> {
        let mut messages = self.messages.get(..=count.checked_sub(1)?)?.to_vec();

        for (number, message) in (first..).zip(&mut messages) {
            message["MessageId"] = message_id(number).into();
            message["ReceiptHandle"] = receipt_handle(number).into();

            let attributes = &mut message["Attributes"];
            attributes["MessageGroupId"] = format!("group-{group}").into();
            attributes["MessageDeduplicationId"] = number.to_string().into();
            attributes["SequenceNumber"] = format!("1{number:019}").into();
        }
        Some(json!({ "Messages": messages }).to_string().into())
    }
}

/// Returns a request's `MaxNumberOfMessages`, without parsing the rest.
pub(super) fn requested_messages(request: &[u8]) -> Option<usize> {
    const NAME: &[u8] = b"\"MaxNumberOfMessages\":";
    let Some(at) = memmem::find(request, NAME) else {
        return Some(1);
    };
    let digits = request[at + NAME.len()..].iter();
    let digits: Vec<u8> = digits.copied().take_while(u8::is_ascii_digit).collect();
    std::str::from_utf8(&digits).ok()?.parse().ok()
}

/// Returns the sequence numbers of the receipt handles in a request.
pub(super) fn deleted_numbers(request: &[u8]) -> impl Iterator<Item = usize> {
    memmem::find_iter(request, b"==\"").filter_map(|end| {
        let start = request[..end].iter().rposition(|it| !it.is_ascii_digit())? + 1;
        std::str::from_utf8(&request[start..end]).ok()?.parse().ok()
    })
}

fn message_id(number: usize) -> String {
    format!("b81f4f5c-0000-4000-8000-{number:012x}")
}

/// Returns a handle that is as long as those of the service.
fn receipt_handle(number: usize) -> String {
    format!("AQEB{}{number:02}==", "q7Zt0x+/".repeat(22))
}

fn plain(body: &str, number: usize) -> Value {
    json!({
        "MessageId": message_id(number),
        "ReceiptHandle": receipt_handle(number),
        "MD5OfBody": hex::encode(Md5::digest(body)),
        "Body": body,
        "Attributes": {
            "ApproximateReceiveCount": "1",
            "SentTimestamp": "1767225600000",
        },
    })
}

fn with_attributes(message: &Message<'_>, number: usize) -> Value {
    let attributes = message.attributes();
    let mut attributes: Vec<_> = attributes
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .collect();
    attributes.sort_unstable_by_key(|(name, _)| *name);
    let mut digest = AttributesDigest::default();
    let mut values = Map::new();
    for (name, value) in attributes {
        digest.update(name, "String", value);
        let value = json!({ "DataType": "String", "StringValue": value });
        values.insert((*name).to_owned(), value);
    }
    let mut stored = plain(&message.encode(), number);
    stored["MD5OfMessageAttributes"] = digest.finish().into();
    stored["MessageAttributes"] = values.into();
    stored
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(response: Option<Bytes>) -> Vec<Value> {
        let response: Value = serde_json::from_slice(&response.unwrap()).unwrap();
        response["Messages"].as_array().unwrap().clone()
    }

    #[test]
    fn a_receive_returns_the_requested_number_of_messages_or_else_one() {
        let stored = Stored::new(false);
        let response = |request: &[u8]| stored.response(requested_messages(request)?);
        let count = |request: &[u8]| messages(response(request)).len();
        assert_eq!(count(br#"{"MaxNumberOfMessages":10}"#), 10);
        assert_eq!(
            count(br#"{"MaxNumberOfMessages":3,"WaitTimeSeconds":20}"#),
            3
        );
        assert_eq!(count(b"{}"), 1);
        for rejected in ["0", "11", "x"] {
            let request = format!(r#"{{"MaxNumberOfMessages":{rejected}}}"#);
            assert_eq!(response(request.as_bytes()), None, "{rejected}");
        }
    }

    #[test]
    fn only_hooks_have_attributes() {
        let hook = &messages(Stored::new(true).response(1))[0];
        assert_eq!(hook["MessageAttributes"].as_object().unwrap().len(), 7);
        assert!(hook["MD5OfMessageAttributes"].is_string());
        let plain = &messages(Stored::new(false).response(1))[0];
        assert_eq!(plain["MessageAttributes"], Value::Null);
        assert_eq!(plain["Body"].as_str().unwrap().len(), HOOK_BYTES);
    }
}
