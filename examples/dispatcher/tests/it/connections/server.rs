//! PostgreSQL and PgBouncer servers that a single test owns and configures.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

use crate::machine::{free_port, reserve_slot};
use crate::support::{Ran, postgres};
use crate::wait::until;

/// The servers do not run as root.
const NOBODY: u32 = 65_534;

/// A folder with a database cluster whose superuser is `app`, with the password `secret`.
pub(crate) struct Cluster {
    folder: TempDir,
    pub port: u16,
}

/// A running server, stopped when dropped.
pub(crate) struct Server {
    child: Child,
    stop: Signal,
    pub port: u16,
}

impl Cluster {
    /// Panics outside of `scripts/with_postgres.sh`, which locates the server's programs.
    pub(crate) fn create() -> Self {
        reserve_slot();

        postgres::server();
        let folder = tempfile::tempdir().unwrap();
        if geteuid().is_root() {
            std::os::unix::fs::chown(folder.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let cluster = Self {
            folder,
            port: free_port(),
        };
        cluster.run(
            "echo secret >password
             initdb data --no-sync --encoding UTF8 --auth trust --username app --pwfile password",
        );
        cluster
    }

    pub(crate) fn folder(&self) -> &str {
        self.folder.path().to_str().unwrap()
    }

    fn shell(&self, script: &str) -> Command {
        let programs = std::env::var("POSTGRES_BIN").unwrap_or_default();
        let path = std::env::var("PATH").unwrap();
        let mut command = Command::new("/bin/sh");
        command
            .args(["-ec", script])
            .current_dir(self.folder())
            .env_clear()
            .env("PATH", format!("{programs}:{path}:/usr/sbin"));
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    /// Runs a shell script in the folder.
    pub(crate) fn run(&self, script: &str) {
        let ran = Ran::from(self.shell(script).output().unwrap());
        assert_eq!(ran.status, 0, "{script}: {}", ran.stderr);
    }

    /// Starts PostgreSQL with these additional arguments.
    pub(crate) async fn start(&self, arguments: &str) -> Server {
        let port = self.port;
        let command = format!("postgres -D data -F -h 127.0.0.1 -p {port} -k \"$PWD\" {arguments}");
        self.spawn(&command, port, Signal::INT, "ready to accept")
            .await
    }

    /// Starts PgBouncer in front of the cluster, with these additional settings.
    pub(crate) async fn start_pooler(&self, settings: &str) -> Server {
        self.run("command -v pgbouncer || { echo 'install PgBouncer' >&2; exit 1; }");
        let port = free_port();
        self.run(&format!(
            "echo '[databases]\npostgres = host=127.0.0.1 port={} user=app\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             auth_type = any\n{settings}' >pgbouncer.ini",
            self.port
        ));
        self.spawn("pgbouncer pgbouncer.ini", port, Signal::KILL, "process up")
            .await
    }

    async fn spawn(&self, command: &str, port: u16, stop: Signal, ready: &str) -> Server {
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut shell = self.shell(&format!("exec {command}"));
        let child = shell.stderr(log.reopen().unwrap()).spawn().unwrap();
        let server = std::cell::RefCell::new(Server { child, stop, port });
        until(command, async || {
            let status = server.borrow_mut().child.try_wait().unwrap();
            let log = std::fs::read_to_string(&log).unwrap();
            assert_eq!(status, None, "{command}: {log}");
            log.contains(ready)
        })
        .await;
        server.into_inner()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            kill_process(Pid::from_child(&self.child), self.stop).unwrap();
            self.child.wait().unwrap();
        }
    }
}
