//! Helpers: a scripted sink that records its calls, and a dispatcher that delivers to it.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use dispatch_api::batch::BatchSettings;
use dispatch_api::dispatch::{
    Claim, DispatchSettings, Dispatcher, Ended, MemoryOutbox, Outbox, OutboxError, Stop,
};
use dispatch_api::message::{EnvelopeId, HeaderForwarding};
use dispatch_api::plugin::{
    BuiltSink, Capacity, Clock, DrainReport, Guarantees, HostServices, InFlight, Ordering, SinkCore,
};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Receipt, Sink, SinkError};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const NEVER: Duration = Duration::from_secs(1_000_000_000);

pub(crate) type SinkResult = Result<Receipt, SinkError>;

/// One recorded call to a scripted sink's `deliver`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) number: u64,
    pub(crate) attempt: u32,
    /// The time since the test began.
    pub(crate) at: Duration,
}

type Script = dyn Fn(&Call) -> (Duration, SinkResult) + Send + Sync;

/// A sink whose script chooses the latency and the result of each call.
pub(crate) struct Scripted {
    script: Box<Script>,
    ordering: Ordering,
    limit: Capacity,
    in_flight: InFlight,
    began: Instant,
    calls: Mutex<Vec<Call>>,
}

impl std::fmt::Debug for Scripted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Scripted")
    }
}

impl Scripted {
    /// Creates a sink without a concurrency limit or an ordering guarantee.
    pub(crate) fn new(
        script: impl Fn(&Call) -> (Duration, SinkResult) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let limit = capacity(false);
        Self::with(limit, Ordering::None, script)
    }

    /// Creates a sink that limits its own concurrency.
    pub(crate) fn self_limited(
        ordering: Ordering,
        script: impl Fn(&Call) -> (Duration, SinkResult) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Self::with(Capacity::Own, ordering, script)
    }

    fn with(
        limit: Capacity,
        ordering: Ordering,
        script: impl Fn(&Call) -> (Duration, SinkResult) + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            script: Box::new(script),
            ordering,
            limit,
            in_flight: InFlight::new(),
            began: Instant::now(),
            calls: Mutex::default(),
        })
    }

    pub(crate) fn calls(&self) -> MutexGuard<'_, Vec<Call>> {
        self.calls.lock().unwrap()
    }

    /// Returns the numbers of the hooks that the sink received, in order.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.calls().iter().map(|call| call.number).collect()
    }
}

#[async_trait]
impl Sink for Scripted {
    async fn deliver(&self, envelope: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        let _running = self.in_flight.enter()?;
        let call = Call {
            number: envelope.received_at().unsigned_abs(),
            attempt: ctx.attempt_number().get(),
            at: self.began.elapsed(),
        };
        let (time, result) = (self.script)(&call);
        self.calls().push(call);
        if !time.is_zero() {
            sleep(time).await;
        }
        result
    }

    fn guarantees(&self) -> Guarantees {
        // The inline limit applies only if the host has a claim check.
        Guarantees::new(true)
            .with_ordering(self.ordering)
            .with_capacity(self.limit)
            .with_inline_max_bytes(NonZeroUsize::new(100).unwrap())
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.in_flight.drain(deadline).await
    }
}

pub(crate) fn stored() -> SinkResult {
    Ok(Receipt::new())
}

pub(crate) fn busy() -> SinkResult {
    Err(SinkError::transient(Outcome::NotStored, "Busy", "later"))
}

pub(crate) fn access_denied() -> SinkResult {
    Err(SinkError::config("AccessDenied", "allow it"))
}

/// Creates a hook that stores `number` in `received_at`, so that sinks can identify it.
pub(crate) fn hook(number: u64, tenant: &str) -> Envelope {
    let id = EnvelopeId::v7(number, &[0; 10]);
    Envelope::new(id, "github", number.cast_signed(), "{}").with_tenant(tenant)
}

/// The capacity of a sink that sends batches, or else of one that its host limits.
pub(crate) fn capacity(is_batching: bool) -> Capacity {
    match is_batching {
        true => BatchSettings::default().capacity(),
        false => Capacity::Host { default: None },
    }
}

pub(crate) fn named(name: &str, sink: &Arc<Scripted>) -> NamedSink {
    NamedSink::new(name, built(name, sink))
}

pub(crate) fn built(name: &str, sink: &Arc<Scripted>) -> BuiltSink {
    built_from(name, Arc::<Scripted>::clone(sink))
}

pub(crate) fn built_from(name: &str, sink: Arc<dyn Sink>) -> BuiltSink {
    crate::built::built(sink, &json!(name), "")
}

/// Gives the sink the limits of these services, as if it had been built with them.
pub(crate) fn declaring(sink: Arc<dyn Sink>, services: &HostServices) -> Arc<dyn Sink> {
    Arc::new(WithCore(sink, SinkCore::new(services)))
}

/// Services that allow this many open files, whatever the limit of this process is.
pub(crate) fn with_files(files: usize) -> HostServices {
    HostServices::new().with_file_limit(NonZeroUsize::new(files).unwrap())
}

#[derive(Debug)]
struct WithCore(Arc<dyn Sink>, SinkCore);

#[async_trait]
impl Sink for WithCore {
    async fn deliver(&self, envelope: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        self.0.deliver(envelope, ctx).await
    }

    fn guarantees(&self) -> Guarantees {
        self.1.declare(self.0.guarantees())
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.0.drain(deadline).await
    }
}

pub(crate) fn table(sinks: impl IntoIterator<Item = NamedSink>) -> RouteTable {
    RouteTable::new().with_source("github", sinks, HeaderForwarding::Default)
}

/// A wall clock that follows Tokio's paused clock.
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_767_225_600) + self.0.elapsed()
    }
}

pub(crate) fn settings() -> DispatchSettings {
    let mut settings = default_settings();
    settings.retry.jitter = false;
    settings
}

/// The defaults of a process with enough files, whatever the limit of this one is.
pub(crate) fn default_settings() -> DispatchSettings {
    let mut settings = DispatchSettings::default();
    settings.max_inflight = NonZeroUsize::new(4_096).unwrap();
    settings
}

/// A running dispatcher.
pub(crate) struct Running<O: Outbox = MemoryOutbox> {
    pub(crate) outbox: Arc<O>,
    pub(crate) routes: Arc<TenantRoutes>,
    pub(crate) dispatcher: Arc<Dispatcher<O>>,
    pub(crate) stop: Stop,
    pub(crate) run: JoinHandle<DrainReport>,
}

/// Returns host services that allow 4 concurrent deliveries for a sink that has no limit of its
/// own.
pub(crate) fn services() -> HostServices {
    default_services().with_sink_concurrency(NonZeroUsize::new(4).unwrap())
}

/// The default host services, on the paused clock and with a seed.
pub(crate) fn default_services() -> HostServices {
    let clock = Arc::new(PausedClock(Instant::now()));
    HostServices::new().with_clock(clock).with_seed(1)
}

/// Starts a dispatcher over these routes.
pub(crate) fn start<O: Outbox>(
    outbox: O,
    settings: DispatchSettings,
    table: RouteTable,
) -> Running<O> {
    start_with(services(), outbox, settings, table)
}

pub(crate) fn start_with<O: Outbox>(
    services: HostServices,
    outbox: O,
    settings: DispatchSettings,
    table: RouteTable,
) -> Running<O> {
    let outbox = Arc::new(outbox);
    let routes = Arc::new(TenantRoutes::new(table));
    let stop = Stop::new();
    let dispatcher = Arc::new(Dispatcher::new(
        Arc::clone(&outbox),
        Arc::clone(&routes),
        services,
        settings,
    ));
    let run = tokio::spawn({
        let dispatcher = Arc::clone(&dispatcher);
        let stop = stop.clone();
        async move { dispatcher.run(stop).await }
    });
    Running {
        outbox,
        routes,
        dispatcher,
        stop,
        run,
    }
}

/// Creates an outbox with one pending hook for each number.
pub(crate) fn outbox(
    numbers: impl IntoIterator<Item = u64>,
    tenant: &str,
    sink: &str,
) -> MemoryOutbox {
    let outbox = MemoryOutbox::new();
    for number in numbers {
        outbox.push(&hook(number, tenant), [sink]);
    }
    outbox
}

/// An outbox that fails during given ranges of seconds, and never wakes the dispatcher.
pub(crate) struct FailingOutbox {
    pub(crate) inner: MemoryOutbox,
    began: Instant,
    claims_fail: Range<u64>,
    settlements_fail: Range<u64>,
}

impl FailingOutbox {
    pub(crate) fn new(
        inner: MemoryOutbox,
        claims_fail: Range<u64>,
        settlements_fail: Range<u64>,
    ) -> Self {
        Self {
            inner,
            began: Instant::now(),
            claims_fail,
            settlements_fail,
        }
    }

    fn fail_during(&self, seconds: &Range<u64>) -> Result<(), OutboxError> {
        match seconds.contains(&self.began.elapsed().as_secs()) {
            true => Err("the disk is gone".into()),
            false => Ok(()),
        }
    }
}

impl Outbox for FailingOutbox {
    type Key = <MemoryOutbox as Outbox>::Key;

    async fn claim(&self, claim: &mut Claim<Self::Key>) -> Result<(), OutboxError> {
        self.inner.claim(claim).await?;
        self.fail_during(&self.claims_fail)
    }

    async fn settle(&self, ended: &[Ended<Self::Key>]) -> Result<(), OutboxError> {
        self.fail_during(&self.settlements_fail)?;
        self.inner.settle(ended).await
    }

    async fn wait(&self) {
        sleep(SECOND).await;
    }
}

/// Returns the seeds that the environment variable `name` selects, as `N` or `N..M`.
pub(crate) fn seeds(name: &str, default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var(name) else {
        return default;
    };
    let parse = |text: &str| text.parse().expect("the seeds must be N or N..M");
    match text.split_once("..") {
        Some((first, end)) => parse(first)..parse(end),
        None => parse(&text)..parse(&text) + 1,
    }
}

/// Calls `check` for every item, on all cores. The results are in no particular order.
pub(crate) fn in_parallel<T, R: Send>(
    items: impl Iterator<Item = T> + Send,
    check: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let items = Mutex::new(items);
    let next = || items.lock().unwrap().next();
    let work = || Vec::from_iter(std::iter::from_fn(next).map(&check));
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..cores).map(|_| scope.spawn(work)));
        let results = threads.into_iter().map(|thread| thread.join().unwrap());
        results.flatten().collect()
    })
}

pub(crate) fn block_on_paused<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(future)
}

/// The result of checking a rule. The error describes the first violation.
pub(crate) type CheckResult = Result<(), String>;

macro_rules! ensure {
    ($holds:expr, $($text:tt)+) => {
        if !$holds {
            return Err(format!($($text)+));
        }
    };
}
pub(crate) use ensure;
