//! SendMessage and SendMessageBatch.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use super::batch::{Batch, execute_entries};
use super::{Call, Output, Request};
use crate::sqs::answer::{ErrorCode, ServiceError, invalid_parameter, missing_parameter};
use crate::sqs::limits::{DELAY, check_id, in_range, is_message_char};
use crate::sqs::message::{StoredMessage, TRACE_HEADER};
use crate::sqs::message_attributes::{self, AttributeValue, Attributes, Object, WireAttributes};
use crate::sqs::queue::Queue;
use crate::sqs::state::{State, random_id};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    message_body: Option<String>,
    delay_seconds: Option<i64>,
    message_attributes: Option<WireAttributes>,
    message_system_attributes: Option<WireAttributes>,
    message_deduplication_id: Option<String>,
    message_group_id: Option<String>,
}

pub(super) fn send(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, message): (String, Message) = call.read(state, request)?;
    message.check_body()?;
    if state.queue(&name, call.now)?.is_fifo && message.message_group_id.is_none() {
        return Err(missing_parameter("MessageGroupId"));
    }
    message.send(state, call, &name).map(Value::Object)
}

pub(super) fn send_batch(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, batch): (String, Batch<Message>) = call.read(state, request)?;
    let entries = batch.check()?;
    let limit = state.batch_limit;
    let queue = state.queue(&name, call.now)?;

    let mut total = 0;
    for (_, message) in &entries {
        message.check_body()?;
        total += message.size();
    }
    if total > limit {
        return Err(ServiceError::new(
            ErrorCode::BatchRequestTooLong,
            format!("a batch is at most {limit} bytes long, not {total}"),
        ));
    }

    for (_, message) in entries.iter().filter(|_| queue.is_fifo) {
        if message.message_group_id.is_none() {
            return Err(invalid_parameter(
                "every message of a FIFO queue needs a MessageGroupId",
            ));
        }
        message.deduplication_id(queue)?;
    }

    execute_entries(entries, |message| message.send(state, call, &name))
}

impl Message {
    fn body(&self) -> &str {
        self.message_body.as_deref().unwrap_or_default()
    }

    fn check_body(&self) -> Result<(), ServiceError> {
        if self.body().is_empty() {
            return Err(missing_parameter("MessageBody"));
        }
        Ok(())
    }

    /// Returns the size that counts towards the limits: the bytes of the body and of the message
    /// attributes ("Amazon SQS message quotas").
    fn size(&self) -> usize {
        let attributes = self.message_attributes.as_ref();
        self.body().len() + attributes.map_or(0, message_attributes::size)
    }

    /// Returns the explicit deduplication id, or the body's digest if the queue has content-based
    /// deduplication.
    fn deduplication_id(&self, queue: &Queue) -> Result<Option<String>, ServiceError> {
        match &self.message_deduplication_id {
            Some(_) if !queue.is_fifo => Err(invalid_parameter(
                "MessageDeduplicationId is for FIFO queues only",
            )),
            None if !queue.is_fifo => Ok(None),
            Some(id) => Ok(Some(id.clone())),
            None if queue.attributes.is("ContentBasedDeduplication", "true") => {
                Ok(Some(hex::encode(Sha256::digest(self.body()))))
            }
            None => Err(invalid_parameter(
                "a FIFO queue without content-based deduplication needs a MessageDeduplicationId",
            )),
        }
    }

    fn delay(&self, queue: &Queue) -> Result<Duration, ServiceError> {
        let own = in_range("DelaySeconds", self.delay_seconds, DELAY)?;
        match own {
            Some(1..) if queue.is_fifo => Err(invalid_parameter(
                "a message of a FIFO queue has no delay of its own",
            )),
            Some(seconds) if !queue.is_fifo => Ok(Duration::from_secs(seconds)),
            _ => Ok(queue.attributes.seconds("DelaySeconds")),
        }
    }

    /// Validates the message, stores it unless it is a duplicate, and returns the result of the
    /// send.
    fn send(
        self,
        state: &mut State,
        call: Call<'_>,
        name: &str,
    ) -> Result<Map<String, Value>, ServiceError> {
        let queue = state.queue(name, call.now)?;
        let (size, maximum) = (self.size(), queue.attributes.number("MaximumMessageSize"));
        if size as u64 > maximum {
            return Err(invalid_parameter(format!(
                "the message is {size} bytes long, more than the queue's maximum of {maximum}"
            )));
        }
        if !self.body().chars().all(is_message_char) {
            return Err(ServiceError::new(
                ErrorCode::InvalidMessageContents,
                "the body holds a character that is not allowed",
            ));
        }

        let delay = self.delay(queue)?;
        check_id("MessageGroupId", self.message_group_id.as_deref())?;
        let given_id = self.message_deduplication_id.as_deref();
        check_id("MessageDeduplicationId", given_id)?;
        let deduplication_id = self.deduplication_id(queue)?;
        let is_fifo = queue.is_fifo;

        let key = deduplication_id
            .as_ref()
            .map(|id| match &self.message_group_id {
                // The key is unambiguous, because ids cannot contain spaces.
                Some(group) if queue.deduplicates_by_group => format!("{group} {id}"),
                _ => id.clone(),
            });
        let first = key.as_ref().and_then(|key| queue.sent.find(key, call.now));

        let attributes = message_attributes::parse(self.message_attributes.unwrap_or_default())?;
        let trace_header = trace_header(self.message_system_attributes.unwrap_or_default())?;
        let body = self.message_body.unwrap_or_default();

        let body_md5 = message_attributes::body_md5(&body);
        let attributes_md5 = message_attributes::md5(&attributes);
        let system_attributes_md5 = message_attributes::md5(&trace_header);
        let trace_header = trace_header
            .get(TRACE_HEADER)
            .and_then(AttributeValue::as_str);

        let (id, sequence_number) = match first {
            Some(first) => first,
            None => {
                let message = StoredMessage {
                    id: random_id(),
                    body,
                    attributes: message_attributes::stored(attributes),
                    trace_header: trace_header.or(call.trace_id).map(str::to_owned),
                    group_id: self.message_group_id,
                    deduplication_id,
                    sequence_number: is_fifo.then(|| state.next_sequence_number()),
                    sent_at: call.now,
                    retained_from: call.now,
                    visible_at: call.now.plus(delay),
                    receive_count: 0,
                    first_received_at: None,
                    source_queue: None,
                    receipt: None,
                };
                let answer = (message.id.clone(), message.sequence_number.clone());
                let queue = state.queue(name, call.now)?;
                if let Some(key) = key {
                    queue.sent.remember(key, &message);
                }
                queue.push(message);
                answer
            }
        };

        let members = [
            ("MessageId", Some(id)),
            ("MD5OfMessageBody", Some(body_md5)),
            ("MD5OfMessageAttributes", attributes_md5),
            ("MD5OfMessageSystemAttributes", system_attributes_md5),
            ("SequenceNumber", sequence_number),
        ];
        let members = members.into_iter();
        Ok(members
            .filter_map(|(name, value)| Some((name.to_owned(), value?.into())))
            .collect())
    }
}

/// Parses the only system attribute that can be sent. Its name is reserved, so the usual name check
/// does not apply.
fn trace_header(attributes: WireAttributes) -> Result<Attributes, ServiceError> {
    attributes
        .into_iter()
        .map(|(name, Object(value))| {
            let value = value.parse(&name)?;
            if name == TRACE_HEADER && value.data_type() == "String" {
                Ok((name, value))
            } else {
                Err(invalid_parameter(format!(
                    "{TRACE_HEADER}, of the type String, is the only system attribute that can be sent"
                )))
            }
        })
        .collect()
}
