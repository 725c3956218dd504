//! `/v1/status`, `/v1/series`, `/v1/outages` and `/v1/rejections`.

use axum::Json;

use super::selection::select_tenant;
use super::{ApiResult, Caller, Context};
use crate::admin::extract::Query;
use crate::admin::types::{
    Assessment, Chart, ErrorBody, List, Outage, OutageQuery, Period, RejectionQuery, Rejections,
    SeriesQuery, TenantQuery, resolve_time,
};
use crate::http::error::ApiError;
use crate::model::Tenant;
use crate::reload::{Missing, Subject};
use crate::status::{REJECTION_WINDOW_MS, advise};

const OUTAGE_WINDOW_MS: i64 = 3 * 24 * 3_600_000;

/// List the current problems
#[utoipa::path(get, path = "/v1/status", tag = "status", params(TenantQuery), responses(
    (status = 200, description = "The assessment, whatever its level.", body = Assessment),
))]
pub(super) async fn get_status(
    operator: Context,
    caller: Caller,
    Query(query): Query<TenantQuery>,
) -> ApiResult<Json<Assessment>> {
    let tenant = caller.select_tenant(query.tenant)?;
    let status = operator.inspector.status(tenant.as_deref()).await?;
    Ok(Json(Assessment {
        at: status.at,
        level: status.level,
        problems: status.problems,
    }))
}

/// Get the time series of the service or a sink
#[utoipa::path(get, path = "/v1/series", tag = "status", params(SeriesQuery), responses(
    (status = 200, description = "The counts of all nodes.", body = Chart),
    (status = 404, description = "`sink_not_found`: the sink is not the tenant's.", body = ErrorBody),
))]
pub(super) async fn get_series(
    operator: Context,
    caller: Caller,
    Query(query): Query<SeriesQuery>,
) -> ApiResult<Json<Chart>> {
    let sink = query.sink.as_deref();
    let tenant = select_tenant(&operator, &caller, query.tenant).await?;
    if let Some(tenant) = &tenant {
        let sink =
            sink.ok_or_else(|| ApiError::field("sink", "required for the series of a tenant"))?;
        if !operator.live.own_sinks(&tenant.name).contains(sink) {
            let missing = Missing::new(Subject::Sink, sink);
            return Err(missing
                .with_hint("a tenant has a series only for its own sinks")
                .into());
        }
    }

    let store = operator.store.backend();
    let mut series = store
        .series(query.period.unwrap_or(Period::Hour), sink)
        .await?;
    let mut outages = store.outages(series.start, sink).await?;

    if let Some(Tenant { life, .. }) = tenant {
        for counts in [&mut series.delivered, &mut series.failed, &mut series.dead] {
            life.trim(counts, series.start, series.step_ms);
        }
        outages.retain(|outage| life.has_time(outage.started_at));
    }
    Ok(Json(Chart { series, outages }))
}

/// List the times during which a circuit breaker was open
#[utoipa::path(get, path = "/v1/outages", tag = "status", params(OutageQuery), responses(
    (status = 200, description = "Up to 1,000 outages, latest first.", body = List<Outage>),
))]
pub(super) async fn list_outages(
    operator: Context,
    caller: Caller,
    Query(query): Query<OutageQuery>,
) -> ApiResult<Json<List<Outage>>> {
    let tenant = select_tenant(&operator, &caller, query.tenant).await?;
    let now = operator.now();
    let since = resolve_time("since", query.since, now)?.unwrap_or(now - OUTAGE_WINDOW_MS);

    let store = operator.store.backend();
    let mut entries = store.outages(since, query.sink.as_deref()).await?;

    if let Some(Tenant { name, life }) = tenant {
        let (sinks, own) = (
            operator.live.reachable_sinks(&name),
            operator.live.own_sinks(&name),
        );
        entries.retain(|outage| match &outage.tenant_id {
            Some(affected) => *affected == name && life.has_time(outage.started_at),
            None if own.contains(&outage.sink) => life.has_time(outage.started_at),
            None => {
                sinks.contains(&*outage.sink) && outage.ended_at.is_none_or(|at| life.has_time(at))
            }
        });

        // The error of a whole shared sink may be another tenant's.
        for outage in &mut entries {
            if outage.tenant_id.is_none() && !own.contains(&outage.sink) {
                outage.code = None;
            }
        }
    }
    Ok(Json(List { entries }))
}

/// Count rejected requests by source, tenant and reason
#[utoipa::path(get, path = "/v1/rejections", tag = "status", params(RejectionQuery), responses(
    (status = 200, description = "Up to 1,000 groups, largest first.", body = List<Rejections>),
))]
pub(super) async fn list_rejections(
    operator: Context,
    caller: Caller,
    Query(query): Query<RejectionQuery>,
) -> ApiResult<Json<List<Rejections>>> {
    let tenant = select_tenant(&operator, &caller, query.tenant).await?;
    let now = operator.now();
    let since = resolve_time("since", query.since, now)?.unwrap_or(now - REJECTION_WINDOW_MS);
    let store = operator.store.backend();
    let mut entries = store.rejections(since, tenant.as_ref()).await?;
    for entry in &mut entries {
        entry.advice = advise(entry);
    }
    Ok(Json(List { entries }))
}
