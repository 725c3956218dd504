//! The service under test: its process, its file and its store.

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Child;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

use super::fault::{Kind, Result};
use super::operation::{QUOTA, Sequence};
use crate::support::postgres::{Database, connect};
use crate::support::{Workplace, signal};
use crate::wait::HANG_TIMEOUT;

/// `store.keep` in a sequence with short retention.
pub(crate) const SHORT_KEEP: Duration = Duration::from_secs(2);
const BACKUP: &str = "backup.db";

#[derive(Clone, Debug)]
pub(crate) enum Store {
    Sqlite,
    /// With the URL of the server.
    Postgres(String),
}

pub(crate) struct Node {
    /// The URL that the paths of tenants and sources follow.
    pub ingest: String,
    pub admin: String,
    /// Absent while the service is on SQLite.
    pub database: Option<Database>,
    store: Store,
    has_short_retention: bool,
    has_quota: bool,
    process: Option<Process>,
    log: Arc<Mutex<Vec<String>>>,
    workplace: Workplace,
}

struct Process {
    child: Child,
    lines: UnboundedReceiver<String>,
}

impl Node {
    pub(crate) async fn new(store: &Store, sequence: &Sequence) -> Self {
        let database = match store {
            Store::Postgres(server) if !sequence.has_backup() => {
                Some(Database::create(server).await)
            }
            _ => None,
        };
        Self {
            ingest: String::new(),
            admin: String::new(),
            database,
            store: store.clone(),
            has_short_retention: sequence.has_short_retention,
            has_quota: sequence.has_quota,
            process: None,
            log: Arc::default(),
            workplace: Workplace::new(""),
        }
    }

    /// Writes the file, with `routes` as its sinks, sources and tenants.
    pub(crate) fn configure(&self, mut routes: Value) {
        let keep = match self.has_short_retention {
            true => format!("{}s", SHORT_KEEP.as_secs()),
            false => "3d".to_owned(),
        };
        routes["http"] = json!({"ip": "127.0.0.1", "port": 0});
        routes["admin"] = json!({"port": 0});
        routes["store"] = json!({"url": self.store_url(), "keep": keep});
        if self.has_quota {
            // A small delivery counts as 512 bytes.
            routes["rate_limits"] = json!({"default": {"max_backlog_bytes": QUOTA * 512}});
        }
        routes["dispatch"] = json!({"retry": {"base_ms": 20, "max_ms": 200}});
        let tables = routes.as_object().unwrap().iter();
        let lines = tables.map(|(key, table)| format!("{key} = {}\n", inline_toml(table)));
        self.workplace
            .write("dispatcher.toml", &lines.collect::<String>());
    }

    pub(crate) async fn start(&mut self) -> Result {
        let arguments = ["serve", "--config", "dispatcher.toml"];
        let mut command = self.workplace.command(&arguments);
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(child.stderr.take().unwrap()).lines();
        let (sender, lines) = unbounded_channel();
        let log = Arc::clone(&self.log);
        // The output is always read, so that a full pipe never blocks the service.
        tokio::spawn(async move {
            while let Ok(Some(line)) = output.next_line().await {
                log.lock().unwrap().push(line.clone());
                _ = sender.send(line);
            }
        });
        self.process = Some(Process { child, lines });

        let hooks = self.read_until(&["hooks    POST "]).await?;
        let page = self.read_until(&["page     "]).await?;
        self.read_until(&["store    "]).await?;
        let last_word = |line: &str| line.rsplit(' ').next().unwrap().to_owned();
        self.ingest = last_word(&hooks).replace("/{source}", "");
        self.admin = last_word(&page);
        Ok(())
    }

    /// Returns whether the service accepted the file.
    pub(crate) async fn reload(&mut self) -> Result<bool> {
        signal(&self.process().child, "-HUP");
        let outcomes = ["configuration reloaded", "reload failed"];
        Ok(self.read_until(&outcomes).await?.contains(outcomes[0]))
    }

    /// Shuts down gracefully. The second signal skips the five seconds of draining.
    pub(crate) async fn stop(&mut self) -> Result {
        signal(&self.process().child, "-TERM");
        self.read_until(&["shutting down"]).await?;
        signal(&self.process().child, "-TERM");
        match timeout(HANG_TIMEOUT, self.process().child.wait()).await {
            Ok(_) => Ok(()),
            Err(_) => Err(Kind::Service.fault("the service did not shut down")),
        }
    }

    pub(crate) async fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.child.kill().await.unwrap();
        }
    }

    pub(crate) async fn back_up(&self) -> Result {
        _ = std::fs::remove_file(self.workplace.path(BACKUP));
        self.run_on_store("backup").await.map(drop)
    }

    /// Restores the backup into the store of the run. Returns the lines of the command's output.
    pub(crate) async fn restore(&mut self) -> Result<Vec<String>> {
        if let Store::Postgres(server) = &self.store {
            self.database = Some(Database::create(server).await);
        }
        self.run_on_store("restore").await
    }

    async fn run_on_store(&self, command: &str) -> Result<Vec<String>> {
        let arguments = [command, "--store", self.store_url(), BACKUP];
        let ran = self.workplace.run(&arguments).await;
        match ran.status {
            0 => Ok(ran.stdout.lines().map(str::to_owned).collect()),
            _ => Err(Kind::Service.fault(format!("{command} failed: {}", ran.stderr))),
        }
    }

    fn store_url(&self) -> &str {
        let database = self.database.as_ref();
        database.map_or("sqlite:hooks.db", |database| &database.url)
    }

    /// Ends the process and drops its database. Returns its log.
    pub(crate) async fn remove(mut self) -> Vec<String> {
        self.kill().await;
        if let (Store::Postgres(server), Some(database)) = (&self.store, self.database.take()) {
            let name = database.url.strip_prefix(server.as_str()).unwrap();
            let maintenance = connect(&format!("{server}postgres")).await;
            let statement = format!("DROP DATABASE {name} WITH (FORCE)");
            maintenance.batch_execute(&statement).await.unwrap();
        }
        self.log.lock().unwrap().clone()
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the service was started")
    }

    /// The next line of output that contains one of these texts.
    async fn read_until(&mut self, texts: &[&str]) -> Result<String> {
        let lines = &mut self.process().lines;
        while let Ok(Some(line)) = timeout(HANG_TIMEOUT, lines.recv()).await {
            if texts.iter().any(|text| line.contains(text)) {
                return Ok(line);
            }
        }
        Err(Kind::Service.fault(format!("the service did not print any of {texts:?}")))
    }
}

fn inline_toml(value: &Value) -> String {
    match value {
        Value::Object(table) => {
            let pairs = table.iter();
            let pairs = pairs.map(|(key, value)| format!("{key} = {}", inline_toml(value)));
            format!("{{ {} }}", pairs.collect::<Vec<_>>().join(", "))
        }
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(inline_toml).collect();
            format!("[{}]", items.join(", "))
        }
        scalar => scalar.to_string(),
    }
}
