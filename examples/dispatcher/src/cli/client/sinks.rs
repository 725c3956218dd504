//! `pause`, `resume`, `lanes` and `blocked`.

use std::time::Duration;

use anyhow::Result;
use reqwest::StatusCode;
use tokio::time::{Instant, sleep};

use super::api::{Api, Rejection};
use super::names;
use super::output::{Output, optional, time, variant};
use crate::admin::types::{BlockedKeys, DeliveryFilter, LaneQuery, Lanes, SinkStatus};

/// How long `resume` waits for the attempts that it triggers.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn pause(api: &Api, name: &str) -> Result<Output> {
    Ok(table(&api.post(&["sinks", name, "pause"]).send().await?))
}

/// The response to a resume predates the attempts that it triggers, so this waits for their result.
pub(super) async fn resume(api: &Api, name: &str) -> Result<Output> {
    let current = async || api.get(&["sinks", name]).send::<SinkStatus>().await;
    let failed_at = |sink: &SinkStatus| sink.last_error.as_ref().map(|error| error.at);
    let delivered = |sink: &SinkStatus| sink.delivered.iter().sum::<u32>();

    // The resume reports any error that matters.
    let before = current().await;
    let mut sink: SinkStatus = api.post(&["sinks", name, "resume"]).send().await?;
    let Ok(before) = before else {
        return Ok(table(&sink));
    };

    let deadline = Instant::now() + ATTEMPT_TIMEOUT;
    loop {
        if let Some(error) = &sink.last_error
            && failed_at(&sink) > failed_at(&before)
        {
            let note = format!("an attempt failed: {}: {}", error.code, error.reason);
            return Ok(table(&sink).with_notes([note]));
        }
        let is_delivering = sink.state.is_delivering() && delivered(&sink) > delivered(&before);
        if is_delivering || sink.waiting == 0 {
            return Ok(table(&sink));
        }
        if Instant::now() >= deadline {
            return Ok(table(&sink).with_notes(["resumed; the result is not known yet"]));
        }

        sleep(POLL_INTERVAL).await;
        match current().await {
            Ok(newer) => sink = newer,
            Err(error) if is_not_found(&error) => {
                sink.waiting = 0;
                let note = "resumed; the sink is no longer configured, and its backlog has moved";
                return Ok(table(&sink).with_notes([note]));
            }
            Err(error) => {
                let note = format!("resumed; cannot refresh the state: {error:#}");
                return Ok(table(&sink).with_notes([note]));
            }
        }
    }
}

fn is_not_found(error: &anyhow::Error) -> bool {
    let rejection = error.downcast_ref::<Rejection>();
    rejection.is_some_and(|rejection| rejection.status == StatusCode::NOT_FOUND)
}

fn table(sink: &SinkStatus) -> Output {
    let row = [
        sink.name.clone(),
        variant(&sink.state),
        sink.waiting.to_string(),
    ];
    Output::table(sink, ["NAME", "STATE", "WAITING"], [row])
}

pub(super) async fn lanes(api: &Api, query: LaneQuery) -> Result<Output> {
    let lanes: Lanes = api.get(&["lanes"]).query(&query)?.send().await?;
    if lanes.total == 0 {
        names::check_sink(api, query.sink.as_deref()).await?;
        names::check_tenant(api, query.tenant.as_deref()).await?;
    }

    let header = [
        "SINK",
        "TENANT_ID",
        "STATE",
        "OLDEST_S",
        "NEXT_TRY_AT",
        "CODE",
        "REASON",
    ];
    let rows = lanes.entries.iter().map(|lane| {
        let error = lane.last_error.as_ref();
        [
            lane.sink.clone(),
            lane.tenant_id.clone(),
            lane.state.condition(lane.lagging).to_owned(),
            (lane.oldest_due_ms / 1_000).to_string(),
            optional(lane.next_try_at.map(time)),
            optional(error.map(|error| &error.code)),
            optional(error.map(|error| &error.reason)),
        ]
    });

    let (shown, total) = (lanes.entries.len(), lanes.total);
    let more = (shown < total).then(|| format!("showing {shown} of {total} lanes; raise --limit"));
    Ok(Output::list(&lanes, header, rows).with_notes(more))
}

pub(super) async fn blocked_keys(api: &Api, filter: DeliveryFilter) -> Result<Output> {
    let keys: BlockedKeys = api.get(&["blocked-keys"]).query(&filter)?.send().await?;
    if keys.entries.is_empty() {
        names::check_sink(api, filter.sink.as_deref()).await?;
    }

    let header = [
        "SINK",
        "TENANT_ID",
        "KEY",
        "HOOK",
        "ATTEMPTS",
        "WAITING",
        "REASON",
    ];
    let rows = keys.entries.iter().map(|key| {
        [
            key.sink.clone(),
            optional(key.tenant_id.as_ref()),
            key.key.clone(),
            key.hook.to_string(),
            key.attempts.to_string(),
            key.waiting.to_string(),
            key.reason.clone(),
        ]
    });
    Ok(Output::list(&keys, header, rows))
}
