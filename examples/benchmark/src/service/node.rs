//! Configures, starts and stops `dispatcher serve`.

use std::fmt;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::store::Store;
use super::traffic::{Case, SECRET};
use crate::Failure;
use crate::process::Process;

/// The default of `store.keep`.
pub(super) const DEFAULT_KEEP: Duration = Duration::from_hours(72);
/// Startup may include indexing the keys of a large store.
const START_TIMEOUT: Duration = Duration::from_mins(30);
const ADMIN_TIMEOUT: Duration = Duration::from_mins(1);

/// A configuration file that the baseline also accepts.
pub(super) struct Config<'a> {
    pub(super) store: &'a Store,
    pub(super) keep: Duration,
    pub(super) case: Case,
    pub(super) queue: SocketAddr,
}

impl fmt::Display for Config<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            r#"http = {{ ip = "127.0.0.1", port = 0 }}
admin = {{ port = 0 }}
store = {{ url = {url:?}, keep = "{keep}s", keep_bytes = 1_000_000_000_000 }}

[sinks.main]
kind = "sqs"
queue_url = "http://{queue}/000000000000/hooks"
region = "us-east-1"
access_key_id = "test"
secret_access_key = "test"

[sources.github]
verify = {{ type = "github", secret = "{SECRET}" }}
sinks = ["main"]
"#,
            url = self.store.url(),
            keep = self.keep.as_secs(),
            queue = self.queue,
        )?;
        if self.case != Case::NoDedupe {
            writeln!(f, r#"dedupe = "github""#)?;
        }
        (0..self.case.tenants()).try_for_each(|number| writeln!(f, "[tenants.tenant-{number}]"))
    }
}

pub(super) struct Node {
    process: Process,
    log: PathBuf,
    pub(super) addr: SocketAddr,
    admin: SocketAddr,
}

impl Node {
    /// Starts a node, with its configuration and log in `directory`, and waits until it listens.
    pub(super) fn start(
        dispatcher: &Path,
        directory: &Path,
        config: &Config<'_>,
    ) -> Result<Self, Failure> {
        if let Store::Postgres { .. } = config.store {
            // The previous node was killed, and its lease would delay this one's maintenance.
            config.store.execute("DELETE FROM nodes")?;
        }
        let file = directory.join("node.toml");
        fs::write(&file, config.to_string())?;
        let log = directory.join("node.log");
        let mut process = Command::new(dispatcher)
            .args(["serve", "--config"])
            .arg(file)
            .stderr(File::create(&log)?)
            .spawn()
            .map(Process)
            .map_err(|error| format!("cannot run {}: {error}", dispatcher.display()))?;
        let start = Instant::now();
        while process.0.try_wait()?.is_none() && start.elapsed() < START_TIMEOUT {
            sleep(Duration::from_millis(20));
            let banner = fs::read_to_string(&log)?;
            if let Some(addr) = address_after(&banner, "hooks    POST http://")
                && let Some(admin) = address_after(&banner, "page     http://")
            {
                return Ok(Self {
                    process,
                    log,
                    addr,
                    admin,
                });
            }
        }
        Err(format!("the node did not start: {}", fs::read_to_string(log)?).into())
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// Posts an action such as `pause` for the sink.
    pub(super) fn control_sink(&self, action: &str) -> Result<(), Failure> {
        let mut stream = TcpStream::connect(self.admin)?;
        stream.set_read_timeout(Some(ADMIN_TIMEOUT))?;
        write!(
            stream,
            "POST /v1/sinks/main/{action} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n",
            self.admin
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        match response.starts_with("HTTP/1.1 2") {
            true => Ok(()),
            false => Err(format!("cannot {action} the sink: {response}").into()),
        }
    }

    pub(super) fn check_running(&mut self) -> Result<(), Failure> {
        match self.process.0.try_wait()? {
            Some(status) => Err(format!(
                "the node exited ({status}): {}",
                fs::read_to_string(&self.log)?
            )
            .into()),
            None => Ok(()),
        }
    }

    /// Prints the node's warnings and errors, and kills it: a graceful shutdown takes 5 seconds.
    pub(super) fn stop(mut self) -> Result<(), Failure> {
        self.check_running()?;
        for line in fs::read_to_string(&self.log)?.lines() {
            if line.contains("WARN") || line.contains("ERROR") {
                eprintln!("node: {line}");
            }
        }
        Ok(())
    }
}

fn address_after(log: &str, prefix: &str) -> Option<SocketAddr> {
    let (_, url) = log.split_once(prefix)?;
    url.split_once(['/', '\n'])?.0.parse().ok()
}
