//! `resend` and `explain`.

use std::path::Path;

use anyhow::{Context, Result, bail};

use super::api::Api;
use super::attempts::Attempts;
use super::output::{Output, optional};
use super::{names, parse_header, read_input};
use crate::admin::types::{Explanation, HookFilter, HookRecord, Page, Resend, Sample};
use crate::cli::args::operate::SampleArgs;
use crate::cli::explain;

/// How many hooks with the same event id an error lists.
const MAX_CANDIDATES: usize = 5;

pub(super) async fn resend(
    api: &Api,
    id: &str,
    sink: Option<String>,
    waits: bool,
) -> Result<Output> {
    let id = hook_id(api, id.trim()).await?;
    let before: HookRecord = api.get(&["hooks", &id]).send().await?;
    let mut attempts = Attempts {
        before: &before.deliveries,
        sink: sink.as_deref(),
        requested_at: api.identity().await?.at,
        paused: Vec::new(),
    };

    let sink = sink.clone();
    let request = api.post(&["hooks", &id, "resend"]);
    let hook: HookRecord = request.json(&Resend { sink })?.send().await?;
    if !waits {
        return Ok(Output::lines(&hook, attempts.table(&hook)));
    }

    let hook = attempts.wait(api, hook).await;
    let hook = hook.context("the resend was queued, but its result is unknown")?;
    Ok(attempts.judge(&hook, Output::lines(&hook, attempts.table(&hook))))
}

/// Resolves a hook's id, or the id of an event that only one hook has.
async fn hook_id(api: &Api, id: &str) -> Result<String> {
    if names::is_hook(api, id).await? {
        return Ok(id.to_owned());
    }

    let filter = HookFilter {
        search: Some(id.to_owned()),
        ..HookFilter::default()
    };
    let found: Page<HookRecord> = api.list("hooks", &filter, None, MAX_CANDIDATES).await?;
    match &found.entries[..] {
        [] => bail!("no stored hook has the id or key `{id}` (hook_not_found)"),
        [only] => Ok(optional(only.summary.id)),
        several => {
            let ids: Vec<_> = several.iter().map(|it| optional(it.summary.id)).collect();
            bail!(
                "several hooks have the key `{id}`; give one of their ids, newest first: {}",
                ids.join(", ")
            )
        }
    }
}

pub(super) async fn explain(api: &Api, args: &SampleArgs) -> Result<Output> {
    let request = api.post(&["explain"]).json(&sample(args)?)?;
    Ok(verdicts(&request.send().await?))
}

pub(super) fn explain_offline(config: &Path, args: &SampleArgs) -> Result<Output> {
    Ok(verdicts(&explain::offline(config, &sample(args)?)?))
}

fn sample(args: &SampleArgs) -> Result<Sample> {
    let headers = args.headers.iter().map(|header| parse_header(header));
    let headers = headers.collect::<Result<_>>()?;
    let body = args.body.as_deref().map(read_input).transpose()?;
    Ok(Sample {
        source: args.source.clone(),
        tenant: args.tenant.clone(),
        headers,
        body: body.unwrap_or_default(),
    })
}

fn verdicts(result: &Explanation) -> Output {
    let rows = result.sinks.iter().map(|sink| {
        let verdict = match (sink.selected, sink.undecided) {
            (true, false) => "selected",
            (true, true) => "selected, because its filter cannot read the body",
            (false, true) => "dead-lettered, because its filter cannot read the body",
            (false, false) => "filtered",
        };
        [sink.sink.clone(), verdict.to_owned()]
    });
    let event_type = format!("event type: {}", optional(result.event_type.as_ref()));
    Output::table(result, ["SINK", "RESULT"], rows).with_notes([event_type])
}
