//! Runs statements on pooled connections, with a timeout.

use std::time::Duration;

use bytes::BytesMut;
use deadpool_postgres::ClientWrapper;
use futures_util::future::{join_all, join3};
use serde::Serialize;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Error, Row};

use super::Postgres;
use super::intake::Fault;
use crate::connector::{Pool, no_response};
use crate::model::{Result, SinkId};

/// For statements that hooks and deliveries wait for.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// For administration and maintenance. The server's `statement_timeout` is shorter.
pub(super) const LONG_QUERY_TIMEOUT: Duration = Duration::from_secs(35);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a session works before it discards its plans. A plan for a table that was nearly empty may
/// read all of it, and the server keeps that plan until the next analyze.
const PLAN_LIFETIME: Duration = Duration::from_secs(3);

pub(super) type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];

/// A statement of a [transaction](Postgres::transaction).
pub(super) struct Query<'a> {
    sql: &'static str,
    parameters: Parameters<'a>,
    is_needed: bool,
}

impl<'a> Query<'a> {
    pub(super) fn new(sql: &'static str, parameters: Parameters<'a>) -> Self {
        Self {
            sql,
            parameters,
            is_needed: true,
        }
    }

    /// Otherwise it is skipped, and returns no rows.
    pub(super) fn only_if(self, is_needed: bool) -> Self {
        Self { is_needed, ..self }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Commit {
    Durable,
    /// Does not wait for the disk. For changes whose loss at worst repeats a delivery in flight.
    Asynchronous,
}

/// Planning costs in proportion to the partitions, of which earlier releases have created one per day.
pub(super) async fn plan_lifetime(pool: &Pool) -> Result<Duration> {
    let sql = "SELECT count(*)::int FROM pg_inherits WHERE inhparent = 'hooks'::regclass";
    let client = pool.get().await?;
    let row = client.query_one(sql, &[]).await?;
    client.release();
    Ok(PLAN_LIFETIME * row.try_get::<_, i32>("count")?.unsigned_abs())
}

impl Postgres {
    /// Lends a connection to `run`. On a timeout or cancellation the connection is closed, which
    /// stops the statement on the server.
    pub(super) async fn with_client<T>(
        &self,
        limit: Duration,
        run: impl AsyncFnOnce(&mut ClientWrapper) -> std::result::Result<T, Error>,
    ) -> Result<T> {
        let _share = match limit >= LONG_QUERY_TIMEOUT {
            true => Some(
                timeout(limit, self.0.long_queries.acquire())
                    .await
                    .map_err(|_| no_response())?,
            ),
            false => None,
        };
        let client = self.0.pool.get().await;
        let mut client = client.inspect_err(|_| self.intake().fault = Some(Fault::NoDatabase))?;

        let request = async {
            client.expire_plans(self.0.plan_lifetime).await?;
            run(&mut client).await
        };
        let response = timeout(limit, request).await;

        // A new connection may reach a server that accepts writes.
        let is_read_only = matches!(&response, Ok(Err(error))
            if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION));
        let is_disconnected = client.is_closed()
            || matches!(&response, Ok(Err(error))
                if error.is_closed() || error.code() == Some(&SqlState::ADMIN_SHUTDOWN));
        let is_fault = if response.is_err() || is_read_only {
            client.discard_with_older() || is_read_only
        } else {
            if !is_disconnected {
                client.release();
            }
            is_disconnected
        };
        if is_fault {
            self.intake().fault = Some(Fault::NoDatabase);
        }
        Ok(response.map_err(|_| no_response())??)
    }

    /// Runs a statement, which is prepared once per connection.
    pub(super) async fn query(
        &self,
        sql: &'static str,
        parameters: Parameters<'_>,
    ) -> Result<Vec<Row>> {
        self.query_within(QUERY_TIMEOUT, sql, parameters).await
    }

    /// Runs a statement that no hook or delivery waits for.
    pub(super) async fn long_query(
        &self,
        sql: &'static str,
        parameters: Parameters<'_>,
    ) -> Result<Vec<Row>> {
        self.query_within(LONG_QUERY_TIMEOUT, sql, parameters).await
    }

    async fn query_within(
        &self,
        limit: Duration,
        sql: &'static str,
        parameters: Parameters<'_>,
    ) -> Result<Vec<Row>> {
        self.with_client(limit, async |client| {
            let statement = client.prepare_cached(sql).await?;
            client.query(&statement, parameters).await
        })
        .await
    }

    /// Runs statements in one transaction and one round trip. Each has its own snapshot, so it sees
    /// the changes of any transaction that an earlier one waited for.
    pub(super) async fn transaction<const N: usize>(
        &self,
        commit: Commit,
        queries: [Query<'_>; N],
    ) -> Result<[Vec<Row>; N]> {
        let begin = match commit {
            Commit::Durable => "BEGIN",
            Commit::Asynchronous => "BEGIN; SET LOCAL synchronous_commit = off",
        };
        self.with_client(QUERY_TIMEOUT, async |client| {
            let client = &*client;
            let mut results = [const { Vec::new() }; N];
            let mut requests = Vec::new();
            for (query, rows) in queries.iter().zip(&mut results) {
                if query.is_needed {
                    let statement = client.prepare_cached(query.sql).await?;
                    requests.push(async move {
                        *rows = client.query(&statement, query.parameters).await?;
                        Ok::<_, Error>(())
                    });
                }
            }

            // Requests are sent in the order of their first poll. After an error, COMMIT rolls back.
            let (begun, responses, committed) = join3(
                client.batch_execute(begin),
                join_all(requests),
                client.batch_execute("COMMIT"),
            )
            .await;
            begun.and(
                responses
                    .into_iter()
                    .collect::<std::result::Result<(), _>>(),
            )?;
            committed.map(|()| results)
        })
        .await
    }
}

type Conversion<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

impl ToSql for SinkId {
    fn to_sql(&self, kind: &Type, out: &mut BytesMut) -> Conversion<IsNull> {
        self.as_str().to_sql(kind, out)
    }

    fn accepts(kind: &Type) -> bool {
        <&str as ToSql>::accepts(kind)
    }

    to_sql_checked!();
}

impl FromSql<'_> for SinkId {
    fn from_sql(kind: &Type, raw: &[u8]) -> Conversion<Self> {
        <&str>::from_sql(kind, raw).map(Self::from_text)
    }

    fn accepts(kind: &Type) -> bool {
        <&str as FromSql<'_>>::accepts(kind)
    }
}

/// Most statements take their batches as one JSON parameter.
pub(super) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings and numbers serialize")
}

/// The text that the database can store.
#[derive(Clone, Copy, Debug)]
pub(super) enum Encoding {
    Unicode,
    /// Version 1 could be installed in an encoding such as WIN1252.
    Legacy,
}

impl Encoding {
    pub(super) async fn of(pool: &Pool) -> Result<Self> {
        let sql =
            "SELECT current_setting('server_encoding') IN ('UTF8', 'SQL_ASCII') AS is_unicode";
        let client = pool.get().await?;
        let row = client.query_one(sql, &[]).await?;
        client.release();
        Ok(match row.try_get("is_unicode")? {
            true => Self::Unicode,
            false => Self::Legacy,
        })
    }

    /// Replaces the characters that the database might reject with JSON escapes. JSON text keeps its
    /// meaning.
    pub(super) fn escape(self, text: &str) -> String {
        if !text.contains('\0') && (matches!(self, Self::Unicode) || text.is_ascii()) {
            return text.to_owned();
        }
        let mut escaped = String::with_capacity(text.len());
        for character in text.chars() {
            if character != '\0' && (character.is_ascii() || matches!(self, Self::Unicode)) {
                escaped.push(character);
                continue;
            }
            for unit in character.encode_utf16(&mut [0; 2]) {
                escaped += &format!("\\u{unit:04x}");
            }
        }
        escaped
    }
}
