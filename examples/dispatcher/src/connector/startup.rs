//! What a node checks before it uses a server.

use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::{Client, Config, Error, SimpleQueryMessage};

use super::endpoint::{Endpoint, OPTIONS_MARKER};
use super::error::ConnectError;
use super::{Connector, TIMEOUT};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// On a busy pooler, a single round could look like two sessions by chance.
const POOLER_PROBE_ROUNDS: usize = 4;

/// Waits up to a minute for a writable server. Errors that waiting cannot fix are returned at once.
pub(crate) async fn wait_for_server(server: &Config) -> Result<(), ConnectError> {
    let connector = Connector::new(server)?;
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    let log = RateLimitedLog::new();
    loop {
        match connector.client().await {
            Err(error) if error.is_transient() && Instant::now() < deadline => {
                if log.due().is_some() {
                    tracing::warn!(%error, "waiting up to {STARTUP_TIMEOUT:?} for the database");
                }
                sleep(RETRY_DELAY).await;
            }
            result => return result.map(drop),
        }
    }
}

impl Connector {
    /// Rejects a transaction pooler. The check changes no session state, which such a pooler would
    /// pass on to the application's transactions.
    pub(super) async fn check_sessions(&self) -> Result<(), ConnectError> {
        let (first, second) = (self.client().await?, self.client().await?);
        let check = async {
            if !have_own_sessions(&first, &second).await? {
                return Err(ConnectError::TransactionPooler);
            }
            let marker = format!("SELECT current_setting('{OPTIONS_MARKER}', true)");
            if self.endpoints.iter().any(Endpoint::has_options)
                && value(&first, &marker).await?.is_none()
            {
                tracing::warn!(
                    "a connection pooler drops `options` (or PGOPTIONS): use ALTER ROLE ... SET instead"
                );
            }
            Ok(())
        };

        timeout(TIMEOUT, check)
            .await
            .map_err(|_| ConnectError::Timeout)?
    }
}

/// A pooler that reuses its last server connection gives both clients the same backend. One that
/// rotates through its connections gives one client two.
async fn have_own_sessions(first: &Client, second: &Client) -> Result<bool, Error> {
    let pid = "SELECT pg_backend_pid()";
    let backend = value(first, pid).await?;
    for _ in 0..POOLER_PROBE_ROUNDS {
        if value(first, pid).await? != backend || value(second, pid).await? == backend {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Queries a single value without preparing a statement.
async fn value(client: &Client, query: &str) -> Result<Option<String>, Error> {
    for message in client.simple_query(query).await? {
        if let SimpleQueryMessage::Row(row) = message {
            return Ok(row.try_get(0)?.map(str::to_owned));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_server_is_bounded() {
        let empty = tempfile::tempdir().unwrap();
        let started = Instant::now();
        let error = wait_for_server(Config::new().host_path(empty.path()))
            .await
            .unwrap_err();
        assert!(error.to_string().contains("error connecting"), "{error}");
        assert_eq!(started.elapsed().as_secs(), 60);
    }
}
