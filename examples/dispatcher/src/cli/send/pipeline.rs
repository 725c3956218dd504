//! `dispatcher send`: reads hooks from a file or a pipe, and delivers them through a store.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{Dispatcher, Stop};
use host_common::terminal;
use tokio::io::BufWriter;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::dead_letters::DeadLetters;
use super::input::Input;
use super::intake::{Intake, Retries};
use super::output::{Reported, Writer};
use super::record::Record;
use super::report::{Summary, progress_bar};
use super::service::Service;
use crate::cli::plural::counted;
use crate::routing::Role;
use crate::store::{Sqlite, Store, StoreError};

/// How long deliveries in flight may take after a shutdown signal.
pub(super) const DRAIN_TIME: Duration = Duration::from_secs(10);
const UNROUTABLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The moment by which a host that stops now is done.
fn drain_deadline() -> Instant {
    Instant::now() + DRAIN_TIME
}

/// What a run of [`send`] writes, and where.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// One JSON object a delivery on standard output.
    pub(crate) json: bool,
    /// Keeps what could not be delivered.
    pub(crate) dead_letters: Option<DeadLetters>,
    /// No progress bar, whatever standard error is.
    pub(crate) quiet: bool,
}

/// Delivers every hook of the input and what waits in the store, and returns when each delivery
/// has ended, or the host was told to stop.
///
/// Lines that are no hooks are reported on standard error and counted; so is a fault of
/// the input, which ends it. The summary says whether all was delivered.
pub(super) async fn send(
    mut service: Service,
    store: Sqlite,
    input: Input,
    retries: Option<Retries>,
    output: Output,
    stop: Stop,
) -> Result<Summary, StoreError> {
    let shared = Store::Sqlite(store.clone());
    let (config, routes) = (&service.config, Arc::clone(&service.routes));
    shared.router().state.attach(&routes, Role::Send);

    let bar = progress_bar(output.json || output.quiet, store.clone());
    let outbox = Arc::new(Reported {
        store: store.clone(),
        failing_since: Mutex::default(),
        writer: Mutex::new(Writer {
            stdout: output.json.then(|| BufWriter::new(tokio::io::stdout())),
            dead_letters: output.dead_letters,
            bar: bar.clone(),
            stop: stop.clone(),
            is_lasting: service.record != Record::Memory,
            foreign_dead_letters: store.counts().dead,
            summary: Summary::default(),
        }),
    });

    let services = config.services.clone();
    let (for_dispatcher, mut settings) = (Arc::clone(&outbox), config.settings.clone());
    // What waits for a queue to be repaired has to last until then.
    settings.breaker = service.record != Record::Memory;
    // The run has loaded all its routes, and its caller waits for it to end.
    settings.route_patience = Duration::ZERO;
    let dispatcher = Dispatcher::new(
        for_dispatcher,
        Arc::clone(&routes),
        services.clone(),
        settings,
    );
    let stopping = stop.clone();
    let delivering = tokio::spawn(async move {
        // If the dispatcher fails, nothing else would end the wait for its deliveries.
        scopeguard::defer! { stopping.by(drain_deadline()); }
        dispatcher.run(stopping.clone()).await
    });

    let tenants = Arc::clone(&service.tenants);
    let intake = Intake::new(routes, tenants, services, Arc::clone(&outbox), bar.clone());
    let input_name = input.name().to_owned();
    let work = async {
        let read = intake.read(input, retries, &stop).await;
        tokio::select! {
            () = store.at_most(0) => {}
            count = only_unroutable(&shared) => terminal::warn(&format!(
                "{} will stay pending, at sinks that this configuration lacks; \
                 `dispatcher serve` delivers or moves that backlog",
                counted(count, "delivery")
            )),
            () = stop.requested() => {}
        }
        read
    };

    // In one task, so that the intake sees the routes and the tenants change together.
    let read = tokio::select! {
        read = work => read,
        never = service.follow(shared.backend(), &bar) => match never {},
    };
    if stop.deadline().is_none()
        && read.fault.is_none()
        && let Err(error) = store.forget_position(&input_name).await
    {
        terminal::warn(&error);
    }

    stop.by(drain_deadline());
    let drained = delivering.await;
    outbox.report_rerouted().await;
    let mut writer = outbox.writer.lock().await;
    writer.leave(&store).await;
    bar.finish_and_clear();
    writer.summary.read = read;

    match drained {
        Ok(report) if report.is_complete() => {}
        Ok(report) => terminal::warn(&format!(
            "{} did not finish before the shutdown deadline",
            counted(report.unanswered, "delivery")
        )),
        Err(_) => terminal::error(&"the dispatcher failed"),
    }
    Ok(std::mem::take(&mut writer.summary))
}

/// Returns their number once all pending deliveries are ones that this node must leave alone.
async fn only_unroutable(store: &Store) -> i64 {
    loop {
        sleep(UNROUTABLE_POLL_INTERVAL).await;
        if let Ok(count @ 1..) = store.router().left_alone().await
            && store.counts().pending <= count
        {
            return count;
        }
    }
}
