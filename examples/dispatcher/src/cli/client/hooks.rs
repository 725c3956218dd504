//! `hooks`, `resend` and `explain`.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use dispatch_api::message::EnvelopeId;

use super::api::Api;
use super::output::{Output, joined, optional, time, variant};
use super::{names, read_input};
use crate::admin::types::{Explanation, HookFilter, HookRecord, Page, Resend, Sample};
use crate::cli::args::operate::{SampleArgs, WhichArgs};
use crate::cli::explain;

pub(super) async fn list(
    api: &Api,
    which: WhichArgs,
    state: Option<String>,
    limit: usize,
) -> Result<Output> {
    let filter = HookFilter {
        source_id: which.source,
        tenant: which.tenant,
        sink: which.sink,
        state: serde_json::from_value(state.into()).context("--state")?,
        ..HookFilter::default()
    };
    let mut page: Page<HookRecord> = api.list("hooks", &filter, None, limit).await?;
    if page.entries.is_empty() {
        names::check_sink(api, filter.sink.as_deref()).await?;
    }
    for hook in &mut page.entries {
        // Lists omit these fields, and `--json` would print them as nulls.
        hook.request = None;
    }
    let header = [
        "ID",
        "SOURCE_ID",
        "TENANT_ID",
        "RECEIVED_AT",
        "DELIVERIES",
        "EVENT_TYPE",
    ];
    let rows = page.entries.iter().map(|hook| {
        [
            optional(hook.summary.id),
            hook.summary.source_id.clone(),
            optional(hook.summary.tenant_id.as_ref()),
            time(hook.summary.received_at),
            summarize_deliveries(hook),
            optional(hook.summary.event_type.as_ref()),
        ]
    });
    Ok(Output::list(&page, header, rows))
}

fn summarize_deliveries(hook: &HookRecord) -> String {
    if hook.filtered {
        return "filtered".to_owned();
    }
    let deliveries = hook.deliveries.iter().map(|delivery| {
        let (sink, state) = (&delivery.sink, variant(&delivery.state));
        match delivery.code.as_deref() {
            None | Some("") => format!("{sink}: {state}"),
            Some(code) => format!("{sink}: {state} ({code})"),
        }
    });
    joined(&deliveries.collect::<Vec<_>>())
}

pub(super) async fn show(api: &Api, id: &str) -> Result<Output> {
    Ok(deliveries(&api.get(&["hooks", id]).send().await?))
}

pub(super) async fn resend(api: &Api, id: EnvelopeId, sink: Option<String>) -> Result<Output> {
    let request = api.post(&["hooks", &id.to_string(), "resend"]);
    Ok(deliveries(&request.json(&Resend { sink })?.send().await?))
}

fn deliveries(hook: &HookRecord) -> Output {
    let header = ["SINK", "STATE", "ATTEMPTS", "CODE", "FAILURES"];
    let rows = hook.deliveries.iter().map(|delivery| {
        let last_failure = delivery.failures.iter().flatten().next_back();
        [
            delivery.sink.clone(),
            variant(&delivery.state),
            delivery.attempts.to_string(),
            optional(delivery.code.as_ref()),
            optional(last_failure.map(|failure| &failure.reason)),
        ]
    });
    let event_type = hook.summary.event_type.as_ref();
    let filtered = "no sink selected this hook; `dispatcher resend` applies the current filters";
    Output::table(hook, header, rows)
        .with_notes(event_type.map(|name| format!("event type: {name}")))
        .with_notes(hook.filtered.then_some(filtered))
}

pub(super) async fn explain(api: &Api, args: SampleArgs) -> Result<Output> {
    let mut headers = BTreeMap::new();
    for header in &args.headers {
        let (name, value) = header
            .split_once(':')
            .context("--header: expected NAME: VALUE")?;
        headers.insert(name.trim().to_owned(), value.trim().to_owned());
    }
    let body = args.body.as_deref().map(read_input).transpose()?;
    let sample = Sample {
        source: args.source,
        tenant: args.tenant,
        headers,
        body: body.unwrap_or_default(),
    };
    let result: Explanation = match &args.config {
        Some(path) => explain::offline(path, &sample)?,
        None => api.post(&["explain"]).json(&sample)?.send().await?,
    };
    let rows = result.sinks.iter().map(|sink| {
        let verdict = match (sink.selected, sink.undecided) {
            (true, false) => "selected",
            (true, true) => "selected, because its filter cannot read the body",
            (false, _) => "filtered",
        };
        [sink.sink.clone(), verdict.to_owned()]
    });
    let event_type = format!("event type: {}", optional(result.event_type.as_ref()));
    Ok(Output::table(&result, ["SINK", "RESULT"], rows).with_notes([event_type]))
}
