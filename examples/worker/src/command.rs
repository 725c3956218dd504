//! Runs the command for one hook: body on standard input, exit status as the outcome.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use dispatch_api::consume::Settlement;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time::timeout;

/// As much of the output's end as is kept: its last line.
const KEPT: usize = 4_096;

/// How long the output of a command that has ended is waited for.
const REST_OF_OUTPUT: Duration = Duration::from_millis(100);

/// The exit statuses with a meaning of their own; 75 is the temporary failure of `sysexits.h`.
const ACK: i32 = 0;
const RETRY: i32 = 75;
const DROP: i32 = 100;

/// Runs the command to its end, and returns the settlement that its exit status asks for, none
/// for a retry after a pause of the worker's own, and what to log about it. Dropping the future
/// kills the command, and what it started; what it leaves running at its end stays.
///
/// # Errors
///
/// A command that cannot be run.
pub(crate) async fn run(
    command: &[String],
    variables: Vec<(String, String)>,
    body: Bytes,
) -> io::Result<(Option<Settlement>, Option<String>)> {
    let (program, arguments) = command
        .split_first()
        .ok_or_else(|| io::Error::other("no command"))?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .envs(variables)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    command.process_group(0);
    let mut child = command.spawn()?;
    let id = child.id().and_then(|id| i32::try_from(id).ok());
    let mut group = Group(id.and_then(rustix::process::Pid::from_raw));
    let mut stdin = child.stdin.take().expect("it is piped");
    let stdout = child.stdout.take().expect("it is piped");
    let mut output = Vec::new();
    let status = {
        let writing = async move {
            // A command that does not read its input is none the worse for it.
            let _ = stdin.write_all(&body).await;
        };
        let pipes = async { tokio::join!(writing, keep_end_of(stdout, &mut output)) };
        tokio::pin!(pipes);
        tokio::select! {
            _ = &mut pipes => child.wait().await?,
            status = child.wait() => {
                // What the command leaves running may hold its pipes open for as long as it likes.
                let _ = timeout(REST_OF_OUTPUT, &mut pipes).await;
                status?
            }
        }
    };
    group.0.take();
    Ok(outcome(status, &output))
}

fn outcome(status: ExitStatus, output: &[u8]) -> (Option<Settlement>, Option<String>) {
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

/// The process group of a command, killed unless it ended.
struct Group(Option<rustix::process::Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            // It may have ended this moment.
            let _ = rustix::process::kill_process_group(leader, rustix::process::Signal::KILL);
        }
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
