//! The services that a host provides to its plugins: clock, randomness, environment, claim check
//! and shared connections and threads.

use std::any::{Any, TypeId};
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tokio::time::Instant;

use crate::batch::{BatchSender, BatchSettings, Batcher};
use crate::contract::capacity::{Concurrency, DEFAULT_SINK_CONCURRENCY, HostLimits};
use crate::contract::claim::{ClaimCheck, ClaimId};
use crate::contract::envelope::{Envelope, EnvelopeId};
use crate::contract::retry::Draw;
use crate::plugin::pooled_connections::{Ledger, PooledConnections};
use crate::plugin::restrictions::Restrictions;
use crate::plugin::runtime_thread::RuntimeThread;
use crate::plugin::shared_threads::SharedThreads;
use crate::support::encoding::Fingerprint;

/// The maximum number of destinations that get their own metric label. Each labelled destination
/// adds up to about 8 kB to a Prometheus scrape.
const MAX_DESTINATION_LABELS: usize = 64;

/// The root certificate bundles of Debian and Alpine, and of Red Hat.
const SYSTEM_ROOTS: [&str; 2] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
];

type Environment = dyn Fn(&str) -> Option<String> + Send + Sync;
/// Returns when this host's exclusive claim on its deliveries expires, if several hosts share an
/// outbox.
pub(crate) type Lease = Arc<dyn Fn() -> Option<Instant> + Send + Sync>;

/// The services that a host provides to every plugin it builds. It is cheap to clone.
///
/// There is no process-wide state, so two hosts in one process share nothing.
#[derive(Clone)]
pub struct HostServices {
    claim_check: Option<Arc<dyn ClaimCheck>>,
    sink_concurrency: Option<NonZeroUsize>,
    adaptive_concurrency: Option<bool>,
    clock: Arc<dyn Clock>,
    entropy: Arc<Mutex<fastrand::Rng>>,
    environment: Arc<Environment>,
    file_limit: Option<NonZeroUsize>,
    pool: Arc<Pool>,
    connections: Arc<Ledger>,
    threads: Arc<SharedThreads>,
    lease: Arc<Mutex<Option<Lease>>>,
    restrictions: Option<Arc<Restrictions>>,
    destination_labels: Arc<Mutex<HashSet<Arc<str>>>>,
    extensions: Arc<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>,
}

/// A value that an application gives to one plugin, and that options cannot express, such as a
/// credentials provider.
///
/// The plugin defines the type, and reads it with [`HostServices::extension`].
pub trait Extension: Any + Send + Sync {}

/// Identifies a set of services. Two ids are equal if they come from clones of one [`HostServices`]
/// with equal settings. An id holds memory addresses, so it is valid only while those services
/// exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServicesId {
    parts: [usize; 7],
    file_limit: Option<NonZeroUsize>,
    sink_concurrency: Option<NonZeroUsize>,
    adaptive_concurrency: Option<bool>,
}

impl Default for HostServices {
    fn default() -> Self {
        Self::new()
    }
}

impl HostServices {
    /// Creates the default services: no claim check, an adaptive limit on each sink's requests, the
    /// system clock, unseeded random numbers and the process environment.
    #[must_use]
    pub fn new() -> Self {
        Self {
            claim_check: None,
            sink_concurrency: None,
            adaptive_concurrency: None,
            clock: Arc::new(SystemClock),
            entropy: Arc::new(Mutex::new(fastrand::Rng::new())),
            environment: Arc::new(|name| std::env::var(name).ok()),
            file_limit: None,
            pool: Arc::default(),
            connections: Arc::default(),
            threads: Arc::default(),
            lease: Arc::default(),
            restrictions: None,
            destination_labels: Arc::default(),
            extensions: Arc::default(),
        }
    }

    /// The same as [`new`](Self::new).
    #[must_use]
    pub fn for_application() -> Self {
        Self::new()
    }

    /// Sets the store for bodies that exceed a sink's
    /// [`inline_max_bytes`](crate::Guarantees::inline_max_bytes).
    ///
    /// A dispatcher uses the claim check of the dispatcher's own services. Any other caller uses
    /// the claim check of the services that the sink was built with.
    #[must_use]
    pub fn with_claim_check(mut self, claim_check: Arc<dyn ClaimCheck>) -> Self {
        self.claim_check = Some(claim_check);
        self
    }

    /// Replaces the adaptive limit on the requests of each sink with a fixed number. A sink's own
    /// options take precedence.
    #[must_use]
    pub fn with_sink_concurrency(mut self, concurrency: NonZeroUsize) -> Self {
        self.sink_concurrency = Some(concurrency);
        self
    }

    /// Sets [`adaptive_concurrency`](HostServices::adaptive_concurrency).
    #[must_use]
    pub fn with_adaptive_concurrency(mut self, is_adaptive: bool) -> Self {
        self.adaptive_concurrency = Some(is_adaptive);
        self
    }

    /// Sets the wall clock.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Seeds the random number generator, to make a run reproducible.
    #[must_use]
    pub fn with_seed(mut self, seed: u64) -> Self {
        self.entropy = Arc::new(Mutex::new(fastrand::Rng::with_seed(seed)));
        self
    }

    /// Replaces the process environment with a lookup function.
    #[must_use]
    pub fn with_environment(
        mut self,
        environment: impl Fn(&str) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.environment = Arc::new(environment);
        self
    }

    /// Replaces the process's limit as the value of [`file_limit`](Self::file_limit).
    ///
    /// Use it in tests, and in a process that needs most of its files for other work.
    #[must_use]
    pub fn with_file_limit(mut self, files: NonZeroUsize) -> Self {
        self.file_limit = Some(files);
        self
    }

    /// Limits what the sinks built with these services may use of the host's files and credentials.
    #[must_use]
    pub fn with_restrictions(mut self, restrictions: impl Into<Arc<Restrictions>>) -> Self {
        self.restrictions = Some(restrictions.into());
        self
    }

    /// Gives a value to the plugin that defines its type, and replaces an earlier one of that type.
    #[must_use]
    pub fn with_extension<T: Extension>(mut self, value: T) -> Self {
        Arc::make_mut(&mut self.extensions).insert(TypeId::of::<T>(), Arc::new(value));
        self
    }

    /// Returns the value of this type that was set with [`HostServices::with_extension`].
    #[must_use]
    pub fn extension<T: Extension>(&self) -> Option<&T> {
        self.extensions.get(&TypeId::of::<T>())?.downcast_ref()
    }

    /// The limits on this sink, or `None` if its options come from the host's operator.
    #[must_use]
    pub fn restrictions(&self) -> Option<&Restrictions> {
        self.restrictions.as_deref()
    }

    /// The metric label for a destination. The host's first 64 destinations keep their names, and
    /// all later ones share `other`. Call it on first use, so that idle sinks take no label.
    #[must_use]
    pub fn destination_label(&self, destination: &str) -> Arc<str> {
        let mut labels = self
            .destination_labels
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if labels.len() < MAX_DESTINATION_LABELS {
            labels.insert(destination.into());
        }
        labels
            .get(destination)
            .map_or_else(|| "other".into(), Arc::clone)
    }

    /// Returns the store for bodies that are too large for a message.
    #[must_use]
    pub fn claim_check(&self) -> Option<&Arc<dyn ClaimCheck>> {
        self.claim_check.as_ref()
    }

    /// Returns the limit on a sink's requests in flight, for use if it is not
    /// [adaptive](Self::adaptive_concurrency). Default 8.
    #[must_use]
    pub fn sink_concurrency(&self) -> NonZeroUsize {
        self.sink_concurrency.unwrap_or(DEFAULT_SINK_CONCURRENCY)
    }

    /// Whether the limit on a sink's requests adapts to its destination. By default it does, unless
    /// [`with_sink_concurrency`](Self::with_sink_concurrency) has set a number. A sink that batches
    /// passes this to [`BatchSettings::adaptive_inflight`](crate::batch::BatchSettings::adaptive_inflight).
    #[must_use]
    pub fn adaptive_concurrency(&self) -> bool {
        self.adaptive_concurrency
            .unwrap_or(self.sink_concurrency.is_none())
    }

    /// The limit on a sink's requests, unless it is the default.
    pub(crate) fn explicit_limit(&self) -> Option<Concurrency> {
        let is_set = self.sink_concurrency.is_some() || self.adaptive_concurrency.is_some();
        is_set.then(|| match self.adaptive_concurrency() {
            true => Concurrency::Auto,
            false => Concurrency::Fixed(self.sink_concurrency()),
        })
    }

    pub(crate) fn limits(&self) -> HostLimits {
        HostLimits {
            concurrency: self.explicit_limit(),
            files: Some(self.connections.budget(self.file_limit())),
        }
    }

    /// Returns the wall-clock time.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        self.clock.now()
    }

    /// Returns the wall-clock time in unix milliseconds, or 0 before 1970.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.now()
            .duration_since(UNIX_EPOCH)
            .map(|since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
            .unwrap_or(0)
    }

    /// Returns the value of an environment variable. A blank value counts as absent.
    #[must_use]
    pub fn env(&self, name: &str) -> Option<String> {
        (self.environment)(name).filter(|value| !value.trim().is_empty())
    }

    /// Returns the number of files, including sockets, that the process may have open.
    ///
    /// This is the current soft limit, or `usize::MAX` if there is none. All sinks and the rest of
    /// the program share it, so a plugin should keep only a fraction of it open.
    #[must_use]
    pub fn file_limit(&self) -> usize {
        self.file_limit
            .map_or_else(process_file_limit, NonZeroUsize::get)
    }

    /// Returns a fingerprint that changes when the system's root certificate files change, without
    /// reading them.
    ///
    /// Put it in the [`Pool`] key of a shared TLS client, so that a rebuilt sink sees new roots.
    #[must_use]
    pub fn system_roots_fingerprint(&self) -> Fingerprint {
        let configured = ["SSL_CERT_FILE", "SSL_CERT_DIR"].map(|name| self.env(name));
        let stamps: Vec<_> = configured
            .iter()
            .flatten()
            .flat_map(std::env::split_paths)
            .chain(SYSTEM_ROOTS.map(Into::into))
            .filter_map(|path| path.metadata().ok())
            .map(|file| format!("{} {:?}", file.len(), file.modified().ok()))
            .collect();
        Fingerprint::of(stamps.iter().map(String::as_bytes))
    }

    /// Returns a new random number for jitter.
    #[must_use]
    pub fn draw(&self) -> Draw {
        Draw::new(self.rng(fastrand::Rng::f64))
    }

    /// Generates an envelope id for the current time.
    #[must_use]
    pub fn new_envelope_id(&self) -> EnvelopeId {
        let mut random = [0; 10];
        self.rng(|rng| rng.fill(&mut random));
        EnvelopeId::v7(self.unix_ms(), &random)
    }

    /// Creates an envelope for `body` with a new id, received from `source_id` at the current time.
    #[must_use]
    pub fn new_envelope(&self, source_id: impl Into<String>, body: impl Into<Bytes>) -> Envelope {
        let now = i64::try_from(self.unix_ms()).unwrap_or(i64::MAX);
        Envelope::new(self.new_envelope_id(), source_id, now, body)
    }

    /// Generates a claim id for the current time, with position 0.
    #[must_use]
    pub fn new_claim_id(&self) -> ClaimId {
        ClaimId::new(self.unix_ms(), self.rng(|rng| rng.u64(..)), 0)
    }

    /// Returns the pool of resources that plugins share.
    #[must_use]
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Starts to count a connection, or a pool of them, toward the host's share of open files.
    ///
    /// The host calls `close` when the idle connections should close. It does so from any thread,
    /// within some call to [`PooledConnections::record`], so `close` must not block or take a lock
    /// that is held around such a call. A request may have taken a connection in the meantime, and
    /// must be allowed to finish.
    #[must_use]
    pub fn pooled_connections(
        &self,
        close: impl Fn() + Send + Sync + 'static,
    ) -> PooledConnections {
        let ledger = Arc::clone(&self.connections);
        PooledConnections::new(ledger, self.file_limit(), Arc::new(close))
    }

    /// Creates a batcher whose adaptive limit rises only while the host's
    /// [pooled connections](Self::pooled_connections) are within their share of open files.
    pub fn batcher<S: BatchSender>(&self, sender: S, settings: BatchSettings) -> Batcher<S> {
        Batcher::new(sender, settings).within(self.connections.budget(self.file_limit()))
    }

    /// Returns one of the host's background threads, for work that must continue while the caller's
    /// runtime is idle or gone. Keep it for the life of a connection or subscription.
    ///
    /// A host has about one such thread per core, and at least two, however many sinks and
    /// subscriptions it has. Each call returns the thread with the fewest references. A thread
    /// starts on first use, and ends when its last reference is dropped.
    ///
    /// The thread also serves other tenants, so its users have two duties:
    ///
    /// - Never block it. Use [`tokio::task::spawn_blocking`] for files and blocking clients.
    /// - End the tasks that you spawn on it when their owner is dropped, because the thread may
    ///   continue.
    ///
    /// ```
    /// # use dispatch_api::{SinkError, plugin::HostServices};
    /// # #[tokio::main] async fn main() -> Result<(), SinkError> {
    /// # let services = HostServices::new();
    /// let thread = services.shared_thread();
    ///
    /// // Dropping the set aborts its tasks.
    /// let mut tasks = tokio::task::JoinSet::new();
    /// tasks.spawn_on(async { /* Drive the connection. */ }, thread.handle()?);
    ///
    /// thread.run(async { /* Make a request. */ Ok(()) }).await
    /// # }
    /// ```
    #[must_use]
    pub fn shared_thread(&self) -> Arc<RuntimeThread> {
        self.threads.least_used()
    }

    pub(crate) fn id(&self) -> ServicesId {
        fn address<T: ?Sized>(part: &Arc<T>) -> usize {
            Arc::as_ptr(part).addr()
        }
        // The pattern is exhaustive, so that a new service is not forgotten. The ignored fields are
        // always created together with the pool, so the pool's address identifies them too.
        let Self {
            claim_check,
            sink_concurrency,
            adaptive_concurrency,
            clock,
            entropy,
            environment,
            file_limit,
            pool,
            restrictions,
            extensions,
            connections: _,
            threads: _,
            lease: _,
            destination_labels: _,
        } = self;
        ServicesId {
            parts: [
                claim_check.as_ref().map_or(0, address),
                restrictions.as_ref().map_or(0, address),
                address(clock),
                address(entropy),
                address(environment),
                address(pool),
                address(extensions),
            ],
            file_limit: *file_limit,
            sink_concurrency: *sink_concurrency,
            adaptive_concurrency: *adaptive_concurrency,
        }
    }

    pub(crate) fn set_lease(&self, lease: Lease) {
        *self.lease.lock().unwrap_or_else(PoisonError::into_inner) = Some(lease);
    }

    /// Whether the host's lease has expired, so that another host may have claimed its deliveries.
    ///
    /// A sink that buffers deliveries checks this before it sends them, because they could
    /// otherwise arrive after later deliveries from the other host.
    #[must_use]
    pub fn is_lease_over(&self) -> bool {
        let lease = self.lease.lock().unwrap_or_else(PoisonError::into_inner);
        let until = lease.as_ref().and_then(|until| until());
        until.is_some_and(|until| until <= Instant::now())
    }

    fn rng<T>(&self, draw: impl FnOnce(&mut fastrand::Rng) -> T) -> T {
        // A poisoned lock is safe to use, because a random number generator has no invariant that a
        // panic could break.
        draw(&mut self.entropy.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(unix)]
pub(crate) fn process_file_limit() -> usize {
    use rustix::process::{Resource, getrlimit};

    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |files| files.try_into().unwrap_or(usize::MAX))
}

#[cfg(not(unix))]
pub(crate) fn process_file_limit() -> usize {
    usize::MAX
}

impl fmt::Debug for HostServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostServices")
            .field("claim_check", &self.claim_check)
            .field("sink_concurrency", &self.sink_concurrency)
            .finish_non_exhaustive()
    }
}

/// A source of wall-clock time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> SystemTime;
}

/// The clock of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the one place where wall time enters"
    )]
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }
}

/// Resources that plugins share, indexed by type and key.
///
/// For example, two sinks with the same queue and credentials can send through one batcher.
///
/// An entry lives as long as a reference to it exists. A key must not contain a secret; use its
/// fingerprint instead.
#[derive(Default)]
pub struct Pool {
    entries: Mutex<foldhash::HashMap<TypeId, PoolEntries>>,
}

type PoolEntries = foldhash::HashMap<String, Weak<dyn Any + Send + Sync>>;

impl Pool {
    /// Returns the entry with this type and key, and creates it with `make` if it does not exist.
    ///
    /// `make` runs under the pool's lock, so it must not use the pool.
    ///
    /// # Errors
    ///
    /// Returns the error of `make`, in which case no entry is added.
    pub fn get_or_try_create<T, E>(
        &self,
        key: &str,
        make: impl FnOnce() -> Result<T, E>,
    ) -> Result<Arc<T>, E>
    where
        T: Any + Send + Sync,
    {
        // A poisoned lock is safe to use, because a panic in `make` leaves the map unchanged.
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let entries = entries.entry(TypeId::of::<T>()).or_default();
        let entry = entries.get_mut(key);
        if let Some(shared) = entry.as_deref().and_then(Weak::upgrade)
            && let Ok(shared) = shared.downcast::<T>()
        {
            return Ok(shared);
        }

        let made = Arc::new(make()?);
        let weak = Arc::<T>::downgrade(&made);
        if let Some(ended) = entry {
            *ended = weak;
            return Ok(made);
        }

        // Sweeping only when the map is full keeps insertion at amortized constant time.
        if entries.len() == entries.capacity() {
            entries.retain(|_, entry| entry.strong_count() > 0);
            let live = entries.len();
            entries.reserve(live);
        }

        entries.insert(key.to_owned(), weak);
        Ok(made)
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    fn share(pool: &Pool, key: &str, value: u32) -> Arc<u32> {
        pool.get_or_try_create(key, || Ok::<_, Infallible>(value))
            .unwrap()
    }

    #[test]
    fn one_key_shares_one_entry_while_somebody_holds_it() {
        let pool = Pool::default();
        let first = share(&pool, "queue", 1);
        assert_eq!(*share(&pool, "queue", 2), 1);
        assert_eq!(*share(&pool, "other", 3), 3);
        drop(first);
        assert_eq!(*share(&pool, "queue", 4), 4);
    }

    #[test]
    fn types_do_not_meet_under_one_key() {
        let pool = Pool::default();
        let _number = share(&pool, "queue", 1);
        let text = pool
            .get_or_try_create("queue", || Ok::<_, Infallible>("text".to_owned()))
            .unwrap();
        assert_eq!(*text, "text");
    }

    #[test]
    fn a_seed_repeats_every_draw() {
        let (a, b) = (
            HostServices::new().with_seed(7),
            HostServices::new().with_seed(7),
        );
        assert_eq!(a.draw(), b.draw());
        assert_ne!(a.draw(), a.draw());
    }

    #[test]
    fn a_blank_variable_counts_as_absent() {
        let services = HostServices::new().with_environment(|name| match name {
            "SET" => Some("value".to_owned()),
            _ => Some("  ".to_owned()),
        });
        assert_eq!(services.env("SET").as_deref(), Some("value"));
        assert_eq!(services.env("BLANK"), None);
    }
}
