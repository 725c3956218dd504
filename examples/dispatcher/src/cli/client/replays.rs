//! `replay` and `replays`.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use anyhow::Result;
use host_common::terminal::{Exit, escape, tell, warn};
use reqwest::Method;
use serde::Serialize;
use tokio::time::sleep;

use super::api::Api;
use super::attempts::is_paused;
use super::names;
use super::output::{Output, optional, time, variant};
use crate::admin::types::{
    DeliveryFilter, Filtered, HookFilter, HookRecord, HookState, RangeFilter, Replay, ReplayFilter,
    ReplayKind, ReplayMode, ReplayOptions, ReplayPatch, ReplayPreview, ReplayRequest, ReplayState,
    ReplayToOptions, Replays, RequestedState, Time,
};
use crate::cli::args::operate::{ReplayArgs, WhichArgs};
use crate::tenant::DEFAULT_TENANT;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_POLLS: u32 = 8;
const MAX_INSPECTED_HOOKS: usize = 1_000;
/// Each costs several requests.
const MAX_INSPECTED_LANES: usize = 10;
const NO_DEAD_LETTERS: &str =
    "no dead letter matches; to replay other hooks, add --delivered or --filtered, with --since";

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
    let request = request(which, (!dry_run).then_some(rate.into()));
    let selects_dead_letters = matches!(request.filter, ReplayFilter::DeadLetters(_));
    let preview = async || {
        let preview = api.post(&["replays", "preview"]).json(&request)?;
        preview.send::<ReplayPreview>().await
    };

    // A name that is no longer configured may still select hooks.
    if let Err(unknown) = check_names().await
        && preview().await?.total == 0
    {
        return Err(unknown);
    }

    if dry_run {
        let preview = preview().await?;
        let row = [preview.total.to_string()];
        let note = (preview.total == 0 && selects_dead_letters).then_some(NO_DEAD_LETTERS);
        let output = Output::table(&preview, ["MATCHED"], [row]).with_notes(note);
        return Ok(output.with_notes(sink.as_deref().and_then(earlier_sinks)));
    }

    let replay = submit(api, &request, rate).await?;
    Ok(report(&follow(api, replay).await?))
}

fn request(mut which: WhichArgs<ReplayArgs>, rate: Option<i64>) -> ReplayRequest {
    let kind = match (which.more.delivered, which.more.filtered) {
        (true, _) => ReplayKind::Delivered,
        (_, true) => ReplayKind::Filtered,
        _ => ReplayKind::Dlq,
    };
    let (id, to, max_lag_ms) = (which.more.id, which.more.to.take(), None);
    let filter = match (kind, &to) {
        (ReplayKind::Dlq, None) => ReplayFilter::DeadLetters(DeliveryFilter { id, ..which.into() }),
        _ => ReplayFilter::Hooks(RangeFilter {
            source_id: which.source,
            id,
            tenant: which.tenant,
            deleted: which.deleted,
            sink: which.sink,
            event_type: which.more.event_type,
            since: which.since.map(Time::Text),
            until: which.until.map(Time::Text),
        }),
    };

    let options = match to {
        Some(to) => ReplayMode::To(ReplayToOptions {
            to,
            rate,
            max_lag_ms,
        }),
        None => ReplayMode::Kind(ReplayOptions {
            kind,
            rate,
            max_lag_ms,
        }),
    };
    ReplayRequest { filter, options }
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
    if replay.state == ReplayState::Done && unsettled(replay) > 0 {
        output.exit = Exit::SomeNotDelivered;
        output = output.with_notes([format!(
            "filtered or erased meanwhile: {}",
            unsettled(replay)
        )]);
    }
    if replay.expired > 0 {
        output.exit = Exit::SomeNotDelivered;
        output = output.with_notes([format!(
            "expired before their turn, and not sent: {}; `store.keep` sets how long hooks are stored",
            replay.expired
        )]);
    }
    if replay.skipped > 0 {
        output = output.with_notes([skipped(replay)]);
    }

    let notes: &[&str] = match (replay.total, replay.kind, &replay.filter.sink) {
        (0, ReplayKind::Dlq, None) => &[
            NO_DEAD_LETTERS,
            "the dead letters of a replay with --to need --sink",
        ],
        (0, ReplayKind::Dlq, _) => &[NO_DEAD_LETTERS],
        (0, ..) => &["nothing matches"],
        _ => &[],
    };
    output
        .with_notes(notes.iter().copied())
        .with_notes(replay.filter.sink.as_deref().and_then(earlier_sinks))
}

/// A note for a tenant's own sink, which has often replaced another one.
fn earlier_sinks(sink: &str) -> Option<String> {
    let (tenant, _) = sink.split_once(':')?;
    Some(format!(
        "--sink selects by the sink that a hook had at the time; to include the tenant's earlier \
         sinks, use --tenant {tenant} instead"
    ))
}

fn skipped(replay: &Replay) -> String {
    let count = replay.skipped;
    let deleted = "including any hooks of deleted tenants, which only --to replays";
    match (&replay.to, replay.kind) {
        (Some(sink), _) => {
            format!(
                "not sent to {sink}, for example because of its filter: {count}; if a deleted tenant's \
                 name has been reused, its hooks need --id, or --tenant and --deleted"
            )
        }
        (None, ReplayKind::Filtered) => format!("still filtered: {count}, {deleted}"),
        (None, _) => {
            format!(
                "filtered, merged, without a route, or repeated by another request: {count}, {deleted}"
            )
        }
    }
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
        "TO",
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
            optional(replay.to.as_ref()),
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
    let options = ReplayOptions {
        kind,
        rate: Some(rate.into()),
        max_lag_ms: None,
    };
    submit(api, &Filtered { filter, options }, rate).await
}

async fn submit(api: &Api, request: &impl Serialize, rate: u32) -> Result<Replay> {
    let replay: Replay = api.post(&["replays"]).json(request)?.send().await?;
    if replay.state != ReplayState::Paused {
        return Ok(replay);
    }
    let patch = ReplayPatch {
        state: Some(RequestedState::Running),
        rate: Some(rate.into()),
        max_lag_ms: None,
    };
    let request = api.request(Method::PATCH, &["replays", &replay.id]);
    request.json(&patch)?.send().await
}

/// Waits until the replay is stopped, or has finished with all the deliveries that it requeued.
pub(super) async fn follow(api: &Api, mut replay: Replay) -> Result<Replay> {
    let to = replay.to.as_ref().map(|sink| format!(" to {sink}"));
    tell(&format!(
        "replay {}{}: waiting for it to finish, including retries; it continues if this command is stopped",
        escape(&replay.id),
        escape(&to.unwrap_or_default())
    ));

    let mut idle_polls: u32 = 0;
    let mut told = HashSet::new();
    while is_active(&replay) {
        // A route change can filter requeued deliveries, so the counts may never add up.
        let is_stalled =
            idle_polls.is_power_of_two() && (idle_polls >= IDLE_POLLS || unsettled(&replay) <= 0);
        let is_settled = is_stalled && has_nothing_pending(api, &replay, &mut told).await?;

        sleep(POLL_INTERVAL).await;
        let newer: Replay = api.get(&["replays", &replay.id]).send().await?;
        if is_settled {
            return Ok(newer);
        }

        if let Some(cause) = newer
            .waiting
            .as_ref()
            .filter(|cause| told.insert((*cause).clone()))
        {
            tell(&format!("waiting: {}", escape(cause)));
        }

        let is_idle = newer.state == ReplayState::Done && unsettled(&newer) == unsettled(&replay);
        idle_polls = if is_idle { idle_polls + 1 } else { 0 };
        replay = newer;
    }
    Ok(replay)
}

/// In doubt, it is true only if the counts cannot show the end either. Reports the pauses that delay
/// the replay's deliveries, unless they are in `told`.
async fn has_nothing_pending(
    api: &Api,
    replay: &Replay,
    told: &mut HashSet<String>,
) -> Result<bool> {
    // Such a replay may send the hooks of a deleted tenant, which a list by tenant omits.
    let may_be_of_deleted =
        replay.to.is_some() && (replay.filter.until.is_some() || replay.filter.id.is_some());
    let filter = HookFilter {
        source_id: replay.filter.source_id.clone(),
        tenant: replay.filter.tenant.clone().filter(|_| !may_be_of_deleted),
        state: Some(HookState::Waiting),
        ..HookFilter::default()
    };
    let pending = api.list::<HookRecord>("hooks", &filter, None, MAX_INSPECTED_HOOKS);
    let page = names::if_permitted(pending.await)?;

    let mut lanes = BTreeMap::new();
    for hook in page.iter().flat_map(|page| &page.entries) {
        let tenant = hook.summary.tenant_id.as_deref().unwrap_or(DEFAULT_TENANT);
        let pending = hook.deliveries.iter().filter(|delivery| {
            Some(delivery.state) == HookState::Waiting.of_delivery()
                && delivery.replay_id.as_ref() == Some(&replay.id)
        });
        lanes.extend(pending.map(|delivery| ((tenant, &*delivery.sink), hook)));
    }

    let is_pending = !lanes.is_empty();
    for ((tenant, sink), hook) in lanes.into_iter().take(MAX_INSPECTED_LANES) {
        let cause = format!(
            "delivery for the tenant `{tenant}` to the sink `{sink}` is paused; see `dispatcher status`"
        );
        if !told.contains(&cause) && is_paused(api, hook, sink).await {
            tell(&format!("waiting: {}", escape(&cause)));
            told.insert(cause);
        }
    }

    if is_pending || page.is_some_and(|page| page.next_cursor.is_none()) {
        return Ok(!is_pending);
    }

    let gives_up = replay.kind == ReplayKind::Quarantine || unsettled(replay) <= 0;
    if gives_up {
        warn(&"some deliveries may still be pending; see `dispatcher hooks --state waiting`");
    }
    Ok(gives_up)
}

fn unsettled(replay: &Replay) -> i64 {
    replay.moved - replay.delivered - replay.dead
}

fn is_active(replay: &Replay) -> bool {
    match replay.state {
        ReplayState::Running => true,
        // A released or rerouted hook has any number of deliveries, so the counts cannot show their end.
        ReplayState::Done
            if matches!(replay.kind, ReplayKind::Quarantine | ReplayKind::Filtered) =>
        {
            replay.moved > 0
        }
        ReplayState::Done => unsettled(replay) > 0,
        ReplayState::Paused | ReplayState::Cancelled => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn report_with(field: &str, value: Value) -> Output {
        let mut replay = json!({
            "id": "r", "kind": "dlq", "state": "done", "filter": {}, "rate": 1, "max_lag_ms": 1,
            "created_at": 0, "updated_at": 0, "total": 2, "scanned": 2, "moved": 1,
            "delivered": 1, "skipped": 0, "dead": 0,
        });
        replay[field] = value;
        report(&serde_json::from_value(replay).unwrap())
    }

    #[test]
    fn a_replay_exits_with_3_unless_it_has_delivered_what_it_should() {
        for (field, value, exit) in [
            ("skipped", json!(1), Exit::Done),
            ("expired", json!(1), Exit::SomeNotDelivered),
            ("dead", json!(1), Exit::SomeNotDelivered),
            ("delivered", json!(0), Exit::SomeNotDelivered),
            ("state", json!("cancelled"), Exit::SomeNotDelivered),
        ] {
            assert_eq!(report_with(field, value).exit, exit, "{field}");
        }
    }

    #[test]
    fn a_replay_by_the_sink_of_a_tenant_points_to_its_earlier_sinks() {
        for (filter, has_hint) in [
            (json!({"sink": "acme:queue"}), true),
            (json!({"sink": "main"}), false),
            (json!({"tenant": "acme"}), false),
        ] {
            let notes = report_with("filter", filter).notes.concat();
            assert_eq!(notes.contains("--tenant acme"), has_hint, "{notes}");
        }
    }
}
