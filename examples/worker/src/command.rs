//! Runs the command for one hook: body on standard input, exit status as the outcome.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::{Settlement, Stop};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::unix::pipe;
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use crate::processes::{Group, Processes};

/// How much of the output's end is kept, for `retry_after` and for the log.
const KEPT: usize = 4_096;

/// How long the output of a command that has ended is waited for.
const REST_OF_OUTPUT: Duration = Duration::from_millis(100);

/// The exit statuses with a meaning of their own; 75 is the temporary failure of `sysexits.h`.
const ACK: i32 = 0;
const RETRY: i32 = 75;
const DROP: i32 = 100;

/// Runs the command of one source.
pub(crate) struct Runner {
    /// The program and its arguments.
    pub(crate) command: Vec<String>,
    /// Variables of the worker that the command does not get.
    pub(crate) not_inherited: Vec<OsString>,
    /// The time between SIGTERM and SIGKILL.
    pub(crate) grace: Duration,
    pub(crate) processes: Arc<Processes>,
    /// Its deadline ends all commands.
    pub(crate) shutdown: Stop,
}

/// How a command ended. One that the worker ends has failed, whatever its exit status.
pub(crate) enum Ending {
    Exited(ExitStatus),
    TimedOut,
    ShutDown,
}

pub(crate) struct Finished {
    pub(crate) ending: Ending,
    /// The end of its standard output.
    pub(crate) output: Vec<u8>,
}

impl Runner {
    /// Runs the command until it exits or `deadline` passes. Unless it has settled its message for
    /// good, all its processes have ended when this returns, so that none runs beside the retry.
    ///
    /// # Errors
    ///
    /// The command cannot be run.
    pub(crate) async fn run(
        &self,
        variables: Vec<(String, String)>,
        body: &[u8],
        deadline: Instant,
    ) -> io::Result<Finished> {
        if self
            .shutdown
            .deadline()
            .is_some_and(|at| at <= Instant::now())
        {
            let (ending, output) = (Ending::ShutDown, Vec::new());
            return Ok(Finished { ending, output });
        }

        let [program, arguments @ ..] = &*self.command else {
            return Err(io::Error::other("no command"));
        };
        let mut command = Command::new(program);
        for name in &self.not_inherited {
            command.env_remove(name);
        }
        command.args(arguments).envs(variables).stdin(input(body)?);
        let (group, stdout) = self.processes.spawn(command)?;

        let job = Job {
            group,
            deadline,
            grace: self.grace,
            shutdown: self.shutdown.clone(),
        };
        // In a task, because the group can outlive this call.
        let (report, finished) = oneshot::channel();
        tokio::spawn(job.supervise(stdout, report));
        finished.await.map_err(io::Error::other)?
    }
}

/// The whole body, written before the command starts. The worker's death could end a pipe that is
/// written later in mid-body, with a regular end of file.
fn input(body: &[u8]) -> io::Result<Stdio> {
    let (reader, mut writer) = io::pipe()?;
    rustix::io::ioctl_fionbio(&writer, true)?;
    if writer.write_all(body).is_ok() {
        return Ok(reader.into());
    }
    let mut file = unnamed_file()?;
    file.write_all(body)?;
    file.rewind()?;
    Ok(file.into())
}

/// In memory, because a container may have no writable directory.
#[cfg(target_os = "linux")]
fn unnamed_file() -> io::Result<File> {
    Ok(rustix::fs::memfd_create("body", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn unnamed_file() -> io::Result<File> {
    tempfile::tempfile()
}

struct Job {
    group: Group,
    deadline: Instant,
    grace: Duration,
    shutdown: Stop,
}

impl Job {
    async fn supervise(
        mut self,
        mut stdout: pipe::Receiver,
        report: oneshot::Sender<io::Result<Finished>>,
    ) {
        let mut output = Vec::new();
        let ending = {
            let mut ending = pin!(self.ending());
            let mut reading = pin!(keep_end_of(&mut stdout, &mut output));
            tokio::select! {
                () = &mut reading => ending.await,
                ending = &mut ending => {
                    // Background processes may hold the pipe open.
                    let _ = timeout(REST_OF_OUTPUT, reading).await;
                    ending
                }
            }
        };
        let _ = report.send(ending.map(|ending| Finished { ending, output }));

        // Without a reader, their next write would kill them.
        tokio::spawn(async move { tokio::io::copy(&mut stdout, &mut tokio::io::sink()).await });
        tokio::select! {
            biased;
            () = self.group.ended() => {}
            () = self.shutdown.deadline_passed() => self.group.terminate(self.grace).await,
        }
    }

    async fn ending(&mut self) -> io::Result<Ending> {
        let ending = tokio::select! {
            biased;
            status = self.group.exit_status() => status.map(Ending::Exited),
            () = sleep_until(self.deadline) => Ok(Ending::TimedOut),
            () = self.shutdown.deadline_passed() => Ok(Ending::ShutDown),
        };
        if !matches!(&ending, Ok(Ending::Exited(status)) if matches!(status.code(), Some(ACK | DROP)))
        {
            self.group.terminate(self.grace).await;
        }
        ending
    }
}

/// The settlement that an exit status asks for, or none for a retry with the worker's backoff; and
/// what to report about it.
pub(crate) fn outcome(status: ExitStatus, output: &[u8]) -> (Option<Settlement>, Option<String>) {
    match status.code() {
        Some(ACK) => (Some(Settlement::Ack), None),
        Some(DROP) => (Some(Settlement::Drop), None),
        Some(RETRY) => (asked_delay(output).map(Settlement::RetryAfter), None),
        Some(code) => (None, Some(format!("exit status {code}"))),
        None => (
            None,
            Some(format!("the command was terminated by {status}")),
        ),
    }
}

/// The seconds of a last line `retry_after=SECONDS`.
fn asked_delay(output: &[u8]) -> Option<Duration> {
    let output = String::from_utf8_lossy(output);
    let line = output.trim_end().lines().next_back()?;
    let seconds: f64 = line.trim().strip_prefix("retry_after=")?.parse().ok()?;
    // Neither negative nor without an end.
    Duration::try_from_secs_f64(seconds).ok()
}

async fn keep_end_of(mut stdout: impl AsyncRead + Unpin, kept: &mut Vec<u8>) {
    let mut buffer = [0; 1_024];
    while let Ok(read @ 1..) = stdout.read(&mut buffer).await {
        kept.extend(&buffer[..read]);
        kept.drain(..kept.len().saturating_sub(KEPT));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_of_the_output_can_name_a_delay() {
        for (output, millis) in [
            ("retry_after=5", Some(5_000)),
            ("working\nretry_after=0.5\n", Some(500)),
            ("retry_after=1\r\nretry_after=2\r\n", Some(2_000)),
            ("retry_after=5\ndone", None),
            ("retry_after=", None),
            ("retry_after=-1", None),
            ("retry_after=inf", None),
            ("retry_after=NaN", None),
            ("retry_after=soon", None),
        ] {
            let delay = millis.map(Duration::from_millis);
            assert_eq!(asked_delay(output.as_bytes()), delay, "{output}");
        }
    }

    #[tokio::test]
    async fn of_a_long_output_the_end_is_kept() {
        let output = [vec![b'x'; 100_000], b"\nretry_after=3\n".to_vec()].concat();
        let mut kept = Vec::new();
        keep_end_of(&*output, &mut kept).await;
        assert_eq!(kept.len(), KEPT);
        assert_eq!(asked_delay(&kept), Some(Duration::from_secs(3)));
    }
}
