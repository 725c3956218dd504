//! ReceiveMessage.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Call, Output, Request};
use crate::sqs::answer::{ErrorCode, ServiceError, invalid_parameter};
use crate::sqs::limits::{RECEIVE_COUNT, VISIBILITY, WAIT, check_id, in_range};
use crate::sqs::message::StoredMessage;
use crate::sqs::message_attributes;
use crate::sqs::queue_attributes;
use crate::sqs::queue_url::{Caller, Site};
use crate::sqs::realism::Treatment;
use crate::sqs::shared::Shared;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Input {
    max_number_of_messages: Option<i64>,
    wait_time_seconds: Option<i64>,
    visibility_timeout: Option<i64>,
    message_system_attribute_names: Option<Vec<String>>,
    attribute_names: Option<Vec<String>>,
    message_attribute_names: Option<Vec<String>>,
    receive_request_attempt_id: Option<String>,
}

/// The system attribute names that a receive may request.
const SYSTEM_ATTRIBUTES: [&str; 10] = [
    "All",
    "SenderId",
    "SentTimestamp",
    "ApproximateReceiveCount",
    "ApproximateFirstReceiveTimestamp",
    "SequenceNumber",
    "MessageDeduplicationId",
    "MessageGroupId",
    "AWSTraceHeader",
    "DeadLetterQueueSourceArn",
];

pub(super) async fn receive(shared: &Shared, call: Call<'_>, request: Request) -> Output {
    let (name, input): (String, Input) = call.read(&shared.state(), request)?;
    let count = input.max_number_of_messages;
    let count = in_range("MaxNumberOfMessages", count, RECEIVE_COUNT)?.unwrap_or(1);
    let wait = in_range("WaitTimeSeconds", input.wait_time_seconds, WAIT)?;
    let visibility = in_range("VisibilityTimeout", input.visibility_timeout, VISIBILITY)?;

    let (wait, is_fifo) = {
        let state = &mut *shared.state();
        let queue = state.queue(&name, call.now)?;
        input.check_names(queue.is_fifo)?;
        let default = queue.attributes.seconds("ReceiveMessageWaitTimeSeconds");
        (wait.map_or(default, Duration::from_secs), queue.is_fifo)
    };

    let deadline = call.now.plus(wait);
    let is_falsely_empty = call.treatment == Treatment::Realistic && !is_fifo && {
        let state = &mut *shared.state();
        let queue = state.queue(&name, call.now)?;
        queue.realism.draws_empty_response(wait)
    };
    if is_falsely_empty {
        shared.clock.sleep_until(deadline).await;
        return Ok(json!({}));
    }

    let mut changes = shared.changes.subscribe();
    loop {
        changes.mark_unchanged();
        let now = shared.now();
        let (received, next_visible) = {
            let state = &mut *shared.state();
            let default = state
                .queue(&name, now)?
                .attributes
                .seconds("VisibilityTimeout");
            let received = state.receive(
                &name,
                usize::try_from(count).unwrap_or(1),
                visibility.map_or(default, Duration::from_secs),
                input.receive_request_attempt_id.as_deref(),
                call.treatment,
                now,
            );
            let next_visible = state.queue(&name, now)?.next_visible(now);
            (received, next_visible)
        };
        let messages = match received {
            // Only a short poll of a standard queue reports this error ("ReceiveMessage").
            Err(error) if error.code() == ErrorCode::OverLimit && (is_fifo || !wait.is_zero()) => {
                Vec::new()
            }
            received => received?,
        };

        if !messages.is_empty() {
            shared.changes.send_replace(());
            let messages = messages.into_iter();
            let messages: Value = messages
                .map(|(handle, message)| {
                    input.to_json(&handle, &message, &shared.site, call.caller)
                })
                .collect();
            return Ok(json!({ "Messages": messages }));
        }

        if now >= deadline {
            return Ok(json!({}));
        }
        tokio::select! {
            _ = changes.changed() => {}
            () = shared.clock.sleep_until(deadline.min(next_visible)) => {}
        }
    }
}

impl Input {
    fn check_names(&self, is_fifo: bool) -> Result<(), ServiceError> {
        let is_known = |name: &&String| SYSTEM_ATTRIBUTES.contains(&name.as_str());
        let system = self.message_system_attribute_names.iter().flatten();
        let mut system = system.filter(|name| !is_known(name));
        // The legacy `AttributeNames` also accepts the names of queue attributes, and ignores them.
        let legacy = self.attribute_names.iter().flatten();
        let mut legacy = legacy.filter(|name| !is_known(name) && !queue_attributes::is_known(name));
        if let Some(name) = system.next().or_else(|| legacy.next()) {
            return Err(invalid_parameter(format!("unknown attribute {name}")));
        }
        if self.receive_request_attempt_id.is_some() && !is_fifo {
            return Err(invalid_parameter(
                "ReceiveRequestAttemptId is for FIFO queues only",
            ));
        }
        let attempt = self.receive_request_attempt_id.as_deref();
        check_id("ReceiveRequestAttemptId", attempt)
    }

    fn to_json(
        &self,
        handle: &str,
        message: &StoredMessage,
        site: &Site,
        caller: Caller<'_>,
    ) -> Value {
        let mut json = json!({
            "MessageId": message.id,
            "ReceiptHandle": handle,
            "MD5OfBody": message_attributes::body_md5(&message.body),
            "Body": message.body,
        });

        let wanted = self.message_system_attribute_names.iter();
        let wanted: Vec<&String> = wanted.chain(&self.attribute_names).flatten().collect();
        let mut system = message.system_attributes(site, caller);
        system.retain(|name, _| {
            wanted
                .iter()
                .any(|wanted| *wanted == name || *wanted == "All")
        });
        if !system.is_empty() {
            json["Attributes"] = json!(system);
        }

        let wanted = self.message_attribute_names.as_deref().unwrap_or_default();
        // The digest covers only the returned attributes, not all stored ones.
        let shown = message_attributes::select(&message.attributes, wanted);
        if let Some(md5) = message_attributes::md5(&shown) {
            json["MessageAttributes"] = message_attributes::to_json(&shown);
            json["MD5OfMessageAttributes"] = md5.into();
        }
        json
    }
}
