//! `resend` and `explain`.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use dispatch_api::message::EnvelopeId;

use super::api::Api;
use super::output::{Output, optional};
use super::{history, read_input};
use crate::admin::types::{Explanation, HookRecord, Resend, Sample};
use crate::cli::args::operate::SampleArgs;
use crate::cli::explain;

pub(super) async fn resend(api: &Api, id: EnvelopeId, sink: Option<String>) -> Result<Output> {
    let request = api.post(&["hooks", &id.to_string(), "resend"]);
    let hook: HookRecord = request.json(&Resend { sink })?.send().await?;
    Ok(Output::lines(&hook, history::deliveries(&hook)))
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
