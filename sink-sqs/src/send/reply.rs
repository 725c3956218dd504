//! Converts a `SendMessage` or `SendMessageBatch` response to a receipt or error per message.

use std::cell::LazyCell;

use dispatch_api::batch::{Answer, BatchReply};
use dispatch_api::retry::{Draw, throttle_after};
use dispatch_api::{Outcome, Receipt, SinkError};

use super::deduplication;
use super::message::{EncodedMessage, SEND_LESS};
use crate::errors::{ReplyContext, SentMessage, empty_batch, is_too_long, not_json, unexpected};
use crate::http::HttpReply;
use crate::wire::digest::Md5Hex;
use crate::wire::{BatchResponse, Sent, parse_reply};

/// Parses a `SendMessage` response.
///
/// # Errors
///
/// Fails unless the response has status 200 and its digests match the message.
pub(super) fn read_reply(context: &ReplyContext<'_>, message: &EncodedMessage) -> Answer {
    let reply = &context.exchange.reply;
    if reply.status != 200 {
        return Err(request_error(context, message, 1, context.services.draw()));
    }
    parse_reply(&reply.body)
        .map_err(|_| not_json())
        .and_then(|sent| receipt(reply, message, sent))
        .map_err(|error| reply.identify(error))
}

/// Parses a `SendMessageBatch` response. Returns one result per message, and the number of entries
/// in the response that were not in the request.
///
/// A message that the response omits or lists twice has an unknown outcome.
pub(super) fn read_batch_reply(
    context: &ReplyContext<'_>,
    messages: &[EncodedMessage],
) -> (Vec<Answer>, usize) {
    let reply = &context.exchange.reply;
    let shared = LazyCell::new(|| context.services.draw());
    let draw = |message: &EncodedMessage| match message.shares_jitter {
        true => *shared,
        false => context.services.draw(),
    };

    let response: BatchResponse = match (reply.status, parse_reply(&reply.body)) {
        (200, Ok(response)) => response,
        (status, _) => {
            let error = |message| match status {
                200 => reply.identify(not_json()),
                _ => request_error(context, message, messages.len(), draw(message)),
            };
            return (
                messages.iter().map(|message| Err(error(message))).collect(),
                0,
            );
        }
    };

    if response.is_empty() {
        let error = reply.identify(empty_batch("batch"));
        return (vec![Err(error); messages.len()], 0);
    }

    let message_at = |index: Option<usize>| messages.get(index?);
    let mut answers = BatchReply::new(messages.len());
    for entry in response.successful {
        let index = entry.index;
        let answer = match message_at(index) {
            Some(message) => receipt(reply, message, entry).map_err(|error| reply.identify(error)),
            None => Ok(Receipt::new()),
        };
        answers.note(index, answer);
    }

    for entry in response.failed {
        let error = match message_at(entry.index) {
            Some(message) => {
                let error = sending(context, message, draw(message)).entry_error(&entry);
                explain_missing_id(error, reply, message)
            }
            None => not_json(),
        };
        answers.note(entry.index, Err(error));
    }

    let unknown = answers.foreign();
    (answers.finish(), unknown)
}

/// Returns the error for one message of a rejected request that contained `count` messages.
fn request_error(
    context: &ReplyContext<'_>,
    message: &EncodedMessage,
    count: usize,
    draw: Draw,
) -> SinkError {
    let reply = &context.exchange.reply;
    // An oversized batch is split and resent, so only a single message can be too large.
    if count == 1 && is_too_long(reply) {
        let remedy = match message.is_plain {
            true => SEND_LESS,
            false => "use a claim check and lower inline_max_bytes (not with the raw format)",
        };
        let text = format!(
            "the queue or a proxy rejected this message as too large: raise that limit, or {remedy}"
        );
        return reply.identify(SinkError::permanent("MessageTooLarge", text));
    }

    let error = sending(context, message, draw).request_error();
    explain_missing_id(error, reply, message)
}

fn explain_missing_id(error: SinkError, reply: &HttpReply, message: &EncodedMessage) -> SinkError {
    match !message.has_deduplication_id && deduplication::is_requested_by(&error) {
        true => reply.identify(deduplication::required_by_queue()),
        false => error,
    }
}

fn sending<'a>(
    context: &ReplyContext<'a>,
    message: &'a EncodedMessage,
    draw: Draw,
) -> ReplyContext<'a> {
    ReplyContext {
        message: Some(SentMessage {
            backoff: throttle_after(message.attempt, draw),
            json: &message.members,
            is_plain: message.is_plain,
        }),
        ..*context
    }
}

fn receipt(reply: &HttpReply, message: &EncodedMessage, sent: Sent) -> Answer {
    let body_md5 = sent
        .body_md5
        .ok_or_else(|| unexpected("the 200 response has no body digest"))?;
    if !message.body_md5.matches(&body_md5) {
        return Err(mismatch("body", &message.body_md5, &body_md5));
    }

    match (&message.attributes_md5, sent.attributes_md5) {
        (Some(expected), Some(shown)) if !expected.matches(&shown) => {
            return Err(mismatch("attributes", expected, &shown));
        }
        // SQS always returns this digest, but some emulators omit it.
        (Some(_), None) => tracing::debug!(
            request_id = reply.request_id(),
            "the response has no attribute digest"
        ),
        _ => {}
    }

    let mut receipt = Receipt::new();
    if let Some(id) = sent.message_id {
        receipt = receipt.with_provider_id(id);
    }
    if let Some(sequence) = sent.sequence_number {
        receipt = receipt.with_sequence(sequence);
    }
    Ok(receipt)
}

fn mismatch(what: &str, expected: &Md5Hex, returned: &[u8]) -> SinkError {
    // Anything else could be an echo of the payload.
    let is_digest = returned.len() == 32 && returned.iter().all(u8::is_ascii_hexdigit);
    let returned = str::from_utf8(returned).ok().filter(|_| is_digest);
    let returned = returned.unwrap_or("a malformed one");
    SinkError::transient(
        Outcome::Unknown,
        "Md5Mismatch",
        format!("the digest of the {what} does not match: expected {expected}, got {returned}"),
    )
}

#[cfg(test)]
mod tests;
