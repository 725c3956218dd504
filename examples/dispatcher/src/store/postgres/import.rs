//! Fills an empty store with rows, in one transaction.

use std::pin::pin;

use dispatch_api::plugin::HostServices;
use sha2::{Digest as _, Sha256};
use tokio_postgres::binary_copy::BinaryCopyInWriter;
use tokio_postgres::{Client, Config, Error};

use super::queries;
use super::query::Encoding;
use super::schema::{UNFINISHED_RESTORE, check_version};
use crate::connector::{Connector, DURABLE_COMMITS, Parameter, message};
use crate::database::Value;

/// A node or a restore has left a row in one of these. `dispatch.enqueue` may run at any time: its
/// hooks wait in the inbox, and follow the restored ones.
const IS_USED: &str = "
    SELECT EXISTS(SELECT FROM nodes) OR EXISTS(SELECT FROM route_log) OR EXISTS(SELECT FROM route_history)
        OR EXISTS(SELECT FROM hooks) OR EXISTS(SELECT FROM tenants) OR EXISTS(SELECT FROM sources)
        OR EXISTS(SELECT FROM quarantine)";

/// A database whose clock is further behind this machine's is considered wrong.
const MAX_CLOCK_LAG_MS: i64 = 60_000;

/// The only imported table that `dispatch.enqueue` writes too. Its rows stay.
const KEYS: &str = "repeats";
const MERGE_KEYS: &str = "
    INSERT INTO repeats SELECT * FROM unnest($1::text[], $2::text[], $3::bytea[], $4::bytea[], $5::bigint[])
    ON CONFLICT DO NOTHING";

#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error("{0}")]
    Unusable(String),
    #[error("{}", message(.0))]
    Database(#[from] Error),
    #[error(
        "it is not empty: restore into a schema that `dispatcher schema` has just installed, before any node uses it"
    )]
    NotEmpty,
    #[error(
        "the backup's last hook is {0} s ahead of the database's clock: correct the clock, or wait"
    )]
    Future(i64),
    #[error("the table `{table}` has {copied} rows instead of {expected}")]
    Incomplete {
        table: &'static str,
        copied: i64,
        expected: i64,
    },
}

pub(in crate::store) struct Import(Client);

impl Import {
    /// Marks the store as unfinished, so that no node starts on it until [`Import::commit`].
    pub(in crate::store) async fn reserve(server: &Config) -> Result<Self, ImportError> {
        let connecting = async { Connector::new(server)?.client().await };
        let client = connecting
            .await
            .map_err(|error| ImportError::Unusable(error.to_string()))?;

        let settings = "SET search_path = dispatch; SET statement_timeout = 0; SET lock_timeout = '10s';
                        SET idle_in_transaction_session_timeout = 0; SET default_transaction_isolation = 'read committed'";
        client.batch_execute(settings).await?;
        client.batch_execute(DURABLE_COMMITS).await?;
        check_version(&client)
            .await
            .map_err(ImportError::Unusable)?;

        let import = Self(client);
        import.lock_if_empty().await?;
        let mark = "INSERT INTO features VALUES ($1, $2) ON CONFLICT DO NOTHING";
        import
            .0
            .execute(mark, &[&UNFINISHED_RESTORE, &i64::MAX])
            .await?;
        import.0.batch_execute("COMMIT").await?;
        Ok(import)
    }

    /// Begins a transaction that excludes nodes and other imports.
    async fn lock_if_empty(&self) -> Result<(), ImportError> {
        self.0
            .batch_execute("BEGIN; LOCK TABLE nodes IN SHARE ROW EXCLUSIVE MODE")
            .await?;
        match self.0.query_one(IS_USED, &[]).await?.try_get(0)? {
            true => Err(ImportError::NotEmpty),
            false => Ok(()),
        }
    }

    /// The time to which a backup's later times are set back. It is ahead of the database's clock
    /// only if that is behind this machine's too, and [`Import::begin`] then fails.
    pub(in crate::store) async fn present(&self) -> Result<i64, ImportError> {
        let own = HostServices::new().unix_ms().cast_signed();
        Ok((self.now().await? - 1).max(own - MAX_CLOCK_LAG_MS))
    }

    async fn now(&self) -> Result<i64, Error> {
        self.0.query_one("SELECT now_ms()", &[]).await?.try_get(0)
    }

    pub(in crate::store) async fn begin(&self, last_accepted_at: i64) -> Result<(), ImportError> {
        self.lock_if_empty().await?;
        // New hooks would overtake the imported ones.
        let now = self.now().await?;
        if last_accepted_at >= now {
            return Err(ImportError::Future((last_accepted_at - now) / 1_000 + 1));
        }
        Ok(())
    }

    /// Deletes the rows that the schema or a trigger has put into a table.
    pub(in crate::store) async fn clear(&self, table: &str) -> Result<(), ImportError> {
        if table != KEYS {
            self.0
                .batch_execute(&format!("DELETE FROM {table}"))
                .await?;
        }
        Ok(())
    }

    pub(in crate::store) async fn copy(
        &self,
        table: &str,
        columns: &[String],
        mut rows: Vec<Vec<Value>>,
    ) -> Result<(), ImportError> {
        for row in &mut rows {
            for (value, column) in row.iter_mut().zip(columns) {
                match value {
                    Value::Text(key) if (table, &**column) == (KEYS, "key") => {
                        *value = Sha256::digest(key).to_vec().into();
                    }
                    Value::Text(text) if text.contains('\0') => {
                        *text = Encoding::Unicode.escape(text);
                    }
                    _ => {}
                }
            }
        }

        if table == KEYS {
            let array =
                |column: usize| Vec::from_iter(rows.iter().map(|row| Parameter(&row[column])));
            let arrays = Vec::from_iter((0..columns.len()).map(array));
            self.0.execute_raw(MERGE_KEYS, arrays).await?;
            return Ok(());
        }

        let list = columns.join(", ");
        let select = self
            .0
            .prepare(&format!("SELECT {list} FROM {table}"))
            .await?;
        let types = Vec::from_iter(select.columns().iter().map(|column| column.type_().clone()));

        let sink = self
            .0
            .copy_in(&format!("COPY {table}({list}) FROM STDIN BINARY"))
            .await?;
        let mut writer = pin!(BinaryCopyInWriter::new(sink, &types));
        for row in rows {
            let row = Vec::from_iter(row.iter().map(Parameter));
            writer.as_mut().write_raw(row).await?;
        }
        writer.finish().await?;
        Ok(())
    }

    pub(in crate::store) async fn verify(
        &self,
        table: &'static str,
        expected: i64,
    ) -> Result<(), ImportError> {
        let count = format!("SELECT count(*) FROM {table}");
        match self.0.query_one(&count, &[]).await?.try_get(0)? {
            copied if copied == expected || (table == KEYS && copied > expected) => Ok(()),
            copied => Err(ImportError::Incomplete {
                table,
                copied,
                expected,
            }),
        }
    }

    pub(in crate::store) async fn commit(self) -> Result<(), ImportError> {
        self.0.batch_execute("SELECT complete_restore()").await?;
        self.0.batch_execute(&queries::RESTORE_LAST_HOUR).await?;
        self.0
            .execute(
                "DELETE FROM features WHERE name = $1",
                &[&UNFINISHED_RESTORE],
            )
            .await?;

        // The server may have been reloaded since the import began.
        self.0.batch_execute(DURABLE_COMMITS).await?;
        Ok(self.0.batch_execute("COMMIT").await?)
    }
}
