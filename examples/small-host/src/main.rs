//! A webhook service on `dispatch-api` and `sink-sqs` alone.
//!
//! It has no storage: it responds with 204 once the tenant's queue has stored a hook, and otherwise
//! with 503, so that the sender retries. It does not authenticate requests.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{post, put};
use dispatch_api::consume::{
    BuiltSource, Consumer, ConsumerSettings, Received, SourceRegistry, Stop,
};
use dispatch_api::message::{HeaderField, HeaderForwarding};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{ErrorClass, Sender};
use sink_sqs as _; // links the plugin
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

const SOURCE: &str = "webhooks";
/// Senders commonly wait for ten seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(9);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(30);

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Config {
    listen: String,
    default_sink: String,
    sinks: BTreeMap<String, toml::Table>,
    consumer: toml::Table,
}

struct App {
    services: HostServices,
    sinks: BTreeMap<String, NamedSink>,
    routes: Arc<TenantRoutes>,
    sender: Sender,
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let path = std::env::args().nth(1).context("usage: small-host FILE")?;
    let text = std::fs::read_to_string(&path).context(path.clone())?;
    let config: Config = toml::from_str(&text).context(path)?;
    let listener = TcpListener::bind(&config.listen).await.context("listen")?;
    tracing::info!("listening on {}", listener.local_addr()?);

    let (stop, mut terminate) = (Stop::new(), signal(SignalKind::terminate())?);
    let running = run(config, listener, stop.clone());
    tokio::spawn(async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
        }
        stop.by(Instant::now() + DRAIN_TIMEOUT);
    });
    running.await
}

/// Serves and consumes until `stop`, and then finishes the work in flight.
async fn run(config: Config, listener: TcpListener, stop: Stop) -> Result<()> {
    let (registry, services) = (Registry::linked()?, HostServices::new());
    let mut sinks = BTreeMap::new();
    for (name, table) in config.sinks {
        let sink = NamedSink::from_table(&*name, &table, &registry, &services);
        sinks.insert(name.clone(), sink.context(format!("sinks.{name}"))?);
    }
    let queue = BuiltSource::from_table(&config.consumer, &SourceRegistry::linked()?, &services);
    let queue = queue.context("consumer")?;
    let app = Arc::new(App::new(services, sinks, &config.default_sink)?);

    tokio::try_join!(serve(app, listener, stop.clone()), consume(queue, stop))?;
    Ok(())
}

impl App {
    fn new(
        services: HostServices,
        sinks: BTreeMap<String, NamedSink>,
        default: &str,
    ) -> Result<Self> {
        let default = sinks.get(default).context("default_sink: no such sink")?;
        let table =
            RouteTable::new().with_source(SOURCE, [default.clone()], HeaderForwarding::Default);
        let routes = Arc::new(TenantRoutes::new(table));
        let sender = Sender::for_routes(Arc::clone(&routes), SOURCE).timeout(REQUEST_TIMEOUT);
        Ok(Self {
            services,
            sinks,
            routes,
            sender,
        })
    }
}

async fn serve(app: Arc<App>, listener: TcpListener, stop: Stop) -> Result<()> {
    let router = Router::new()
        .route("/webhooks/{tenant}", post(accept))
        .route("/tenants/{tenant}/sink/{name}", put(swap))
        .with_state(Arc::clone(&app));
    let requested = stop.clone();
    let server = axum::serve(listener, router)
        .with_graceful_shutdown(async move { requested.requested().await });
    tokio::select! {
        served = server => served?,
        () = stop.deadline_passed() => {}
    }
    let deadline = stop.deadline().unwrap_or_else(Instant::now);
    app.routes.drain(deadline).await;
    Ok(())
}

async fn accept(
    State(app): State<Arc<App>>,
    Path(tenant): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> StatusCode {
    let mut hook = app.services.new_envelope(SOURCE, body).with_tenant(tenant);
    if let Some(Ok(content_type)) = headers.get("content-type").map(|it| it.to_str()) {
        hook = hook.with_content_type(content_type);
    }
    let headers = headers
        .iter()
        .map(|(name, value)| HeaderField::from_bytes(name.as_str(), value.as_bytes()));
    let Err(error) = app.sender.send(hook.with_headers(headers)).await else {
        return StatusCode::NO_CONTENT;
    };
    tracing::warn!(%error, "a hook was not delivered");
    match error.class() {
        ErrorClass::Permanent => StatusCode::UNPROCESSABLE_ENTITY,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

async fn swap(
    State(app): State<Arc<App>>,
    Path((tenant, name)): Path<(String, String)>,
) -> StatusCode {
    let Some(sink) = app.sinks.get(&name) else {
        return StatusCode::NOT_FOUND;
    };
    let (sinks, deadline) = (Some(vec![sink.clone()]), Instant::now() + DRAIN_TIMEOUT);
    let report = app.routes.swap_tenant(&tenant, sinks, deadline).await;
    match report.rejected.is_empty() {
        true => StatusCode::NO_CONTENT,
        false => StatusCode::CONFLICT,
    }
}

async fn consume(queue: BuiltSource, stop: Stop) -> Result<()> {
    let consumer =
        Consumer::new(ConsumerSettings::default().with_breaker()).retry_pause(RETRY_PAUSE);
    let running = consumer.run_until(queue, handle, stop.requested());
    let report = running.await.context("consumer")?;
    tracing::info!(?report, "the consumer has stopped");
    Ok(())
}

async fn handle(received: Received) -> Result<(), Box<dyn Error + Send + Sync>> {
    let hook = received.message()?;
    tracing::info!(id = ?hook.id, tenant = ?hook.tenant_id, "handled");
    Ok(())
}
