//! Crashes of the database server.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use tokio_postgres::{Client, NoTls};

use crate::machine::reserve_slot;
use crate::support::postgres::{Database, server};
use crate::support::service::{Service, config_on, post};
use crate::support::{Workplace, client, server_with, sqs_sink};
use crate::wait::eventually;

/// A server that no other test uses. It stops when its standard input is closed.
pub(super) struct PrivateServer {
    script: Child,
    pub(super) url: String,
    crash_program: String,
}

impl PrivateServer {
    /// `options` are those of the program `postgres`.
    pub(super) fn start(options: &str) -> Self {
        // Without PostgreSQL, this fails with the remedy before the script runs.
        server();
        let script = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../scripts/with_postgres.sh"
        );
        let mut script = Command::new(script)
            .args(["sh", "-c", "printenv POSTGRES_URL POSTGRES_CRASH; cat"])
            .env("POSTGRES_OPTIONS", options)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(script.stdout.as_mut().unwrap()).lines();
        let url = lines.next().unwrap().unwrap();
        let crash_program = lines.next().unwrap().unwrap();
        Self {
            script,
            url,
            crash_program,
        }
    }

    pub(super) async fn crash(&self) {
        let mut crash = tokio::process::Command::new(&self.crash_program);
        assert!(crash.status().await.unwrap().success());
    }
}

impl Drop for PrivateServer {
    fn drop(&mut self) {
        // Closes the standard input first.
        let _ = self.script.wait();
    }
}

pub(super) async fn reconnect(url: &str) -> Client {
    let (client, connection) = eventually(async || tokio_postgres::connect(url, NoTls).await).await;
    tokio::spawn(connection);
    client
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_crash_loses_no_accepted_hook_although_the_server_commits_asynchronously() {
    const HOOKS: usize = 20;
    reserve_slot();
    let postgres = PrivateServer::start("-c synchronous_commit=off -c wal_writer_delay=10s");
    let database = Database::create(&postgres.url).await;
    database.client.batch_execute("CHECKPOINT").await.unwrap();
    let queues = server_with(&["hooks"]).await;
    let config = config_on(&database.url, &sqs_sink(&queues.queue_url("hooks")), 0);
    let workplace = Workplace::new(&config);
    let service = Service::start(&workplace, &[]).await;

    let client = client();
    for event in 0..HOOKS {
        assert_eq!(post(&client, &service.url, event).await, Some(201));
    }
    postgres.crash().await;

    let database = reconnect(&database.url).await;
    let stored = database.query("SELECT FROM dispatch.hooks", &[]).await;
    assert_eq!(stored.unwrap().len(), HOOKS);
}
