//! A node's connections. It never occupies more sessions of the server than its limit.
//!
//! # Terms
//!
//! - **Session**: the server's side of a connection. It may outlive a connection that has timed out or
//!   broken: behind a proxy, or waiting for a standby.
//! - **Key**: identifies a session through any pooler. The session holds an advisory lock on it.
//! - **Presence**: an advisory lock that all sessions of a pool share. Other nodes test it to learn
//!   whether all of them have ended.
//! - **Lent**: a caller holds the session as a `Connection`. `Connection::release` makes it *idle*,
//!   ready for the next caller. Dropping the `Connection` abandons it instead.
//! - **Abandoned**: the pool has closed the connection, but has not yet seen the session end. It counts
//!   against the limit, as lent and idle sessions do.
//! - **Suspect**: the session was open when another one timed out or found the server read-only. The
//!   pool does not lend it again.
//! - **Watcher**: the task in `watch`. It checks on its own connection which abandoned sessions have ended.
//!
//! # Example
//!
//! With a limit of 10, the watcher has one session and callers share nine. A and B are lent, and C is idle.
//!
//! 1. A statement on A times out, and its caller calls `discard_with_older`. The pool abandons A and C.
//! 2. The other caller releases B. It is suspect, so the pool abandons it too.
//! 3. `Pool::get` opens new sessions on demand, one at a time, but only up to six.
//! 4. The watcher acquires the locks on the keys of B and C, which proves that they have ended. Callers
//!    can now have eight sessions.
//! 5. A is still waiting for a standby to confirm its commit. The ninth session becomes available once
//!    A has ended. `Pool::await_abandoned` waits for that, so that ingest does not retry an
//!    insert that may still commit.
//!
//! # Query plans
//!
//! A session plans its statements again after every three seconds of work, because a plan that was
//! made for a nearly empty table may scan the whole table. That interval is multiplied by the
//! number of partitions that `hooks` had when the node started.
//!
//! # Settings
//!
//! Two settings of a session are derived from the server's. A reload of the server does not reach a
//! value that a session has set, so the pool derives them again, at most once a second, when it
//! lends the session.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use deadpool_postgres::ClientWrapper;
use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Config;

use super::error::{ConnectError, no_response};
use super::{Connector, TIMEOUT};
use crate::store_error::{Result, StoreError};

mod watch;

/// A firewall may have dropped a connection that has been idle for longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a session can be lent without following a reload of the server.
const SETTINGS_LIFETIME: Duration = Duration::from_secs(1);

/// Applied after connecting, because poolers reject or drop startup options.
///
/// The queries rely on read committed. The timeouts release the locks of a node that has stopped.
/// Every query finds a few rows by an index, however many the planner expects.
const NODE_SETTINGS: &str = "
    SET search_path = dispatch;
    SET default_transaction_isolation = 'read committed';
    SET statement_timeout = '30s';
    SET lock_timeout = '1s';
    SET client_connection_check_interval = '1s';
    SET idle_in_transaction_session_timeout = '5s';
    SET tcp_user_timeout = '10s';
    SET jit = off;
    SET plan_cache_mode = force_generic_plan;
    SET enable_hashjoin = off;
    SET enable_mergejoin = off;
    SET enable_seqscan = off";

/// Unless the operator has chosen a compression method, bodies get LZ4, which is several times as
/// fast as the default.
const FAST_COMPRESSION: &str = "
    RESET default_toast_compression;
    SELECT set_config(name, 'lz4', false) FROM pg_settings
    WHERE name = 'default_toast_compression' AND source = 'default' AND 'lz4' = ANY(enumvals)";

/// A commit must survive a crash of the server, whatever the application has made the default. Every
/// other value waits for the local disk. Setting it again keeps a reload of the server from turning
/// it off. Both statements form one transaction, so a failure leaves the previous value.
pub(crate) const DURABLE_COMMITS: &str = "
    RESET synchronous_commit;
    SELECT set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), false)";

#[derive(Debug)]
pub(crate) struct Pool {
    shared: Arc<Shared>,
    watcher: AbortHandle,
}

struct Shared {
    connector: Connector,
    /// Every session holds this advisory lock, shared, so others can tell when all have ended.
    presence: i64,
    /// The limit on idle, lent and abandoned sessions together. It excludes the watcher's connection.
    size: usize,
    state: Mutex<State>,
    /// Callers are served in order. Only the first waits for `changed`.
    queue: tokio::sync::Mutex<()>,
    changed: Notify,
    /// Wakes the watcher when a session is abandoned.
    abandoned: Notify,
    notifications: Arc<Notify>,
}

#[derive(Default)]
struct State {
    /// The last is reused first, so that those which the load does not need reach [`IDLE_TIMEOUT`].
    idle: VecDeque<Session>,
    lent: usize,
    is_connecting: bool,
    /// The keys of the abandoned sessions.
    abandoned: Vec<i64>,
    /// Sessions that began before the last timeout are not used again.
    suspect_before: Option<Instant>,
    last_failure: Option<(Instant, StoreError)>,
    is_closed: bool,
}

struct Session {
    client: ClientWrapper,
    /// The key of the session's advisory lock.
    key: i64,
    began: Instant,
    /// When it was last lent or returned.
    used: Instant,
    /// How long it has been lent since it discarded its plans.
    plans_used_for: Duration,
    /// When it last derived its settings from the server's.
    settings_derived: Instant,
}

impl Session {
    /// Derives the settings again if they are old, ahead of the caller's statements.
    ///
    /// The first poll sends the request, and the server runs requests in order, so this costs no
    /// round trip. The caller's own statement detects a connection that is broken or hangs.
    fn follow_reloads(&mut self) {
        if self.settings_derived.elapsed() >= SETTINGS_LIFETIME {
            self.settings_derived = Instant::now();
            let _ = self
                .client
                .batch_execute(&derived_settings())
                .now_or_never();
        }
    }
}

fn derived_settings() -> String {
    format!("{FAST_COMPRESSION}; {DURABLE_COMMITS}")
}

impl Pool {
    /// Checks that the server can be reached and keeps sessions.
    pub(crate) async fn open(
        server: &Config,
        max_connections: usize,
    ) -> std::result::Result<Self, ConnectError> {
        let connector = Connector::new(server)?;
        connector.check_sessions().await?;
        let shared = Arc::new(Shared {
            connector,
            presence: new_key(),
            size: max_connections - 1,
            state: Mutex::default(),
            queue: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            abandoned: Notify::new(),
            notifications: Arc::default(),
        });
        let watcher = tokio::spawn(watch::run(Arc::clone(&shared))).abort_handle();
        Ok(Self { shared, watcher })
    }

    /// How many connections can be lent at once.
    pub(crate) fn size(&self) -> usize {
        self.shared.size
    }

    /// The key of the advisory lock that is held for as long as any of its sessions lasts.
    pub(crate) fn presence(&self) -> i64 {
        self.shared.presence
    }

    /// Notified by `NOTIFY dispatch`.
    pub(crate) fn notifications(&self) -> Arc<Notify> {
        Arc::clone(&self.shared.notifications)
    }

    /// Lends the first connection that is free, whether it was returned or newly opened.
    pub(crate) async fn get(&self) -> Result<Connection<'_>> {
        let (shared, asked) = (&self.shared, Instant::now());
        let wait = async {
            let _turn = shared.queue.lock().await;
            loop {
                if let Some(mut session) = shared.lend(asked)? {
                    session.follow_reloads();
                    return Ok(Connection {
                        session: Some(session),
                        pool: shared,
                    });
                }
                shared.changed.notified().await;
            }
        };
        let limit = shared.connector.longest_wait().max(TIMEOUT) + RETRY_DELAY * 2;
        timeout(limit, wait).await.map_err(|_| no_response())?
    }

    /// Waits for the sessions that have been abandoned so far to end. Returns whether they have.
    pub(crate) async fn await_abandoned(&self, limit: Duration) -> bool {
        let (keys, deadline) = (
            self.shared.state().abandoned.clone(),
            Instant::now() + limit,
        );
        while self
            .shared
            .state()
            .abandoned
            .iter()
            .any(|key| keys.contains(key))
        {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(RETRY_DELAY).await;
        }
        true
    }

    pub(crate) fn close(&self) {
        self.watcher.abort();
        let mut state = self.shared.state();
        state.is_closed = true;
        state.idle.clear();
        self.shared.changed.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.shared.state().is_closed
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes an idle session, or else starts to open one if there is room.
    fn lend(self: &Arc<Self>, asked: Instant) -> Result<Option<Session>> {
        let state = &mut *self.state();
        if state.is_closed {
            return Err(StoreError::Unavailable("it has been closed".into()));
        }

        while let Some(index) = state.idle.iter().position(|it| it.client.is_closed())
            && let Some(broken) = state.idle.remove(index)
        {
            self.abandon(state, broken.key);
        }
        while let Some(old) = state
            .idle
            .pop_front_if(|it| it.used.elapsed() >= IDLE_TIMEOUT)
        {
            self.abandon(state, old.key);
        }

        if let Some(mut session) = state.idle.pop_back() {
            session.used = Instant::now();
            state.lent += 1;
            return Ok(Some(session));
        }

        // A server without room for another connection may still serve those that are lent.
        if let Some((at, error)) = &state.last_failure
            && *at > asked
            && state.lent == 0
        {
            return Err(error.clone());
        }

        if !state.is_connecting && state.lent + state.abandoned.len() < self.size {
            state.is_connecting = true;
            tokio::spawn(Arc::clone(self).grow());
        }
        Ok(None)
    }

    async fn grow(self: Arc<Self>) {
        match self.connect().await {
            Ok(session) => {
                let mut state = self.state();
                if !state.is_closed {
                    state.idle.push_back(session);
                }
                state.is_connecting = false;
            }
            Err(error) => {
                self.state().last_failure = Some((Instant::now(), error));
                self.changed.notify_one();
                sleep(RETRY_DELAY).await;
                self.state().is_connecting = false;
            }
        }
        self.changed.notify_one();
    }

    async fn connect(&self) -> Result<Session> {
        let (client, connection) = self.connector.open().await?;
        // Queries report a broken connection.
        let task = tokio::spawn(async { drop(connection.await) });
        let (client, key) = (ClientWrapper::new(client, task), new_key());

        let settings_derived = Instant::now();
        let setup = format!(
            "{}; {NODE_SETTINGS}; {}",
            self.identify(key),
            derived_settings()
        );
        // A pooler accepts any number of clients, and makes them wait here.
        let Ok(response) = timeout(TIMEOUT, client.batch_execute(&setup)).await else {
            self.abandon(&mut self.state(), key);
            return Err(no_response());
        };
        response?;

        let now = Instant::now();
        Ok(Session {
            client,
            key,
            began: now,
            used: now,
            plans_used_for: Duration::ZERO,
            settings_derived,
        })
    }

    /// The statement with which a new session locks its key and the pool's presence.
    fn identify(&self, key: i64) -> String {
        format!(
            "SELECT pg_advisory_lock({key}), pg_advisory_lock_shared({})",
            self.presence
        )
    }

    fn abandon(&self, state: &mut State, key: i64) {
        state.abandoned.push(key);
        self.abandoned.notify_one();
    }

    /// While abandoned sessions fill the pool, only `watch` connects, so callers get its error.
    fn watch_failed(&self, error: StoreError) {
        let mut state = self.state();
        if state.abandoned.len() >= self.size {
            state.last_failure = Some((Instant::now(), error));
            self.changed.notify_one();
        }
    }

    /// Makes all open sessions suspect and abandons the idle ones, because the cause of one session's
    /// failure has probably broken the others. `began` is when the failed session was opened. Does nothing
    /// and returns false if that session was already suspect.
    fn suspect_open_sessions(&self, began: Instant) -> bool {
        let state = &mut *self.state();
        if state.suspect_before > Some(began) {
            return false;
        }
        state.suspect_before = Some(Instant::now());
        for session in std::mem::take(&mut state.idle) {
            self.abandon(state, session.key);
        }
        true
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared")
            .field("size", &self.size)
            .finish_non_exhaustive()
    }
}

fn new_key() -> i64 {
    fastrand::i64(1..)
}

/// A lent connection. Dropping it closes it, which stops its statement.
pub(crate) struct Connection<'a> {
    session: Option<Session>,
    pool: &'a Shared,
}

impl Connection<'_> {
    /// Lets the server plan the statements again if the session has been lent for `lifetime` in total.
    pub(crate) async fn expire_plans(
        &mut self,
        lifetime: Duration,
    ) -> std::result::Result<(), tokio_postgres::Error> {
        if let Some(session) = &mut self.session
            && session.plans_used_for >= lifetime
        {
            session.client.batch_execute("DISCARD PLANS").await?;
            session.plans_used_for = Duration::ZERO;
        }
        Ok(())
    }

    /// Returns it to the pool. It must not be in a transaction.
    pub(crate) fn release(mut self) {
        let mut state = self.pool.state();
        let is_usable =
            |session: &mut Session| !state.is_closed && state.suspect_before <= Some(session.began);
        if let Some(mut session) = self.session.take_if(is_usable) {
            session.plans_used_for += session.used.elapsed();
            session.used = Instant::now();
            state.idle.push_back(session);
            state.lent -= 1;
        }
    }

    /// Closes this connection, and makes all sessions opened until now suspect. If this one was already
    /// suspect, leaves the others alone and returns false.
    pub(crate) fn discard_with_older(self) -> bool {
        let began = self.session.as_ref().map(|session| session.began);
        began.is_some_and(|began| self.pool.suspect_open_sessions(began))
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            let state = &mut *self.pool.state();
            state.lent -= 1;
            self.pool.abandon(state, session.key);
        }
        self.pool.changed.notify_one();
    }
}

impl Deref for Connection<'_> {
    type Target = ClientWrapper;

    fn deref(&self) -> &ClientWrapper {
        &self
            .session
            .as_ref()
            .expect("it is taken only at the end")
            .client
    }
}

impl DerefMut for Connection<'_> {
    fn deref_mut(&mut self) -> &mut ClientWrapper {
        &mut self
            .session
            .as_mut()
            .expect("it is taken only at the end")
            .client
    }
}
