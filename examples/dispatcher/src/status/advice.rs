//! Explains why requests were rejected, and what to do about it.

use super::text::{duration, names};
use crate::model::{RejectionSample, Rejections};

/// A mismatch does not show which part of the signed content differs.
pub(super) const CHECK_SIGNATURE: &str = "Check the secret, that no proxy changes the request, and http.public_url if the provider signs the URL.";

pub(super) struct Advice {
    /// A clause.
    pub(super) cause: &'static str,
    /// Whole sentences.
    pub(super) remedy: String,
}

/// The cause and the remedy, as sentences.
pub(crate) fn advise(rejected: &Rejections) -> String {
    let Advice { cause, remedy } = explain(rejected, rejected.sample.as_ref());
    let (initial, rest) = cause.split_at(1);
    format!("{}{rest}. {remedy}", initial.to_uppercase())
}

/// It quotes nothing that the sender wrote, because notifications pass it on.
pub(super) fn explain(rejected: &Rejections, sample: Option<&RejectionSample>) -> Advice {
    let reason = &*rejected.reason;
    let (cause, remedy) = match &rejected.source_id {
        Some(path) if path.starts_with('/') => (
            "the path is not below http.prefix",
            "Correct the sender's URL.",
        ),
        _ => in_general(reason),
    };
    let specific = sample.and_then(|sample| match reason {
        "missing_signature" => missing_signature(sample),
        "malformed_signature" => malformed_signature(sample),
        "timestamp_out_of_tolerance" => wrong_time(sample),
        _ => None,
    });
    let mut remedy = specific.unwrap_or_else(|| remedy.to_owned());
    if rejected.quarantined && reason == "timestamp_out_of_tolerance" {
        remedy += " A release compares the same times, so raise verify.tolerance_seconds for it.";
    }
    Advice { cause, remedy }
}

fn missing_signature(sample: &RejectionSample) -> Option<String> {
    let (verification, place) = (sample.verification.as_ref()?, place(sample)?);
    let (others, missing) = (&sample.resembles, &sample.missing_headers);
    Some(if !others.is_empty() {
        format!(
            "The source expects {verification}'s {place}, but the last request looks like one from \
             {}. Correct the source's provider or the sender's URL.",
            others.join(" or ")
        )
    } else if sample.lacks_signature_header() || missing.is_empty() {
        format!("The source expects the {place}. Set the secret at the sender.")
    } else {
        format!(
            "The last request is signed, but lacks {}. Check that no proxy removes headers.",
            names(missing, missing.len())
        )
    })
}

fn malformed_signature(sample: &RejectionSample) -> Option<String> {
    let (verification, place) = (sample.verification.as_ref()?, place(sample)?);
    Some(format!(
        "The source expects the {place} in the format of {verification}. Check its provider."
    ))
}

fn wrong_time(sample: &RejectionSample) -> Option<String> {
    let (offset, tolerance) = (sample.clock_offset_ms?, duration(sample.tolerance_ms?));
    let (side, suspect) = match offset {
        ..0 => ("before", ", and whether the request was held up or resent"),
        _ => ("after", ""),
    };
    Some(format!(
        "The last request is dated {} {side} its arrival, and the tolerance is {tolerance}. Check \
         the clocks of this server and the sender{suspect}.",
        duration(offset.saturating_abs())
    ))
}

/// Where the signature belongs.
fn place(sample: &RejectionSample) -> Option<String> {
    Some(match sample.expected.as_ref()?.split_once(':')? {
        ("header", name) => format!("header {name}"),
        ("query", name) => format!("query parameter {name}"),
        (_, path) => format!("body field {path}"),
    })
}

/// The cause, and the remedy if there is no sample.
fn in_general(reason: &str) -> (&'static str, &'static str) {
    match reason {
        "no_match" => ("the signature does not match", CHECK_SIGNATURE),
        "missing_signature" => ("the signature is missing", "Set the secret at the sender."),
        "malformed_signature" => ("the signature is malformed", "Check the source's provider."),
        "timestamp_out_of_tolerance" => ("the timestamp is out of range", "Check the clock."),
        "invalid_handshake" => ("the handshake is invalid", "Check the source's provider."),
        "unknown_source" => (
            "the source or tenant does not exist",
            "If it should exist, create or restore it. Otherwise correct or remove the sender's URL.",
        ),
        "source_unavailable" => (
            "the source cannot be loaded",
            "If `dispatcher tenants list --broken` still lists it, repair its definition.",
        ),
        "source_changing" => (
            "the source changed repeatedly while they were being stored",
            "Their senders should retry them. Change the source less often.",
        ),
        "tenant_deleted" => (
            "their tenant was deleted",
            "Stop the deleted tenant's senders.",
        ),
        "method_not_allowed" => ("the method is not POST", "Check the sender's settings."),
        "payload_too_large" => (
            "the body is too large",
            "Raise http.max_body_bytes, and restart.",
        ),
        "loop_detected" => (
            "a sink sends them back to this service",
            "Correct the sink's url.",
        ),
        "rate_limited" => ("a tenant is over its rate limit", "Raise the limit."),
        "tenant_overload" => ("a tenant is over quota", "Reduce its backlog."),
        "quarantine_full" | "quarantine_rate_limited" => (
            "verification failed and the quarantine is at its limit",
            CHECK_SIGNATURE,
        ),
        "overload" | "store_unavailable" => (
            "the store could not take them",
            "If that continues, check the store.",
        ),
        _ => (
            "the request is unreadable",
            "Check the sender and any proxy.",
        ),
    }
}
