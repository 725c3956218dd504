//! Prints the history of one hook.

use anyhow::Result;

use super::api::Api;
use super::output::{Output, joined, optional, table_lines, time, variant};
use crate::admin::types::HookRecord;

const MAX_BODY_BYTES: usize = 2_048;

pub(super) async fn body(api: &Api, id: &str) -> Result<Output> {
    let bytes = api.get(&["hooks", id, "body"]).bytes().await?;
    let body = String::from_utf8_lossy(&bytes);
    Ok(Output::lines(&body, body.lines()))
}

pub(super) async fn show(api: &Api, id: &str) -> Result<Output> {
    let hook: HookRecord = api.get(&["hooks", id]).send().await?;
    // The rest of the history is still useful if the body is corrupt or has just expired.
    let body = match api.get(&["hooks", id, "body"]).bytes().await {
        Ok(body) => body_excerpt(&body),
        Err(error) => vec![format!("cannot read the body: {error:#}")],
    };

    let mut sections = vec![
        summary(&hook),
        deliveries(&hook),
        reroutes(&hook),
        earlier_deliveries(&hook),
        failures(&hook),
        request(&hook),
        body,
    ];
    sections.retain(|lines| !lines.is_empty());

    let filtered = "no sink selected this hook; `dispatcher resend` applies the current filters";
    Ok(Output::lines(&hook, sections.join(&String::new()))
        .with_notes(hook.filtered.then_some(filtered)))
}

fn summary(hook: &HookRecord) -> Vec<String> {
    let summary = &hook.summary;
    let fields = [
        ("id", optional(summary.id)),
        ("received", time(summary.received_at)),
        ("source", summary.source_id.clone()),
        ("tenant", optional(summary.tenant_id.as_ref())),
        ("event type", optional(summary.event_type.as_ref())),
        ("key", optional(summary.dedupe_key.as_ref())),
        ("verification", optional(hook.verification.as_ref())),
    ];
    fields
        .map(|(name, value)| format!("{name:14}{value}"))
        .into()
}

pub(super) fn deliveries(hook: &HookRecord) -> Vec<String> {
    let selected = hook.deliveries.iter().map(|delivery| {
        let last_failure = delivery.failures.iter().flatten().next_back();
        let blocked =
            (delivery.blocked_by).map(|head| format!("waits for the earlier hook {head}"));
        [
            delivery.sink.clone(),
            variant(&delivery.state),
            delivery.attempts.to_string(),
            optional(delivery.code.as_ref()),
            blocked.unwrap_or_else(|| optional(last_failure.map(|failure| &failure.reason))),
        ]
    });
    let skipped = hook
        .skipped_sinks
        .iter()
        .map(|sink| [sink.as_str(), "filtered", "0", "-", "-"].map(str::to_owned));
    table_lines(
        ["SINK", "STATE", "ATTEMPTS", "CODE", "FAILURES"],
        selected.chain(skipped),
    )
}

fn reroutes(hook: &HookRecord) -> Vec<String> {
    if hook.reroutes.is_empty() {
        return Vec::new();
    }
    let rows = hook.reroutes.iter().map(|reroute| {
        [
            time(reroute.at),
            reroute.sink.clone(),
            variant(&reroute.state),
            joined(&reroute.successors),
        ]
    });
    table_lines(["REROUTED_AT", "SINK", "STATE", "TO"], rows)
}

/// The successes that a replay or resend has followed.
fn earlier_deliveries(hook: &HookRecord) -> Vec<String> {
    let repeated = hook
        .deliveries
        .iter()
        .filter(|it| it.delivered_at != it.ended_at);
    let repeated = repeated.map(|it| (&it.sink, it.delivered_at));
    let all = repeated.chain(hook.reroutes.iter().map(|it| (&it.sink, it.delivered_at)));
    let rows = Vec::from_iter(all.filter_map(|(sink, at)| Some([time(at?), sink.clone()])));
    match rows.is_empty() {
        true => Vec::new(),
        false => table_lines(["DELIVERED_EARLIER_AT", "SINK"], rows),
    }
}

fn failures(hook: &HookRecord) -> Vec<String> {
    let current = hook
        .deliveries
        .iter()
        .flat_map(|delivery| delivery.failures.iter().flatten());
    let mut failures: Vec<_> = hook.earlier_failures.iter().chain(current).collect();
    if failures.is_empty() {
        return Vec::new();
    }

    failures.sort_by_key(|failure| failure.at);
    let rows = failures.iter().map(|failure| {
        [
            time(failure.at),
            failure.sink.clone(),
            failure.attempt.to_string(),
            failure.code.clone(),
            optional(failure.status),
            optional(failure.response.as_ref().map(|response| &response.0)),
        ]
    });
    table_lines(
        ["FAILED_AT", "SINK", "ATTEMPT", "CODE", "STATUS", "RESPONSE"],
        rows,
    )
}

fn request(hook: &HookRecord) -> Vec<String> {
    let Some(request) = &hook.request else {
        return Vec::new();
    };
    let (method, path) = (
        optional(request.method.as_ref()),
        optional(request.path.as_ref()),
    );
    let mut lines = vec![format!("{method} {path}")];
    for [name, value] in request.headers.iter().flatten() {
        lines.push(format!("  {name}: {value}"));
    }
    lines
}

/// Indented, so that a body cannot imitate the lines above it.
fn body_excerpt(body: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(&body[..body.len().min(MAX_BODY_BYTES)]);
    let mut lines: Vec<String> = text.lines().map(|line| format!("  {line}")).collect();
    if body.len() > MAX_BODY_BYTES {
        lines.push(format!("--body prints all {} bytes", body.len()));
    }
    lines
}
