//! A webhook service on `dispatch-api` and `sink-sqs` alone.
//!
//! It has no storage: it responds with 204 once the tenant's queue has stored a hook, and otherwise
//! with 503, so that the sender retries. It does not authenticate requests.
//!
//! SIGHUP reloads the sinks and tenants from the configuration file. If the file is invalid, or a
//! new or changed sink fails its check, the routes stay as they are. `GET /health` responds with 503
//! if a sink in use fails its check. An inconclusive check passes, such as that of a `{tenant_id}`
//! template.

mod config;
mod routing;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post, put};
use dispatch_api::consume::{BuiltSource, Consumer, Received, SourceRegistry, Stop};
use dispatch_api::message::HeaderField;
use dispatch_api::plugin::HostServices;
use dispatch_api::{ErrorClass, Sender};
use rustix::process::{Resource, getrlimit, setrlimit};
use sink_sqs as _; // links the plugin
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use crate::config::Config;
use crate::routing::{DRAIN_TIMEOUT, Routing, SOURCE, check};

/// Senders commonly wait for ten seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(9);

struct App {
    services: HostServices,
    routing: Routing,
    sender: Sender,
}

impl App {
    fn new(config: Config) -> Result<Self> {
        let services = HostServices::new();
        let routing = Routing::new(config, services.clone())?;
        let routes = Arc::clone(&routing.routes);
        let sender = Sender::for_routes(routes, SOURCE).timeout(REQUEST_TIMEOUT);
        Ok(Self {
            services,
            routing,
            sender,
        })
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    raise_file_limit();
    let hangup = signal(SignalKind::hangup())?;
    let mut terminate = signal(SignalKind::terminate())?;

    let path = std::env::args().nth(1).context("usage: small-host FILE")?;
    let config = Config::read(&path)?;
    let app = Arc::new(App::new(config.clone())?);
    let listener = TcpListener::bind(&config.listen).await.context("listen")?;
    tracing::info!("listening on {}", listener.local_addr()?);

    let (stop, consumer) = (Stop::new(), config.consumer.clone());
    let running = run(Arc::clone(&app), consumer, listener, stop.clone());
    tokio::spawn(async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
            () = reload_on(hangup, &path, &config, &app.routing) => {}
        }
        stop.by(Instant::now() + DRAIN_TIMEOUT);
    });
    running.await
}

/// Each request in flight needs a file. With the usual limit of 1,024, destinations that hang could
/// use up the files of the other tenants.
fn raise_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

async fn reload_on(mut signal: Signal, path: &str, initial: &Config, routing: &Routing) {
    while signal.recv().await.is_some() {
        let reloading = async {
            let config = Config::read(path)?;
            if config.listen != initial.listen || config.consumer != initial.consumer {
                tracing::warn!("a change to `listen` or `consumer` needs a restart");
            }
            routing.reload(config).await
        };

        match reloading.await {
            Ok(()) => tracing::info!("reloaded {path}"),
            Err(error) => tracing::error!("the routes are unchanged: {error:#}"),
        }
    }
}

/// Serves and consumes until `stop`, and then finishes the work in flight.
async fn run(
    app: Arc<App>,
    consumer: toml::Table,
    listener: TcpListener,
    stop: Stop,
) -> Result<()> {
    let queue = BuiltSource::from_table(&consumer, &SourceRegistry::linked()?, &app.services);
    let queue = queue.context("consumer")?;

    tokio::try_join!(serve(app, listener, stop.clone()), consume(queue, stop))?;
    Ok(())
}

async fn serve(app: Arc<App>, listener: TcpListener, stop: Stop) -> Result<()> {
    let router = Router::new()
        .route("/webhooks/{tenant}", post(accept))
        .route("/tenants/{tenant}/sink/{name}", put(swap))
        .route("/health", get(health))
        .with_state(Arc::clone(&app));
    let requested = stop.clone();
    let server = axum::serve(listener, router)
        .with_graceful_shutdown(async move { requested.requested().await });
    tokio::select! {
        served = server => served?,
        () = stop.deadline_passed() => {}
    }
    let deadline = stop.deadline().unwrap_or_else(Instant::now);
    app.routing.routes.drain(deadline).await;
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
    match app.routing.move_tenant(tenant, name).await {
        Ok(true) => StatusCode::NO_CONTENT,
        Ok(false) => StatusCode::NOT_FOUND,
        // The routes have logged the cause.
        Err(_) => StatusCode::CONFLICT,
    }
}

/// Checks the sinks in use. Use it for monitoring, and not as a liveness probe: one tenant's
/// destination can fail it.
async fn health(State(app): State<Arc<App>>) -> (StatusCode, String) {
    match check(&app.routing.routes.sinks()).await {
        Ok(unverified) if unverified.is_empty() => (StatusCode::OK, "ok\n".to_owned()),
        Ok(unverified) => (StatusCode::OK, format!("not verified: {unverified:?}\n")),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

async fn consume(queue: BuiltSource, stop: Stop) -> Result<()> {
    let consumer = Consumer::default().with_breaker();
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
