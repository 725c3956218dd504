//! Starts a replay and waits for its result.

use std::time::Duration;

use anyhow::Result;
use host_common::terminal::{escape, tell};
use reqwest::Method;
use serde::Serialize;
use tokio::time::sleep;

use super::api::Api;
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
        // A released hook has any number of deliveries, so the counts cannot show their end.
        ReplayState::Done if replay.kind == ReplayKind::Quarantine => false,
        ReplayState::Done => replay.delivered + replay.dead < replay.moved,
        ReplayState::Paused | ReplayState::Cancelled => false,
    }
}
