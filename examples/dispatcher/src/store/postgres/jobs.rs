//! The background jobs of a node on PostgreSQL.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::batches::{Batches, Queued};
use super::poll::FULL_POLL_INTERVAL;
use super::state::{POLL_INTERVAL, RENEW_INTERVAL};
use super::{Postgres, inbox, ingest};
use crate::model::Result;
use crate::store::backend::Backend;
use crate::store::backlog;
use crate::store::jobs::{Failure, Host, Job, Nodes, Pace, whole};
use crate::store::secrets::PLAINTEXT;
use crate::store::sql::encryption;

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of concurrent ingest transactions.
const WRITERS: usize = 2;

type Run = fn(&Postgres) -> BoxFuture<'_, Result<bool>>;

const DUTIES: [Job<Postgres>; 8] = [
    Job {
        interval: RENEW_INTERVAL,
        ..poll(
            |store| whole(store.renew_lease()),
            "the database is unavailable: no hooks are stored or delivered",
        )
    },
    poll(
        |store| whole(store.recover_from_dead_nodes()),
        "cannot release the deliveries of dead nodes",
    ),
    poll(
        |store| whole(store.release_abandoned_preclaims()),
        "cannot release the deliveries that this node is not sending",
    ),
    poll(
        |store| whole(store.refresh_pauses()),
        "cannot read which sinks are paused",
    ),
    Job {
        pace: Pace::Throttled,
        ..poll(
            |store| whole(store.refresh_stats()),
            "cannot read the store's statistics",
        )
    },
    Job {
        pace: Pace::Throttled,
        ..poll(
            |store| whole(store.poll_lanes()),
            "cannot poll for pending deliveries",
        )
    },
    Job {
        interval: backlog::REFRESH_INTERVAL,
        pace: Pace::Throttled,
        ..poll(
            |store| whole(refresh_backlog(store)),
            "cannot read the tenants' backlog sizes",
        )
    },
    Job {
        runs_on: Nodes::Leader,
        interval: RENEW_INTERVAL,
        ..poll(
            |store| whole(rotate_key(store)),
            "the encryption of stored secrets is not complete",
        )
    },
];

const MAINTENANCE: [Job<Postgres>; 10] = [
    Job {
        runs_on: Nodes::All,
        interval: FULL_POLL_INTERVAL,
        ..step("lane_changes", |store| {
            in_turn(store, store.expire_lane_changes())
        })
    },
    step("stats", |store| in_turn(store, store.fold_tallies())),
    step("backlog", |store| in_turn(store, store.measure_backlog())),
    step("quarantine", |store| {
        in_turn(store, store.expire_quarantine())
    }),
    step("dedupe_keys", |store| in_turn(store, store.expire_keys())),
    step("breakers", |store| in_turn(store, store.expire_reports())),
    step("hooks", |store| in_turn(store, store.expire_ledger())),
    step("hooks", |store| in_turn(store, store.expire_hooks())),
    step("size", |store| in_turn(store, store.limit_size())),
    step("partitions", |store| {
        in_turn(store, store.drop_partitions())
    }),
];

const fn poll(run: Run, failure: &'static str) -> Job<Postgres> {
    Job {
        run,
        runs_on: Nodes::All,
        interval: POLL_INTERVAL,
        pace: Pace::Fixed,
        failure: Failure::Logged(failure),
    }
}

const fn step(name: &'static str, run: Run) -> Job<Postgres> {
    Job {
        run,
        runs_on: Nodes::Leader,
        interval: MAINTENANCE_INTERVAL,
        pace: Pace::Batches(4),
        failure: Failure::Step(name),
    }
}

/// Maintenance uses one connection at a time.
fn in_turn<'a>(
    store: &'a Postgres,
    batch: impl Future<Output = Result<bool>> + Send + 'a,
) -> BoxFuture<'a, Result<bool>> {
    Box::pin(async {
        let _turn = store.0.maintaining.lock().await;
        batch.await
    })
}

async fn refresh_backlog(store: &Postgres) -> Result<()> {
    if store.0.backlog.is_used() {
        store.refresh_backlog().await?;
    }
    Ok(())
}

/// Completes a change of key that had to wait for other nodes, or was interrupted.
async fn rotate_key(store: &Postgres) -> Result<()> {
    if store.0.settings.secrets_keys.newest() != PLAINTEXT {
        encryption::rotate(store).await?;
    }
    Ok(())
}

impl Host for Postgres {
    fn backend(&self) -> &dyn Backend {
        self
    }
}

impl Postgres {
    pub(super) fn start_jobs(&self, queue: mpsc::Receiver<Queued>) -> JoinSet<()> {
        let shared = || Arc::downgrade(&self.0);
        let mut tasks = JoinSet::new();
        let batches = Arc::new(Batches::new(queue));
        for _ in 0..WRITERS {
            tasks.spawn(ingest::write(shared(), Arc::clone(&batches)));
        }
        for job in DUTIES.into_iter().chain(MAINTENANCE) {
            let shared = shared();
            tasks.spawn(job.repeat(move || shared.upgrade().map(Postgres)));
        }
        tasks.spawn(inbox::drain(shared(), self.0.pool.notifications()));
        tasks
    }

    /// Runs each step of maintenance until it is done or fails.
    pub(super) async fn run_maintenance(&self) -> Result<()> {
        let mut result = Ok(());
        for job in MAINTENANCE {
            let mut batch = Ok(true);
            while matches!(batch, Ok(true)) {
                batch = job.run_once(self).await;
            }
            result = result.and(batch.map(drop));
        }
        result
    }
}
