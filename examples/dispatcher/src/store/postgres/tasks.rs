//! Starts the writers and the [jobs](crate::jobs) of a node on PostgreSQL.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::batches::{Batches, Queued};
use super::{Postgres, Shared, inbox, ingest};
use crate::jobs::{self, Job, Runner, whole};
use crate::model::Result;
use crate::store::secrets::PLAINTEXT;
use crate::store::sql::encryption;

/// The number of concurrent ingest transactions.
const WRITERS: usize = 2;

type Batch = fn(&Postgres) -> BoxFuture<'_, Result<bool>>;

const DUTIES: [(Job, Batch); 8] = [
    (jobs::RENEW_LEASE, |db| Box::pin(whole(db.renew_lease()))),
    (jobs::RECOVER_NODES, |db| {
        Box::pin(whole(db.recover_from_dead_nodes()))
    }),
    (jobs::RELEASE_PRECLAIMS, |db| {
        Box::pin(whole(db.release_abandoned_preclaims()))
    }),
    (jobs::POLL_PAUSES, |db| Box::pin(whole(db.refresh_pauses()))),
    (jobs::POLL_STATS, |db| Box::pin(whole(db.refresh_stats()))),
    (jobs::POLL_LANES, |db| Box::pin(whole(db.poll_lanes()))),
    (jobs::POLL_BACKLOG, |db| {
        Box::pin(whole(refresh_backlog(db)))
    }),
    (jobs::ROTATE_KEY, |db| Box::pin(whole(rotate_key(db)))),
];

const MAINTENANCE: [(Job, Batch); 10] = [
    (jobs::EXPIRE_CHANGES, |db| {
        in_turn(db, db.expire_lane_changes())
    }),
    (jobs::FOLD_TALLIES, |db| in_turn(db, db.fold_tallies())),
    (jobs::MEASURE_BACKLOG, |db| {
        in_turn(db, db.measure_backlog())
    }),
    (jobs::EXPIRE_QUARANTINE, |db| {
        in_turn(db, db.expire_quarantine())
    }),
    (jobs::EXPIRE_KEYS, |db| in_turn(db, db.expire_keys())),
    (jobs::EXPIRE_REPORTS, |db| in_turn(db, db.expire_reports())),
    (jobs::EXPIRE_LEDGER, |db| in_turn(db, db.expire_ledger())),
    (jobs::EXPIRE_HOOKS, |db| in_turn(db, db.expire_hooks())),
    (jobs::LIMIT_SIZE, |db| in_turn(db, db.limit_size())),
    (jobs::DROP_PARTITIONS, |db| {
        in_turn(db, db.drop_partitions())
    }),
];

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

/// Runs a job until the store is dropped.
async fn repeat(shared: Weak<Shared>, job: Job, batch: Batch) {
    let mut runner = Runner::new(job);
    loop {
        sleep(runner.delay()).await;
        let Some(store) = shared.upgrade().map(Postgres) else {
            return;
        };
        runner.run(&store, batch(&store)).await;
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
        for (job, batch) in DUTIES.into_iter().chain(MAINTENANCE) {
            tasks.spawn(repeat(shared(), job, batch));
        }
        tasks.spawn(inbox::drain(shared(), self.0.pool.notifications()));
        tasks
    }

    /// Runs each step of maintenance until it is done or fails.
    pub(super) async fn run_maintenance(&self) -> Result<()> {
        let mut result = Ok(());
        for (job, batch) in MAINTENANCE {
            let mut last = Ok(true);
            while matches!(last, Ok(true)) {
                last = batch(self).await;
            }
            Runner::new(job).record(self, &last, Duration::ZERO);
            result = result.and(last.map(drop));
        }
        result
    }
}
