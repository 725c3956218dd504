//! The watcher: a task with the one connection that a pool does not lend.
//!
//! It forwards `NOTIFY dispatch` to the store. It also removes the abandoned sessions that have ended
//! from the pool's count, so that the pool can open new ones. The parent module defines the terms.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::types::Type;
use tokio_postgres::{AsyncMessage, Client, Error};

use super::{RETRY_DELAY, Shared, new_key};

/// How often the connection is checked, and how long a check may take.
const INTERVAL: Duration = Duration::from_secs(3);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// Returns the keys whose sessions have ended: a live session would still hold the lock.
const ENDED: &str = "SELECT key FROM unnest($1) key WHERE pg_try_advisory_xact_lock(key)";
/// Terminates the idle sessions among those with the given keys.
///
/// An active session is left to its timeouts. Ending one that waits for a standby would make its
/// transaction visible, although the standby lacks it.
const END_IDLE: &str = "
    SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
    WHERE locktype = 'advisory' AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = ANY($1)
        AND granted AND state LIKE 'idle%' AND application_name LIKE 'dispatcher%' AND usename = session_user";

/// Runs the watcher and reconnects after each failure, until `Pool::close` aborts the task.
pub(super) async fn run(pool: Arc<Shared>) {
    loop {
        match pool.connector.open().await {
            Err(error) => pool.watch_failed(error.into()),
            Ok((client, mut connection)) => {
                // Polling for messages also drives the queries of `client`.
                let mut messages = stream::poll_fn(|cx| connection.poll_message(cx));
                let receive = async {
                    while let Some(Ok(message)) = messages.next().await {
                        if matches!(message, AsyncMessage::Notification(_)) {
                            pool.notifications.notify_one();
                        }
                    }
                };
                tokio::select! {
                    () = receive => {}
                    () = watch(&pool, &client) => {}
                }
            }
        }

        sleep(RECONNECT_DELAY).await;
    }
}

/// Subscribes to notifications, and then sweeps until a statement fails or times out.
async fn watch(pool: &Shared, client: &Client) {
    let (key, began) = (new_key(), Instant::now());
    let setup = format!("LISTEN dispatch; {}", pool.identify(key));
    let mut response = timeout(INTERVAL, client.batch_execute(&setup)).await;

    let mut survivors = Vec::new();
    let has_worked = matches!(response, Ok(Ok(())));
    while matches!(response, Ok(Ok(()))) {
        if pool.state().abandoned.is_empty() {
            // Sweeps after `INTERVAL` anyway: only traffic reveals that a server has disappeared.
            let _ = timeout(INTERVAL, pool.abandoned.notified()).await;
        } else {
            sleep(RETRY_DELAY).await;
        }
        response = timeout(INTERVAL, sweep(pool, client, &mut survivors)).await;
    }

    // After a timeout, the watcher's own session may live on, and the pool's connections may hang too.
    if response.is_err() && has_worked {
        pool.abandon(&mut pool.state(), key);
        pool.suspect_open_sessions(began);
    }
}

/// Removes the abandoned sessions that have ended from the pool, and wakes a caller of `Pool::get`.
///
/// `survivors` carries the keys of those still alive to the next sweep, which terminates the idle ones.
async fn sweep(pool: &Shared, client: &Client, survivors: &mut Vec<i64>) -> Result<(), Error> {
    if !survivors.is_empty() {
        // A server may forbid this. The session then ends when it notices the closed connection.
        let _ = client
            .query_typed(END_IDLE, &[(survivors, Type::INT8_ARRAY)])
            .await;
    }

    survivors.clone_from(&pool.state().abandoned);
    for row in client
        .query_typed(ENDED, &[(survivors, Type::INT8_ARRAY)])
        .await?
    {
        let ended: i64 = row.try_get("key")?;
        survivors.retain(|key| *key != ended);
        pool.state().abandoned.retain(|key| *key != ended);
        pool.changed.notify_one();
    }
    Ok(())
}
