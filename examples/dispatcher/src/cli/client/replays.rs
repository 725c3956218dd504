//! `replay` and `replays`.

use std::time::Duration;

use anyhow::Result;
use host_common::terminal::{Exit, escape, tell};
use reqwest::Method;
use serde::Serialize;
use tokio::time::sleep;

use super::api::Api;
use super::names;
use super::output::{Output, optional, time, variant};
use crate::admin::types::{
    Filtered, RangeFilter, Replay, ReplayFilter, ReplayKind, ReplayOptions, ReplayPatch,
    ReplayPreview, ReplayRequest, ReplayState, Replays, RequestedState, Time,
};
use crate::cli::args::operate::{ReplayArgs, WhichArgs};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(api: &Api, which: WhichArgs<ReplayArgs>, rate: u32) -> Result<Output> {
    let (sink, source, tenant) = (
        which.sink.clone(),
        which.source.clone(),
        which.tenant.clone(),
    );
    let check_names = async || {
        names::check_sink(api, sink.as_deref()).await?;
        names::check_source(api, source.as_deref()).await?;
        names::check_tenant(api, tenant.as_deref()).await
    };
    let dry_run = which.more.dry_run;
    let request = ReplayRequest::from(which);
    if dry_run {
        let preview: ReplayPreview = api
            .post(&["replays", "preview"])
            .json(&request)?
            .send()
            .await?;
        if preview.total == 0 {
            check_names().await?;
        }
        return Ok(Output::table(
            &preview,
            ["MATCHED"],
            [[preview.total.to_string()]],
        ));
    }
    let replay = start(api, request.options.kind, &request.filter, rate).await?;
    if replay.total == 0 {
        check_names().await?;
    }
    Ok(report(&follow(api, replay).await?))
}

impl From<WhichArgs<ReplayArgs>> for ReplayRequest {
    fn from(which: WhichArgs<ReplayArgs>) -> Self {
        let kind = match (which.more.delivered, which.more.filtered) {
            (true, _) => ReplayKind::Delivered,
            (_, true) => ReplayKind::Filtered,
            _ => ReplayKind::Dlq,
        };
        let filter = match kind {
            ReplayKind::Dlq => ReplayFilter::DeadLetters(which.into()),
            _ => ReplayFilter::Hooks(RangeFilter {
                source_id: which.source,
                id: None,
                tenant: which.tenant,
                sink: which.sink,
                event_type: which.more.event_type,
                since: which.since.map(Time::Text),
                until: which.until.map(Time::Text),
            }),
        };
        let options = ReplayOptions {
            kind,
            rate: None,
            max_lag_ms: None,
        };
        Self { filter, options }
    }
}

fn report(replay: &Replay) -> Output {
    let header = ["ID", "STATE", "MOVED", "DELIVERED", "DEAD", "ERROR"];
    let row = [
        replay.id.clone(),
        variant(&replay.state),
        replay.moved.to_string(),
        replay.delivered.to_string(),
        replay.dead.to_string(),
        optional(replay.error.as_ref()),
    ];
    let mut output = Output::table(replay, header, [row]);
    if replay.state != ReplayState::Done || replay.dead > 0 {
        output.exit = Exit::SomeNotDelivered;
    }
    if replay.kind == ReplayKind::Filtered && replay.skipped > 0 {
        output = output.with_notes([format!("still filtered: {}", replay.skipped)]);
    }
    output.with_notes((replay.total == 0).then_some("nothing matches"))
}

pub(super) async fn list(api: &Api) -> Result<Output> {
    let all: Replays = api.get(&["replays"]).send().await?;
    Ok(table(&all, &all.replays))
}

pub(super) async fn cancel(api: &Api, id: &str) -> Result<Output> {
    let patch = ReplayPatch {
        state: Some(RequestedState::Cancelled),
        rate: None,
        max_lag_ms: None,
    };
    let request = api.request(Method::PATCH, &["replays", id]);
    let replay: Replay = request.json(&patch)?.send().await?;
    Ok(table(&replay, std::slice::from_ref(&replay)))
}

fn table(response: &impl Serialize, replays: &[Replay]) -> Output {
    let header = [
        "ID",
        "KIND",
        "STATE",
        "CREATED_AT",
        "TOTAL",
        "MOVED",
        "DEAD",
    ];
    let rows = replays.iter().map(|replay| {
        [
            replay.id.clone(),
            variant(&replay.kind),
            variant(&replay.state),
            time(replay.created_at),
            replay.total.to_string(),
            replay.moved.to_string(),
            replay.dead.to_string(),
        ]
    });
    Output::list(response, header, rows)
}

/// Starts a replay, or resumes the one with the same kind and filter.
pub(super) async fn start(
    api: &Api,
    kind: ReplayKind,
    filter: &impl Serialize,
    rate: u32,
) -> Result<Replay> {
    let rate = Some(rate.into());
    let options = ReplayOptions {
        kind,
        rate,
        max_lag_ms: None,
    };
    let request = api.post(&["replays"]).json(&Filtered { filter, options })?;
    let replay: Replay = request.send().await?;
    if replay.state != ReplayState::Paused {
        return Ok(replay);
    }
    let patch = ReplayPatch {
        state: Some(RequestedState::Running),
        rate,
        max_lag_ms: None,
    };
    let request = api.request(Method::PATCH, &["replays", &replay.id]);
    request.json(&patch)?.send().await
}

/// Waits until the replay is stopped, or has finished with all the deliveries that it requeued.
pub(super) async fn follow(api: &Api, mut replay: Replay) -> Result<Replay> {
    tell(&format!(
        "replay {}: waiting for it to finish, including retries; it continues if this command is stopped",
        escape(&replay.id)
    ));
    while is_active(&replay) {
        sleep(POLL_INTERVAL).await;
        replay = api.get(&["replays", &replay.id]).send().await?;
    }
    Ok(replay)
}

fn is_active(replay: &Replay) -> bool {
    match replay.state {
        ReplayState::Running => true,
        // A released or rerouted hook has any number of deliveries, so the counts cannot show their end.
        ReplayState::Done
            if matches!(replay.kind, ReplayKind::Quarantine | ReplayKind::Filtered) =>
        {
            false
        }
        ReplayState::Done => replay.delivered + replay.dead < replay.moved,
        ReplayState::Paused | ReplayState::Cancelled => false,
    }
}
