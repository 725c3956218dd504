//! Warns that no sink gets a message because the message lacks something that a filter reads.

use super::{RouteSnapshot, Routed};
use crate::contract::envelope::Envelope;
use crate::field::{Field, FieldValue, Fields};
use crate::filter::Filter;
use crate::plugin::RateLimitedLog;

/// Call it for a message that no filter has selected, and of which the caller keeps no copy.
pub(super) fn check(
    routes: &RouteSnapshot,
    hook: &Envelope,
    routed: &Routed,
    log: &RateLimitedLog,
) {
    let has_event_type = routed.event_type.is_some() || hook.event_type().is_some();
    let headers = Fields::of(hook, []);
    let missing_field = |filter: &Filter| {
        if filter.uses_event_type() && !has_event_type {
            return Some("event_type".to_owned());
        }
        filter.fields().find_map(|field| match field {
            Field::Header(name) if headers.get(field) == FieldValue::Missing => {
                Some(format!("header.{name}"))
            }
            _ => None,
        })
    };

    let mut sinks = routes.sinks_on_route(hook).iter();
    if let Some((sink, field)) =
        sinks.find_map(|it| Some((it.name(), missing_field(it.filter.as_ref()?)?)))
        && let Some(count) = log.due()
    {
        tracing::warn!(
            source = hook.source_id(),
            tenant = hook.tenant_id(),
            message_id = %hook.id(),
            sink,
            field,
            count,
            "a message was discarded, because it lacks a field that a filter reads; filters do not \
             read attributes, so use Outgoing::event_type, or send an Envelope with headers"
        );
    }
}
