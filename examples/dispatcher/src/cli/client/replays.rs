//! Starts a replay and waits for its result.

use std::time::Duration;

use anyhow::Result;
use host_common::terminal::{Exit, escape, tell};
use reqwest::Method;
use serde::Serialize;
use tokio::time::sleep;

use super::api::Api;
use super::output::{Output, optional, variant};
use crate::admin::types::{
    Filtered, Replay, ReplayKind, ReplayOptions, ReplayPatch, ReplayState, RequestedState,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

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

/// Waits until the replay is stopped, or all its deliveries have finished.
pub(super) async fn follow(api: &Api, mut replay: Replay) -> Result<Replay> {
    tell(&format!(
        "replay {}: waiting for its deliveries, including their retries; it continues if this command is stopped",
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
        ReplayState::Done => replay.delivered + replay.dead < replay.moved,
        ReplayState::Paused | ReplayState::Cancelled => false,
    }
}

pub(super) fn report(replay: &Replay) -> Output {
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
    output.with_notes((replay.total == 0).then_some("nothing matches"))
}
