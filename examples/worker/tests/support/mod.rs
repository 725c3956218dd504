//! Helpers: an SQS server, a configuration, and the worker program.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use dispatch_api::claim::ClaimRef;
use dispatch_api::message::Message;
use dispatch_api::{DeliveryContext, Envelope};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sink_testkit::sqs::{Operation, PeekedMessage, SqsServer, Visibility};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::machine::{free_port, reserve_slot};
use crate::wait::{HANG_TIMEOUT, eventually, until};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Long enough that a busy machine extends it in time.
pub(crate) const VISIBILITY: Duration = Duration::from_secs(60);

const ID: &str = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901";

/// A queue, and a folder that the program runs in.
pub(crate) struct Place {
    pub(crate) server: SqsServer,
    folder: TempDir,
}

pub(crate) struct Ran {
    pub(crate) status: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Ran {
    /// Finds each of these on standard error.
    pub(crate) fn says(&self, expected: &[&str]) {
        for text in expected {
            assert!(self.stderr.contains(text), "{text} in {}", self.stderr);
        }
    }

    pub(crate) fn json_lines(&self) -> Vec<Value> {
        let lines = self.stdout.lines();
        lines
            .map(|line| serde_json::from_str(line).expect("standard output holds JSON only"))
            .collect()
    }
}

impl From<Output> for Ran {
    fn from(output: Output) -> Self {
        Self {
            status: output.status.code().expect("it was not killed"),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

pub(crate) fn envelope(body: impl AsRef<[u8]>) -> Envelope {
    let body = body.as_ref().to_owned();
    Envelope::new(ID.parse().unwrap(), "github", 1_764_500_000_000, body).with_tenant("acme")
}

impl Place {
    pub(crate) async fn new() -> Self {
        reserve_slot();

        let server = SqsServer::start().await.unwrap();
        server.create_queue("hooks", []).await.unwrap();
        Self {
            server,
            folder: tempfile::tempdir().unwrap(),
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    /// Handles each delivery with a shell script. `more` is lines such as `source.concurrency = 1`.
    pub(crate) fn configure(&self, script: &str, more: &str) {
        let command = json!(["sh", "-c", script]);
        let handler = format!("handler.kind = \"command\"\nhandler.command = {command}\n");
        self.write(&(self.source("source", "hooks") + &handler + more));
    }

    /// For a test that waits for redeliveries, and tolerates any number of them.
    pub(crate) fn shorten_visibility(&self) {
        let long = format!("visibility_ms = {}", VISIBILITY.as_millis());
        self.write(
            &self
                .read("worker.toml")
                .replace(&long, "visibility_ms = 2000"),
        );
    }

    pub(crate) fn configure_print(&self) {
        self.write(&(self.source("source", "hooks") + "handler.kind = \"print\"\n"));
    }

    /// The lines of a source, whose table has this path.
    pub(crate) fn source(&self, path: &str, queue: &str) -> String {
        let options = [
            ("kind", json!("sqs")),
            ("queue", json!(self.server.queue_url(queue))),
            ("region", json!("us-east-1")),
            ("access_key_id", json!("test")),
            ("secret_access_key", json!("test")),
            ("wait_ms", json!(1_000)),
            ("visibility_ms", json!(VISIBILITY.as_millis())),
            ("timeout_ms", json!(30_000)),
        ];
        let lines = options.map(|(key, value)| format!("{path}.{key} = {value}\n"));
        lines.concat()
    }

    pub(crate) fn write(&self, configuration: &str) {
        std::fs::write(self.path("worker.toml"), configuration).unwrap();
    }

    pub(crate) async fn send(&self, envelope: &Envelope) {
        self.deliver(envelope, &DeliveryContext::direct()).await;
    }

    pub(crate) async fn send_by_claim(&self, envelope: &Envelope, claim: ClaimRef) {
        let ctx = DeliveryContext::direct().with_claim(claim);
        self.deliver(envelope, &ctx).await;
    }

    pub(crate) async fn deliver(&self, envelope: &Envelope, ctx: &DeliveryContext) {
        let message = Message::for_delivery(envelope, ctx, NonZeroUsize::MIN);
        self.send_raw(&message.encode()).await;
    }

    pub(crate) async fn send_raw(&self, body: &str) {
        self.send_request(json!({"MessageBody": body})).await;
    }

    pub(crate) async fn send_request(&self, mut request: Value) {
        request["QueueUrl"] = json!(self.server.queue_url("hooks"));
        let sent = self.server.call(Operation::SendMessage, request).await;
        sent.unwrap();
    }

    pub(crate) fn stored(&self) -> Vec<PeekedMessage> {
        self.server.messages("hooks").unwrap()
    }

    pub(crate) fn in_flight(&self) -> usize {
        let mut stored = self.stored();
        stored.retain(|message| message.visibility == Visibility::InFlight);
        stored.len()
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.bare_command();
        command.args(["--config", "worker.toml"]).args(arguments);
        command
    }

    /// The worker without arguments, and without the caller's environment.
    pub(crate) fn bare_command(&self) -> Command {
        self.isolated(env!("CARGO_BIN_EXE_worker"))
    }

    /// A program that runs in this place's folder, without the caller's environment.
    pub(crate) fn isolated(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.folder.path())
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            // A test must never obtain the credentials of the machine that runs it.
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .kill_on_drop(true)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// The `/proc` directories of the running processes that work in this place's folder.
    #[cfg(target_os = "linux")]
    pub(crate) fn processes(&self) -> Vec<PathBuf> {
        let folder = self.folder.path().canonicalize().unwrap();
        let all = std::fs::read_dir("/proc").unwrap().flatten();
        all.map(|entry| entry.path())
            .filter(|process| {
                process
                    .join("cwd")
                    .read_link()
                    .is_ok_and(|cwd| cwd == folder)
            })
            .collect()
    }

    pub(crate) async fn until_exists(&self, name: &str) {
        until(name, async || self.path(name).exists()).await;
    }

    pub(crate) fn start(&self, arguments: &[&str]) -> Child {
        self.command(arguments).spawn().unwrap()
    }

    pub(crate) async fn run(&self, arguments: &[&str]) -> Ran {
        finish(self.start(arguments)).await
    }
}

/// A worker that serves `/health` and `/metrics`.
pub(crate) struct Observed {
    pub(crate) child: Child,
    pub(crate) url: String,
}

impl Observed {
    pub(crate) async fn start(place: &Place) -> Self {
        Self::start_with(place, &[]).await
    }

    pub(crate) async fn start_with(place: &Place, arguments: &[&str]) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        Self {
            child: place.start(&[&["--metrics-addr", &address], arguments].concat()),
            url: format!("http://{address}"),
        }
    }

    /// Waits until the response at `path` contains `text`.
    pub(crate) async fn serves(&self, path: &str, text: &str) {
        serves(&format!("{}{path}", self.url), text).await;
    }

    pub(crate) async fn stop(self) -> Ran {
        signal(&self.child, Signal::TERM);
        finish(self.child).await
    }
}

/// Waits until the response at `url` contains `text`.
pub(crate) async fn serves(url: &str, text: &str) {
    eventually(async || match get(url).await {
        Some(body) if body.contains(text) => Ok(()),
        body => Err(format!("{text} in {}", body.unwrap_or_default())),
    })
    .await;
}

/// An HTTP client that ignores proxy variables and the system's root certificates.
pub(crate) fn client() -> reqwest::Client {
    let builder = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    builder.build().unwrap()
}

/// The body at a URL, or `None` while nothing listens there.
pub(crate) async fn get(url: &str) -> Option<String> {
    client().get(url).send().await.ok()?.text().await.ok()
}

pub(crate) fn signal(child: &Child, signal: Signal) {
    let id = Pid::from_raw(child.id().unwrap().cast_signed()).unwrap();
    kill_process(id, signal).unwrap();
}

/// Waits for the worker's exit.
pub(crate) async fn finish(child: Child) -> Ran {
    let output = timeout(HANG_TIMEOUT, child.wait_with_output()).await;
    output.expect("the worker exits").unwrap().into()
}
