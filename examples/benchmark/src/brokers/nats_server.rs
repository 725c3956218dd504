//! A temporary `nats-server` with one stream in file storage.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use async_nats::Client;
use serde::Deserialize;
use serde_json::json;

use super::case::Workload;
use super::job::check_count;
use super::nats::api;
use crate::Failure;
use crate::process::Process;

const START_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Server {
    pub(super) addr: String,
    name: String,
    client: Client,
    // The process is dropped before its files.
    _process: Process,
    _storage: Storage,
}

struct Storage(PathBuf);

impl Drop for Storage {
    fn drop(&mut self) {
        // The server may not have created it.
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
    pub(super) async fn start(name: &str) -> Result<Self, Failure> {
        let storage = Storage(std::env::temp_dir().join(name));
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let process = Command::new("nats-server")
            .args(["-js", "-a", "127.0.0.1", "-p", &port.to_string(), "-sd"])
            .arg(&storage.0)
            .stderr(Stdio::null())
            .spawn()
            .map(Process)
            .map_err(|error| format!("cannot run nats-server from PATH: {error}"))?;

        let (addr, began) = (format!("127.0.0.1:{port}"), Instant::now());
        let client = loop {
            match async_nats::connect(&addr).await {
                Ok(client) => break client,
                Err(error) if began.elapsed() > START_TIMEOUT => {
                    return Err(format!("nats-server did not start: {error}").into());
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        let stream = json!({"name": name, "subjects": [name], "storage": "file"}).to_string();
        api::<StreamInfo>(&client, &format!("STREAM.CREATE.{name}"), stream).await?;
        Ok(Self {
            addr,
            name: name.to_owned(),
            client,
            _process: process,
            _storage: storage,
        })
    }

    pub(super) async fn check_counts(&self, workload: Workload) -> Result<(), Failure> {
        let Self { client, name, .. } = self;
        let stream: StreamInfo = api(client, &format!("STREAM.INFO.{name}"), String::new()).await?;
        check_count("stored", stream.state.messages, workload.messages)?;
        if workload.consumes() {
            let path = format!("CONSUMER.INFO.{name}.{name}");
            let info: ConsumerInfo = api(client, &path, String::new()).await?;
            check_count("delivered", info.delivered.consumer_seq, workload.messages)?;
            check_count("unacknowledged", info.num_ack_pending + info.num_pending, 0)?;
        }
        Ok(())
    }
}
