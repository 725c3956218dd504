//! The process of a system under test.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::Failure;
use crate::process::Process;

/// A node's startup may include indexing the keys of a full store.
const START_TIMEOUT: Duration = Duration::from_mins(10);

/// A running system, which is killed when dropped.
pub(super) struct Program {
    process: Process,
    log: PathBuf,
    /// Where it accepts hooks.
    pub(super) addr: SocketAddr,
}

impl Program {
    /// Runs a command with its log in `directory`, and polls `is_ready` with the text of that log.
    pub(super) fn start(
        command: &mut Command,
        directory: &Path,
        mut is_ready: impl FnMut(&str) -> Option<SocketAddr>,
    ) -> Result<Self, Failure> {
        let name = command.get_program().display().to_string();
        let log = directory.join("trial.log");
        let file = File::create(&log)?;
        let mut process = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .map(Process)
            .map_err(|error| format!("cannot run {name}: {error}"))?;
        let start = Instant::now();
        while process.0.try_wait()?.is_none() && start.elapsed() < START_TIMEOUT {
            sleep(Duration::from_millis(20));
            if let Some(addr) = is_ready(&fs::read_to_string(&log)?) {
                return Ok(Self { process, log, addr });
            }
        }
        Err(format!("{name} did not start: {}", fs::read_to_string(log)?).into())
    }

    /// Runs a command that will listen on `addr`.
    pub(super) fn start_at(
        command: &mut Command,
        directory: &Path,
        addr: SocketAddr,
    ) -> Result<Self, Failure> {
        Self::start(command, directory, |_| {
            TcpStream::connect(addr).is_ok().then_some(addr)
        })
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    pub(super) fn check_running(&mut self) -> Result<(), Failure> {
        match self.process.0.try_wait()? {
            Some(status) => {
                let log = fs::read_to_string(&self.log)?;
                Err(format!("the process exited ({status}): {log}").into())
            }
            None => Ok(()),
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let is_problem = |line: &&str| {
            ["WARN", "ERROR", "level=warn", "level=error"]
                .iter()
                .any(|level| line.contains(level))
        };
        for line in log.lines().filter(is_problem).take(5) {
            eprintln!("  {line}");
        }
    }
}

/// A loopback address that nothing listens on.
pub(super) fn free_addr() -> Result<SocketAddr, Failure> {
    Ok(TcpListener::bind(("127.0.0.1", 0))?.local_addr()?)
}
