//! The consequences of a write that its response must mention.

use serde_json::Value;

use crate::model::Spec;
use crate::routing::{BacklogMove, MoveOutcome};

/// Warns of the pending deliveries that no sink will receive.
pub(super) fn of_backlog(moves: &[BacklogMove]) -> impl Iterator<Item = String> {
    moves.iter().filter(|it| it.pending > 0).filter_map(|it| {
        let consequence = match it.outcome {
            MoveOutcome::Moved => return None,
            MoveOutcome::Filtered => "matches no filter of the new sinks, and ends as filtered",
            MoveOutcome::DeadLettered => "has no new sink, and is dead-lettered",
        };
        let (from, pending) = (&it.from, it.pending);
        let or_more = if it.truncated { " or more" } else { "" };
        Some(format!(
            "sinks: a backlog of {pending}{or_more} at `{from}` {consequence}; only a replay \
             delivers it"
        ))
    })
}

/// Warns of the pending deliveries that stay with the deleted tenant whose name a write reuses.
pub(super) fn of_reuse(moves: &[BacklogMove]) -> impl Iterator<Item = String> {
    moves.iter().map(|it| {
        let (from, pending) = (&it.from, it.pending);
        let or_more = if it.truncated { " or more" } else { "" };
        format!(
            "tenant: a backlog of {pending}{or_more} at `{from}` belongs to the deleted tenant with \
             this name, and is dead-lettered instead of passing to the new one"
        )
    })
}

/// Names the tenant's own sources, which do not follow a change of its sinks.
pub(super) fn of_own_sources(tenant: &str, sources: &[&str]) -> Option<String> {
    const MAX_NAMED: usize = 10;
    let named = sources.iter().take(MAX_NAMED);
    let ids = Vec::from_iter(named.map(|name| format!("`{tenant}.{name}`"))).join(", ");
    let more = if sources.len() > MAX_NAMED {
        " and others"
    } else {
        ""
    };
    (!sources.is_empty()).then(|| {
        format!("sinks: the tenant's own sources keep their sinks until you change each of them: {ids}{more}")
    })
}

/// Warns that a tenant's own sink receives references to bodies in the host's storage.
pub(super) fn of_claims(threshold: usize) -> String {
    format!(
        "a body of more than {threshold} bytes arrives as a claim-check reference: give the \
         tenant access to its claims, or raise the sink's inline_max_bytes"
    )
}

/// Warns if a source starts to deliver requests that it used to reject.
pub(super) fn of_verification(old: &Spec, new: &Spec) -> Option<String> {
    if !verifies(old) {
        return None;
    }
    let text = if !verifies(new) {
        "verify: this write turns verification off, so anyone who knows the URL can post hooks"
    } else if accepts_failures(new) && !accepts_failures(old) {
        "on_verify_failure: after this write, requests that fail verification are delivered"
    } else {
        return None;
    };
    Some(text.to_owned())
}

fn verifies(source: &Spec) -> bool {
    let mechanism = source.get("verify").and_then(|it| it["type"].as_str());
    mechanism
        .or_else(|| source.get("provider").and_then(Value::as_str))
        .is_some_and(|name| name != "none")
}

fn accepts_failures(source: &Spec) -> bool {
    source.get("on_verify_failure").and_then(Value::as_str) == Some("accept_flag")
}
