//! The consequences of a write that its response must mention.

use serde_json::Value;

use crate::model::Spec;
use crate::routing::{BacklogMove, MoveOutcome};

/// A request that only means to change a secret can forget the source's sinks.
pub(super) const OMITTED_SINKS: &str = "sinks: is not set, so the tenant's sinks replace those of \
                                        this source: to keep its sinks, list them";

/// An operator who means to add the source again could not do so.
pub(super) const LAST_SOURCE: &str = "tenant: only this source defines it, so its name stays taken, \
                                      and gets no new source, until the tenant is deleted: to \
                                      replace the source, edit it or add the new one first";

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

/// Names the tenant's sources that have their own sinks, and so do not follow a change.
pub(super) fn of_own_sources(ids: &[String]) -> Option<String> {
    Some(format!(
        "sinks: these sources keep their sinks, and follow the tenant's only if you remove theirs: {}",
        listed(ids)?
    ))
}

/// Names the sources that a change of their tenant leaves without sinks.
pub(super) fn of_followers(ids: &[String]) -> Option<String> {
    Some(format!(
        "sinks: these sources use the tenant's sinks, so their hooks stay pending until it has \
         sinks again: {}",
        listed(ids)?
    ))
}

/// Names the sinks of a tenant that one of its sources does not use.
pub(super) fn of_bypass(sinks: &[String]) -> Option<String> {
    Some(format!(
        "sinks: this source's hooks bypass the tenant's own sinks ({}): to use those, give the \
         source no sinks",
        listed(sinks)?
    ))
}

pub(super) fn of_shared_secret(option: &str, other_tenant: &str) -> String {
    format!(
        "sinks: the tenant `{other_tenant}` has the same {option}, so hooks can reach its \
         destination: check that this definition is for the right tenant, and use a unique value"
    )
}

/// `None` if there are no names.
fn listed(names: &[String]) -> Option<String> {
    const MAX_NAMED: usize = 10;
    let named = names.iter().take(MAX_NAMED).map(|name| format!("`{name}`"));
    let more = if names.len() > MAX_NAMED {
        " and others"
    } else {
        ""
    };
    (!names.is_empty()).then(|| Vec::from_iter(named).join(", ") + more)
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

/// A source without a URL counts, because it accepts no request.
pub(super) fn verifies(source: &Spec) -> bool {
    let mechanism = source.get("verify").and_then(|it| it["type"].as_str());
    mechanism
        .or_else(|| source.get("provider").and_then(Value::as_str))
        .is_some_and(|name| name != "none")
}

fn accepts_failures(source: &Spec) -> bool {
    source.get("on_verify_failure").and_then(Value::as_str) == Some("accept_flag")
}
