//! Waits for the enqueued hooks of a deleted tenant, before its name is reused.
//!
//! Nothing shows for which tenant an open transaction has enqueued, so the wait covers them all. It
//! keeps to the list that it found first, because a busy application always has an open transaction.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Postgres, queries};
use crate::model::{Life, Lives as _, Result};

/// The tables that `dispatch.enqueue` writes. A call that waits for a dedupe key has locked only the
/// first.
const ENQUEUE_TABLES: [&str; 2] = ["repeats", "inbox"];
/// How long one attempt waits for the transactions, and then for the tenant's rows in the inbox.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(5);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A later attempt is not a retry, and lists the transactions again.
const RETRY_WINDOW: Duration = Duration::from_secs(600);

/// The attempts that have timed out, by the name of the tenant.
#[derive(Debug, Default)]
pub(super) struct UnfinishedWaits(Mutex<HashMap<String, Wait>>);

#[derive(Debug)]
struct Wait {
    /// Changes if the name is reused or deleted again.
    life: Life,
    transactions: Vec<String>,
    timed_out_at: Instant,
}

impl UnfinishedWaits {
    fn recent(&self) -> MutexGuard<'_, HashMap<String, Wait>> {
        let mut waits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        waits.retain(|_, wait| wait.timed_out_at.elapsed() < RETRY_WINDOW);
        waits
    }
}

impl Postgres {
    /// Waits for the transactions that may have enqueued for this tenant. Returns whether all have
    /// ended.
    pub(super) async fn await_enqueuers(&self, tenant: &str) -> Result<bool> {
        let (waits, life) = (&self.0.unfinished_waits, self.0.routing.life(tenant));
        let earlier = waits.recent().remove(tenant);
        let transactions = match earlier.filter(|wait| wait.life == life) {
            Some(wait) => wait.transactions,
            None => self.writers(&ENQUEUE_TABLES).await?,
        };

        let open = self.outwait(transactions, &ENQUEUE_TABLES, TRANSACTION_TIMEOUT);
        let transactions = open.await?;
        if transactions.is_empty() {
            return Ok(true);
        }

        let wait = Wait {
            life,
            transactions,
            timed_out_at: Instant::now(),
        };
        waits.recent().insert(tenant.to_owned(), wait);
        Ok(false)
    }

    /// Waits for the rows that this tenant has in the inbox now. Returns whether all have left it.
    pub(super) async fn await_drain(&self, tenant: &str) -> Result<bool> {
        let sql = &queries::LAST_ENQUEUED;
        let (mut last, deadline) = (i64::MAX, Instant::now() + DRAIN_TIMEOUT);
        loop {
            match self.query(sql, &[&tenant, &last]).await?[0].try_get("last")? {
                None => return Ok(true),
                Some(_) if Instant::now() >= deadline => return Ok(false),
                Some(position) => last = position,
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}
