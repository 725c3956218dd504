//! Decides which key encrypts stored specs, and moves them to a new one.
//!
//! The table `encryption` names the current key, with which every node writes. It changes only when
//! all live nodes list the same new key first, so no node meets a spec that it cannot read.

use std::time::Duration;

use tokio::time::timeout;

use super::Storage;
use crate::database::filter::{is_row, table_of};
use crate::database::row::decode_key;
use crate::database::{Row, Statement, values};
use crate::model::{Result, StoreError};
use crate::store::secrets::{PLAINTEXT, pattern_of};

/// The most specs that one transaction encrypts. Other changes to the configuration wait meanwhile.
const BATCH: usize = 20;
/// How long startup waits for a change of key, which then continues in the background.
const STARTUP_WAIT: Duration = Duration::from_secs(5);

/// The row of `encryption`.
struct State {
    key_id: String,
    previous_key_id: Option<String>,
    needs_scrub: bool,
}

impl State {
    /// Fails if this node lacks a key that is in use.
    async fn read(db: &impl Storage) -> Result<Self> {
        let sql = "SELECT key_id, previous_key_id, needs_scrub FROM encryption";
        let row = db
            .read(Statement::new(sql, Vec::new()).prepared())
            .await?
            .pop();
        let row = row.ok_or(StoreError::Unavailable(
            "the table `encryption` is empty".into(),
        ))?;
        let state = Self {
            key_id: row.get("key_id")?,
            previous_key_id: row.get("previous_key_id")?,
            needs_scrub: row.get::<i64>("needs_scrub")? != 0,
        };

        db.secrets_keys().check(&state.key_id)?;
        if let Some(previous) = &state.previous_key_id {
            db.secrets_keys().check(previous)?;
        }
        Ok(state)
    }
}

/// Fails if this node lacks a key that is in use.
pub(super) async fn check(db: &impl Storage) -> Result<()> {
    State::read(db).await.map(drop)
}

/// Selects `key_id`, which then cannot change until the transaction ends.
pub(super) fn lock<D: Storage>() -> Statement {
    let sql = format!("SELECT key_id FROM encryption {}", D::FOR_UPDATE);
    Statement::new(sql, Vec::new()).prepared()
}

/// The current key. A node that has a key never writes plaintext.
pub(super) async fn key_for_writing(db: &impl Storage) -> Result<String> {
    let newest = db.secrets_keys().newest();
    let current = State::read(db).await?.key_id;
    if current != PLAINTEXT || newest == PLAINTEXT {
        return Ok(current);
    }
    adopt_newest_key(db).await?;
    Ok(newest.to_owned())
}

/// Checks the keys of a store that has just been opened, and starts any change of key.
pub(in crate::store) async fn start<D: Storage + Clone + 'static>(db: &D) -> Result<()> {
    check(db).await?;
    if db.secrets_keys().newest() != PLAINTEXT {
        let db = db.clone();
        let rotation = tokio::spawn(async move {
            if let Err(error) = rotate(&db).await {
                tracing::warn!(%error, "the encryption of stored secrets is not complete");
            }
        });
        // The task reports its own failure.
        let _ = timeout(STARTUP_WAIT, rotation).await;
    }
    Ok(())
}

/// Moves all specs to this node's newest key. It continues where an interrupted call stopped.
pub(in crate::store) async fn rotate(db: &impl Storage) -> Result<()> {
    loop {
        let state = State::read(db).await?;
        let key_id = &*state.key_id;
        if state.previous_key_id.is_some() {
            encrypt_all(db, key_id).await?;
            let sql = "UPDATE encryption SET previous_key_id = NULL WHERE key_id = $1";
            db.write(Statement::new(sql, values![key_id])).await?;
        } else if key_id != db.secrets_keys().newest() {
            adopt_newest_key(db).await?;
        } else if state.needs_scrub {
            db.scrub().await?;
            let sql = "UPDATE encryption SET needs_scrub = 0 WHERE key_id = $1";
            db.write(Statement::new(sql, values![key_id])).await?;
            tracing::info!(
                key_id,
                "stored secrets are encrypted; older keys can be removed"
            );
        } else {
            return Ok(());
        }
    }
}

async fn adopt_newest_key(db: &impl Storage) -> Result<()> {
    let newest = db.secrets_keys().newest();
    let sql = "UPDATE encryption SET previous_key_id = key_id, key_id = $1, needs_scrub = 1
               WHERE previous_key_id IS NULL AND key_id <> $1";
    db.change_key(Statement::new(sql, values![newest])).await?;
    if State::read(db).await?.key_id != newest {
        let problem =
            "store.secrets_key takes effect when every running node lists the same key first";
        return Err(StoreError::Conflict(problem.into()));
    }
    Ok(())
}

async fn encrypt_all<D: Storage>(db: &D, key_id: &str) -> Result<()> {
    let sql = "SELECT tenant, name, spec FROM sources WHERE spec NOT LIKE $1
               UNION ALL SELECT tenant, NULL, spec FROM tenants WHERE spec NOT LIKE $1";
    let rows = db
        .read(Statement::new(sql, values![pattern_of(key_id)]))
        .await?;
    for batch in rows.chunks(BATCH) {
        let mut statements = vec![lock::<D>()];
        for row in batch {
            statements.extend(encrypt(db, key_id, row)?);
        }
        db.write_all(statements).await?;
    }
    Ok(())
}

/// Replaces a spec unless it has changed since it was read. An unreadable one stays as it is.
fn encrypt(db: &impl Storage, key_id: &str, row: &Row) -> Result<Option<Statement>> {
    let (keys, key) = (db.secrets_keys(), decode_key(row)?);
    let Ok(stored) = row.get::<String>("spec") else {
        return Ok(None);
    };
    let Ok(spec) = keys.decrypt(&key, &stored) else {
        return Ok(None);
    };
    let mut values = values![keys.encrypt(key_id, &key, spec)?, stored, key_id];
    let (table, is_row) = (table_of(&key), is_row(&key, &mut values));
    let sql = format!(
        "UPDATE {table} SET spec = $1
         WHERE {is_row} AND spec = $2 AND (SELECT key_id FROM encryption) = $3"
    );
    Ok(Some(Statement::new(sql, values)))
}
