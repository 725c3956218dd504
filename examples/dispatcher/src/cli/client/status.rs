//! `status`, `rejections`, `activity`, `outages`, `sources` and `whoami`.

use anyhow::{Context as _, Result};
use host_common::terminal::Exit;

use super::api::Api;
use super::names;
use super::output::{Output, joined, optional, table_lines, time, variant};
use crate::admin::types::{
    Chart, Identity, Level, List, Outage, OutageQuery, Page, RejectionQuery, Rejections,
    SeriesQuery, SourceFilter, SourceSummary, Status, StatusQuery,
};

/// The largest groups of rejections get an explanation below the table.
const MAX_EXPLAINED: usize = 5;

pub(super) async fn show(
    api: &Api,
    tenant: Option<String>,
    limit: usize,
    level: Option<Level>,
) -> Result<Output> {
    let query = StatusQuery {
        search: None,
        tenant,
        limit: Some(limit),
    };
    let mut status: Status = api.get(&["sinks"]).query(&query)?.send().await?;

    let mut lines = Vec::new();
    let hidden = status
        .problems
        .extract_if(.., |problem| Some(problem.level) < level)
        .count();
    let hidden = (hidden > 0).then(|| format!("less urgent problems not shown: {hidden}"));

    if status.level == Level::Ok {
        names::check_tenant(api, query.tenant.as_deref()).await?;
        lines.push("ok: No problems.".to_owned());
    }
    for problem in &status.problems {
        lines.push(format!("{}: {}", variant(&problem.level), problem.summary));
        lines.push(format!("  {}", problem.advice));
        lines.extend(
            problem
                .command
                .iter()
                .map(|command| format!("  $ {command}")),
        );
    }

    if !status.sinks.is_empty() {
        let header = ["SINK", "STATE", "WAITING", "DEAD", "DELIVERED_1H", "TO"];
        let rows = status.sinks.iter().map(|sink| {
            [
                sink.name.clone(),
                sink.condition().to_owned(),
                sink.waiting.to_string(),
                sink.dead_letters.to_string(),
                sink.delivered.iter().sum::<u32>().to_string(),
                optional(sink.to.as_ref()),
            ]
        });
        lines.push(String::new());
        lines.extend(table_lines(header, rows));
    }

    let total = status.sinks_total;
    let more = (total > limit).then(|| format!("showing {limit} of {total} sinks; raise --limit"));
    let mut output = Output::lines(&status, lines).with_notes(more.into_iter().chain(hidden));
    if status.level >= Level::Warning && Some(status.level) >= level {
        output.exit = Exit::SomeNotDelivered;
    }
    Ok(output)
}

pub(super) async fn rejections(api: &Api, query: RejectionQuery) -> Result<Output> {
    let list: List<Rejections> = api.get(&["rejections"]).query(&query)?.send().await?;

    let header = [
        "SOURCE_ID",
        "TENANT_ID",
        "REASON",
        "RESULT",
        "COUNT",
        "LAST_AT",
    ];
    let rows = list.entries.iter().map(|rejected| {
        [
            optional(rejected.source_id.as_ref()),
            optional(rejected.tenant_id.as_ref()),
            rejected.reason.clone(),
            match rejected.quarantined {
                true => "quarantined".to_owned(),
                false => rejected.status.to_string(),
            },
            rejected.count.to_string(),
            time(rejected.last_at),
        ]
    });

    let explained = list.entries.iter().take(MAX_EXPLAINED).flat_map(explain);
    let more = (list.entries.len() > MAX_EXPLAINED).then_some("--json explains every row");
    Ok(Output::list(&list, header, rows)
        .with_notes(explained)
        .with_notes(more))
}

/// The advice and the sample of a row.
fn explain(rejected: &Rejections) -> Vec<String> {
    let source = optional(rejected.source_id.as_ref());
    let tenant = optional(rejected.tenant_id.as_ref());
    let mut lines = vec![
        format!("{source}, tenant {tenant}, {}:", rejected.reason),
        format!("  {}", rejected.advice),
    ];

    if let Some(sample) = &rejected.sample {
        let offset = sample
            .clock_offset_ms
            .map(|ms| format!("{:+} s", ms / 1_000));
        let facts = [
            ("expected", sample.expected.clone()),
            ("clock offset", offset),
            ("user agent", sample.user_agent.clone()),
            ("headers", Some(joined(&sample.headers))),
        ];
        let line = |(name, value): (&str, Option<String>)| Some(format!("  {name}: {}", value?));
        lines.extend(facts.into_iter().filter_map(line));
    }
    lines
}

pub(super) async fn activity(
    api: &Api,
    period: String,
    sink: Option<String>,
    tenant: Option<String>,
) -> Result<Output> {
    let period = serde_json::from_value(period.into()).context("--period")?;
    let query = SeriesQuery {
        period,
        sink,
        tenant,
    };
    let chart: Chart = api.get(&["series"]).query(&query)?.send().await?;

    let series = &chart.series;
    let columns = [
        &series.accepted,
        &series.rejected,
        &series.delivered,
        &series.failed,
        &series.dead,
    ];
    let mut rows = Vec::new();
    for index in 0..series.delivered.len() {
        let counts = columns.map(|column| column.get(index).copied().unwrap_or(0));
        if counts.iter().any(|count| *count > 0) {
            let from = time(series.start + index as i64 * series.step_ms);
            let [accepted, rejected, delivered, failed, dead] =
                counts.map(|count| count.to_string());
            rows.push([from, accepted, rejected, delivered, failed, dead]);
        }
    }
    if rows.is_empty() {
        names::check_sink(api, query.sink.as_deref()).await?;
    }

    let header = [
        "FROM",
        "ACCEPTED",
        "REJECTED",
        "DELIVERED",
        "FAILED",
        "DEAD",
    ];
    let note = "this period had outages; see `dispatcher outages`";
    Ok(Output::list(&chart, header, rows.into_iter())
        .with_notes((!chart.outages.is_empty()).then_some(note)))
}

pub(super) async fn outages(api: &Api, query: OutageQuery) -> Result<Output> {
    let list: List<Outage> = api.get(&["outages"]).query(&query)?.send().await?;
    if list.entries.is_empty() {
        names::check_sink(api, query.sink.as_deref()).await?;
    }
    let header = ["SINK", "TENANT_ID", "STARTED_AT", "ENDED_AT", "CODE"];
    let rows = list.entries.iter().map(|outage| {
        [
            outage.sink.clone(),
            optional(outage.tenant_id.as_ref()),
            time(outage.started_at),
            outage.ended_at.map_or_else(|| "ongoing".to_owned(), time),
            optional(outage.code.as_ref()),
        ]
    });
    Ok(Output::list(&list, header, rows))
}

pub(super) async fn sources(api: &Api, filter: SourceFilter, limit: usize) -> Result<Output> {
    let page: Page<SourceSummary> = api.list("sources", &filter, None, limit).await?;

    let header = [
        "SOURCE_ID",
        "TENANT_ID",
        "VERIFICATION",
        "LAST_HOOK_AT",
        "URL",
        "ERROR",
        "SINKS",
    ];
    let rows = page.entries.iter().map(|source| {
        [
            source.source_id.clone(),
            optional(source.tenant.as_ref()),
            optional(source.verification.as_ref()),
            optional(source.last_hook_at.map(time)),
            optional(source.url.as_ref()),
            optional(source.error.as_ref()),
            optional(sinks_of(source)),
        ]
    });

    let more = page
        .next_cursor
        .is_some()
        .then_some("there are more; raise --limit");
    Ok(Output::list(&page, header, rows).with_notes(more))
}

fn sinks_of(source: &SourceSummary) -> Option<String> {
    let sinks = source.route.as_ref()?.sinks.iter();
    let sinks = sinks.map(|sink| match &sink.filter {
        Some(filter) => format!("{} if {}", sink.name, serde_json::json!(filter)),
        None => sink.name.clone(),
    });
    Some(joined(&sinks.collect::<Vec<_>>()))
}

pub(super) async fn whoami(api: &Api) -> Result<Output> {
    let identity: Identity = api.identity().await?;
    let tenants = identity
        .tenants
        .as_deref()
        .map_or_else(|| "*".to_owned(), joined);
    let lines = [
        format!("scopes: {}", joined(&identity.scopes)),
        format!("tenants: {tenants}"),
    ];
    Ok(Output::lines(&identity, lines))
}
