//! `hooks`: lists and finds hooks.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use host_common::terminal::tell;
use tokio::time::Instant;

use super::api::Api;
use super::output::{Output, joined, optional, time, variant};
use super::{history, names};
use crate::admin::types::{
    Filtered, FoundHooks, HookFilter, HookRecord, Paging, ScanProgress, Time,
};
use crate::cli::args::operate::{SearchArgs, WhichArgs};
use crate::cli::plural::counted;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const HEADER: [&str; 7] = [
    "ID",
    "SOURCE_ID",
    "TENANT_ID",
    "RECEIVED_AT",
    "DELIVERIES",
    "EVENT_TYPE",
    "KEY",
];

pub(super) async fn run(
    api: &Api,
    which: WhichArgs<SearchArgs>,
    state: Option<String>,
    id: Option<String>,
    limit: usize,
) -> Result<Output> {
    let filter = HookFilter {
        source_id: which.source,
        tenant: which.tenant,
        deleted: which.deleted,
        sink: which.sink,
        code: which.code,
        since: which.since.map(Time::Text),
        until: which.until.map(Time::Text),
        state: serde_json::from_value(state.into()).context("--state")?,
        event_type: which.more.event_type,
        text: which.more.text,
        whole: which.more.whole,
        search: id,
        key: None,
    };

    let show = async |id: &str| match which.more.body {
        true => history::body(api, id).await,
        false => history::show(api, id).await,
    };
    if let Some(id) = &filter.search
        && names::is_hook(api, id).await?
    {
        return show(id).await;
    }

    let found = search(api, &filter, limit).await?;
    if found.entries.is_empty() {
        names::check_sink(api, filter.sink.as_deref()).await?;
    }

    match (&filter.search, &found.entries[..]) {
        (Some(id), []) => bail!(
            "no stored hook has the id or key `{id}` (hook_not_found); search bodies with --text, \
             or see `dispatcher rejections`"
        ),
        (Some(_), [only]) => {
            let output = show(&optional(only.summary.id)).await?;
            // A key can have any number of matches, so scripts always get a list.
            Ok(if which.more.body {
                output
            } else {
                output.with_json(&found)
            })
        }
        _ => {
            ensure!(
                !which.more.body,
                "--body: several hooks have this key; give a hook id"
            );
            Ok(match filter.text {
                Some(_) => matches(&found).with_notes([result(&found)]),
                None => table(&found),
            })
        }
    }
}

/// Reads pages until it has `limit` hooks or the search is complete.
async fn search(api: &Api, filter: &HookFilter, limit: usize) -> Result<FoundHooks> {
    let mut found = FoundHooks::default();
    let mut reported_at = Instant::now();
    loop {
        let options = Paging {
            limit: Some(limit - found.entries.len()),
            cursor: found.next_cursor.take(),
        };
        let request = api.get(&["hooks"]).query(&Filtered { filter, options })?;
        let page: FoundHooks = request.send().await?;

        // Lists omit the request, and `--json` would print its fields as nulls.
        let without_request = |hook| HookRecord {
            request: None,
            ..hook
        };
        found
            .entries
            .extend(page.entries.into_iter().map(without_request));
        found.next_cursor = page.next_cursor;
        found.scan = ScanProgress {
            examined: found.scan.examined + page.scan.examined,
            reached_at: page.scan.reached_at.or(found.scan.reached_at),
            complete: found.next_cursor.is_none(),
        };

        if found.scan.complete || found.entries.len() >= limit {
            return Ok(found);
        }
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            tell(&progress(&found));
            reported_at = Instant::now();
        }
    }
}

fn progress(found: &FoundHooks) -> String {
    let (matches, examined) = (found.entries.len(), found.scan.examined);
    let reached = found
        .scan
        .reached_at
        .map(|at| format!(", back to {}", time(at)));
    format!(
        "{matches} of {} matched{}",
        counted(examined, "hook"),
        reached.unwrap_or_default()
    )
}

fn result(found: &FoundHooks) -> String {
    match found.scan.complete {
        true => format!(
            "{}; the search is complete (quarantined requests are not searched)",
            progress(found)
        ),
        false if found.entries.iter().all(is_whole) => {
            format!("{}; raise --limit to search further", progress(found))
        }
        false => format!(
            "{}; raise --limit to search further, or add --whole to skip partial matches",
            progress(found)
        ),
    }
}

fn is_whole(hook: &HookRecord) -> bool {
    hook.excerpt.as_ref().is_none_or(|excerpt| excerpt.whole)
}

/// The results of a text search, whole values first.
fn matches(found: &FoundHooks) -> Output {
    let mut hooks = Vec::from_iter(&found.entries);
    hooks.sort_by_key(|hook| !is_whole(hook));
    let rows = hooks.into_iter().map(|hook| {
        let [id, source, tenant, received_at, deliveries, event_type, key] = cells(hook);
        let kind = if is_whole(hook) { "whole" } else { "partial" }.to_owned();
        let excerpt = hook.excerpt.as_ref();
        let text = optional(excerpt.map(|it| format!("{}{}{}", it.before, it.text, it.after)));
        [
            id,
            source,
            tenant,
            received_at,
            deliveries,
            event_type,
            key,
            kind,
            text,
        ]
    });

    let [id, source, tenant, received_at, deliveries, event_type, key] = HEADER;
    let header = [
        id,
        source,
        tenant,
        received_at,
        deliveries,
        event_type,
        key,
        "MATCH",
        "TEXT",
    ];
    Output::list(found, header, rows)
}

fn table(found: &FoundHooks) -> Output {
    Output::list(found, HEADER, found.entries.iter().map(cells))
}

fn cells(hook: &HookRecord) -> [String; HEADER.len()] {
    [
        optional(hook.summary.id),
        hook.summary.source_id.clone(),
        optional(hook.summary.tenant_id.as_ref()),
        time(hook.summary.received_at),
        summarize_deliveries(hook),
        optional(hook.summary.event_type.as_ref()),
        optional(hook.summary.dedupe_key.as_ref()),
    ]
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
