//! Caches credentials, and refreshes them in the background before they expire.
//!
//! The AWS SDK's cache discards valid credentials before it loads new ones, so it has none while
//! their source is down.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use dispatch_api::SinkError;
use dispatch_api::plugin::{HostServices, PerRuntime, RateLimitedLog};
use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::errors::unavailable;
use crate::credentials::Credentials;

/// The minimum time between background refreshes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// How long a failure is returned to later callers without a new attempt.
const FAILURE_LIFETIME: Duration = Duration::from_secs(1);

/// Credentials that have not been used for this long are left to expire.
const IDLE_LIMIT: Duration = Duration::from_secs(24 * 3_600);

/// The same for credentials without a sink, which may belong to a deleted tenant.
const UNLEASED_IDLE_LIMIT: Duration = Duration::from_secs(2 * 3_600);

/// A source of new credentials.
#[async_trait]
pub(super) trait Source: Send + Sync + 'static {
    /// Loads credentials, within a bounded time.
    async fn load(&self) -> Result<Credentials, SinkError>;

    /// Explains why a caller has no result after waiting for `waited`.
    fn overdue(&self, waited: Duration) -> SinkError;
}

/// The credentials of one identity or role session.
pub(super) struct Cache {
    shared: Arc<Shared>,
    /// One for each runtime, so that a refresh on an idle runtime does not block the others.
    refreshers: PerRuntime<Arc<Refresher>>,
}

/// A reference that marks a cache as in use.
#[derive(Clone)]
pub(super) struct Lease {
    pub(super) cache: Arc<Cache>,
    _counted: Arc<()>,
}

impl Lease {
    pub(super) fn new(cache: Arc<Cache>) -> Self {
        let _counted = Arc::clone(&cache.shared.state().leases);
        Self { cache, _counted }
    }
}

struct Refresher {
    wake: Arc<Notify>,
    /// Dropping it cancels the task.
    _task: JoinSet<()>,
}

struct Shared {
    source: Box<dyn Source>,
    services: HostServices,
    failure_log: Arc<RateLimitedLog>,
    state: Mutex<State>,
    refreshed: Notify,
}

struct State {
    current: Option<Current>,
    /// Set if the last refresh failed.
    failure: Option<Failure>,
    leases: Arc<()>,
    used_at: Instant,
    /// No background refresh starts earlier.
    not_before: Instant,
    /// When a rejection last forced a refresh.
    forced_at: Option<Instant>,
    /// Whether that refresh has yet to finish.
    is_forced: bool,
}

struct Current {
    credentials: Credentials,
    loaded_at: Instant,
    /// In wall-clock time, which also advances while the process is suspended.
    refresh_at: Option<SystemTime>,
}

struct Failure {
    error: SinkError,
    at: Instant,
}

impl State {
    fn valid(&self, now: SystemTime) -> Option<&Current> {
        let current = self.current.as_ref();
        current.filter(|current| current.credentials.is_valid(now))
    }

    /// The result that a caller gets without waiting for a refresh.
    fn cached(&self, now: SystemTime) -> Option<Result<Credentials, SinkError>> {
        if let Some(current) = self.valid(now) {
            return Some(Ok(current.credentials.clone()));
        }
        let failure = self.failure.as_ref()?;
        (failure.at.elapsed() < FAILURE_LIFETIME).then(|| Err(failure.error.clone()))
    }

    /// The time until the next background refresh, if there is to be one.
    fn until_refresh(&self, now: SystemTime) -> Option<Duration> {
        let remaining = self.valid(now)?.refresh_at?.duration_since(now);
        let interval = self.not_before.saturating_duration_since(Instant::now());
        let idle_limit = match self.is_leased() {
            true => IDLE_LIMIT,
            false => UNLEASED_IDLE_LIMIT,
        };
        (self.used_at.elapsed() < idle_limit).then(|| remaining.unwrap_or_default().max(interval))
    }

    fn is_leased(&self) -> bool {
        Arc::strong_count(&self.leases) > 1
    }

    fn is_refresh_due(&self, now: SystemTime) -> bool {
        self.until_refresh(now) == Some(Duration::ZERO)
    }
}

impl Cache {
    pub(super) fn new(
        source: impl Source,
        failure_log: Arc<RateLimitedLog>,
        services: &HostServices,
    ) -> Self {
        let state = State {
            current: None,
            failure: None,
            leases: Arc::default(),
            used_at: Instant::now(),
            not_before: Instant::now(),
            forced_at: None,
            is_forced: false,
        };
        Self {
            shared: Arc::new(Shared {
                source: Box::new(source),
                services: services.clone(),
                failure_log,
                state: Mutex::new(state),
                refreshed: Notify::new(),
            }),
            refreshers: PerRuntime::new(),
        }
    }

    /// Returns valid credentials. It waits for a refresh only if there are none.
    pub(super) async fn get(&self) -> Result<Credentials, SinkError> {
        self.wait_for(State::cached).await
    }

    /// Returns other credentials than those that AWS has rejected, or `None` if there are none.
    ///
    /// It forces at most one refresh per `interval`. Other callers keep using the current
    /// credentials meanwhile, because the rejection may concern one queue only.
    pub(super) async fn replace(
        &self,
        rejected: &Credentials,
        interval: Duration,
    ) -> Result<Option<Credentials>, SinkError> {
        let rejected = rejected.fingerprint();
        {
            let state = &mut *self.shared.state();
            if let Some(current) = &mut state.current
                && current.credentials.fingerprint() == rejected
                && state.forced_at.is_none_or(|at| at.elapsed() >= interval)
            {
                // If the forced refresh fails, it is retried in the background.
                current.refresh_at = Some(self.shared.services.now());
                state.forced_at = Some(Instant::now());
                state.is_forced = true;
            }
        }

        self.wait_for(|state, now| match state.cached(now)? {
            Ok(current) if current.fingerprint() == rejected => match &state.failure {
                _ if state.is_forced => None,
                // New credentials might be accepted, so the rejection is not final.
                Some(failure) => Some(Err(failure.error.clone())),
                None => Some(Ok(None)),
            },
            result => Some(result.map(Some)),
        })
        .await
    }

    /// When these credentials were loaded, or `None` if they have been replaced.
    pub(super) fn loaded_at(&self, credentials: &Credentials) -> Option<Instant> {
        let state = self.shared.state();
        let current = state.current.as_ref()?;
        (current.credentials.fingerprint() == credentials.fingerprint())
            .then_some(current.loaded_at)
    }

    /// Whether the cache has neither a lease nor valid credentials.
    pub(super) fn is_abandoned(&self) -> bool {
        let (now, state) = (self.shared.services.now(), self.shared.state());
        !state.is_leased() && state.valid(now).is_none()
    }

    /// See [`Source::overdue`].
    pub(super) fn overdue(&self, waited: Duration) -> SinkError {
        self.shared.source.overdue(waited)
    }

    /// Requests refreshes until `read` has a result. A refresh continues if its caller is cancelled.
    async fn wait_for<T>(&self, read: impl Fn(&State, SystemTime) -> Option<T>) -> T {
        loop {
            let refreshed = self.shared.refreshed.notified();
            let now = self.shared.services.now();
            let (result, is_due) = {
                let mut state = self.shared.state();
                state.used_at = Instant::now();
                (read(&state, now), state.is_refresh_due(now))
            };

            // The timer of a refresh that is due may be on an idle runtime.
            if result.is_none() || is_due {
                self.refresher().wake.notify_one();
            }
            match result {
                Some(result) => return result,
                None => refreshed.await,
            }
        }
    }

    fn refresher(&self) -> Arc<Refresher> {
        self.refreshers.get_or_create(|| {
            let (wake, mut task) = (Arc::new(Notify::new()), JoinSet::new());
            task.spawn(keep_fresh(Arc::downgrade(&self.shared), Arc::clone(&wake)));
            Arc::new(Refresher { wake, _task: task })
        })
    }
}

/// Uses a timer, so that a tenant with little traffic also has credentials during an STS outage.
async fn keep_fresh(cache: Weak<Shared>, wake: Arc<Notify>) {
    let mut delay = None;
    loop {
        let is_requested = match delay {
            Some(delay) => timeout(delay, wake.notified()).await.is_ok(),
            None => wake.notified().map(|()| true).await,
        };
        let Some(cache) = cache.upgrade() else { return };
        if cache.begin_refresh(is_requested) {
            let loaded = cache.load().await;
            cache.finish_refresh(loaded);
        }
        delay = cache.state().until_refresh(cache.services.now());
    }
}

impl Shared {
    /// Returns whether a refresh is needed. If so, it postpones the timers of other runtimes.
    fn begin_refresh(&self, is_requested: bool) -> bool {
        let (now, mut state) = (self.services.now(), self.state());
        let is_awaited = is_requested && (state.is_forced || state.cached(now).is_none());
        let is_needed = is_awaited || state.is_refresh_due(now);
        if is_needed {
            state.not_before = Instant::now() + REFRESH_INTERVAL + self.jitter(REFRESH_INTERVAL);
        }
        is_needed
    }

    async fn load(&self) -> Result<Credentials, SinkError> {
        let loaded = AssertUnwindSafe(self.source.load()).catch_unwind().await;
        let loaded = loaded.map_err(|_| unavailable("the credential provider panicked"))?;
        // The SDK takes a file that it cannot open for a missing one.
        let credentials = loaded.map_err(SinkError::or_out_of_files)?;
        credentials
            .validate(self.services.now())
            .map_err(unavailable)?;
        tracing::debug!(
            source = credentials.source(),
            role = credentials.role_arn(),
            "credentials obtained"
        );
        Ok(credentials)
    }

    fn finish_refresh(&self, loaded: Result<Credentials, SinkError>) {
        crate::telemetry::credentials_refreshed(loaded.as_ref().err());

        let (now, mut state) = (self.services.now(), self.state());
        state.is_forced = false;
        match loaded {
            Ok(credentials) => {
                if let Some(previous) = &state.current {
                    previous.credentials.record_reload(&credentials);
                }

                // The jitter separates sessions that were created together.
                let lifetime = credentials.remaining(now);
                state.current = Some(Current {
                    credentials,
                    loaded_at: Instant::now(),
                    refresh_at: lifetime.map(|it| now + it / 2 + self.jitter(it / 4)),
                });
                state.failure = None;
            }
            Err(error) => {
                if state.valid(now).is_some()
                    && let Some(count) = self.failure_log.due()
                {
                    tracing::warn!(
                        code = error.code(),
                        error = error.text(),
                        count,
                        "cannot refresh the credentials; continuing with the current ones"
                    );
                }
                let at = Instant::now();
                state.failure = Some(Failure { error, at });
            }
        }

        self.refreshed.notify_waiters();
    }

    fn jitter(&self, max: Duration) -> Duration {
        self.services.draw().of(max)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
