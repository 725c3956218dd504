//! Explains why a message cannot be decoded, without quoting any of it.

use dispatch_api::__private::is_sns_envelope;
use dispatch_api::consume::Received;
use dispatch_api::message::{DecodeError, DecodeErrorCode};
use serde_json::Value;

use crate::metadata::Metadata;

/// Names the kind of message, and the remedy if there is one.
pub(crate) fn explain(received: &Received, error: DecodeError) -> String {
    let json: Value = serde_json::from_slice(received.body()).unwrap_or_default();
    // Other producers use `v` too.
    let is_hook = json.get("v").is_some() && json.get("source_id").is_some();
    let kind = match error.code {
        _ if is_hook => return format!("cannot decode the message: {error}"),
        _ if is_sns_envelope(received.body()) => {
            return "cannot decode the message: it is an SNS envelope, not a hook message; enable \
                    raw message delivery on the SNS subscription"
                .to_owned();
        }
        _ if Metadata::of_attributes(received).id.is_some() => "a hook's raw body",
        _ if json["Event"] == "s3:TestEvent" || json["Records"][0]["eventSource"] == "aws:s3" => {
            "an S3 event"
        }
        DecodeErrorCode::InvalidJson => "non-JSON data",
        _ => "another producer's JSON",
    };

    format!(
        "cannot decode the message: it is {kind}, not a hook message; set format = \"raw\" in the \
         source to pass it on unchanged"
    )
}

#[cfg(test)]
mod tests {
    use dispatch_api::consume::Lease;

    use super::*;
    use crate::metadata::FIELD_PREFIX;

    #[test]
    fn a_foreign_message_is_named_and_never_quoted() {
        for (body, attribute, expected) in [
            (
                "secret",
                "",
                "non-JSON data, not a hook message; set format = \"raw\"",
            ),
            (r#"["secret"]"#, "", "another producer's JSON"),
            (r#"{"v":7,"secret":1}"#, "", "another producer's JSON"),
            (r#"{"secret":1}"#, "id", "a hook's raw body"),
            (r#"{"Event":"s3:TestEvent"}"#, "", "an S3 event"),
            (
                r#"{"Records":[{"eventSource":"aws:s3"}]}"#,
                "",
                "an S3 event",
            ),
            (
                r#"{"Type":"Notification","TopicArn":"secret"}"#,
                "",
                "enable raw message delivery",
            ),
            (
                r#"{"v":3,"source_id":"secret"}"#,
                "id",
                "unsupported_version",
            ),
            (r#"{"v":1,"source_id":"secret"}"#, "", "invalid_field: id"),
        ] {
            let received = Received::new("m", body, Lease::unlimited())
                .with_attributes(vec![(FIELD_PREFIX.to_owned() + attribute, "1".into())]);
            let text = explain(&received, received.message().unwrap_err());
            assert!(
                text.contains(expected) && !text.contains("secret"),
                "{text}"
            );
        }
    }
}
