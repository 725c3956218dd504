//! Helpers for the in-process SQS server, shared by the sink and source suites.

use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};
use sink_testkit::conformance::{FixtureError, StoredMessage};
use sink_testkit::sqs::{Answer, Operation, PeekedMessage, SqsServer};

/// The error codes whose HTTP status is not 400.
const STATUSES: [(&str, u16); 4] = [
    ("RequestThrottled", 403),
    ("AccessDenied", 403),
    ("InternalFailure", 500),
    ("ServiceUnavailable", 503),
];

pub(crate) fn status_of(code: &str) -> StatusCode {
    let known = STATUSES.iter().find(|(known, _)| *known == code);
    let status = known.map_or(400, |(_, status)| *status);
    StatusCode::from_u16(status).expect("the table holds statuses of HTTP")
}

/// Builds the SQS error response for `code`.
pub(crate) fn row(code: &str) -> Answer {
    Answer::error_named(&format!("com.amazonaws.sqs#{code}"), status_of(code))
}

pub(crate) fn queue_name(request: &Value) -> &str {
    let url = request["QueueUrl"].as_str().unwrap_or_default();
    url.rsplit('/').next().unwrap_or_default()
}

pub(crate) async fn queue_names(server: &SqsServer) -> Result<Vec<String>, FixtureError> {
    let listed = server.call(Operation::ListQueues, json!({})).await?;
    let urls = listed["QueueUrls"].as_array().cloned().unwrap_or_default();
    let names = urls
        .iter()
        .filter_map(|url| url.as_str()?.rsplit('/').next());
    Ok(names.map(str::to_owned).collect())
}

pub(crate) fn as_stored(message: PeekedMessage) -> StoredMessage {
    let mut stored = StoredMessage::new(message.body);
    stored.attributes = message
        .attributes
        .iter()
        .map(|(name, value)| {
            let text = value.as_str().unwrap_or_default();
            (name.clone(), Bytes::from(text.to_owned()))
        })
        .collect();
    let delay = message.visible_at.duration_since(message.sent_at).ok();
    stored.delay = delay.filter(|delay| message.receive_count == 0 && !delay.is_zero());
    stored.key = message.group_id;
    stored.dedup_id = message.deduplication_id;
    stored.provider_id = Some(message.message_id);
    stored.sequence = message.sequence_number;
    stored
}
