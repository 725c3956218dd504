//! A temporary `nats-server` with one stream in file storage.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use async_nats::{Client, ConnectOptions};
use serde::Deserialize;
use serde_json::json;

use super::case::Workload;
use super::job::check_count;
use super::nats::api;
use crate::Failure;
use crate::process::Process;

const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The password of every user.
pub(crate) const PASSWORD: &str = "benchmark";

pub(crate) struct Server {
    pub(crate) addr: String,
    name: String,
    client: Client,
    // The process is dropped before its files.
    _process: Process,
    _storage: Storage,
}

struct Storage(PathBuf);

impl Storage {
    /// Writes the server's configuration, and returns its path.
    fn configure(&self, users: &[String]) -> Result<PathBuf, Failure> {
        let mut config = json!({"jetstream": {"store_dir": self.0}});
        if !users.is_empty() {
            let users = users
                .iter()
                .map(|it| json!({"user": it, "password": PASSWORD}));
            config["authorization"] = json!({"users": Vec::from_iter(users)});
        }

        let path = self.0.join("server.conf");
        std::fs::create_dir_all(&self.0)?;
        std::fs::write(&path, serde_json::to_string_pretty(&config)?)?;
        Ok(path)
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        // It may not have been created.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[derive(Deserialize)]
struct StreamInfo {
    state: StreamState,
}

#[derive(Deserialize)]
struct StreamState {
    messages: usize,
}

#[derive(Deserialize)]
struct ConsumerInfo {
    delivered: Sequences,
    num_ack_pending: usize,
    num_pending: usize,
}

#[derive(Deserialize)]
struct Sequences {
    consumer_seq: usize,
}

impl Server {
    /// The stream stores the subject `name` and those below it. Without users, anyone may connect.
    pub(crate) async fn start(name: &str, users: &[String]) -> Result<Self, Failure> {
        let folder = format!("benchmark-{:08x}", fastrand::u32(..));
        let storage = Storage(std::env::temp_dir().join(folder));
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let process = Command::new("nats-server")
            .args(["-a", "127.0.0.1", "-p", &port.to_string(), "-c"])
            .arg(storage.configure(users)?)
            .stderr(Stdio::null())
            .spawn()
            .map(Process)
            .map_err(|error| format!("cannot run nats-server from PATH: {error}"))?;

        let (addr, began) = (format!("127.0.0.1:{port}"), Instant::now());
        let options = match users.first() {
            Some(user) => ConnectOptions::with_user_and_password(user.clone(), PASSWORD.to_owned()),
            None => ConnectOptions::new(),
        };
        let client = loop {
            match options.clone().connect(&addr).await {
                Ok(client) => break client,
                Err(error) if began.elapsed() > START_TIMEOUT => {
                    return Err(format!("nats-server did not start: {error}").into());
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        let subjects = [name, &format!("{name}.>")];
        let stream = json!({"name": name, "subjects": subjects, "storage": "file"}).to_string();
        api::<StreamInfo>(&client, &format!("STREAM.CREATE.{name}"), stream).await?;
        Ok(Self {
            addr,
            name: name.to_owned(),
            client,
            _process: process,
            _storage: storage,
        })
    }

    pub(crate) async fn stored(&self) -> Result<usize, Failure> {
        let Self { client, name, .. } = self;
        let stream: StreamInfo = api(client, &format!("STREAM.INFO.{name}"), String::new()).await?;
        Ok(stream.state.messages)
    }

    pub(super) async fn check_counts(&self, workload: Workload) -> Result<(), Failure> {
        let Self { client, name, .. } = self;
        check_count("stored", self.stored().await?, workload.messages)?;
        if workload.consumes() {
            let path = format!("CONSUMER.INFO.{name}.{name}");
            let info: ConsumerInfo = api(client, &path, String::new()).await?;
            check_count("delivered", info.delivered.consumer_seq, workload.messages)?;
            check_count("unacknowledged", info.num_ack_pending + info.num_pending, 0)?;
        }
        Ok(())
    }
}
