//! `dispatcher send`: delivers the hooks of a file or pipe, then exits.
//!
//! A run applies the service's routes, filters and pauses. It verifies nothing and ignores quotas,
//! and it uses circuit breakers only if it has a store. An unavailable sink is retried for
//! `dispatch.retry.max_elapsed_ms`. After Ctrl-C, requests in flight get ten seconds to finish, and
//! a run without a store dead-letters its pending deliveries. `--json` prints the `outcome` of each
//! delivery: `delivered`, `dead_lettered` or `filtered`.
//!
//! # Input
//!
//! An unknown member makes a hook invalid, so that a misspelled `tenant_id` cannot send it to the
//! shared sinks. Unbalanced quotes or braces end any input other than JSON Lines. A FIFO queue
//! receives the hooks of one source and tenant in input order, unless a batch fails in part.
//!
//! A hook is skipped as a duplicate in two cases: the run's store has its `id` for the same tenant,
//! or the input gives it a `dedupe_key` that this store has seen for the same tenant and source
//! within three days. An event id that is read from the body or the headers only sets the
//! idempotency key. A hook is invalid if the store has its `id` for another tenant.
//!
//! # The service's store
//!
//! The run reads API-managed tenants, sources and pauses from `store.url`, or from `dispatcher.db`
//! if the configuration has no `[store]`. It never migrates that store, and sends nothing if the
//! store exists but cannot be read. These hooks become dead letters:
//!
//! | Code | Cause |
//! |---|---|
//! | `TenantPaused`, `SinkPaused` | The tenant, or one of the hook's sinks, is paused |
//! | `BrokenDefinition` | The stored tenant or source cannot be decrypted or built |
//! | `UnknownTenant` | The tenant is not declared, and the source lacks `trust_url_tenant` |
//! | `TenantRemoved` | The tenant had its own sinks and is no longer defined, or its name is deleted, or it was deleted after the hook's `received_at` or during the run, or the line is a dead letter with this code and a `received_at`, and the name has been reused |
//!
//! The run follows changes through the admin API within about a second. A swap moves its pending
//! deliveries, and a pause holds them. It reads the configuration file only once, and warns if the
//! service loads different routes.
//!
//! # Resuming
//!
//! With `--progress`, the run has a store of its own in that file, and still follows the service's.
//! A resumed run first applies the swaps, pauses and deletions that it has missed.
//!
//! Otherwise the run is recorded in the configured store. It only reads a store that is in use, has
//! an older format, has anything paused or broken, or is PostgreSQL. It then warns, and behaves like
//! a run without a store.
//!
//! A resumed run retries its own dead letters and invalid lines, but not the dead letters that the
//! service, a replay or an operator left. Deliveries to sinks that the run lacks stay pending, and make it exit with 3. The
//! input of a completed run is read again from the start.

mod dead_letters;
mod diagnostics;
pub(crate) mod hook;
mod ids;
pub(crate) mod input;
mod intake;
mod output;
mod pipeline;
mod record;
mod rejected;
mod report;
mod service;
mod tenants;

use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use dispatch_api::dispatch::Stop;
use dispatch_api::plugin::{HostServices, Registry};
use host_common::metrics;
use host_common::signals::Signals;
use host_common::terminal::{Exit, problems_in, tell};
use metrics_exporter_prometheus::PrometheusHandle;

use self::dead_letters::DeadLetters;
use self::input::Input;
use self::intake::Retries;
use self::pipeline::{DRAIN_TIME, Output, send};
use self::rejected::Rejected;
use self::report::Summary;
use self::service::Service;
use super::args::SendArgs;
use super::serve;
use crate::admin;
use crate::claim_check;
use crate::config::{Config, default_store, reject_missing_store, reject_second_store};
use crate::health::Health;
use crate::http::auth::Access;
use crate::store::{Sqlite, Store};

pub(super) async fn run(args: SendArgs, registry: &Registry) -> Result<Exit, String> {
    let metrics = args.metrics_addr.map(|_| metrics::record(Some("default")));
    let metrics = metrics.transpose().map_err(|error| error.to_string())?;
    let (service, store) = open_for_send(&args, registry).await?;
    let summary = send_input(args, service, store.clone(), metrics).await;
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
    service: Service,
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
    let retries = retries(&store, &input, &args.input).await;
    let retries = retries.map_err(|error| format!("cannot resume {path}: {error}"))?;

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
    let summary = send(service, store, input, retries, output, stop).await;
    summary.map_err(|error| error.to_string())
}

/// The hooks before the position of `input` that are not in the store.
async fn retries(store: &Sqlite, input: &Input, path: &Path) -> anyhow::Result<Option<Retries>> {
    if input.offset() == 0 {
        // The file may have changed since an interrupted run.
        store.forget_position(input.name()).await?;
        return Ok(None);
    }

    Ok(Some(Retries {
        rejected: Rejected::load(store, input.name()).await?,
        input: Input::open(path, None).await?,
    }))
}

async fn open_for_send(args: &SendArgs, registry: &Registry) -> Result<(Service, Sqlite), String> {
    let path = &args.config;
    let config = Config::load_for_routing(path, registry, HostServices::new())
        .map_err(|problems| problems_in(path, &problems))?;
    config.warn(path);

    let store = config.store.clone().unwrap_or_else(default_store);
    reject_second_store(path, &store.location)?;
    if config.definitions.routes.has_verified_source {
        reject_missing_store(path, &store.location)?;
    }
    if config.settings.paused {
        return Err(
            "`send` would never finish with `dispatch.paused = true`: remove that setting, or use \
             `serve` to accept hooks without delivering them"
                .to_owned(),
        );
    }

    let (input, progress) = (Input::name_of(&args.input), args.progress.as_deref());
    let (service, sqlite) = Service::open(config, &input, progress).await?;
    if let Some(claims) = &service.config.claim_check {
        let store = Store::Sqlite(sqlite.clone());
        claim_check::reserve(claims, &store, &service.routes).await;
        claims.bodies.set_index(store);
    }
    Ok((service, sqlite))
}

fn same_file(one: &Path, other: &Path) -> bool {
    match (one.canonicalize(), other.canonicalize()) {
        (Ok(one), Ok(other)) => one == other,
        _ => false,
    }
}
