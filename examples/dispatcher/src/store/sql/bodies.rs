//! The index of claim-check bodies. `claims.gone_at` is the time at which a body expires.
//!
//! A body outlives its hook, and stays for at least `store.keep` plus `claim_check.redeem_grace_ms`
//! after its last delivery. When `keep` is lowered, the bodies of deleted hooks expire within the
//! new period. Bodies that `send` wrote without storing their hooks are never deleted.

use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::Envelope;

use super::Storage;
use crate::database::row::first;
use crate::database::{Statement, values};
use crate::model::Result;
use crate::store::backend::Bodies;

const DELETE_BATCH: i64 = 1_000;

#[async_trait]
impl<D: Storage> Bodies for D {
    async fn add_body(&self, path: &str, envelope: &Envelope) -> Result<bool> {
        // Writes nothing for a known body.
        let sql = "INSERT INTO claims(path, hook, sha256) VALUES($1, $2, $3)
                   ON CONFLICT(path) DO UPDATE SET gone_at = NULL WHERE claims.gone_at IS NOT NULL
                   RETURNING path";
        let values = values![path, envelope.id(), envelope.sha256()];
        Ok(self.write(Statement::new(sql, values)).await?.is_empty())
    }

    async fn digest_of_body(&self, path: &str) -> Result<Option<String>> {
        let sql = "SELECT sha256 FROM claims WHERE path = $1";
        let rows = self.read(Statement::new(sql, values![path])).await?;
        first(&rows, "sha256")
    }

    async fn hook_of_body(&self, path: &str) -> Result<Option<i64>> {
        let sql = "SELECT seq FROM hooks WHERE id = (SELECT hook FROM claims WHERE path = $1)";
        first(&self.read(Statement::new(sql, values![path])).await?, "seq")
    }

    async fn oldest_bodies(&self, limit: i64) -> Result<Vec<String>> {
        let sql = "SELECT path FROM claims WHERE gone_at IS NULL ORDER BY hook LIMIT $1";
        let rows = self.read(Statement::new(sql, values![limit])).await?;
        rows.iter().map(|row| row.get("path")).collect()
    }

    async fn bodies_to_delete(&self, grace: Duration) -> Result<Vec<String>> {
        let sql = "UPDATE claims SET gone_at = $1
                   WHERE path IN (SELECT path FROM claims WHERE gone_at <= $2 ORDER BY gone_at LIMIT $3)
                       AND gone_at <= $2
                   RETURNING path";
        let now = self.now();
        let before = now.saturating_sub(i64::try_from(grace.as_millis()).unwrap_or(i64::MAX));
        let statement = Statement::new(sql, values![now, before, DELETE_BATCH]);
        let rows = self.write(statement).await?;
        rows.iter().map(|row| row.get("path")).collect()
    }

    async fn shorten_retention(&self, keep: Duration) -> Result<bool> {
        let keep = i64::try_from(keep.as_millis()).unwrap_or(i64::MAX);
        let sql = "UPDATE claims SET gone_at = $1
                   WHERE path IN (SELECT path FROM claims WHERE gone_at > $1 ORDER BY gone_at LIMIT $2)
                       AND gone_at > $1
                   RETURNING path";
        let values = values![self.now().saturating_add(keep), DELETE_BATCH];
        Ok(self.write(Statement::new(sql, values)).await?.len() as i64 == DELETE_BATCH)
    }

    async fn forget_body(&self, path: &str) -> Result<()> {
        let sql = "DELETE FROM claims WHERE path = $1";
        self.write(Statement::new(sql, values![path])).await?;
        Ok(())
    }
}
