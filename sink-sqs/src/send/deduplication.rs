//! Chooses the deduplication id of a message, and explains why one is needed.

use dispatch_api::{DeliveryContext, Envelope, SinkError};

use crate::options::SinkConfig;
use crate::options::group_id::{InvalidId, check_id};

/// Returns `None` on a standard queue, and for a plain message that has no id of its own.
///
/// # Errors
///
/// Returns `Permanent` with code `InvalidDeduplicationId` or `MissingDeduplicationId`.
pub(super) fn id(
    config: &SinkConfig,
    envelope: &Envelope,
    ctx: &DeliveryContext,
) -> Result<Option<String>, SinkError> {
    if !config.queue.is_fifo() {
        return Ok(None);
    }
    if config.is_plain && !ctx.has_deduplication_id() {
        return match envelope.tenant_id() {
            Some(_) => Err(required_of_tenant()),
            None => Ok(None),
        };
    }

    let id = ctx.deduplication_id(envelope.id());
    check_id(&id).map_err(invalid)?;
    Ok(Some(id))
}

/// Whether SQS's rejection of a message without an id asks for one. The code is a general one, so
/// only the response's text tells.
pub(super) fn is_requested_by(rejection: &SinkError) -> bool {
    let names_id = |text: &str| text.contains("MessageDeduplicationId");
    matches!(
        rejection.code(),
        "InvalidParameterValue" | "MissingRequiredParameter"
    ) && rejection.response().is_some_and(names_id)
}

pub(super) fn required_by_queue() -> SinkError {
    SinkError::permanent(
        "MissingDeduplicationId",
        "this FIFO queue needs a deduplication id: set one with `Outgoing::deduplication_id`, or \
         enable the queue's ContentBasedDeduplication",
    )
}

fn required_of_tenant() -> SinkError {
    SinkError::permanent(
        "MissingDeduplicationId",
        "a tenant's plain message needs a deduplication id, because a FIFO queue could otherwise \
         drop it as a copy of another tenant's: set one with `Outgoing::deduplication_id`",
    )
}

fn invalid(fault: InvalidId) -> SinkError {
    SinkError::permanent(
        "InvalidDeduplicationId",
        format!(
            "invalid deduplication id: {fault}; it consists of the hook id and the replay id, if \
             any"
        ),
    )
}
