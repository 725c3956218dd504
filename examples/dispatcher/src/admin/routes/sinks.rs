//! `/v1/sinks`: how each sink is doing, to pause and to try it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use dispatch_api::dispatch::OpenBreaker;
use futures_util::stream;
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::admin::Operator;
use crate::config::SinkInfo;
use crate::http::error::ApiError;
use crate::store::SinkState;

/// How often a page that stays open is told what changed.
const EVERY: Duration = Duration::from_secs(1);
/// So many tenants whose own sinks are down are named.
const MOST_NAMED: usize = 10;
/// Retries that succeed sooner are routine.
const FAILING_AFTER_MS: i64 = 3_000;

impl Operator {
    async fn look(&self) -> Result<Value, ApiError> {
        let overview = self.store.backend().overview().await?;
        let open = self.dispatcher.open_breakers();
        let mut delivered = vec![0; overview.accepted.len()];
        let mut known = BTreeMap::new();
        for sink in overview.sinks {
            let sums = delivered.iter_mut().zip(&sink.delivered);
            sums.for_each(|(sum, count)| *sum += count);
            known.insert(sink.name.to_string(), sink);
        }
        let mut sinks = Vec::new();
        for info in &self.live.sinks() {
            let state = known.remove(&info.name).unwrap_or_default();
            sinks.push(view(&info.name, Some(info), state, &open, overview.now));
        }
        // What left the configuration.
        known.retain(|_, sink| sink.counts.pending > 0 || sink.counts.dead > 0);
        let others = known.into_iter();
        sinks.extend(others.map(|(name, state)| view(&name, None, state, &open, overview.now)));
        let counts = self.store.counts();
        Ok(json!({
            "at": overview.now,
            "ready": self.health.ready().1["status"],
            "reason": self.store.backend().fault(),
            "accepted": overview.accepted,
            "delivered": delivered,
            "dead": overview.died,
            "waiting": counts.pending,
            "dead_letters": counts.dead,
            "sinks": sinks,
        }))
    }

    async fn look_at(&self, sink: &str) -> Result<Value, ApiError> {
        let mut all = self.look().await?;
        let sinks = all["sinks"].as_array_mut().map(std::mem::take);
        let mut sinks = sinks.unwrap_or_default().into_iter();
        let sink = sinks.find(|known| known["name"] == sink);
        sink.ok_or_else(|| ApiError::not_found("sink_not_found"))
    }
}

/// A sink as people see it. `info` is missing where it is configured no more.
fn view(
    name: &str,
    info: Option<&SinkInfo>,
    sink: SinkState,
    open: &[OpenBreaker],
    now: i64,
) -> Value {
    let open = open.iter().filter(|breaker| *breaker.sink == *name);
    let next_try = open.clone().map(|breaker| breaker.until).min();
    let next_try = next_try.map(|until| until.saturating_duration_since(Instant::now()));
    // Naming some tenants would suggest that the others are served.
    let is_down_for_all = open.clone().any(|breaker| breaker.tenant.is_none());
    let tenants = open.filter_map(|breaker| breaker.tenant.as_ref().filter(|_| !is_down_for_all));
    let (age, tenant) = sink.oldest_due.unzip();
    let state = match (sink.paused_at, next_try) {
        (Some(_), _) => "paused",
        (None, Some(_)) => "down",
        (None, None) if sink.blocked_keys > 0 => "blocked",
        // Too few hooks to open a circuit breaker.
        (None, None) if sink.counts.scheduled > 0 && age >= Some(FAILING_AFTER_MS) => "failing",
        (None, None) => "healthy",
    };
    let mut delivered = sink.delivered;
    delivered.resize(60, 0);
    json!({
        "name": name,
        "kind": info.map(|info| &info.kind),
        "to": info.map(|info| &info.to),
        "state": state,
        "waiting": sink.counts.pending,
        "tenants_waiting": sink.tenants_waiting,
        "retrying": sink.counts.scheduled,
        "blocked_keys": sink.blocked_keys,
        "oldest_due_ms": age.unwrap_or(0),
        "oldest_tenant": tenant.as_deref(),
        "dead_letters": sink.counts.dead,
        "next_try_at": next_try.map(|pause| now + pause.as_millis() as i64),
        "paused_at": sink.paused_at,
        "down_tenants": tenants.take(MOST_NAMED).collect::<Vec<_>>(),
        "delivered": delivered,
        "last_error": sink.last_error,
    })
}

pub(crate) async fn list(
    State(operator): State<Arc<Operator>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let accept = headers.get(header::ACCEPT).map(|value| value.as_bytes());
    if accept != Some(b"text/event-stream") {
        return Ok(Json(operator.look().await?).into_response());
    }
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let events = stream::unfold((operator, ticks), async |(operator, mut ticks)| {
        loop {
            ticks.tick().await;
            if let Ok(sinks) = operator.look().await {
                let event = Event::default().data(sinks.to_string());
                return Some((Ok::<_, Infallible>(event), (operator, ticks)));
            }
        }
    });
    Ok(Sse::new(events)
        .keep_alive(KeepAlive::default())
        .into_response())
}

pub(crate) async fn act(
    State(operator): State<Arc<Operator>>,
    Path((name, action)): Path<(String, String)>,
) -> Result<Json<Value>, ApiError> {
    operator.look_at(&name).await?;
    match &*action {
        "pause" => operator.store.backend().set_paused(&name, true).await?,
        "resume" => {
            operator.store.backend().set_paused(&name, false).await?;
            for open in operator.dispatcher.open_breakers() {
                if *open.sink == *name {
                    let tenant = open.tenant.unwrap_or_default();
                    operator.dispatcher.probe(open.sink, tenant);
                }
            }
        }
        "probe" => {
            if let Some(tenant) = operator.store.backend().probe(&name).await? {
                operator.dispatcher.probe(&*name, &*tenant);
            }
        }
        _ => return Err(ApiError::not_found("not_found")),
    }
    tracing::info!(sink = name, action, "an operator's request");
    Ok(Json(operator.look_at(&name).await?))
}
