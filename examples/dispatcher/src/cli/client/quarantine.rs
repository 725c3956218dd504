//! `quarantine` and its subcommands.

use anyhow::{Result, ensure};
use host_common::terminal::{Exit, could_not_start, escape, warn};
use reqwest::Method;

use super::api::Api;
use super::output::{Output, optional, time, variant};
use super::{names, replays};
use crate::admin::types::{
    Page, QuarantineDeleted, QuarantineEntry, QuarantineFilter, ReplayKind, ReplayState, Time,
};
use crate::cli::args::operate::{QuarantineArgs, QuarantineCommand};

const HEADER: [&str; 6] = [
    "ID",
    "SOURCE_ID",
    "TENANT_ID",
    "RECEIVED_AT",
    "SIZE",
    "REASON",
];

pub(super) async fn run(api: &Api, command: QuarantineCommand) -> Result<Output> {
    match command {
        QuarantineCommand::List { which, limit } => {
            let page = list(api, &which.into(), limit).await?;
            let more = "there may be more; raise --limit or add a filter";
            Ok(Output::list(&page, HEADER, page.entries.iter().map(row))
                .with_notes(page.next_cursor.is_some().then_some(more)))
        }
        QuarantineCommand::Show { id, body: false } => {
            let entry: QuarantineEntry = api.get(&["quarantine", &id.to_string()]).send().await?;
            Ok(Output::table(&entry, HEADER, [row(&entry)]))
        }
        QuarantineCommand::Show { id, body: true } => {
            let request = api.get(&["quarantine", &id.to_string(), "body"]);
            let bytes = request.bytes().await?;
            let body = String::from_utf8_lossy(&bytes);
            Ok(Output::lines(&body, body.lines()))
        }
        QuarantineCommand::Release { which, rate } => release(api, which.into(), rate).await,
        QuarantineCommand::Discard { which, .. } => discard(api, which.into()).await,
    }
}

async fn list(api: &Api, filter: &QuarantineFilter, limit: usize) -> Result<Page<QuarantineEntry>> {
    api.list("quarantine", filter, None, limit).await
}

async fn release(api: &Api, filter: QuarantineFilter, rate: u32) -> Result<Output> {
    let replay = replays::start(api, ReplayKind::Quarantine, &filter, rate).await?;
    if replay.total == 0 {
        ensure!(filter.id.is_none(), "no quarantined request has this id");
        names::check_source(api, filter.source_id.as_deref()).await?;
        names::check_tenant(api, filter.tenant.as_deref()).await?;
    }

    let replay = replays::follow(api, replay).await?;
    let row = [
        replay.id.clone(),
        variant(&replay.state),
        replay.total.to_string(),
        replay.moved.to_string(),
        replay.delivered.to_string(),
        replay.dead.to_string(),
    ];
    let header = ["ID", "STATE", "MATCHED", "RELEASED", "DELIVERED", "DEAD"];
    let mut output = Output::table(&replay, header, [row]);

    if replay.state != ReplayState::Done || replay.dead > 0 {
        output.exit = Exit::SomeNotDelivered;
    } else if replay.moved == 0
        && let Some(newest) = list(api, &filter, 1).await?.entries.pop()
    {
        let remedy = match &*newest.reason {
            "no_match" => "check that the server has loaded the corrected secret",
            "timestamp_out_of_tolerance" => {
                "raise the source's verify.tolerance_seconds, and release again"
            }
            _ => "`dispatcher quarantine list` shows the reason of each",
        };
        let reason = escape(&newest.reason);
        warn(&format!(
            "nothing was released: the newest request is held because of {reason}; {remedy}"
        ));
        output.exit = Exit::SomeNotDelivered;
    }
    Ok(output)
}

async fn discard(api: &Api, mut filter: QuarantineFilter) -> Result<Output> {
    let mut total = QuarantineDeleted {
        deleted: 0,
        bytes: 0,
    };
    if filter.until.is_none() {
        // Spares the requests that arrive meanwhile, which could also keep the loop going.
        filter.until = Some(Time::UnixMs(api.identity().await?.at));
    }

    loop {
        let request = api.request(Method::DELETE, &["quarantine"]);
        let batch: QuarantineDeleted = request.query(&filter)?.send().await?;
        if batch.deleted == 0 {
            break;
        }
        total.deleted += batch.deleted;
        total.bytes += batch.bytes;
    }

    let row = [total.deleted.to_string(), total.bytes.to_string()];
    let mut output = Output::table(&total, ["DELETED", "BYTES"], [row]);
    if total.deleted == 0 {
        output.exit = could_not_start(&"no quarantined request matches");
    }
    Ok(output)
}

fn row(entry: &QuarantineEntry) -> [String; 6] {
    [
        entry.id.to_string(),
        entry.source_id.clone(),
        optional(entry.tenant_id.as_ref()),
        time(entry.received_at),
        entry.size.to_string(),
        entry.reason.clone(),
    ]
}

impl From<QuarantineArgs> for QuarantineFilter {
    fn from(which: QuarantineArgs) -> Self {
        Self {
            source_id: which.source,
            id: which.id,
            tenant: which.tenant,
            deleted: which.deleted,
            since: which.since.map(Time::Text),
            until: which.until.map(Time::Text),
        }
    }
}
