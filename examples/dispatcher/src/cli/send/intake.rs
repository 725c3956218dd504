//! Parses and routes the hooks of the input, and stores them in order.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use dispatch_api::SinkError;
use dispatch_api::dispatch::{DueDelivery, Stop};
use dispatch_api::plugin::{HostServices, Problems, shown};
use dispatch_api::routes::{Routed, TenantRoutes, no_route};
use indicatif::ProgressBar;

use super::diagnostics::{Diagnostics, Location};
use super::hook::Hook;
use super::input::{Input, Line, MAX_LINE_BYTES};
use super::output::Reported;
use super::report::Read;
use crate::store::{Kept, Key, NewHook, Position, StoreError};

/// Reading pauses while more deliveries than this are pending.
const MAX_PENDING: i64 = 1_000_000;
/// The limits of one transaction.
const MAX_BATCH_HOOKS: usize = 512;
const MAX_BATCH_BYTES: usize = 4 << 20;
const DEDUPE_WINDOW: Duration = Duration::from_secs(3 * 24 * 60 * 60);

pub(super) struct Intake {
    routes: Arc<TenantRoutes>,
    services: HostServices,
    outbox: Arc<Reported>,
    diagnostics: Diagnostics,
    read: Read,
}

#[derive(Default)]
struct Batch {
    hooks: Vec<NewHook>,
    /// The size of the input that was read for it.
    bytes: usize,
}

impl Intake {
    pub(super) fn new(
        routes: Arc<TenantRoutes>,
        services: HostServices,
        outbox: Arc<Reported>,
        bar: ProgressBar,
    ) -> Self {
        Self {
            routes,
            services,
            outbox,
            diagnostics: Diagnostics::new(bar),
            read: Read::default(),
        }
    }

    /// Reads until the input ends or fails, or a shutdown is requested.
    pub(super) async fn read(mut self, mut input: Input, stop: &Stop) -> Read {
        if let Err(error) = self.read_batches(&mut input, stop).await {
            self.read.fault = Some(format!("{error:#}"));
        }
        self.diagnostics.end_streak();
        self.read
    }

    async fn read_batches(&mut self, input: &mut Input, stop: &Stop) -> anyhow::Result<()> {
        loop {
            let first = tokio::select! {
                biased;
                () = stop.requested() => {
                    self.read.stopped_after_line = Some(input.line());
                    return Ok(());
                }
                line = async {
                    self.outbox.store.at_most(MAX_PENDING).await;
                    input.next().await
                } => line,
            };
            let first =
                first.with_context(|| format!("reading stopped after line {}", input.line()))?;
            let Some(first) = first else {
                return Ok(());
            };

            let mut batch = Batch::default();
            self.add(first, input.ordinal(), &mut batch).await;
            while batch.hooks.len() < MAX_BATCH_HOOKS
                && batch.bytes < MAX_BATCH_BYTES
                && input.has_line()
                && let Some(line) = input.next().await?
            {
                self.add(line, input.ordinal(), &mut batch).await;
            }
            self.store(batch.hooks, input.position())
                .await
                .with_context(|| {
                    format!(
                        "the batch that ends at line {} was not stored",
                        input.line()
                    )
                })?;
        }
    }

    async fn add(&mut self, line: Line, ordinal: Option<u64>, batch: &mut Batch) {
        let (line, parsed) = match line {
            Line::Text(number, text) => {
                batch.bytes += text.len();
                (number, Hook::parse(&text, &self.services))
            }
            Line::TooLong(number) => (number, Err(too_long())),
        };
        let location = Location { line, ordinal };
        let hook = match parsed {
            Ok(hook) => hook,
            Err(problems) => {
                self.read.bad_lines += 1;
                return self.diagnostics.rejected(location, problems);
            }
        };
        self.read.hooks += 1;
        self.diagnostics.accepted(location, &hook.warnings);
        match self.route(&hook) {
            Ok(routed) => batch.hooks.push(new_hook(hook, routed)),
            Err(error) => {
                let sink = hook.only_sink.unwrap_or_default();
                let delivery = DueDelivery::new(Key::default(), hook.envelope, sink);
                let mut writer = self.outbox.writer.lock().await;
                writer.write(&delivery, Err(&error)).await;
            }
        }
    }

    fn route(&self, hook: &Hook) -> Result<Routed, SinkError> {
        let routed = self.routes.route(&hook.envelope);
        let mut routed = routed.ok_or_else(|| no_route(hook.envelope.source_id()))?;
        if let Some(only) = hook.only_sink.as_deref() {
            let is_only = |sink: &Arc<str>| &**sink == only;
            routed.sinks.retain(is_only);
            if routed.sinks.is_empty() && !routed.skipped.iter().any(is_only) {
                return Err(sink_not_routed(only));
            }
        }
        Ok(routed)
    }

    async fn store(
        &mut self,
        hooks: Vec<NewHook>,
        position: Option<Position>,
    ) -> Result<(), StoreError> {
        let filtered: Vec<_> = hooks
            .iter()
            .map(|hook| hook.sinks.is_empty().then(|| hook.envelope.clone()))
            .collect();
        let results = self.outbox.store.keep_all(hooks, position).await?;
        for (result, filtered) in results.into_iter().zip(filtered) {
            if result != Kept::New {
                self.read.repeats += 1;
            } else if let Some(hook) = filtered {
                self.outbox.writer.lock().await.filtered(&hook).await;
            }
        }
        // Reading does not wait for standard output: a task that holds the writer flushes it.
        if let Ok(mut writer) = self.outbox.writer.try_lock() {
            writer.flush().await;
        }
        Ok(())
    }
}

fn new_hook(hook: Hook, routed: Routed) -> NewHook {
    let envelope = routed.annotate(hook.envelope);
    let mut new = NewHook::new(envelope, routed.sinks);
    // A dead letter has the dedupe key of its own first attempt.
    new.repeats_for = hook.only_sink.is_none().then_some(DEDUPE_WINDOW);
    // A hook that failed at several sinks has a line for each, all with the same id.
    new.adds_sinks = hook.is_dead_letter;
    new
}

fn sink_not_routed(sink: &str) -> SinkError {
    SinkError::config(
        "NoRoute",
        format!(
            "this dead letter is for the sink `{}`, which is not in its route: restore the route, \
             or remove `dead_letter` from the line to route the hook again",
            shown(sink, 64)
        ),
    )
}

fn too_long() -> Problems {
    let mut problems = Problems::new();
    problems.add(
        "",
        format!("the hook is larger than {} MiB", MAX_LINE_BYTES >> 20),
    );
    problems
}
