//! Helpers: runs `dispatcher serve`.

use std::process::Stdio;

use hmac::{Hmac, KeyInit as _, Mac as _};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::timeout;

use super::stores::SQLITE_URL;
use super::{Workplace, command_under};
use crate::wait::HANG_TIMEOUT;

/// `serve` in a workplace, and where it listens.
pub(crate) struct Service {
    pub child: Child,
    log: UnboundedReceiver<String>,
    /// Where hooks of the source `github` go.
    pub url: String,
    /// The admin listener.
    pub admin: String,
    /// The claim gateway, if one is configured.
    pub claims: Option<String>,
    /// The log up to the end of the banner.
    pub start_log: String,
}

impl Service {
    /// Starts it, behind the words of `under` if there are any, and returns once it listens.
    pub(crate) async fn start(workplace: &Workplace, under: &[&str]) -> Self {
        let mut command = command_under(under, &["serve", "--config", "dispatcher.toml"]);
        Self::spawn(command.current_dir(workplace.path(""))).await
    }

    /// Runs a command that serves, and returns once it listens.
    pub(crate) async fn spawn(command: &mut Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();

        // The log is always read, so that a full pipe never blocks the service.
        let mut stderr = BufReader::new(child.stderr.take().unwrap()).lines();
        let (sender, mut lines) = unbounded_channel();
        tokio::spawn(async move {
            while let Ok(Some(line)) = stderr.next_line().await {
                _ = sender.send(line);
            }
        });

        let (mut url, mut admin) = (String::new(), String::new());
        let mut claims = None;
        let mut log = Vec::new();
        while let Some(line) = lines.recv().await {
            if let Some(address) = line.strip_prefix("hooks    POST ") {
                url = address.replace("{source}", "github");
            }
            if let Some(address) = line.strip_prefix("page     ") {
                admin = address.to_owned();
            }
            if let Some(address) = line.strip_prefix("claims   ") {
                claims = Some(address.to_owned());
            }
            if line.starts_with("store    ") {
                return Self {
                    child,
                    log: lines,
                    url,
                    admin,
                    claims,
                    start_log: log.join("\n"),
                };
            }
            log.push(line);
        }
        unreachable!("it ended before it listened:\n{}", log.join("\n"));
    }

    /// Reads on until it says this.
    pub(crate) async fn says(&mut self, text: &str) {
        let said = async {
            while let Some(line) = self.log.recv().await {
                if line.contains(text) {
                    return;
                }
            }
            unreachable!("it ended before it said {text}");
        };
        timeout(HANG_TIMEOUT, said).await.expect(text);
    }
}

/// A hook's body, and its signature as GitHub makes it.
pub(crate) fn signed(event: usize) -> (String, String) {
    let body = format!("{{\"event\":{event}}}");
    let mut mac = Hmac::<sha2::Sha256>::new_from_slice(b"github-demo").unwrap();
    mac.update(body.as_bytes());
    let signature = format!("sha256={}", hex::encode(mac.finalize().into_bytes()));
    (body, signature)
}

/// Posts a signed hook. `None`: nobody answered.
pub(crate) async fn post(client: &reqwest::Client, url: &str, event: usize) -> Option<u16> {
    let (body, signature) = signed(event);
    let request = client
        .post(url)
        .header("x-github-delivery", format!("delivery-{event}"))
        .header("x-hub-signature-256", signature)
        .body(body);
    Some(request.send().await.ok()?.status().as_u16())
}

/// An SQLite configuration for a port that is free now, so that a service can be started there again.
pub(crate) fn config(sink: &str, port: u16) -> String {
    config_on(SQLITE_URL, sink, port)
}

/// [`config`] with the store at this URL.
pub(crate) fn config_on(store: &str, sink: &str, port: u16) -> String {
    format!(
        r#"
[http]
ip = "127.0.0.1"
port = {port}
[admin]
port = 0
[store]
url = "{store}"
[dispatch.retry]
base_ms = 10
max_ms = 200
[sources.github]
verify = {{ type = "github", secret = "github-demo" }}
dedupe = "github"
sinks = ["main"]
[sinks.main]
{sink}"#
    )
}
