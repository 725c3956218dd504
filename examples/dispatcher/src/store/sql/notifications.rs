//! The state of notifications, which is one row of `maintenance_failures`.
//!
//! `error` holds the JSON and `count` its revision. `last_at` is 0, so no release reports the row as
//! a failure.

use async_trait::async_trait;

use super::Storage;
use crate::database::row::first;
use crate::database::{Statement, values};
use crate::model::Result;
use crate::store::backend::{NotificationState, Notifications};

const STEP: &str = "(notifications)";

#[async_trait]
impl<D: Storage> Notifications for D {
    async fn notification_state(&self) -> Result<NotificationState> {
        let sql = "SELECT error, count FROM maintenance_failures WHERE step = $1";
        let rows = self.read(Statement::new(sql, values![STEP])).await?;
        Ok(NotificationState {
            revision: first(&rows, "count")?.unwrap_or(0),
            json: first(&rows, "error")?,
        })
    }

    async fn replace_notification_state(&self, revision: i64, json: &str) -> Result<bool> {
        let sql = "INSERT INTO maintenance_failures AS m(step, error, count, first_at, last_at)
                   VALUES($1, $2, $3, 0, 0)
                   ON CONFLICT(step) DO UPDATE SET error = excluded.error, count = excluded.count
                   WHERE m.count = excluded.count - 1
                   RETURNING step";
        let values = values![STEP, self.storable(json), revision + 1];
        Ok(!self.write(Statement::new(sql, values)).await?.is_empty())
    }
}
