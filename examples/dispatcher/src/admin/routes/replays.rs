//! `/v1/replays`.

use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::http::StatusCode;
use dispatch_api::message::EnvelopeId;

use super::selection::restrict;
use super::{ApiResult, Caller, Context};
use crate::admin::Operator;
use crate::admin::extract::{Fields, JsonBody, Path};
use crate::admin::types::{
    DeliveryFilter, ErrorBody, Filtered, QuarantineFilter, RangeFilter, Replay, ReplayKind,
    ReplayOptions, ReplayPatch, ReplayPreview, ReplayRequest, ReplayToOptions, Replays, Selection,
    resolve_time,
};
use crate::http::error::ApiError;
use crate::http::grant::{Rule, Scope};
use crate::model::{Filter, Life, Lives as _, NewReplay, ReplayChange, ReplayStart, Tenant};
use crate::reload::{Missing, Subject};

const DEFAULT_RATE: i64 = 1_000;
const DEFAULT_MAX_LAG_MS: i64 = 2_000;

/// Start a replay
///
/// The kind `dlq` requeues dead letters. The kind `quarantine` verifies quarantined requests with
/// the current secrets and delivers those that pass; it takes no `sink`, `code` or `error_class`,
/// and also requires `quarantine:write`. The kind `delivered` repeats successful deliveries, and
/// `filtered` routes the hooks that no sink selected with the current filters. With `to` instead of
/// a kind, the hooks are sent to that sink, regardless of their earlier deliveries.
#[utoipa::path(
    post, path = "/v1/replays", tag = "replays",
    request_body = ReplayRequest,
    responses(
        (status = 200, description = "An unfinished replay has the same kind and filter. It now also covers what matches since its start.", body = Replay),
        (status = 202, description = "The new replay.", body = Replay),
        (status = 404, description = "`sink_not_found`: there is no sink `to`.", body = ErrorBody),
        (status = 409, description = "`too_many_replays` or `role_not_enabled`.", body = ErrorBody),
    ),
)]
pub(super) async fn create_replay(
    operator: Context,
    caller: Caller,
    fields: Fields,
) -> ApiResult<(StatusCode, Json<Replay>)> {
    let new = read_replay(&operator, &caller, &fields).await?;
    match operator.store.backend().start_replay(&new).await? {
        ReplayStart::Created(replay) => {
            tracing::info!(id = %new.id, kind = ?new.kind, rate = new.rate, "started a replay");
            Ok((StatusCode::ACCEPTED, Json(replay)))
        }
        ReplayStart::Exists(replay) => Ok((StatusCode::OK, Json(replay))),
        ReplayStart::TooMany => Err(ApiError::conflict("too_many_replays")),
    }
}

/// Count the entries that a replay would process, without starting it
#[utoipa::path(post, path = "/v1/replays/preview", tag = "replays", request_body = ReplayRequest, responses(
    (status = 200, description = "The number of matches.", body = ReplayPreview),
    (status = 404, description = "`sink_not_found`: there is no sink `to`.", body = ErrorBody),
    (status = 409, description = "`role_not_enabled`.", body = ErrorBody),
))]
pub(super) async fn preview_replay(
    operator: Context,
    caller: Caller,
    fields: Fields,
) -> ApiResult<Json<ReplayPreview>> {
    let new = read_replay(&operator, &caller, &fields).await?;
    let store = operator.store.backend();
    let total = match new.to {
        Some(_) => store.count_hooks(&new.filter).await?,
        None => store.count_replayable(new.kind, &new.filter).await?,
    };
    Ok(Json(ReplayPreview { total }))
}

async fn read_replay(
    operator: &Operator,
    caller: &Caller,
    fields: &Fields,
) -> ApiResult<NewReplay> {
    let (to, Filtered { filter, options }) = match fields.text("to") {
        Some(to) => (
            Some(to.to_owned()),
            read_directed(operator, caller, fields).await?,
        ),
        None => (None, read_by_kind(operator, caller, fields).await?),
    };
    check_kind(caller, options.kind)?;

    // Routing compares the id's time with the deletions of tenants, which the store's clock dates.
    let now = operator.store.backend().exact_time().await?;
    let [_, _, _, _, _, _, random @ ..] = *operator.services.new_envelope_id().as_bytes();
    Ok(NewReplay {
        id: EnvelopeId::v7(now.unsigned_abs(), &random),
        kind: options.kind,
        to,
        filter,
        rate: options.rate.unwrap_or(DEFAULT_RATE),
        max_lag_ms: options.max_lag_ms.unwrap_or(DEFAULT_MAX_LAG_MS),
    })
}

async fn read_directed(
    operator: &Operator,
    caller: &Caller,
    fields: &Fields,
) -> ApiResult<Filtered<Filter, ReplayOptions>> {
    if fields.text("kind").is_some() {
        return Err(ApiError::field("kind", "cannot be combined with `to`"));
    }
    let Filtered::<RangeFilter, ReplayToOptions> {
        mut filter,
        options,
    } = fields.parse()?;
    if filter.sink.is_some() {
        return Err(ApiError::field("sink", "cannot be combined with `to`"));
    }

    filter.default_to_all_time();
    let until_begins = resolve_time("until", filter.until.clone(), operator.now())?;
    let Selection {
        mut filter,
        deleted,
    } = filter.resolve(operator.now())?;
    let owner = operator.live.owner_of_sink(&options.to).await?;
    if let Some(owner) = &owner {
        let tenant = filter.tenant.get_or_insert_with(|| owner.clone());
        if tenant != owner {
            return Err(ApiError::field(
                "to",
                &format!("this sink takes only the hooks of the tenant `{owner}`"),
            ));
        }
    } else if operator.live.sink(&options.to).is_none() {
        return Err(operator.live.missing_sink(&options.to).into());
    }

    let routing = operator.store.backend().router().state;
    if deleted {
        filter = restrict(operator, caller, Selection { filter, deleted }).await?;
        // A stored replay selects a deleted tenant by the time of its end.
        let ends = [filter.until, filter.cutoff.map(|cutoff| cutoff.at)];
        filter.until = ends.into_iter().flatten().min();
    } else if let Some(name) = filter
        .tenant
        .clone()
        .filter(|name| !routing.is_vacant(name))
    {
        // For the count. The replay itself examines each hook's tenant.
        let life = routing.life(&name);
        // The day or the second of a deletion selects the deleted tenant, and never its successor.
        if until_begins.is_some_and(|at| !life.has_time(at)) {
            filter.until = filter.until.min(life.began_after());
        } else if until_begins.is_some() && owner.is_none() {
            check_one_life(life, &filter)?;
        }
        if !life.is_preceded_by(&filter) {
            filter = Tenant { name, life }.restrict(filter);
        }
    }

    let options = ReplayOptions {
        kind: ReplayKind::Delivered,
        rate: options.rate,
        max_lag_ms: options.max_lag_ms,
    };
    Ok(Filtered { filter, options })
}

/// Rejects a range that ends after a deletion and begins before it. The operator may mean the deleted
/// tenant, and the target would then receive the hooks of its successor.
fn check_one_life(life: Life, filter: &Filter) -> ApiResult<()> {
    let begins_before = |deletion: &i64| filter.since.is_none_or(|since| since <= *deletion);
    let Some(deletion) = life
        .began_after()
        .filter(|_| filter.id.is_none())
        .filter(begins_before)
    else {
        return Ok(());
    };

    let time = UNIX_EPOCH + Duration::from_millis(deletion.unsigned_abs());
    let time = humantime::format_rfc3339_seconds(time);
    Err(ApiError::field(
        "until",
        &format!(
            "the range covers two tenants with this name; end it at {time} for the one that was \
             deleted then, or begin it later for the current one"
        ),
    ))
}

async fn read_by_kind(
    operator: &Operator,
    caller: &Caller,
    fields: &Fields,
) -> ApiResult<Filtered<Filter, ReplayOptions>> {
    let now = operator.now();
    let (selection, options) = match fields.text("kind") {
        Some("dlq") => {
            let request: Filtered<DeliveryFilter, ReplayOptions> = fields.parse()?;
            (request.filter.resolve(now)?, request.options)
        }
        Some("quarantine") => {
            let request: Filtered<QuarantineFilter, ReplayOptions> = fields.parse()?;
            (request.filter.resolve(now)?, request.options)
        }
        Some("delivered" | "filtered") => {
            let request: Filtered<RangeFilter, ReplayOptions> = fields.parse()?;
            (request.filter.resolve(now)?, request.options)
        }
        Some("archive") => return Err(ApiError::role_not_enabled("storage")),
        _ => {
            return Err(ApiError::field(
                "kind",
                "expected dlq, quarantine, delivered or filtered",
            ));
        }
    };
    if selection.deleted {
        let message = "only a replay with `to` (`--to SINK`) sends a deleted tenant's hooks, and \
                       its quarantined requests are never released";
        return Err(ApiError::field("deleted", message));
    }

    // For the count. The replay itself skips the hooks of deleted tenants.
    let filter = restrict(operator, caller, selection).await?;
    Ok(Filtered { filter, options })
}

fn check_kind(caller: &Caller, kind: ReplayKind) -> ApiResult<()> {
    match kind {
        ReplayKind::Quarantine => caller.check(Rule::Global(&[Scope::QuarantineWrite])),
        ReplayKind::Dlq | ReplayKind::Delivered | ReplayKind::Filtered => Ok(()),
    }
}

fn is_visible(operator: &Operator, caller: &Caller, replay: &Replay) -> bool {
    match replay.filter.tenant.as_deref() {
        None => caller.tenants().is_none(),
        tenant => caller
            .view(tenant, operator)
            .is_some_and(|life| life.has_time(replay.created_at)),
    }
}

/// List replays
#[utoipa::path(get, path = "/v1/replays", tag = "replays", responses(
    (status = 200, description = "Unfinished replays and the last 100 finished ones.", body = Replays),
))]
pub(super) async fn list_replays(operator: Context, caller: Caller) -> ApiResult<Json<Replays>> {
    let mut replays = operator.store.backend().list_replays(None).await?;
    replays.retain(|replay| is_visible(&operator, &caller, replay));
    Ok(Json(Replays { replays }))
}

/// Get a replay
#[utoipa::path(get, path = "/v1/replays/{id}", tag = "replays", responses(
    (status = 200, description = "The replay.", body = Replay),
    (status = 404, description = "`replay_not_found`.", body = ErrorBody),
))]
pub(super) async fn get_replay(
    operator: Context,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Json<Replay>> {
    let replay = operator.store.backend().replay(&id).await?;
    let replay = replay.filter(|replay| is_visible(&operator, &caller, replay));
    replay.map(Json).ok_or_else(|| not_found(&id))
}

/// Pause, resume or cancel a replay, or change its rate
#[utoipa::path(patch, path = "/v1/replays/{id}", tag = "replays", request_body = ReplayPatch, responses(
    (status = 200, description = "The changed replay.", body = Replay),
    (status = 404, description = "`replay_not_found`.", body = ErrorBody),
    (status = 409, description = "`replay_finished`.", body = ErrorBody),
))]
pub(super) async fn update_replay(
    operator: Context,
    caller: Caller,
    Path(id): Path<String>,
    JsonBody(patch): JsonBody<ReplayPatch>,
) -> ApiResult<Json<Replay>> {
    let store = operator.store.backend();
    let replay = store.replay(&id).await?.ok_or_else(|| not_found(&id))?;
    check_kind(&caller, replay.kind)?;
    if replay.state.is_finished() {
        return Err(ApiError::conflict("replay_finished"));
    }
    let change = ReplayChange {
        state: patch.state.map(Into::into),
        rate: patch.rate,
        max_lag_ms: patch.max_lag_ms,
    };
    let updated = store.update_replay(&id, change).await?;
    updated.map(Json).ok_or_else(|| not_found(&id))
}

fn not_found(id: &str) -> ApiError {
    Missing::new(Subject::Replay, id).into()
}
