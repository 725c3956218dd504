//! Parses and routes the hooks of the input, and stores them in order.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use dispatch_api::dispatch::{DueDelivery, Stop};
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::{HostServices, Problems, shown};
use dispatch_api::routes::{Routed, TenantRoutes};
use dispatch_api::{Envelope, SinkError};
use indicatif::ProgressBar;

use super::diagnostics::{Diagnostics, Location};
use super::hook::Hook;
use super::ids::IdLines;
use super::input::{Input, Line, MAX_LINE_BYTES};
use super::output::Reported;
use super::rejected::Rejected;
use super::report::Read;
use super::tenants::Tenants;
use crate::ingest::Source;
use crate::model::{SharedId, event_id};
use crate::routing::unreadable;
use crate::store::{Kept, Key, NewHook, Position, StoreError};

/// Reading pauses while more deliveries than this are pending.
const MAX_PENDING: i64 = 1_000_000;
/// The limits of one transaction.
const MAX_BATCH_HOOKS: usize = 512;
const MAX_BATCH_BYTES: usize = 4 << 20;
const DEDUPE_WINDOW: Duration = Duration::from_secs(3 * 24 * 60 * 60);
const NO_EVENT_ID: &str = "is not set, and the hook lacks the event id that its source reads, so a \
                           consumer cannot deduplicate it against live traffic";

/// The hooks that an interrupted run has rejected, and their input, opened at its start.
pub(super) struct Retries {
    pub(super) input: Input,
    pub(super) rejected: Vec<Rejected>,
}

pub(super) struct Intake {
    routes: Arc<TenantRoutes>,
    tenants: Arc<ArcSwap<Tenants>>,
    services: HostServices,
    outbox: Arc<Reported>,
    diagnostics: Diagnostics,
    id_lines: IdLines,
    read: Read,
}

#[derive(Default)]
struct Batch {
    hooks: Vec<NewHook>,
    /// One for each hook.
    lines: Vec<BatchLine>,
    /// The size of the input that was read for it.
    bytes: usize,
    rejected: Rejected,
}

/// The facts about a hook that are reported once the store has its result.
struct BatchLine {
    location: Location,
    /// The offset at which it ends in the input.
    end: u64,
    /// The id, if the line sets it.
    id: Option<EnvelopeId>,
    /// The hook, if no sink selects it.
    filtered: Option<Envelope>,
}

impl Intake {
    pub(super) fn new(
        routes: Arc<TenantRoutes>,
        tenants: Arc<ArcSwap<Tenants>>,
        services: HostServices,
        outbox: Arc<Reported>,
        bar: ProgressBar,
    ) -> Self {
        Self {
            routes,
            tenants,
            services,
            outbox,
            diagnostics: Diagnostics::new(bar),
            id_lines: IdLines::default(),
            read: Read::default(),
        }
    }

    /// Reads until the input ends or fails, or a shutdown is requested.
    pub(super) async fn read(
        mut self,
        mut input: Input,
        retries: Option<Retries>,
        stop: &Stop,
    ) -> Read {
        let read_all = async {
            if let Some(retries) = retries {
                let retried = self.retry(retries, stop).await;
                retried.context("the rejected hooks of the interrupted run were not retried")?;
            }
            self.read_batches(&mut input, stop).await
        };
        if let Err(error) = read_all.await {
            self.read.fault = Some(format!("{error:#}"));
        }
        self.diagnostics.end_streak();
        self.read
    }

    async fn retry(&mut self, retries: Retries, stop: &Stop) -> anyhow::Result<()> {
        let Retries {
            mut input,
            rejected,
        } = retries;
        for Rejected { key, ends } in rejected {
            if stop.deadline().is_some() {
                break;
            }

            let mut batch = Batch::default();
            batch.rejected.key = key;
            for end in ends {
                while let Some(line) = input.next().await? {
                    if input.offset() >= end {
                        self.add(line, &input, &mut batch).await;
                        break;
                    }
                }
            }

            let remaining = batch.rejected.to_row(input.name());
            self.store(batch, input.name(), vec![remaining]).await?;
        }
        Ok(())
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
            batch.rejected.key = input.offset();
            self.add(first, input, &mut batch).await;
            while batch.hooks.len() < MAX_BATCH_HOOKS
                && batch.bytes < MAX_BATCH_BYTES
                && input.has_line()
                && let Some(line) = input.next().await?
            {
                self.add(line, input, &mut batch).await;
            }

            let mut rows = Vec::from_iter(input.position());
            if !rows.is_empty() && !batch.rejected.ends.is_empty() {
                rows.push(batch.rejected.to_row(input.name()));
            }
            self.store(batch, input.name(), rows)
                .await
                .with_context(|| {
                    format!(
                        "the batch that ends at line {} was not stored",
                        input.line()
                    )
                })?;
        }
    }

    async fn add(&mut self, line: Line, input: &Input, batch: &mut Batch) {
        let (ordinal, end) = (input.ordinal(), input.offset());
        let (line, parsed) = match line {
            Line::Text(number, text) => {
                batch.bytes += text.len();
                (number, Hook::parse(&text, &self.services))
            }
            Line::TooLong(number) => (number, Err(too_long())),
        };

        let location = Location { line, ordinal };
        let mut hook = match parsed {
            Ok(hook) => hook,
            Err(problems) => {
                self.read.bad_lines += 1;
                batch.rejected.ends.push(end);
                return self.diagnostics.rejected(location, problems);
            }
        };

        self.read.hooks += 1;
        let tenants = self.tenants.load_full();
        let source = tenants.source(&hook.envelope);
        let source = source.as_deref();
        // A dead letter that names its sink has been routed as it is.
        if hook.envelope.tenant_id().is_none()
            && hook.only_sink.is_none()
            && let Some(tenant) = source.and_then(|source| tenants.implied(source))
        {
            hook.envelope = hook.envelope.with_tenant(tenant);
        }
        self.diagnostics.accepted(location, &hook.warnings);

        match self.route(&hook, source, &tenants) {
            Ok(routed) => {
                let mut warnings = Problems::new();
                let new = new_hook(hook, routed, source, &mut warnings);
                self.diagnostics
                    .accepted(location, &warnings.take_warnings());
                batch.lines.push(BatchLine {
                    location,
                    end,
                    id: new.has_callers_id.then(|| new.envelope.id()),
                    filtered: new.sinks.is_empty().then(|| new.envelope.clone()),
                });
                batch.hooks.push(new);
            }
            Err(error) => {
                batch.rejected.ends.push(end);
                let sink = hook.only_sink.unwrap_or_default();
                let delivery = DueDelivery::new(Key::default(), hook.envelope, sink);
                let mut writer = self.outbox.writer.lock().await;
                writer.write(&delivery, Err(&error)).await;
            }
        }
    }

    fn route(
        &self,
        hook: &Hook,
        source: Option<&Source>,
        tenants: &Tenants,
    ) -> Result<Routed, SinkError> {
        // First, so that a dead letter has this code whatever else is wrong with the hook.
        tenants.check_reuse(hook, source)?;

        let routed = self.routes.route(&hook.envelope);
        let mut routed = routed.ok_or_else(|| tenants.no_route(&hook.envelope))?;
        tenants.check_tenant(&hook.envelope, source)?;
        if let Some(only) = hook.only_sink.as_deref() {
            let is_only = |sink: &Arc<str>| &**sink == only;
            routed.sinks.retain(is_only);
            routed.undecided.retain(is_only);
            if routed.sinks.is_empty() && !routed.undecided.is_empty() {
                return Err(unreadable());
            }
            if routed.sinks.is_empty() && !routed.skipped.iter().any(is_only) {
                return Err(sink_not_routed(only));
            }
        }
        tenants.check_sinks(&routed)?;
        Ok(routed)
    }

    /// Stores a batch in one transaction with the `rows` that record the progress in `input`.
    async fn store(
        &mut self,
        batch: Batch,
        input: &str,
        rows: Vec<Position>,
    ) -> Result<(), StoreError> {
        let (mut rejected, store) = (batch.rejected, &self.outbox.store);
        let recorded = rejected.ends.len();
        let results = store.keep_all(batch.hooks, rows).await?;
        for (result, line) in results.into_iter().zip(batch.lines) {
            let stored_as = match result {
                Ok(Kept::New) => {
                    if let Some(hook) = &line.filtered {
                        self.outbox.writer.lock().await.filtered(hook).await;
                    }
                    line.id
                }
                Ok(Kept::Repeat(original)) => {
                    self.read.repeats += 1;
                    line.id.filter(|id| *id == original)
                }
                Err(SharedId) => {
                    self.read.hooks -= 1;
                    self.read.bad_lines += 1;
                    rejected.ends.push(line.end);
                    let problems = self.id_lines.shared(line.id);
                    self.diagnostics.rejected(line.location, problems);
                    None
                }
            };
            if let Some(id) = stored_as {
                self.id_lines.add(id, line.location);
            }
        }

        if rejected.ends.len() > recorded && !input.is_empty() {
            let row = rejected.to_row(input);
            store.keep_all(Vec::new(), [row]).await?;
        }

        // Reading does not wait for standard output: a task that holds the writer flushes it.
        if let Ok(mut writer) = self.outbox.writer.try_lock() {
            writer.flush().await;
        }
        Ok(())
    }
}

fn new_hook(
    hook: Hook,
    routed: Routed,
    source: Option<&Source>,
    warnings: &mut Problems,
) -> NewHook {
    let mut new = NewHook::new(routed.annotate(hook.envelope), routed.sinks);
    if let Some(key) = new.envelope.dedupe_key().filter(|key| !key.is_empty()) {
        if hook.only_sink.is_none() {
            let key = event_id::bounded(key.to_owned());
            new.envelope = new.envelope.with_dedupe_key(key);
        }
        // A dead letter has the dedupe key of its own first attempt.
        new.repeats_for = hook.only_sink.is_none().then_some(DEDUPE_WINDOW);
    } else if let Some(source) = source.filter(|source| source.deduplicates())
        // A retry must have the idempotency key of the attempt that may have arrived.
        && hook.only_sink.is_none()
    {
        // The key is for consumers. It skips no line, because the input did not ask for that.
        match event_id::of_hook(&new.envelope, &source.event_id()) {
            Some(key) => new.envelope = new.envelope.with_dedupe_key(key),
            None => warnings.warn("dedupe_key", NO_EVENT_ID),
        }
    }

    if let Some(source) = source {
        new.envelope = source.headers.for_storage(new.envelope);
    }

    // A hook that failed at several sinks has a line for each, all with the same id.
    new.adds_sinks = hook.is_dead_letter;
    new.has_callers_id = hook.has_callers_id;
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
