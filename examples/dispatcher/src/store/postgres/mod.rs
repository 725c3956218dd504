//! The PostgreSQL store, which several nodes share.
//!
//! Hooks arrive through `ingest` (from this process) and `inbox` (from `dispatch.enqueue`). A node
//! takes deliveries in `claim`, holds them under the lease that `lease` renews, and returns them in
//! `settle`. `recovery` releases the claims of dead nodes and those that a failover left behind.
//! While a sink keeps up, `preclaim` takes its deliveries already when they are stored.
//!
//! A lane is the deliveries of one sink and tenant. If the sink is ordered, the lane has one owner
//! at a time: the node that has some of its deliveries in flight.
//!
//! Three rules prevent lock conflicts:
//!
//! 1. A settlement locks the node's row before any delivery, so a removed node cannot obstruct its
//!    successor.
//! 2. Ingest locks event ids in sorted order, so two nodes cannot deadlock.
//! 3. Ingest stops waiting for a lock long before `deadlock_timeout`, so PostgreSQL does not abort
//!    an application's transaction to resolve a deadlock.

mod backend;
mod batches;
mod claim;
mod horizon;
mod import;
mod inbox;
mod ingest;
mod insert;
mod intake;
mod keys;
mod lease;
mod observe;
mod poll;
mod preclaim;
mod queries;
mod query;
mod recovery;
mod reports;
mod retention;
mod reuse;
mod routing;
mod rows;
mod schema;
mod settle;
mod stats;
mod tasks;
#[cfg(test)]
pub(super) mod tests;
mod totals;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_postgres::Config;

pub(crate) use self::schema::{connect as connect_to, install};

pub(super) use self::import::{Import, ImportError};
use self::intake::Intake;
pub(super) use self::observe::observe;
use self::poll::Progress;
use self::query::Encoding;
use self::reuse::UnfinishedWaits;
use self::totals::Totals;
use super::Settings;
use super::backlog::BacklogSizes;
use super::claim::NodeState;
use crate::activity::Recorder;
use crate::connector::Pool;
use crate::model::Result;
use crate::routing::RouterState;
use crate::search::SearchState;

/// The most hooks that may be queued for writing.
const MAX_QUEUED: usize = 16_384;
/// The connections that long queries cannot take.
const RESERVED_CONNECTIONS: usize = 2;
/// How long startup waits for a job on which delivery does not depend.
const STARTUP_JOB_TIMEOUT: Duration = Duration::from_secs(3);

/// A PostgreSQL store, which several processes can share. Clones refer to the same store.
#[derive(Clone, Debug)]
pub struct Postgres(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    pool: Pool,
    /// Leaves some connections to the lease, ingest and claims.
    long_queries: Semaphore,
    encoding: Encoding,
    plan_lifetime: Duration,
    settings: Settings,
    queue: mpsc::Sender<batches::Queued>,
    state: Mutex<NodeState>,
    /// No other lock is taken while this one is held.
    intake: Mutex<Intake>,
    /// Locked after `state` by whoever needs both.
    totals: Mutex<Totals>,
    refreshing: tokio::sync::Mutex<()>,
    /// Notified when a delivery may be due.
    due: Notify,
    polling: tokio::sync::Mutex<Option<Progress>>,
    /// Shared from before a statement claims deliveries until `state` lists them as in flight.
    /// A reconciliation would release them in between, so it takes the lock exclusively.
    claiming: tokio::sync::RwLock<()>,
    /// Limits a flood of forged requests to one connection. They would wait for one row anyway.
    quarantining: tokio::sync::Mutex<()>,
    backlog: BacklogSizes,
    routing: Arc<RouterState>,
    recorder: Recorder,
    search: SearchState,
    maintaining: tokio::sync::Mutex<()>,
    early_deletions: RateLimitedLog,
    unfinished_waits: UnfinishedWaits,
    /// They hold weak references, and are aborted when the last clone of the store is dropped.
    jobs: tokio::sync::Mutex<JoinSet<()>>,
}

impl Postgres {
    pub(super) async fn open(
        server: &Config,
        settings: &Settings,
    ) -> std::result::Result<Self, String> {
        let pool = schema::connect(server, settings.max_connections).await?;
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        let store = Self(Arc::new(Shared {
            encoding: Encoding::of(&pool)
                .await
                .map_err(|error| error.to_string())?,
            plan_lifetime: query::plan_lifetime(&pool)
                .await
                .map_err(|error| error.to_string())?,
            long_queries: Semaphore::new(pool.size() - RESERVED_CONNECTIONS),
            pool,
            settings: settings.clone(),
            queue,
            state: Mutex::default(),
            intake: Mutex::default(),
            totals: Mutex::default(),
            refreshing: tokio::sync::Mutex::default(),
            due: Notify::new(),
            polling: tokio::sync::Mutex::default(),
            claiming: tokio::sync::RwLock::default(),
            quarantining: tokio::sync::Mutex::default(),
            backlog: BacklogSizes::default(),
            routing: Arc::default(),
            recorder: Recorder::default(),
            search: SearchState::default(),
            maintaining: tokio::sync::Mutex::default(),
            early_deletions: RateLimitedLog::new(),
            unfinished_waits: UnfinishedWaits::default(),
            jobs: tokio::sync::Mutex::default(),
        }));

        store.join().await.map_err(|error| error.to_string())?;
        *store.0.jobs.lock().await = store.start_jobs(queued);
        Ok(store)
    }

    /// Takes a lease, and reads what the first claim depends on.
    async fn join(&self) -> Result<()> {
        self.query("SELECT advance_sequences()", &[]).await?;
        self.renew_lease().await?;
        self.refresh_pauses().await?;
        self.refresh_backlog().await?;
        // Background jobs repeat these and log their failures, if the process lives long enough.
        let _ = timeout(STARTUP_JOB_TIMEOUT, self.refresh_stats()).await;
        let _ = timeout(STARTUP_JOB_TIMEOUT, self.expire_lane_changes()).await;
        self.poll_lanes().await
    }

    fn state(&self) -> MutexGuard<'_, NodeState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.0.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn intake(&self) -> MutexGuard<'_, Intake> {
        self.0.intake.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn wait(&self) {
        let next = self.state().rounds.next_due();
        tokio::select! {
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            () = self.0.due.notified() => {}
            () = self.0.routing.wait() => {}
        }
    }
}
