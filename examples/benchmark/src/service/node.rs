//! Configures and starts `dispatcher serve`.

use std::fmt;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::destination::Destination;
use super::plan::Protocol;
use super::program::Program;
use super::store::Store;
use super::traffic::SECRET;
use crate::Failure;

/// The default of `store.keep`.
pub(super) const DEFAULT_KEEP: Duration = Duration::from_hours(72);
const ADMIN_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct Config<'a> {
    pub(super) store: &'a Store,
    pub(super) keep: Duration,
    pub(super) destination: &'a Destination,
    pub(super) tenants: usize,
}

impl fmt::Display for Config<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            r#"http = {{ ip = "127.0.0.1", port = 0 }}
admin = {{ port = 0, auth.mode = "none" }}
store = {{ url = {url:?}, keep = "{keep}s", keep_bytes = 1_000_000_000_000 }}

{tenants}
[sources.github]
verify = {{ type = "github", secret = "{SECRET}" }}
dedupe = "github"
sinks = ["main"]

[sinks.main]
"#,
            tenants =
                String::from_iter((0..self.tenants).map(|n| format!("[tenants.tenant-{n}]\n"))),
            url = self.store.url(),
            keep = self.keep.as_secs(),
        )?;
        let url = self.destination.url();
        match self.destination.protocol {
            Protocol::Sqs => writeln!(
                f,
                r#"kind = "sqs"
queue_url = "{url}"
region = "us-east-1"
access_key_id = "test"
secret_access_key = "test""#
            )?,
            Protocol::Http => writeln!(
                f,
                r#"kind = "http"
url = "{url}"
allow_private = true"#
            )?,
        }
        Ok(())
    }
}

pub(super) struct Node {
    pub(super) program: Program,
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
        let mut command = Command::new(dispatcher);
        command.args(["serve", "--config"]).arg(file);
        let mut admin = None;
        let program = Program::start(&mut command, directory, |log| {
            admin = Some(address_after(log, "page     http://")?);
            address_after(log, "hooks    POST http://")
        })?;
        let admin = admin.ok_or("the node has no admin listener")?;
        Ok(Self { program, admin })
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
}

fn address_after(log: &str, prefix: &str) -> Option<SocketAddr> {
    let (_, url) = log.split_once(prefix)?;
    url.split_once(['/', '\n'])?.0.parse().ok()
}
