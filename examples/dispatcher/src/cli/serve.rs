//! `dispatcher serve`: hooks come in over HTTP, are kept on disk, and reach their sinks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{Dispatcher, Stop};
use dispatch_api::plugin::{HostServices, Problems, Registry};
use host_common::metrics;
use host_common::signals::Signals;
use host_common::terminal::{Exit, could_not_start, problems_in, tell};
use tokio::signal::unix::Signal;
use tokio::time::{Instant, sleep};

use crate::admin::{self, Operator};
use crate::claim_check::gateway;
use crate::config::Config;
use crate::health::Health;
use crate::ingest::Capture;
use crate::reload::Live;
use crate::replay;
use crate::store::{Location, Settings, Store, wait_for_server};

/// How long requests and deliveries may take once the host was told to stop.
const DRAIN_TIME: Duration = Duration::from_secs(30);
/// So long the nodes may take to get a new configuration, one after the other.
const ROUTE_PATIENCE: Duration = Duration::from_secs(300);
/// Where hooks are kept unless the configuration says so.
pub(crate) const DEFAULT_STORE: &str = "dispatcher.db";

pub(crate) async fn run(path: &Path, registry: &Registry) -> Exit {
    match serve(path, registry).await {
        Ok(()) => Exit::Done,
        Err(problem) => could_not_start(&problem),
    }
}

async fn serve(path: &Path, registry: &Registry) -> Result<(), String> {
    let services = HostServices::new();
    let wrong = |problems: Problems| problems_in(path, &problems);
    let text = Config::read(path).map_err(wrong)?;
    let config = Config::parse(&text, registry, services.clone()).map_err(wrong)?;
    let origin = config.settings.origin.as_deref();
    let instance = origin
        .map_or("default", |origin| &origin.instance)
        .to_owned();
    let metrics = metrics::record(Some(&instance)).map_err(|error| error.to_string())?;
    let kept = config.store.clone().unwrap_or_else(|| Settings {
        location: Location::File(PathBuf::from(DEFAULT_STORE)),
        ..Settings::default()
    });
    if let Location::Postgres(server) = &kept.location {
        let available = wait_for_server(server).await;
        available.map_err(|error| format!("the store {}: {error}", kept.location))?;
    }
    let store = Store::open(&kept, &config.services).await?;
    // Again, with the sources that the API made, and with sinks whose metrics are recorded.
    drop(config);
    let made = store
        .backend()
        .sources()
        .await
        .map_err(|error| error.to_string())?;
    let with_made = Config::parse_with(&text, &made, registry, services.clone());
    let mut config = with_made.map_err(|problems| {
        let hint = "these are of sources that the API made: restore what they need in the file";
        format!("{}\n{hint}", wrong(problems))
    })?;

    let cluster = store.backend().cluster();
    if cluster.is_some() {
        config.settings.route_patience = ROUTE_PATIENCE;
    }
    let stop = Stop::new();
    let health = Health::new(&instance, store.clone(), stop.clone());
    let used = (text, made);
    let live = Live::new(path, used, registry, services, store.clone(), &mut config);
    let live = live.await.map_err(|error| error.to_string())?;
    let dispatcher = Arc::new(Dispatcher::new(
        Arc::new(store.clone()),
        Arc::clone(&live.routes),
        config.services.clone(),
        config.settings,
    ));
    let operator = Arc::new(Operator {
        store: store.clone(),
        dispatcher: Arc::clone(&dispatcher),
        services: config.services.clone(),
        health: health.clone(),
        live,
    });
    let live = &operator.live;
    let asked = Some(Arc::clone(&operator));
    let admin = admin::serve(config.admin, config.access, metrics, health.clone(), asked).await?;
    let address = config.http.address;
    let capture = Capture::bind(
        config.http,
        Arc::clone(&live.sources),
        Arc::clone(&live.routes),
        store.clone(),
        config.services,
        health,
    )
    .await
    .map_err(|error| format!("cannot listen at {address}: {error}"))?;
    let address = capture.address().unwrap_or(address);
    let _ = live.capture.set(address);
    let mut claims = String::new();
    if let Some(settings) = config.claim_check {
        let address = gateway::serve(settings, store.clone()).await?;
        claims = format!("claims   http://{address}\n");
    }
    let signals =
        Signals::of_service().map_err(|error| format!("cannot listen for signals: {error}"))?;
    let (prefix, waiting) = (&live.prefix, store.counts().pending);
    tell(&format!(
        "hooks    POST http://{address}{prefix}/{{source}}\n\
         page     http://{admin}\n\
         {claims}store    {}, {waiting} deliveries wait",
        kept.location
    ));

    // Hooks that come in while the listeners drain are still delivered.
    let no_more_hooks = Stop::new();
    let capturing = async {
        // What a slow sender still sends is kept, and delivered at the next start.
        tokio::select! {
            () = capture.run(stop.clone()) => {}
            () = time_to_deliver(&stop) => {}
        }
        no_more_hooks.by(stop.deadline().unwrap_or_else(Instant::now));
    };
    let sharing_breakers = async {
        match cluster {
            Some(cluster) => cluster.share_breakers(&dispatcher).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        (report, ()) = async { tokio::join!(dispatcher.run(no_more_hooks.clone()), capturing) } => {
            if !report.is_complete() {
                tell(&format!("{} deliveries were not answered in time: they are sent again", report.unanswered));
            }
        }
        () = replay::run(store.backend()) => {}
        () = sharing_breakers => {}
        () = live.follow() => {}
        () = until_stopped(live, signals, &stop) => {}
    }
    close(&store).await;
    Ok(())
}

/// Closes the store. A failure loses nothing, and so does not change the exit status.
pub(crate) async fn close(store: &Store) {
    if let Err(error) = store.close().await {
        tracing::warn!(%error, "the store was not closed cleanly");
    }
}

/// Returns when the time to drain is two thirds over.
async fn time_to_deliver(stop: &Stop) {
    stop.requested().await;
    sleep(DRAIN_TIME * 2 / 3).await;
}

/// The first request stops in order; a second ends what still runs, and this. SIGHUP reads the
/// configuration again.
async fn until_stopped(live: &Live, (mut signals, mut hang_ups): (Signals, Signal), stop: &Stop) {
    loop {
        tokio::select! {
            _ = hang_ups.recv() => live.reload().await,
            () = signals.next() => break,
        }
    }
    tell(&"stopping: what is in flight is finished; a second request stops at once");
    stop.by(Instant::now() + DRAIN_TIME);
    signals.next().await;
    stop.by(Instant::now());
    std::future::pending::<()>().await;
}
