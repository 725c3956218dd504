//! `dispatcher demo`: posts signed hooks to `dispatcher serve`, kills that on the way, and counts
//! what arrives in the queues of an embedded SQS server.

use std::collections::HashSet;
use std::io::IsTerminal as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dispatch_api::message::Message;
use hmac::{Hmac, KeyInit as _, Mac as _};
use host_common::signals::Signals;
use host_common::terminal::{Exit, could_not_start, print, tell};
use serde_json::Value;
use sha2::Sha256;
use sink_testkit::sqs::SqsServer;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::sqs::make_queue;

const CONFIG: &str = include_str!("../../../demo/demo.toml");
const SECRET: &str = "a secret that GitHub knows too";
const TENANTS: [(&str, &str); 3] = [
    ("acme", "acme-hooks"),
    ("globex", "globex-hooks"),
    ("initech", "initech-hooks.fifo"),
];
/// This tenant's queue does not exist.
const NOBODY: &str = "hooli";

const HOOKS_PER_TENANT: usize = 1_000;
const SENDERS_PER_TENANT: usize = 8;
const KILLS: usize = 3;
/// How long anything here may take.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) async fn run() -> Exit {
    match play().await {
        Ok(exit) => exit,
        Err(problem) => could_not_start(&problem),
    }
}

async fn play() -> Result<Exit, String> {
    let server = SqsServer::start()
        .await
        .map_err(|error| format!("cannot start the embedded SQS server: {error}"))?;
    for (_, queue) in TENANTS {
        make_queue(&server, queue).await?;
    }
    let folder = tempfile::tempdir().map_err(|error| format!("cannot make a folder: {error}"))?;
    std::fs::write(folder.path().join("dispatcher.toml"), CONFIG)
        .map_err(|error| format!("cannot write into {}: {error}", folder.path().display()))?;

    let mut service = Service::start(folder.path(), &server.endpoint()).await?;
    let senders = Senders::default();
    let (start, mut sending) = (Instant::now(), JoinSet::new());
    for (tenant, _) in TENANTS {
        for first in 0..SENDERS_PER_TENANT {
            let hooks = (first..HOOKS_PER_TENANT).step_by(SENDERS_PER_TENANT);
            let (senders, url) = (senders.clone(), service.url.subscribe());
            sending.spawn(senders.post_all(url, tenant, hooks));
        }
    }
    let url = service.url.subscribe();
    sending.spawn(senders.clone().post_all(url, NOBODY, 0..1));
    let hooks = TENANTS.len() * HOOKS_PER_TENANT + 1;
    for kill in 1..=KILLS {
        let enough = || senders.accepted() >= kill * hooks / (KILLS + 1);
        until("hooks are accepted", enough).await?;
        service.kill().await;
        tell(&format!(
            "{:>6} hooks accepted: killed with SIGKILL, and started again",
            senders.accepted()
        ));
        service.start_again().await?;
    }
    let done = timeout(PATIENCE, sending.join_all()).await;
    done.map_err(|_| "not every hook was accepted".to_owned())?;
    tell(&format!(
        "{hooks:>6} hooks accepted, in {:.1} seconds",
        start.elapsed().as_secs_f64()
    ));

    until("every hook arrives", || {
        let all_there = |(_, queue)| arrived(&server, queue).1 == HOOKS_PER_TENANT;
        TENANTS.into_iter().all(all_there) && service.dead_letter().is_some()
    })
    .await?;
    let mut text = format!(
        "\n{:<20}{:>10}{:>10}{:>10}\n",
        "queue", "accepted", "arrived", "twice"
    );
    for (_, queue) in TENANTS {
        let (messages, hooks) = arrived(&server, queue);
        let twice = messages - hooks;
        text.push_str(&format!(
            "{queue:<20}{HOOKS_PER_TENANT:>10}{hooks:>10}{twice:>10}\n"
        ));
    }
    let why = service.dead_letter().unwrap_or_default();
    text.push_str(&format!(
        "\nnone lost; 1 dead letter, of the tenant {NOBODY}:\n  {why}\n"
    ));
    let exit = print(&text);
    if std::io::stdout().is_terminal() {
        let mut signals = Signals::listen().map_err(|error| error.to_string())?;
        tell(&format!("look at it: {} (Ctrl-C ends it)", service.page));
        signals.next().await;
    }
    service.kill().await;
    server.shutdown().await;
    Ok(exit)
}

/// How many messages a queue has, and of how many hooks.
fn arrived(server: &SqsServer, queue: &str) -> (usize, usize) {
    let messages = server.messages(queue).unwrap_or_default();
    let hooks = messages.iter().filter_map(|stored| {
        let message = Message::decode(stored.body.as_bytes()).ok()?;
        Some(message.idempotency_key().into_owned())
    });
    (messages.len(), hooks.collect::<HashSet<_>>().len())
}

async fn until(what: &str, is_so: impl Fn() -> bool) -> Result<(), String> {
    let wait = async {
        while !is_so() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let waited = timeout(PATIENCE, wait).await;
    waited.map_err(|_| format!("waited for a minute in vain until {what}"))
}

/// Posts hooks as GitHub does, and again where nobody took them.
#[derive(Clone, Default)]
struct Senders {
    client: reqwest::Client,
    accepted: Arc<AtomicUsize>,
}

impl Senders {
    fn accepted(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }

    async fn post_all(
        self,
        url: watch::Receiver<String>,
        tenant: &str,
        hooks: impl Iterator<Item = usize>,
    ) {
        for hook in hooks {
            let body = format!(r#"{{"action":"opened","number":{hook}}}"#);
            let mut mac =
                Hmac::<Sha256>::new_from_slice(SECRET.as_bytes()).expect("any length is a key's");
            mac.update(body.as_bytes());
            let signature = format!("sha256={}", hex::encode(mac.finalize().into_bytes()));
            loop {
                let url = url.borrow().replace("{tenant}", tenant);
                let request = self.client.post(url);
                let request = request
                    .header("x-github-event", "issues")
                    .header("x-github-delivery", format!("{tenant}-{hook}"))
                    .header("x-hub-signature-256", &signature)
                    .body(body.clone());
                match request.send().await {
                    Ok(answer) if answer.status().is_success() => break,
                    _ => sleep(Duration::from_millis(50)).await,
                }
            }
            self.accepted.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// `dispatcher serve`, as a process of its own.
struct Service {
    command: Command,
    child: Child,
    url: watch::Sender<String>,
    page: String,
    dead_letter: Arc<Mutex<Option<String>>>,
}

impl Service {
    async fn start(folder: &Path, endpoint: &str) -> Result<Self, String> {
        let program = std::env::current_exe();
        let program = program.map_err(|error| format!("cannot find this program: {error}"))?;
        let mut command = Command::new(program);
        command
            .args(["--log", "json", "serve", "--config", "dispatcher.toml"])
            .current_dir(folder)
            .env("DEMO_ENDPOINT", endpoint)
            .env("DEMO_SECRET", SECRET)
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let child = spawn(&mut command)?;
        let mut service = Self {
            command,
            child,
            url: watch::Sender::default(),
            page: String::new(),
            dead_letter: Arc::default(),
        };
        service.listen().await?;
        Ok(service)
    }

    async fn start_again(&mut self) -> Result<(), String> {
        self.child = spawn(&mut self.command)?;
        self.listen().await
    }

    async fn kill(&mut self) {
        // Fails only where it has ended already.
        let _ = self.child.kill().await;
    }

    /// Reads what it says, and returns once it takes hooks.
    async fn listen(&mut self) -> Result<(), String> {
        let Some(told) = self.child.stderr.take() else {
            return Ok(());
        };
        let mut told = BufReader::new(told).lines();
        let mut said = String::new();
        loop {
            let line = told.next_line().await.unwrap_or_default();
            let Some(line) = line else {
                return Err(format!("`dispatcher serve` did not start: {said}"));
            };
            let logged: Value = serde_json::from_str(&line).unwrap_or_default();
            let message = logged["message"].as_str().unwrap_or_default();
            let after = |name| message.lines().find_map(|line| line.strip_prefix(name));
            if let (Some(url), Some(page)) = (after("hooks    POST "), after("page     ")) {
                let url = url.replace("{source}", "{tenant}/github");
                self.url.send_replace(url);
                page.clone_into(&mut self.page);
                break;
            }
            said.push_str(&line);
        }
        let dead_letter = Arc::clone(&self.dead_letter);
        tokio::spawn(async move {
            while let Ok(Some(line)) = told.next_line().await {
                let logged: Value = serde_json::from_str(&line).unwrap_or_default();
                let message = logged["message"].as_str().unwrap_or_default();
                if let Some(why) = message.strip_suffix("; dead-lettered") {
                    let code = logged["code"].as_str().unwrap_or_default();
                    let mut letter = dead_letter.lock().unwrap_or_else(PoisonError::into_inner);
                    *letter = Some(format!("{code}: {why}"));
                }
            }
        });
        Ok(())
    }

    fn dead_letter(&self) -> Option<String> {
        let letter = self.dead_letter.lock();
        letter.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn spawn(command: &mut Command) -> Result<Child, String> {
    let child = command.spawn();
    child.map_err(|error| format!("cannot start `dispatcher serve`: {error}"))
}
