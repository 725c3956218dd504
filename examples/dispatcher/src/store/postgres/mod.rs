//! PostgreSQL: several processes share the deliveries. What one has claimed is its own until its lease
//! is over, which it renews as long as it lives.

mod breakers;
mod connect;
mod node;
mod outbox;
mod schema;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use deadpool_postgres::{Client, Pool, PoolError};
use dispatch_api::Envelope;
use dispatch_api::dispatch::Dispatcher;
use futures_util::TryStreamExt as _;
use scopeguard::ScopeGuard;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Config, Error};

pub(crate) use self::schema::{connect as connect_to, install};

use self::connect::{Parameter, portable};
use super::backend::{Backend, Cluster};
use super::clock::Clock;
use super::figures::Counts;
use super::lanes::{LaneKey, Lanes};
use super::model::DeliveryState;
use super::sql::{Database, Row, Statement, Update};
use super::{Kept, NewHook, Settings, Store, StoreError};

/// So many hooks may wait to be written.
const MOST_QUEUED: usize = 16_384;

/// The pause before the database is asked again.
const PAUSE: Duration = Duration::from_millis(100);

const NO_DATABASE: &str = "no_database";

/// What hooks and deliveries wait for takes no longer.
const PATIENCE: Duration = Duration::from_secs(10);
/// Nor does what looks at much. The server gives up a statement before.
const LONG_PATIENCE: Duration = Duration::from_secs(35);

/// A store that several processes share. A clone is the same store.
#[derive(Clone, Debug)]
pub struct Postgres(Arc<Shared>);

/// A hook that waits to be kept, and who is told: it comes back where it repeats another.
type Queued = (
    NewHook,
    oneshot::Sender<Result<Option<Envelope>, StoreError>>,
);

#[derive(Debug)]
struct Shared {
    pool: Pool,
    settings: Settings,
    hooks: mpsc::Sender<Queued>,
    known: Mutex<Known>,
    /// Something may be due.
    due: Notify,
    /// Others may have changed something.
    changed: Arc<Notify>,
}

/// What is known of the database without asking it.
#[derive(Debug, Default)]
struct Known {
    lanes: Lanes,
    counts: Counts,
    clock: Clock,
    next_due: Option<Instant>,
    /// What was committed before is known, by the store's clock.
    polled_at: i64,
    /// The number of this process among those that share the store, until its lease is over.
    node: i64,
    leased_until: Option<Instant>,
    /// Does what one process has to do for all.
    leads: bool,
    /// The lanes of ordered sinks that are this node's, and how many deliveries it has claimed there.
    owned: HashMap<LaneKey, usize>,
    /// A claim failed: the database may have given this node deliveries that it does not know of.
    is_unsure: bool,
    /// Why no hooks are kept now, until the lease is renewed.
    fault: Option<&'static str>,
}

impl Known {
    /// Whether what was claimed under this number is still this process's own.
    fn has_lease(&self, node: i64) -> bool {
        self.node == node && Some(Instant::now()) < self.leased_until
    }
}

impl Postgres {
    pub(super) async fn open(server: &Config, settings: &Settings) -> Result<Self, String> {
        let pool = schema::connect(server).await?;
        let (hooks, queue) = mpsc::channel(MOST_QUEUED);
        let store = Self(Arc::new(Shared {
            pool,
            settings: settings.clone(),
            hooks,
            known: Mutex::default(),
            due: Notify::new(),
            changed: Arc::new(Notify::new()),
        }));
        let started = async {
            store.clone().renew().await?;
            store.clone().count().await?;
            store.poll().await
        };
        started.await.map_err(|error| error.to_string())?;
        store.start(server, queue)?;
        Ok(store)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks over a connection of its own. Where nobody waits for the answer any more, the connection
    /// is closed, and the server stops.
    async fn ask<T>(
        &self,
        patience: Duration,
        run: impl AsyncFnOnce(&mut Client) -> Result<T, Error>,
    ) -> Result<T, StoreError> {
        let client = loop {
            match self.0.pool.get().await {
                // Another of this process's own comes back soon.
                Err(PoolError::Backend(error))
                    if error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS)
                        && self.0.pool.status().size > 0 =>
                {
                    sleep(PAUSE).await;
                }
                client => break client,
            }
        };
        let client = client.inspect_err(|_| self.known().fault = Some(NO_DATABASE))?;
        let mut client = scopeguard::guard(client, |client| drop(Client::take(client)));
        let answer = timeout(patience, run(&mut client)).await;
        let is_read_only = matches!(&answer, Ok(Err(error))
            if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION));
        // The next connection may lead to a server that can write.
        if answer.is_err() || client.is_closed() || is_read_only {
            self.known().fault = Some(NO_DATABASE);
        } else {
            drop(ScopeGuard::into_inner(client));
        }
        let silent = |_| StoreError::Unavailable("the database does not answer".into());
        Ok(answer.map_err(silent)??)
    }

    /// Runs a statement that is prepared once a connection.
    async fn query(
        &self,
        sql: &'static str,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<tokio_postgres::Row>, StoreError> {
        self.ask(PATIENCE, async |client| {
            let statement = client.prepare_cached(sql).await?;
            client.query(&statement, values).await
        })
        .await
    }

    async fn transact(
        &self,
        statements: Vec<Statement>,
    ) -> Result<Vec<Vec<tokio_postgres::Row>>, StoreError> {
        self.ask(LONG_PATIENCE, async |client| {
            let (transaction, mut answers) = (client.transaction().await?, Vec::new());
            for statement in &statements {
                let values = statement.values.iter().map(Parameter);
                let rows = transaction.query_raw(&*statement.sql, values).await?;
                answers.push(rows.try_collect().await?);
            }
            transaction.commit().await?;
            Ok(answers)
        })
        .await
    }

    pub(super) async fn wait(&self) {
        let next = self.known().next_due;
        tokio::select! {
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            () = self.0.due.notified() => {}
        }
    }
}

#[async_trait]
impl Backend for Postgres {
    async fn insert(&self, hook: NewHook) -> Result<Kept, StoreError> {
        let (reply, answer) = oneshot::channel();
        let queued = self.0.hooks.try_send((hook, reply));
        queued.map_err(|_| StoreError::Overload)?;
        let gone = |_| StoreError::Unavailable("the process stops".into());
        match answer.await.map_err(gone)?? {
            None => Ok(Kept::New),
            Some(repeat) => self.repeat(&repeat).await,
        }
    }

    fn counts(&self) -> Counts {
        self.known().counts
    }

    fn is_overloaded(&self) -> bool {
        self.0.hooks.capacity() == 0
    }

    fn fault(&self) -> Option<&'static str> {
        self.known().fault
    }

    async fn prune(&self) -> Result<(), StoreError> {
        self.sweep().await
    }

    async fn close(&self) -> Result<(), StoreError> {
        self.0.pool.close();
        Ok(())
    }

    fn cluster(&self) -> Option<&dyn Cluster> {
        Some(self)
    }
}

#[async_trait]
impl Cluster for Postgres {
    fn is_leader(&self) -> bool {
        let known = self.known();
        known.leads && known.has_lease(known.node)
    }

    fn leased_until(&self) -> Option<Instant> {
        self.known().leased_until
    }

    async fn share_breakers(&self, dispatcher: &Dispatcher<Store>) {
        self.exchange_breakers(dispatcher).await;
    }
}

#[async_trait]
impl Database for Postgres {
    fn now(&self) -> i64 {
        self.known().clock.now()
    }

    async fn read(&self, statement: Statement) -> Result<Vec<Row>, StoreError> {
        portable(&self.transact(vec![statement]).await?[0])
    }

    async fn write(&self, statement: Statement) -> Result<Vec<Row>, StoreError> {
        portable(&self.transact(vec![statement]).await?[0])
    }

    async fn update(&self, mut update: Update) -> Result<usize, StoreError> {
        let sql = update.statement.sql.to_mut();
        if update.skip_claimed.is_some() {
            *sql += " AND node IS NULL";
        }
        *sql += " RETURNING sink, tenant, due, hook";
        let statements = [update.statement].into_iter().chain(update.then).collect();
        let changed = self.transact(statements).await?;
        if update.to == DeliveryState::Pending {
            self.wake(&changed[0]);
        }
        Ok(changed[0].len())
    }

    async fn lanes<T: Send + 'static>(
        &self,
        call: impl for<'a> FnOnce(&'a mut Lanes) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        Ok(call(&mut self.known().lanes))
    }

    fn notify_due(&self) {
        self.0.due.notify_one();
    }
}
