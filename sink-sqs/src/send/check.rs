//! Checks a sink's queue and role without sending a message.

use dispatch_api::plugin::{CheckStatus, Diagnosis};
use dispatch_api::{Outcome, SinkError};
use tokio::time::Instant;

use super::SqsSink;
use crate::client::Client;
use crate::errors::ReplyContext;
use crate::identity::PENDING;
use crate::wire::{GET_QUEUE_ATTRIBUTES, GetQueueAttributes, QueueAttributesReply, to_json};

/// The bytes reserved for everything in a message except its body, chiefly the forwarded headers.
const METADATA_ALLOWANCE: usize = 64 * 1_024;

impl SqsSink {
    pub(super) async fn diagnose_queue_and_role(&self, deadline: Instant) -> Diagnosis {
        // A cached session would hide a trust policy that has been broken since.
        let client = self.sending.client.clone().with_new_session();
        let (status, role) = tokio::join!(
            self.check_queue(&client, deadline),
            self.check_role(deadline)
        );

        let warning = match role {
            Ok(warning) => warning,
            // Both usually have the same cause.
            Err(_) if matches!(status, CheckStatus::Failed(_)) => None,
            Err(error) => Some(format!(
                "cannot verify that the role requires its external id: {}",
                error.text()
            )),
        };

        let mut diagnosis = Diagnosis::new(status);
        diagnosis.warnings.extend(warning);
        diagnosis
    }

    pub(super) async fn check_queue(&self, client: &Client, deadline: Instant) -> CheckStatus {
        let queue_url = self.config.queue.as_str();
        let request = to_json(&GetQueueAttributes {
            queue_url,
            attribute_names: &["QueueArn", "MaximumMessageSize"],
        });
        let call = client.call(GET_QUEUE_ATTRIBUTES.target, request, deadline);
        let exchange = match call.await {
            Ok(exchange) => exchange,
            Err(error) if error.code() == PENDING => {
                return CheckStatus::NotVerified(error.text().to_owned());
            }
            Err(error) => return CheckStatus::Failed(error),
        };

        if exchange.reply.status == 200 {
            return match self.check_queue_attributes(&exchange.reply.body) {
                Ok(()) => CheckStatus::Ok,
                Err(error) => CheckStatus::Failed(error),
            };
        }

        let error = ReplyContext {
            exchange: &exchange,
            queue_url,
            operation: GET_QUEUE_ATTRIBUTES,
            services: &self.services,
            message: None,
        }
        .request_error();
        match error.code() {
            // A policy may allow `SendMessage` without `GetQueueAttributes`.
            "AccessDenied" => CheckStatus::NotVerified(format!("access denied: {}", error.text())),
            _ => CheckStatus::Failed(error),
        }
    }

    /// Returns a warning if no external id protects the role, so that another tenant could make the
    /// host assume it (the confused deputy problem).
    pub(super) async fn check_role(&self, deadline: Instant) -> Result<Option<String>, SinkError> {
        let connection = &self.config.connection;
        let Some(role) = &connection.assume_role else {
            return Ok(None);
        };

        let (is_exposed, finding) = if role.external_id.is_some() {
            let deadline = deadline.min(Instant::now() + connection.timeout);
            let client = &self.sending.client;
            let is_open = client
                .principal()
                .is_role_open_without_external_id(deadline)
                .await?;
            (is_open, "can be assumed without its external id")
        } else {
            // The operator's own roles do not need one.
            let is_managed = self.services.restrictions().is_some();
            (is_managed, "is used without assume_role.external_id")
        };

        Ok(is_exposed.then(|| {
            format!(
                "the role {} {finding}, so another tenant could use it: its trust policy must \
                 require the sts:ExternalId that you assigned to this tenant",
                role.role_arn
            )
        }))
    }

    /// Fails if the queue would reject a message that this sink is configured to send.
    fn check_queue_attributes(&self, reply: &[u8]) -> Result<(), SinkError> {
        let reply: QueueAttributesReply = serde_json::from_slice(reply).map_err(|_| {
            let text = "the response is not from SQS: check queue_url and endpoint";
            SinkError::transient(Outcome::NotStored, "UnexpectedReply", text)
        })?;
        let limit = reply.attributes.get("MaximumMessageSize");
        match limit.and_then(|limit| limit.parse::<usize>().ok()) {
            Some(limit) if limit < self.largest_message() => Err(SinkError::config(
                "QueueLimitTooLow",
                format!(
                    "the queue's MaximumMessageSize is {limit}, but this sink can send larger \
                     messages: raise it, or set max_message_bytes = {limit}"
                ),
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn largest_message(&self) -> usize {
        let max = self.config.max_message_bytes;
        match (
            self.is_wrapped().then_some(self.config.inline_max_bytes),
            self.services.claim_check(),
        ) {
            (Some(inline), Some(_)) => max.min(inline.get().div_ceil(3) * 4 + METADATA_ALLOWANCE),
            _ => max,
        }
    }
}
