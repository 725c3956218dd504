//! Helpers with which mutants alter envelopes, messages, responses and settlements.

use std::time::Duration;

use bytes::Bytes;
use dispatch_api::Envelope;
use dispatch_api::batch::Answer;
use dispatch_api::consume::{Lease, Received, SettleError, Settlement};
use dispatch_api::message::HeaderField;

use crate::conformance::{Operation, StoredMessage};
use crate::reference::wire::{Handed, Replied, Reply, Request};

/// A duration that exceeds every time limit in the cases.
pub(super) const DAY: Duration = Duration::from_secs(86_400);

/// Returns whether the result is an error with this code.
pub(super) fn is_code(answer: &Answer, code: &str) -> bool {
    answer.as_ref().is_err_and(|error| error.code() == code)
}

/// Returns a copy of the envelope with a changed body.
pub(super) fn with_body(envelope: &Envelope, change: fn(&[u8]) -> Vec<u8>) -> Envelope {
    let (id, source) = (envelope.id(), envelope.source_id());
    let body = change(envelope.body());
    let mut other = Envelope::new(id, source, envelope.received_at(), body)
        .with_request(envelope.method(), envelope.path())
        .with_headers(envelope.headers().iter().cloned());
    if let Some(tenant) = envelope.tenant_id() {
        other = other.with_tenant(tenant);
    }
    if let Some(content_type) = envelope.content_type() {
        other = other.with_content_type(content_type);
    }
    if let Some(key) = envelope.dedupe_key() {
        other = other.with_dedupe_key(key);
    }
    other
}

/// Returns the envelope with changed headers.
pub(super) fn with_headers(envelope: Envelope, change: fn(&mut Vec<HeaderField>)) -> Envelope {
    let mut headers = envelope.headers().to_vec();
    change(&mut headers);
    envelope.with_headers(headers)
}

/// Changes the body of a message, as text.
pub(super) fn in_text(message: &mut StoredMessage, change: fn(String) -> String) {
    let text = String::from_utf8_lossy(&message.body).into_owned();
    message.body = change(text).into();
}

/// Returns a copy of a received message with a changed id, body or lease.
pub(super) fn rebuilt(
    received: &Received,
    change: impl FnOnce(&mut String, &mut Bytes, &mut Lease),
) -> Received {
    let (mut id, mut body) = (received.id().to_owned(), received.body().clone());
    let mut lease = received.lease().clone();
    change(&mut id, &mut body, &mut lease);
    Received::new(id, body, lease)
        .with_attributes(received.attributes().to_vec())
        .with_key(received.key().cloned())
        .with_redelivery_count(received.redelivery_count())
        .with_last_attempt(received.is_last_attempt())
        .with_sent_at(received.sent_at())
}

/// Removes the messages for which `is_kept` is false from a response.
pub(super) fn retain(reply: &mut Replied, is_kept: fn(&Handed) -> bool) {
    if let Ok(Reply::Messages(messages)) = reply {
        messages.retain(is_kept);
    }
}

/// Returns a request that acknowledges the messages in a response for which `is_acked` is true.
pub(super) fn ack_of(
    request: &Request,
    reply: &Replied,
    is_acked: fn(&Handed) -> bool,
) -> Option<Request> {
    let Ok(Reply::Messages(messages)) = reply else {
        return None;
    };
    let mut ack = request.clone();
    ack.operation = Operation::Ack;
    let acked = messages.iter().filter(|handed| is_acked(handed));
    ack.handles = acked.map(|handed| handed.handle).collect();
    Some(ack)
}

pub(super) fn set_error_code(reply: &mut Replied, code: &str) {
    if let Err(refusal) = reply {
        code.clone_into(&mut refusal.code);
    }
}

pub(super) fn set_all_results(reply: &mut Replied, answer: &Result<(), String>) {
    if let Ok(Reply::Answers(answers)) = reply {
        answers.fill(answer.clone());
    }
}

/// Reports every settlement of this kind as successful, even if it failed.
pub(super) fn ignore_failure(
    kind: Settlement,
    settlement: Settlement,
    settled: Result<(), SettleError>,
) -> Result<(), SettleError> {
    match settlement == kind {
        true => Ok(()),
        false => settled,
    }
}

pub(super) fn unknown_is_refused(settled: Result<(), SettleError>) -> Result<(), SettleError> {
    match settled {
        Err(SettleError::Unknown(error)) => Err(SettleError::Refused(error)),
        other => other,
    }
}

pub(super) fn replace_retry(other: Settlement, settlement: Settlement) -> Settlement {
    match settlement {
        Settlement::Retry => other,
        settlement => settlement,
    }
}

pub(super) fn delayed(settlement: Settlement, change: fn(Duration) -> Settlement) -> Settlement {
    match settlement {
        Settlement::RetryAfter(delay) => change(delay),
        settlement => settlement,
    }
}
