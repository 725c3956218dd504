//! `/v1/dlq`.

use std::time::Duration;

use axum::Json;
use tokio::time::{Instant, sleep};

use super::selection::restrict;
use super::{ApiResult, Caller, Context};
use crate::admin::extract::{Query, QueryAndBody};
use crate::admin::types::{
    AbandonOptions, DeadLetterGroups, DeadLetterPage, DeadLettered, DeliveryFilter, Discarded,
    Filtered, Paging, resolve_time,
};
use crate::http::error::ApiError;
use crate::http::grant::Scope;
use crate::model::DeadLetterCursor;

/// The limit of `total` in a filtered list of dead letters.
const MAX_COUNTED: usize = 10_000;
/// The waits for recalled deliveries to return to the store. Their sink sends nothing meanwhile.
const RECALL_DELAYS_MS: [u64; 4] = [20, 80, 200, 700];
/// How long a request waits for attempts in flight: longer than one takes by default.
const ATTEMPT_WAIT: Duration = Duration::from_secs(35);
/// Shorter than the shortest default backoff, so that no further attempt starts in between.
const ATTEMPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// List dead letters
#[utoipa::path(get, path = "/v1/dlq", tag = "dlq", params(DeliveryFilter, Paging), responses(
    (status = 200, description = "One entry per hook and sink, newest first.", body = DeadLetterPage),
))]
pub(super) async fn list_dead_letters(
    operator: Context,
    caller: Caller,
    Query(request): Query<Filtered<DeliveryFilter, Paging>>,
) -> ApiResult<Json<DeadLetterPage>> {
    let filter = restrict(&operator, &caller, request.filter.resolve(operator.now())?).await?;
    let cursor = request.options.cursor(DeadLetterCursor::parse)?;
    let limit = request.options.limit();

    let store = operator.store.backend();
    let total = match filter.is_all() {
        true => store.counts().dead,
        false => store.count_dead_letters(&filter, MAX_COUNTED).await?,
    };

    let mut page = store.list_dead_letters(&filter, cursor, limit).await?;
    let routing = store.router().state;
    for entry in &mut page.entries {
        let tenant = entry.hook.tenant_id.as_deref().unwrap_or_default();
        entry.tenant_deleted = routing.has_ended(tenant, entry.seq);
        // A destination's response may quote the payload.
        if !caller.scopes().contains(&Scope::HooksRead) {
            entry.response = None;
        }
    }

    Ok(Json(DeadLetterPage {
        total,
        entries: page.entries,
        next_cursor: page.next.map(|cursor| cursor.to_string()),
    }))
}

/// Count dead letters by sink and error code
#[utoipa::path(get, path = "/v1/dlq/groups", tag = "dlq", params(DeliveryFilter), responses(
    (status = 200, description = "The groups, most recent first.", body = DeadLetterGroups),
))]
pub(super) async fn group_dead_letters(
    operator: Context,
    caller: Caller,
    Query(filter): Query<DeliveryFilter>,
) -> ApiResult<Json<DeadLetterGroups>> {
    let filter = restrict(&operator, &caller, filter.resolve(operator.now())?).await?;
    let groups = operator.store.backend().dead_letter_groups(&filter).await?;
    let total = groups.iter().map(|group| group.count).sum();
    Ok(Json(DeadLetterGroups { total, groups }))
}

/// Discard up to 10,000 dead letters
///
/// Their hooks then expire like delivered ones. Without a filter, every dead letter matches.
#[utoipa::path(delete, path = "/v1/dlq", tag = "dlq", params(DeliveryFilter), responses(
    (status = 200, description = "Repeat the request until `deleted` is 0.", body = Discarded),
))]
pub(super) async fn discard_dead_letters(
    operator: Context,
    caller: Caller,
    QueryAndBody(filter): QueryAndBody<DeliveryFilter>,
) -> ApiResult<Json<Discarded>> {
    let filter = restrict(&operator, &caller, filter.resolve(operator.now())?).await?;
    let deleted = operator.store.backend().discard(&filter).await?;
    tracing::info!(deleted, "discarded dead letters");
    Ok(Json(Discarded { deleted }))
}

/// Dead-letter up to 10,000 pending deliveries
///
/// A delivery in flight is dead-lettered when its attempt fails. The request waits for that for up to
/// 35 seconds.
#[utoipa::path(
    post, path = "/v1/dlq", tag = "dlq",
    request_body(content = Filtered<DeliveryFilter, AbandonOptions>, example = json!({"sink": "billing"})),
    responses((status = 200, description = "To continue, repeat the request with `as_of`.", body = DeadLettered)),
)]
pub(super) async fn abandon_deliveries(
    operator: Context,
    caller: Caller,
    QueryAndBody(request): QueryAndBody<Filtered<DeliveryFilter, AbandonOptions>>,
) -> ApiResult<Json<DeadLettered>> {
    let filter = restrict(&operator, &caller, request.filter.resolve(operator.now())?).await?;
    let as_of = resolve_time("as_of", request.options.as_of, operator.now())?;
    if filter.is_all() && !request.options.all {
        let message = "expected a filter such as id, sink or tenant, or `all` set to true";
        return Err(ApiError::field("all", message));
    }

    let store = operator.store.backend();
    let mut result = store.dead_letter(&filter, as_of).await?;

    let repeat = async |earlier: DeadLettered, delay| {
        sleep(delay).await;
        let mut result = store.dead_letter(&filter, Some(earlier.as_of)).await?;
        result.dead_lettered += earlier.dead_lettered;
        ApiResult::Ok(result)
    };
    let is_done = |result: &DeadLettered| result.in_flight == 0 || result.more;

    // Most claimed deliveries only wait for a slot or a rate limit, and can be recalled.
    let sinks = result.in_flight_at.iter().cloned();
    let holds = Vec::from_iter(sinks.map(|sink| operator.dispatcher.hold(sink)));
    for delay in RECALL_DELAYS_MS {
        if !is_done(&result) {
            result = repeat(result, Duration::from_millis(delay)).await?;
        }
    }
    drop(holds);

    // The others have been sent. Their sinks serve the other tenants meanwhile.
    let deadline = Instant::now() + ATTEMPT_WAIT;
    while !is_done(&result) && Instant::now() < deadline {
        result = repeat(result, ATTEMPT_POLL_INTERVAL).await?;
    }

    if result.dead_lettered > 0 {
        let count = result.dead_lettered;
        tracing::info!(count, "dead-lettered pending deliveries");
    }
    Ok(Json(result))
}
