//! Runs the query of `store::observer` on a server.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::{Client, Config};

use crate::connector::{Connector, no_response, portable};
use crate::database::{Row, Statement};
use crate::model::{Result, StoreError};

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// `select` gets the names of the tables. Returns `None` if the database has no store. `idle` holds
/// the connection between successful calls.
pub(in crate::store) async fn observe(
    server: &Config,
    idle: &mut Option<Client>,
    select: impl FnOnce(&[String]) -> Statement,
) -> Result<Option<Vec<Row>>> {
    let client = match idle.take() {
        Some(client) => client,
        None => {
            let connecting = async { Connector::new(server)?.client().await };
            let client = connecting.await;
            client.map_err(|error| StoreError::Unavailable(error.to_string().into()))?
        }
    };

    let read = async {
        let tables = "SELECT ARRAY(SELECT tablename::text FROM pg_tables WHERE schemaname = 'dispatch') AS tables";
        let tables: Vec<String> = client.query_typed(tables, &[]).await?[0].try_get("tables")?;
        if tables.is_empty() {
            return Ok(None);
        }
        portable(&client.query_typed(&select(&tables).sql, &[]).await?).map(Some)
    };

    let reading = timeout(QUERY_TIMEOUT, read).await;
    let reading = reading.map_err(|_| no_response())??;
    *idle = Some(client);
    Ok(reading)
}
