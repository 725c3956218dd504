//! The SQS requests of a queue source, and the classification of their errors.

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch_api::batch::{Answer, BatchReply};
use dispatch_api::consume::SourceError;
use dispatch_api::plugin::HostServices;
use dispatch_api::{Receipt, SinkError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::client::Client;
use crate::errors::{ErrorDocument, Exchange, ReplyContext, empty_batch, not_json};
use crate::telemetry::QueueTelemetry;
use crate::wire::{
    BatchResponse, CHANGE_VISIBILITY, CHANGE_VISIBILITY_BATCH, DELETE_MESSAGE,
    DELETE_MESSAGE_BATCH, EmptyReply, GET_QUEUE_ATTRIBUTES, GET_QUEUE_URL, GetQueueAttributes,
    GetQueueUrl, Operation, QueueAttributesReply, QueueUrlReply, ReceiptEntry,
    SET_QUEUE_ATTRIBUTES, SetQueueAttributes, Settle, SettleBatch, parse_reply, to_json,
};

/// The error code for an expired receipt handle, which SQS reports as `InvalidParameterValue`.
pub(super) const RECEIPT_HANDLE_EXPIRED: &str = "ReceiptHandleExpired";

/// Returns whether the error means that this consumer no longer holds the message.
pub(super) fn is_receipt_handle_gone(error: &SinkError) -> bool {
    matches!(
        error.code(),
        RECEIPT_HANDLE_EXPIRED | "ReceiptHandleIsInvalid" | "MessageNotInflight"
    )
}

/// A typed SQS client that records telemetry for each request. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct SqsApi {
    pub(super) client: Client,
    pub(super) timeout: Duration,
    pub(super) services: HostServices,
    pub(super) telemetry: QueueTelemetry,
}

impl SqsApi {
    /// Returns the deadline for a request that starts now.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Sends a request. `queue` is the URL or name to use in error messages.
    ///
    /// # Errors
    ///
    /// Fails unless the response has status 200 and a body that parses as `T`.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        operation: Operation,
        queue: &str,
        request: &(impl Serialize + Sync),
        deadline: Instant,
    ) -> Result<T, SinkError> {
        let exchange = self.exchange(operation, queue, to_json(request), deadline);
        exchange.await.map(|(_, reply)| reply)
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        operation: Operation,
        queue: &str,
        request: Vec<u8>,
        deadline: Instant,
    ) -> Result<(Exchange, T), SinkError> {
        let began = Instant::now();
        let span = self.telemetry.span(operation);
        let call = self.client.call(operation.target, request, deadline);
        let exchange = call.instrument(span.clone()).await;

        let result = exchange.and_then(|exchange| {
            let reply = &exchange.reply;
            if reply.status == 200 {
                return match parse_reply(&reply.body) {
                    Ok(read) => Ok((exchange, read)),
                    Err(_) => Err(reply.identify(not_json())),
                };
            }
            let error = self.context(operation, &exchange, queue).request_error();
            let message = ErrorDocument::parse(&reply.body).message;
            Err(receipt_handle_error(error, message.as_deref()))
        });

        let code = result.as_ref().err().map_or("", SinkError::code);
        self.telemetry
            .request_ended(operation, began.elapsed(), code, &span);
        result
    }

    fn context<'a>(
        &'a self,
        operation: Operation,
        exchange: &'a Exchange,
        queue_url: &'a str,
    ) -> ReplyContext<'a> {
        ReplyContext {
            exchange,
            queue_url,
            operation,
            services: &self.services,
            message: None,
        }
    }

    /// Deletes one received message, or changes its visibility timeout.
    ///
    /// # Errors
    ///
    /// Fails unless SQS confirms the change. Use [`is_receipt_handle_gone`] to detect a lost lease.
    pub(super) async fn settle(
        &self,
        queue_url: &str,
        entry: ReceiptEntry<'_>,
        deadline: Instant,
    ) -> Result<(), SinkError> {
        let operation = match entry.visibility_timeout {
            None => DELETE_MESSAGE,
            Some(_) => CHANGE_VISIBILITY,
        };
        let request = Settle { queue_url, entry };
        let EmptyReply {} = self.call(operation, queue_url, &request, deadline).await?;
        Ok(())
    }

    /// Deletes up to ten messages or changes their visibility timeouts, and returns one result per
    /// entry. The first entry selects the operation for all of them.
    pub(super) async fn settle_batch(
        &self,
        queue_url: &str,
        entries: &[ReceiptEntry<'_>],
        deadline: Instant,
    ) -> Vec<Answer> {
        let operation = match entries {
            [first, ..] if first.visibility_timeout.is_none() => DELETE_MESSAGE_BATCH,
            // Some emulators lack the batch action, which saves no request here.
            [only] => {
                let settled = self.settle(queue_url, *only, deadline).await;
                return vec![settled.map(|()| Receipt::new())];
            }
            _ => CHANGE_VISIBILITY_BATCH,
        };
        let request = to_json(&SettleBatch::new(queue_url, entries));

        let exchange = self
            .exchange::<BatchResponse>(operation, queue_url, request, deadline)
            .await;
        let (exchange, response) = match exchange {
            Ok(exchange) => exchange,
            // A failure of the whole request applies to every entry.
            Err(error) => return entries.iter().map(|_| Err(error.clone())).collect(),
        };

        if response.is_empty() {
            let error = exchange.reply.identify(empty_batch("batch_settlement"));
            return vec![Err(error); entries.len()];
        }

        let mut answers = BatchReply::new(entries.len());
        for entry in response.successful {
            answers.note(entry.index, Ok(Receipt::new()));
        }
        for entry in response.failed {
            let error = self
                .context(operation, &exchange, queue_url)
                .entry_error(&entry);
            let error = receipt_handle_error(error, entry.message.as_deref());
            answers.note(entry.index, Err(error));
        }
        answers.finish()
    }

    /// Looks up a queue's URL by name. `account` defaults to the caller's account.
    ///
    /// # Errors
    ///
    /// Fails if the request does. A missing queue is a `Config` error.
    pub(super) async fn queue_url(
        &self,
        queue_name: &str,
        account: Option<&str>,
    ) -> Result<String, SinkError> {
        let request = GetQueueUrl {
            queue_name,
            account,
        };
        let reply: QueueUrlReply = self
            .call(GET_QUEUE_URL, queue_name, &request, self.deadline())
            .await?;
        reply.queue_url.ok_or_else(not_json)
    }

    /// Fetches the attributes needed to open a subscription.
    pub(super) async fn attributes(&self, queue_url: &str) -> Result<QueueAttributes, SourceError> {
        let names = &[
            "MessageRetentionPeriod",
            "QueueArn",
            "RedrivePolicy",
            "VisibilityTimeout",
        ];
        self.named_attributes(queue_url, names).await
    }

    pub(super) async fn named_attributes(
        &self,
        queue_url: &str,
        attribute_names: &'static [&'static str],
    ) -> Result<QueueAttributes, SourceError> {
        let request = GetQueueAttributes {
            queue_url,
            attribute_names,
        };
        let reply: QueueAttributesReply = self
            .call(GET_QUEUE_ATTRIBUTES, queue_url, &request, self.deadline())
            .await?;
        Ok(QueueAttributes(reply.attributes))
    }

    pub(super) async fn set_redrive_policy(
        &self,
        queue_url: &str,
        policy: &str,
    ) -> Result<(), SourceError> {
        let request = SetQueueAttributes {
            queue_url,
            attributes: BTreeMap::from([("RedrivePolicy", policy)]),
        };
        let EmptyReply {} = self
            .call(SET_QUEUE_ATTRIBUTES, queue_url, &request, self.deadline())
            .await?;
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct QueueAttributes(pub(super) BTreeMap<String, String>);

impl QueueAttributes {
    pub(super) fn arn(&self) -> Result<&str, SourceError> {
        let arn = self.0.get("QueueArn").map(String::as_str);
        arn.ok_or_else(|| incomplete("QueueArn"))
    }

    pub(super) fn redrive_policy(&self) -> Option<&str> {
        let policy = self.0.get("RedrivePolicy").map(String::as_str);
        policy.filter(|policy| !policy.is_empty())
    }

    pub(super) fn visibility_timeout(&self) -> Result<Duration, SourceError> {
        self.number("VisibilityTimeout").map(Duration::from_secs)
    }

    /// The retention period in seconds, which an emulator may omit.
    pub(super) fn retention(&self) -> Option<u64> {
        self.number("MessageRetentionPeriod").ok()
    }

    pub(super) fn number(&self, name: &str) -> Result<u64, SourceError> {
        let number = self.0.get(name).and_then(|text| text.parse().ok());
        number.ok_or_else(|| incomplete(name))
    }
}

fn incomplete(name: &str) -> SourceError {
    SourceError::transient(
        "UnexpectedReply",
        format!("the queue's attributes have no valid {name}: check endpoint"),
    )
}

/// Normalizes the errors for an unusable receipt handle. SQS reports an expired handle with the
/// generic code `InvalidParameterValue`, so only the error message identifies it.
fn receipt_handle_error(error: SinkError, message: Option<&str>) -> SinkError {
    const WORDS: [&str; 5] = [
        "receipt handle",
        "receipthandle",
        "expired",
        "does not exist",
        "not available",
    ];

    let message = message.unwrap_or_default().to_ascii_lowercase();
    let code = match error.code() {
        "ReceiptHandleIsInvalid" => "ReceiptHandleIsInvalid",
        "MessageNotInflight" => "MessageNotInflight",
        "InvalidParameterValue" if WORDS.iter().any(|words| message.contains(words)) => {
            RECEIPT_HANDLE_EXPIRED
        }
        _ => return error,
    };

    let mut expired = SinkError::permanent(
        code,
        "the message's visibility timeout has expired, or the message was deleted",
    );
    if let Some(status) = error.status() {
        expired = expired.with_status(status);
    }
    match error.request_id() {
        Some(id) => expired.with_request_id(id),
        None => expired,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_wording_of_an_expired_handle_is_known_and_no_other_refused_value_is() {
        let code = |code: &'static str, message: &str| {
            let error = SinkError::permanent(code, "")
                .with_status(400)
                .with_request_id("r");
            let error = receipt_handle_error(error, Some(message));
            assert_eq!((error.status(), error.request_id()), (Some(400), Some("r")));
            (error.code().to_owned(), is_receipt_handle_gone(&error))
        };
        let invalid = "InvalidParameterValue";
        for message in [
            "Value AQEB for parameter ReceiptHandle is invalid. Reason: The receipt handle has \
             expired.",
            "Value AQEB for parameter ReceiptHandle is invalid. Reason: Message does not exist or \
             is not available for visibility timeout change.",
            "The receipt handle has expired",
            "The input receipt handle is invalid.",
        ] {
            assert_eq!(
                code(invalid, message),
                (RECEIPT_HANDLE_EXPIRED.to_owned(), true),
                "{message}"
            );
        }
        for message in [
            "Value 43200 for parameter VisibilityTimeout is invalid. Reason: Total \
             VisibilityTimeout for the message is beyond the limit [43200 seconds].",
            "",
        ] {
            assert_eq!(
                code(invalid, message),
                (invalid.to_owned(), false),
                "{message}"
            );
        }
        for lost in ["ReceiptHandleIsInvalid", "MessageNotInflight"] {
            assert_eq!(code(lost, ""), (lost.to_owned(), true));
        }
        let missing = "QueueDoesNotExist";
        let message = "The specified queue does not exist.";
        assert_eq!(code(missing, message), (missing.to_owned(), false));
    }
}
