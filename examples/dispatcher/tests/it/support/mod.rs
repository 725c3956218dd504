//! Helpers: runs the dispatcher program.

pub(crate) mod postgres;
pub(crate) mod service;
pub(crate) mod stores;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::LazyLock;

use reqwest::header::{AUTHORIZATION, HeaderMap};
use serde_json::Value;
use sink_testkit::sqs::SqsServer;
use tempfile::{NamedTempFile, TempDir};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use crate::machine::reserve_slot;
use crate::wait::eventually;

/// A secret that must not come out anywhere.
pub(crate) const CANARY: &str = "canary-secret-key";

/// If the store stalls for two seconds, the status has this warning and lacks other problems.
pub(crate) const INCOMPLETE: &str = "this status is incomplete";

const ROOT_CERTIFICATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/tenants/ca.pem");

/// The admin token of every service without `admin.auth`.
const LOCAL_TOKEN: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// The `XDG_STATE_HOME` of the programs, which holds [`LOCAL_TOKEN`].
static STATE_HOME: LazyLock<PathBuf> = LazyLock::new(|| {
    let home = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("state");
    let folder = home.join("dispatcher");
    std::fs::create_dir_all(&folder).unwrap();

    // Atomically, because other test programs may be reading it.
    let mut file = NamedTempFile::new_in(&folder).unwrap();
    file.write_all(LOCAL_TOKEN.as_bytes()).unwrap();
    file.persist(folder.join("admin-token")).unwrap();
    home
});

/// A folder with a configuration and hooks, and what a run said.
pub(crate) struct Workplace {
    folder: TempDir,
}

pub(crate) struct Ran {
    pub status: i32,
    pub stdout: String,
    pub stderr: String,
}

impl Ran {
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

impl Workplace {
    pub(crate) fn new(config: &str) -> Self {
        reserve_slot();

        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("dispatcher.toml"), config).unwrap();
        Self { folder }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = command(arguments);
        command.current_dir(self.folder.path());
        command
    }

    pub(crate) async fn run(&self, arguments: &[&str]) -> Ran {
        self.command(arguments).output().await.unwrap().into()
    }

    pub(crate) async fn check(&self) -> Ran {
        self.run(&["check", "--config", "dispatcher.toml"]).await
    }

    /// `send` with these hooks on standard input.
    pub(crate) async fn send(&self, hooks: &str, more: &[&str]) -> Ran {
        let mut child = self.start_send(hooks, more).await;
        drop(child.stdin.take());
        child.wait_with_output().await.unwrap().into()
    }

    /// `send` with these hooks, and standard input kept open.
    pub(crate) async fn start_send(&self, hooks: &str, more: &[&str]) -> Child {
        let mut child = self
            .command(&["send", "--config", "dispatcher.toml", "--json"])
            .args(more)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stdin = child.stdin.as_mut().unwrap();
        stdin.write_all(hooks.as_bytes()).await.unwrap();
        stdin.flush().await.unwrap();
        child
    }
}

pub(crate) fn command(arguments: &[&str]) -> Command {
    command_under(&[], arguments)
}

/// Runs the dispatcher through a wrapper such as `env` or `strace`, without the caller's environment.
///
/// A script passes a variable on purpose as `TEST_ENV_<NAME>`, and selects another build of the
/// dispatcher with `TEST_DISPATCHER`.
pub(crate) fn command_under(wrapper: &[&str], arguments: &[&str]) -> Command {
    let program = std::env::var("TEST_DISPATCHER");
    let program = program
        .as_deref()
        .unwrap_or(env!("CARGO_BIN_EXE_dispatcher"));
    let words = [wrapper, &[program], arguments].concat();
    let mut command = Command::new(words[0]);
    command
        .args(&words[1..])
        .env_clear()
        // A test must never obtain the credentials of the machine that runs it.
        .env("AWS_EC2_METADATA_DISABLED", "true")
        // Parsing the system's root certificates would cost more than most commands do.
        .env("SSL_CERT_FILE", ROOT_CERTIFICATE)
        .env("XDG_STATE_HOME", &*STATE_HOME)
        .kill_on_drop(true)
        .stdin(Stdio::null());
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if let Some(name) = name.strip_prefix("TEST_ENV_") {
            command.env(name, value);
        } else if matches!(&*name, "PATH" | "TMPDIR" | "LLVM_PROFILE_FILE") {
            command.env(&*name, value);
        }
    }
    command
}

/// Configures an HTTP client that ignores proxy variables and the system's root certificates.
pub(crate) fn anonymous_client_builder() -> reqwest::ClientBuilder {
    reqwest::Client::builder().no_proxy().tls_certs_only([])
}

/// Like [`anonymous_client_builder`], but a request without credentials gets [`LOCAL_TOKEN`].
pub(crate) fn client_builder() -> reqwest::ClientBuilder {
    let token = format!("Bearer {LOCAL_TOKEN}").try_into().unwrap();
    anonymous_client_builder().default_headers(HeaderMap::from_iter([(AUTHORIZATION, token)]))
}

pub(crate) fn client() -> reqwest::Client {
    client_builder().build().unwrap()
}

/// Repeats a request while its response is a status that a slow store has left incomplete.
pub(crate) async fn complete(get: impl AsyncFn() -> Value) -> Value {
    eventually(async || {
        let response = get().await;
        match response["problems"].to_string().contains(INCOMPLETE) {
            true => Err(response),
            false => Ok(response),
        }
    })
    .await
}

pub(crate) fn signal(child: &Child, name: &str) {
    let pid = child.id().unwrap().to_string();
    let mut kill = std::process::Command::new("kill");
    assert!(kill.args([name, &pid]).status().unwrap().success());
}

/// Shows the text where it lacks this.
#[track_caller]
pub(crate) fn has(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in\n{text}");
}

pub(crate) async fn run(arguments: &[&str]) -> Ran {
    command(arguments).output().await.unwrap().into()
}

/// A configuration that sends the hooks of `github` to one queue.
pub(crate) fn one_queue(queue_url: &str) -> String {
    format!(
        r#"
[dispatch]
retry = {{ base_ms = 1, max_ms = 20, max_attempts = 4 }}

[sinks.main]
{}
[sources.github]
verify.type = "none"
trust_url_tenant = true
sinks = ["main"]
"#,
        sqs_sink(queue_url)
    )
}

/// The options of a sink at the test server, with a timeout that a busy machine does not reach.
pub(crate) fn sqs_sink(queue_url: &str) -> String {
    format!(
        r#"kind = "sqs"
queue_url = "{queue_url}"
region = "us-east-1"
access_key_id = "test"
secret_access_key = "test"
timeout_ms = 30000
"#
    )
}

pub(crate) async fn server_with(queues: &[&str]) -> SqsServer {
    reserve_slot();

    let server = SqsServer::start().await.unwrap();
    for queue in queues {
        let fifo = queue.ends_with(".fifo").then_some(("FifoQueue", "true"));
        server.create_queue(queue, fifo).await.unwrap();
    }
    server
}

/// `count` hooks of one tenant, their bodies numbered from 0.
pub(crate) fn hooks(tenant: &str, count: usize) -> String {
    (0..count)
        .map(|number| {
            format!(
                "{{\"source_id\":\"github\",\"tenant_id\":\"{tenant}\",\"body\":\"hook {number}\"}}\n"
            )
        })
        .collect()
}

/// The bodies of the hooks that a queue holds, in the queue's order.
pub(crate) fn stored_bodies(server: &SqsServer, queue: &str) -> Vec<String> {
    let messages = server.messages(queue).unwrap();
    messages
        .iter()
        .map(|stored| sqs_body(&stored.body))
        .collect()
}

/// The body of the hook that a message holds, or its claim.
pub(crate) fn sqs_body(message: &str) -> String {
    match dispatch_api::message::Message::decode(message.as_bytes())
        .unwrap()
        .content
    {
        dispatch_api::message::Content::Inline(body) => String::from_utf8(body.to_vec()).unwrap(),
        dispatch_api::message::Content::Claim(claim) => claim.to_string(),
    }
}

/// A body that the store cannot compress.
pub(crate) fn incompressible(bytes: usize) -> String {
    let mut rng = fastrand::Rng::with_seed(1);
    (0..bytes).map(|_| rng.alphanumeric()).collect()
}
