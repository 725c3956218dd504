//! `dispatcher send`: delivers the hooks of a file or pipe, then exits.

mod dead_letters;
mod diagnostics;
pub(crate) mod hook;
pub(crate) mod input;
mod intake;
mod output;
mod pipeline;
mod report;

use std::path::Path;
use std::sync::Arc;

use anyhow::bail;
use arc_swap::ArcSwap;
use dispatch_api::dispatch::Stop;
use dispatch_api::plugin::{HostServices, Registry};
use host_common::metrics;
use host_common::signals::Signals;
use host_common::terminal::{Exit, problems_in, tell};
use metrics_exporter_prometheus::PrometheusHandle;

use self::dead_letters::DeadLetters;
use self::input::Input;
use self::pipeline::{DRAIN_TIME, Output, send};
use self::report::Summary;
use super::args::SendArgs;
use super::serve;
use crate::admin;
use crate::config::Config;
use crate::health::Health;
use crate::http::auth::Access;
use crate::reload::{Broken, add_stored_routes};
use crate::store::{Sqlite, Store};

pub(super) async fn run(args: SendArgs, registry: &Registry) -> Result<Exit, String> {
    let metrics = args.metrics_addr.map(|_| metrics::record(Some("default")));
    let metrics = metrics.transpose().map_err(|error| error.to_string())?;
    let (config, store) = open_for_send(&args.config, registry).await?;
    let summary = send_input(args, config, store.clone(), metrics).await;
    serve::close(&Store::Sqlite(store)).await;
    let summary = summary?;
    tell(&summary);
    Ok(match summary.is_complete() {
        true => Exit::Done,
        false => Exit::SomeNotDelivered,
    })
}

async fn send_input(
    args: SendArgs,
    config: Config,
    store: Sqlite,
    metrics: Option<PrometheusHandle>,
) -> Result<Summary, String> {
    // Whoever starts it again has mended what was wrong.
    let position = async {
        store.revive_dead_letters().await?;
        store.position(&Input::name_of(&args.input)).await
    };
    let read = position.await.map_err(|error| error.to_string())?;
    let path = args.input.display();
    let input = Input::open(&args.input, read).await;
    let input = input.map_err(|error| format!("cannot read {path}: {error}"))?;
    let stop = Stop::new();
    let mut output = Output {
        json: args.json,
        ..Output::default()
    };
    if let Some(letters) = &args.dead_letters {
        let (name, opened) = (letters.display(), DeadLetters::open(letters).await);
        let opened = opened.map_err(|error| format!("cannot write {name}: {error}"))?;
        output.dead_letters = Some(opened);
        if same_file(letters, &args.input) {
            return Err(format!(
                "{name} is both the input and the dead-letter file: use two different files"
            ));
        }
    }
    if let (Some(address), Some(metrics)) = (args.metrics_addr, metrics) {
        let health = Health::new("default", Store::Sqlite(store.clone()), stop.clone());
        let open_to_all = Access {
            is_behind_proxy: true,
            ..Access::default()
        };
        let access = Arc::new(ArcSwap::from_pointee(open_to_all));
        admin::serve(address, access, metrics, health, None).await?;
    }
    if input.line() > 0 {
        let line = input.line();
        tell(&format!(
            "{path}: resuming an interrupted run after line {line}"
        ));
    }
    let signals = Signals::listen();
    let signals = signals.map_err(|error| format!("cannot listen for signals: {error}"))?;
    tokio::spawn(signals.escalate(stop.clone(), DRAIN_TIME));
    let summary = send(config, store, input, output, stop).await;
    summary.map_err(|error| error.to_string())
}

/// The configuration, with the tenants and sources in its store.
async fn open_for_send(path: &Path, registry: &Registry) -> Result<(Config, Sqlite), String> {
    let mut config = Config::load_for_routing(path, registry, HostServices::new())
        .map_err(|problems| problems_in(path, &problems))?;
    config.warn(path);
    if config.settings.paused {
        return Err(
            "`send` would never finish with `dispatch.paused = true`: remove that setting, or use \
             `serve` to accept hooks without delivering them"
                .to_owned(),
        );
    }
    let settings = config.store.clone().unwrap_or_default();
    if settings.location.is_shared() {
        return Err(
            "`send` does not support PostgreSQL: set `store.url` to an SQLite file or remove \
             `[store]`; to add hooks to PostgreSQL, call `dispatch.enqueue`"
                .to_owned(),
        );
    }
    let sqlite = Sqlite::open(&settings, &config.services)?;
    let store = Store::Sqlite(sqlite.clone());
    load_stored(&mut config, &store)
        .await
        .map_err(|error| error.to_string())?;
    if let Some(claims) = &config.claim_check {
        claims.bodies.set_index(store);
    }
    Ok((config, sqlite))
}

/// Adds the stored routes, and rejects a store in which a delivery could stay pending forever.
async fn load_stored(config: &mut Config, store: &Store) -> anyhow::Result<()> {
    if let Some(Broken { tenant, error, .. }) = add_stored_routes(config, store).await?.first() {
        bail!("the stored configuration of tenant `{tenant}` is broken: {error}");
    }
    let paused = "is paused in this store: start `serve` and resume it first";
    let sinks = store.backend().overview().await?.sinks;
    if let Some(sink) = sinks.iter().find(|sink| sink.paused_at.is_some()) {
        bail!("the sink `{}` {paused}", sink.name);
    }
    if let Some(tenant) = store.backend().paused_tenants().await?.keys().next() {
        bail!("the tenant `{tenant}` {paused}");
    }
    Ok(())
}

fn same_file(one: &Path, other: &Path) -> bool {
    match (one.canonicalize(), other.canonicalize()) {
        (Ok(one), Ok(other)) => one == other,
        _ => false,
    }
}
