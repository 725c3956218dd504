//! Explains why no sink gets a message that lacks something which a filter reads.

use std::collections::BTreeMap;

use super::{RouteSnapshot, Routed};
use crate::contract::envelope::Envelope;
use crate::contract::error::SinkError;
use crate::field::{Field, FieldValue, Fields};
use crate::plugin::RateLimitedLog;

/// Returns the errors of the sinks that could not decide without an event type, by name. A missing
/// header is often intended, so it only logs a warning.
///
/// Call it for a message that no filter has selected, and of which the caller keeps no copy.
pub(super) fn check(
    routes: &RouteSnapshot,
    hook: &Envelope,
    routed: &Routed,
    log: &RateLimitedLog,
) -> BTreeMap<String, SinkError> {
    let sinks = routes.sinks_on_route(hook).iter();
    let filters = sinks.filter_map(|sink| Some((sink.name(), sink.filter.as_ref()?)));

    let is_untyped = routed.event_type.is_none() && hook.event_type().is_none();
    let errors: BTreeMap<_, _> = filters
        .clone()
        .filter(|(_, filter)| is_untyped && filter.uses_event_type())
        .filter(|(_, filter)| filter.misses_event_type(hook))
        .map(|(sink, _)| (sink.to_owned(), missing_event_type()))
        .collect();
    if !errors.is_empty() {
        return errors;
    }

    let headers = Fields::of(hook, []);
    let mut fields = filters.flat_map(|(sink, filter)| filter.fields().map(move |it| (sink, it)));
    let missing = fields.find_map(|(sink, field)| match field {
        Field::Header(name) if headers.get(field) == FieldValue::Missing => Some((sink, name)),
        _ => None,
    });
    if let Some((sink, header)) = missing
        && let Some(count) = log.due()
    {
        tracing::warn!(
            source = hook.source_id(),
            tenant = hook.tenant_id(),
            message_id = %hook.id(),
            sink,
            field = format!("header.{header}"),
            count,
            "a message was discarded, because it lacks a header that a filter reads; filters do not \
             read attributes, so send an Envelope with headers"
        );
    }
    errors
}

fn missing_event_type() -> SinkError {
    let text = "no sink selects the message, because it lacks the event type that this sink's filter \
                reads: set it with Outgoing::event_type, or add `event_type.exists = true` to the \
                filter to discard such messages";
    SinkError::permanent("MissingEventType", text)
}
