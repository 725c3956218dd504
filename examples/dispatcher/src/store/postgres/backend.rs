//! The store interface, implemented for PostgreSQL.

use async_trait::async_trait;
use dispatch_api::dispatch::Dispatcher;
use futures_util::TryStreamExt as _;
use tokio::time::Instant;
use tokio_postgres::{Error, GenericClient};

use super::Postgres;
use super::connect::{Parameter, portable};
use super::lease::STRICT_ORDER;
use super::query::LONG_QUERY_TIMEOUT;
use super::state::Fault;
use crate::store::Store;
use crate::store::backend::{Backend, Cluster};
use crate::store::figures::Counts;
use crate::store::lanes::Lanes;
use crate::store::model::DeliveryState::Pending;
use crate::store::model::{Kept, NewHook, Result};
use crate::store::sql::{Database, Row, Statement, Update};

#[async_trait]
impl Backend for Postgres {
    async fn insert(&self, hook: NewHook) -> Result<Kept> {
        self.insert_hook(hook).await
    }

    async fn prune(&self) -> Result<()> {
        self.run_maintenance().await
    }

    async fn close(&self) -> Result<()> {
        if self.0.pool.is_closed() {
            return Ok(());
        }
        let left = self.leave().await;
        self.0.pool.close();
        left
    }

    fn counts(&self) -> Counts {
        self.state().counts
    }

    fn is_overloaded(&self) -> bool {
        self.0.queue.capacity() == 0
    }

    fn fault(&self) -> Option<&'static str> {
        self.state().fault.map(|fault| match fault {
            Fault::NoDatabase => "no_database",
            Fault::CannotWrite => "cannot_write",
        })
    }

    fn cluster(&self) -> Option<&dyn Cluster> {
        Some(self)
    }
}

#[async_trait]
impl Cluster for Postgres {
    fn is_leader(&self) -> bool {
        let state = self.state();
        state.is_leader && state.has_lease(state.node)
    }

    fn leased_until(&self) -> Option<Instant> {
        self.state().leased_until
    }

    async fn share_breakers(&self, dispatcher: &Dispatcher<Store>) {
        self.exchange_breakers(dispatcher).await;
    }

    async fn require_strict_order(&self) -> Result<()> {
        self.require(&STRICT_ORDER).await
    }
}

#[async_trait]
impl Database for Postgres {
    fn now(&self) -> i64 {
        self.state().clock.now()
    }

    async fn read(&self, statement: Statement) -> Result<Vec<Row>> {
        self.autocommit(statement).await
    }

    async fn write(&self, statement: Statement) -> Result<Vec<Row>> {
        self.autocommit(statement).await
    }

    async fn update(&self, mut update: Update) -> Result<usize> {
        let sql = update.statement.sql.to_mut();
        if update.skip_claimed.is_some() {
            *sql += " AND node IS NULL";
        }
        *sql += " RETURNING sink, tenant, due, hook";
        let changed = self.with_client(LONG_QUERY_TIMEOUT, async |client| {
            let transaction = client.transaction().await?;
            if let Some(sink) = update.skip_claimed.as_deref() {
                // A settlement locks the lane and then the next head. Use the same order.
                let lock = "SELECT FROM strict_lanes WHERE sink = $1 ORDER BY tenant FOR UPDATE";
                transaction.execute(lock, &[&sink]).await?;
            }
            let changed = run(&*transaction, &update.statement).await?;
            for statement in &update.then {
                run(&*transaction, statement).await?;
            }
            transaction.commit().await?;
            Ok(changed)
        });
        let changed = changed.await?;
        if update.to == Pending {
            self.wake(&changed)?;
        } else if update.from == Pending {
            // Finds promoted heads and emptied lanes. If it fails, the next regular poll does.
            let _ = self.poll_lanes().await;
        }
        Ok(changed.len())
    }

    async fn lanes<T: Send + 'static>(
        &self,
        call: impl for<'a> FnOnce(&'a mut Lanes) -> T + Send + 'static,
    ) -> Result<T> {
        Ok(call(&mut self.state().lanes))
    }

    fn notify_due(&self) {
        self.0.due.notify_one();
    }
}

impl Postgres {
    async fn autocommit(&self, statement: Statement) -> Result<Vec<Row>> {
        let rows = self.with_client(LONG_QUERY_TIMEOUT, async |client| {
            run::<tokio_postgres::Client>(client, &statement).await
        });
        portable(&rows.await?)
    }
}

async fn run<C: GenericClient>(
    client: &C,
    statement: &Statement,
) -> std::result::Result<Vec<tokio_postgres::Row>, Error> {
    let parameters: Vec<_> = statement.values.iter().map(Parameter).collect();
    let rows = client.query_raw(&*statement.sql, parameters).await?;
    rows.try_collect().await
}
