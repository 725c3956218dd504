//! A simulated queue, with a sink that batches and declares its limits as the SQS sink does.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::batch::{
    AwaitedSettings, BatchEntry, BatchSender, BatchSettings, Batcher, Flush,
};
use dispatch_api::plugin::{Fingerprint, InterceptedSink, Interceptor, Ordering};
use dispatch_api::{DeliveryContext, DrainReport, Envelope, Guarantees, Outgoing, Sink};
use tokio::time::{Instant, sleep};

use crate::support::{SECOND, SinkResult, hook, stored};

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(100);

pub(super) fn message(number: u64, group: u64) -> Outgoing {
    Outgoing::from(hook(number, "acme")).group(group.to_string())
}

#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) number: u64,
    group: String,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) stored: Vec<Stored>,
    pub(super) requests: u64,
}

#[derive(Clone)]
pub(super) struct Queue {
    log: Arc<Mutex<Log>>,
    /// Returns the result of the request with this number, counted from 1.
    script: Arc<dyn Fn(u64) -> SinkResult + Send + Sync>,
}

impl Queue {
    pub(super) fn new(script: impl Fn(u64) -> SinkResult + Send + Sync + 'static) -> Self {
        let (log, script) = (Arc::default(), Arc::new(script));
        Self { log, script }
    }

    pub(super) fn healthy() -> Self {
        Self::new(|_| stored())
    }

    pub(super) fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap()
    }

    pub(super) fn sink(&self, ordering: Ordering) -> Arc<dyn Sink> {
        self.sink_with(ordering, |_| ())
    }

    /// Returns a sink at which a tenant's sends wait once it has this many in progress.
    pub(super) fn sink_for(&self, ordering: Ordering, per_tenant: usize) -> Arc<dyn Sink> {
        self.sink_with(ordering, |it| {
            it.awaited.as_mut().unwrap().queue_max_tenant_entries = per_tenant;
        })
    }

    pub(super) fn sink_with(
        &self,
        ordering: Ordering,
        change: impl FnOnce(&mut BatchSettings),
    ) -> Arc<dyn Sink> {
        let mut settings = BatchSettings::default();
        settings.awaited = Some(AwaitedSettings::default());
        settings.adaptive_inflight = true;
        settings.max_inflight_partial =
            NonZeroUsize::new(8).filter(|_| ordering == Ordering::PerKey);
        change(&mut settings);
        Arc::new(QueueSink {
            batcher: Batcher::new(self.clone(), settings),
            settings,
            scope: Fingerprint::of([format!("{:p}", self.log).as_bytes()]),
            ordering,
        })
    }

    /// Checks that the numbers of each group rise, which also excludes duplicates.
    #[track_caller]
    pub(super) fn assert_ordered(&self) {
        let mut last = HashMap::new();
        for it in self.log().stored.clone() {
            let before = last.insert(it.group.clone(), it.number);
            assert!(before < Some(it.number), "{it:?} follows {before:?}");
        }
    }
}

impl BatchSender for Queue {
    type Entry = Stored;

    async fn send(&self, entries: Vec<Stored>, _: Flush) -> Vec<SinkResult> {
        self.log().requests += 1;
        let result = (self.script)(self.log().requests);
        if result.is_ok() {
            self.log().stored.extend_from_slice(&entries);
        }
        sleep(ROUND_TRIP).await;
        vec![result; entries.len()]
    }
}

#[derive(Debug)]
struct QueueSink {
    batcher: Batcher<Queue>,
    settings: BatchSettings,
    scope: Fingerprint,
    ordering: Ordering,
}

#[async_trait]
impl Sink for QueueSink {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        let group = ctx.group().unwrap_or_default();
        let message = Stored {
            number: hook.received_at().unsigned_abs(),
            group: group.to_owned(),
        };
        let mut entry = BatchEntry::new(hook.tenant_id().unwrap(), hook.body().len(), message);
        if self.ordering == Ordering::PerKey {
            entry = entry.with_ordering_key(group);
        }
        let entry = entry.with_departure(ctx.queued().unwrap());
        self.batcher.submit(entry, |it| it.into_error(SECOND)).await
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
            .with_ordering(self.ordering)
            .with_group_support(true)
            .with_dedup_scope(self.scope)
            .with_capacity(self.settings.capacity())
    }

    fn ordering_key(&self, _: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        ctx.group().map(str::to_owned)
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.batcher.drain(deadline).await
    }
}

/// Wraps a sink, so that its sends need their callers. `check` runs before each delivery.
pub(super) fn intercepted(sink: Arc<dyn Sink>, check: fn()) -> Arc<dyn Sink> {
    Arc::new(InterceptedSink::new(sink, Checking(check)))
}

struct Checking(fn());

#[async_trait]
impl Interceptor for Checking {
    async fn deliver(
        &self,
        inner: &dyn Sink,
        hook: &Envelope,
        ctx: &DeliveryContext,
    ) -> SinkResult {
        self.0();
        inner.deliver(hook, ctx).await
    }
}
