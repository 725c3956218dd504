//! A process that ends the commands if the worker is killed.
//!
//! It is a shell script, because the worker's executable may be an embedder's program, which must
//! not be started a second time. The kernel closes its input when the worker dies.

use std::fmt;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Pid;

const SCRIPT: &str = include_str!("guardian.sh");

/// What the guardian has to know.
#[derive(Clone, Copy)]
pub(super) enum Event {
    /// A command is about to start, with the pipe of this inode as its standard output.
    Starting(u64),
    Started(Pid),
    Ended(Pid),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting(pipe) => write!(f, "starting {pipe}"),
            Self::Started(group) => write!(f, "started {}", group.as_raw_nonzero()),
            Self::Ended(group) => write!(f, "ended {}", group.as_raw_nonzero()),
        }
    }
}

#[derive(Debug)]
pub(super) struct Guardian(Child);

impl Guardian {
    pub(super) fn start(grace: Duration) -> io::Result<Self> {
        let seconds = grace.as_millis().div_ceil(1_000).to_string();
        let child = Command::new("/bin/sh")
            .args(["-c", SCRIPT, "guardian", &seconds])
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Out of reach of a signal to the worker's group.
            .process_group(0)
            .spawn()?;
        Ok(Self(child))
    }

    /// Fails if the guardian has been killed.
    pub(super) fn tell(&mut self, event: Event) -> io::Result<()> {
        let input = self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        // One write, so that the worker's death cannot leave half a line.
        input.write_all(format!("{event}\n").as_bytes())
    }

    /// Closes its input, and blocks until it has ended the remaining groups.
    pub(super) fn dismiss(mut self) {
        // Fails if it was reaped as an orphan.
        let _ = self.0.wait();
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;
    use crate::wait::HANG_TIMEOUT;

    #[test]
    fn groups_that_started_or_were_starting_are_ended_and_no_others() {
        let mut guardian = Guardian::start(Duration::ZERO).unwrap();
        let [started, ended, starting] = [(); 3].map(|()| {
            let mut sleep = Command::new("sleep");
            sleep.arg("600").stdout(Stdio::piped()).process_group(0);
            sleep.spawn().unwrap()
        });
        let pipe = rustix::fs::fstat(starting.stdout.as_ref().unwrap()).unwrap();
        for event in [
            Event::Started(Pid::from_child(&ended)),
            Event::Started(Pid::from_child(&started)),
            Event::Ended(Pid::from_child(&ended)),
            Event::Starting(pipe.st_ino),
        ] {
            guardian.tell(event).unwrap();
        }
        guardian.dismiss();
        let signals = [started, ended, starting].map(|mut child| {
            child.kill().unwrap();
            child.wait().unwrap().signal().unwrap()
        });
        assert_eq!(signals, [15, 9, 15]);
    }

    #[tokio::test]
    async fn a_group_that_was_starting_is_ended_after_its_leader_has_exited() {
        let mut guardian = Guardian::start(Duration::ZERO).unwrap();
        let mut command = tokio::process::Command::new("sh");
        command.args(["-c", "sleep 600 &"]);
        let mut leader = command
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut output = leader.stdout.take().unwrap();
        leader.wait().await.unwrap();
        let pipe = rustix::fs::fstat(&output).unwrap();
        guardian.tell(Event::Starting(pipe.st_ino)).unwrap();
        guardian.dismiss();
        let end_of_file = tokio::io::AsyncReadExt::read_u8(&mut output);
        let read = tokio::time::timeout(HANG_TIMEOUT, end_of_file).await;
        assert_eq!(
            read.unwrap().unwrap_err().kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}
