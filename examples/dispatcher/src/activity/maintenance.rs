//! Failures of background tasks. Only the leader runs most of them, but every node reports them.

use std::fmt::Display;
use std::sync::PoisonError;

use dispatch_api::plugin::shown;
use metrics::{Counter, counter};

use super::buffer::Entry;
use super::{Recorder, Recording};
use crate::database::{Statement, Value, values};
use crate::model::{MaintenanceFailure, Result};

/// A step that has not failed for this long has recovered. One attempt can take 35 seconds.
const RECOVERY_MS: i64 = 90_000;
const MAX_ERROR_CHARS: usize = 500;

pub(super) struct Failures {
    error: String,
    count: i64,
    first_at: i64,
    last_at: i64,
}

impl Entry for Failures {
    /// The step.
    type Key = &'static str;

    fn upsert<D: Recording>() -> String {
        let continues = format!("m.last_at > excluded.first_at - {RECOVERY_MS}");
        format!(
            "INSERT INTO maintenance_failures AS m(step, error, count, first_at, last_at) VALUES {{rows}}
             ON CONFLICT(step) DO UPDATE SET
                 error = excluded.error,
                 count = excluded.count + CASE WHEN {continues} THEN m.count ELSE 0 END,
                 first_at = CASE WHEN {continues} THEN m.first_at ELSE excluded.first_at END,
                 last_at = excluded.last_at"
        )
    }

    fn values(&self, step: &Self::Key) -> Vec<Value> {
        values![*step, &*self.error, self.count, self.first_at, self.last_at]
    }

    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.first_at = self.first_at.min(other.first_at);
        if other.last_at >= self.last_at {
            self.last_at = other.last_at;
            self.error = other.error;
        }
    }
}

impl Recorder {
    /// A failure during an outage of the store is not recorded: the status reports the outage, and
    /// the record would outlast it.
    pub(crate) fn maintenance_failure(
        &self,
        step: &'static str,
        error: &dyn Display,
        now: i64,
        is_outage: bool,
    ) {
        failure_counter(step).increment(1);
        let mut logs = self
            .maintenance_logs
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = logs.entry(step).or_default().due() {
            tracing::warn!(step, count, %error, "store maintenance failed; retrying");
        }
        drop(logs);

        if is_outage {
            return;
        }
        let failure = Failures {
            error: shown(&error.to_string(), MAX_ERROR_CHARS),
            count: 1,
            first_at: now,
            last_at: now,
        };
        self.maintenance.add(step, failure);
    }
}

fn failure_counter(step: &'static str) -> Counter {
    counter!("ankusa_store_maintenance_failures_total", "step" => step)
}

/// The step's series must exist before its first failure, or `increase` misses that.
pub(crate) fn maintenance_succeeded(step: &'static str) {
    failure_counter(step).increment(0);
}

pub(super) async fn read(db: &impl Recording) -> Result<Vec<MaintenanceFailure>> {
    db.recorder().maintenance.flush_for_query(db).await;
    let sql = "SELECT * FROM maintenance_failures WHERE last_at > $1 ORDER BY step";
    let rows = db
        .read(Statement::new(sql, values![db.now() - RECOVERY_MS]))
        .await?;
    let failures = rows.iter().map(|row| {
        Ok(MaintenanceFailure {
            step: row.get("step")?,
            error: row.get("error")?,
            count: row.get("count")?,
            first_at: row.get("first_at")?,
            last_at: row.get("last_at")?,
        })
    });
    failures.collect()
}
