//! Runs `dispatcher serve` as a child process, and calls its admin API.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;

use anyhow::{Context as _, Result, bail, ensure};
use reqwest::{Client, RequestBuilder};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::SECRET;
use crate::http::local_token;

const CONFIG: &str = include_str!("../../../../demo/demo.toml");

pub(super) struct Service {
    command: Command,
    child: Option<Child>,
    client: Client,
    ingest_url: watch::Sender<String>,
    pub(super) admin: SocketAddr,
    _directory: TempDir,
}

impl Service {
    pub(super) async fn start(sqs_endpoint: &str, client: Client) -> Result<Self> {
        let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
        let path = directory.path().join("dispatcher.toml");
        std::fs::write(&path, CONFIG)
            .with_context(|| format!("cannot write {}", path.display()))?;

        let program = std::env::current_exe().context("cannot find this program")?;
        let mut command = Command::new(program);
        command
            .args(["serve", "--config", "dispatcher.toml"])
            .current_dir(directory.path())
            .env("DEMO_ENDPOINT", sqs_endpoint)
            .env("DEMO_SECRET", SECRET)
            .env("NO_PROXY", "127.0.0.1")
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true);

        let mut service = Self {
            command,
            child: None,
            client,
            ingest_url: watch::Sender::default(),
            admin: (Ipv4Addr::LOCALHOST, 0).into(),
            _directory: directory,
        };
        service.restart().await?;
        Ok(service)
    }

    /// Returns once the new process accepts hooks.
    pub(super) async fn restart(&mut self) -> Result<()> {
        self.kill().await;

        let mut child = self
            .command
            .spawn()
            .context("cannot start `dispatcher serve`")?;
        let stderr = child
            .stderr
            .take()
            .context("cannot read the log of `dispatcher serve`")?;
        self.child = Some(child);

        let (mut lines, mut log) = (BufReader::new(stderr).lines(), Vec::new());
        while let Some(line) = lines.next_line().await? {
            if let Some(url) = line.strip_prefix("hooks    POST ") {
                self.ingest_url.send_replace(url.to_owned());
            } else if let Some(address) = line.strip_prefix("page     http://") {
                self.admin = address.parse()?;
                ensure!(
                    self.token().is_some(),
                    "`dispatcher serve` has no admin token: {}",
                    log.join("\n")
                );
                // A full pipe would block the service.
                tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
                return Ok(());
            }
            log.push(line);
        }
        bail!("`dispatcher serve` did not start: {}", log.join("\n"))
    }

    pub(super) async fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // This fails only if the process has already exited.
            let _ = child.kill().await;
        }
    }

    pub(super) fn ingest_url(&self) -> watch::Receiver<String> {
        self.ingest_url.subscribe()
    }

    pub(super) async fn put_sink(&self, tenant: &str, sink: Value) -> Result<()> {
        let url = format!("http://{}/v1/tenants/{tenant}/sinks", self.admin);
        self.call(
            self.client
                .put(url)
                .body(json!({"sinks": [sink]}).to_string()),
        )
        .await?;
        Ok(())
    }

    pub(super) async fn is_drained(&self) -> Result<bool> {
        Ok(self.get("/v1/sinks").await?["waiting"] == 0)
    }

    /// The error of the one dead letter.
    pub(super) async fn dead_letter(&self) -> Result<String> {
        let list = self.get("/v1/dlq").await?;
        ensure!(
            list["total"] == 1,
            "expected 1 dead letter, found {}",
            list["total"]
        );
        let field = |name| list["entries"][0][name].as_str().unwrap_or_default();
        Ok(format!("{}: {}", field("code"), field("reason")))
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.call(self.client.get(format!("http://{}{path}", self.admin)))
            .await
    }

    async fn call(&self, request: RequestBuilder) -> Result<Value> {
        let token = self.token().context("`dispatcher serve` has stopped")?;
        let response = request.bearer_auth(token.expose_secret()).send().await?;
        let (status, body) = (response.status(), response.text().await?);
        ensure!(
            status.is_success(),
            "the admin API returned {status}: {body}"
        );
        Ok(serde_json::from_str(&body)?)
    }

    fn token(&self) -> Option<SecretString> {
        local_token::find(&[self.admin.ip()], self.admin.port()).map(|service| service.token)
    }
}
