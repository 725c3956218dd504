//! Tracks the process group of each command until its last process has ended.

mod descendants;
mod guardian;
#[cfg(target_os = "linux")]
mod reaper;

use std::collections::HashSet;
use std::io;
use std::os::fd::OwnedFd;
use std::process::ExitStatus;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use rustix::process::{Pid, Signal, getpid, kill_process_group, test_kill_process_group};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::guardian::{Event, Guardian};
#[cfg(target_os = "linux")]
pub(crate) use self::reaper::{adopt_orphans, reap_orphans};

/// How long a group may take to disappear after SIGKILL, as one that waits for a disk does.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// No event reports that a group has become empty.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The groups of all commands.
#[derive(Debug)]
pub(crate) struct Processes {
    state: Mutex<State>,
    group_ended: Notify,
    longest_grace: Duration,
}

#[derive(Debug, Default)]
struct State {
    groups: HashSet<Pid>,
    /// Started with the first command.
    guardian: Option<Guardian>,
}

impl Processes {
    pub(crate) fn new(longest_grace: Duration) -> Self {
        Self {
            state: Mutex::default(),
            group_ended: Notify::new(),
            longest_grace,
        }
    }

    /// The longest time that [`Group::terminate`] takes.
    pub(crate) fn termination_time(&self) -> Duration {
        self.longest_grace + KILL_TIMEOUT
    }

    /// Starts a command as the leader of a new group. Returns the group and its standard output.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        mut command: Command,
    ) -> io::Result<(Group, pipe::Receiver)> {
        let (reader, writer) = io::pipe()?;
        let inode = rustix::fs::fstat(&reader)?.st_ino;
        let output = pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?;

        // Held until the command is registered, so that the reaper cannot take it for an orphan.
        let mut state = self.state();
        if !state.tell(Event::Starting(inode)) {
            state.start_guardian(self.longest_grace);
            state.tell(Event::Starting(inode));
        }

        let leader = command.stdout(writer).process_group(0).spawn()?;
        let id = leader.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let id = id.expect("a child has an id until it is waited for");
        state.groups.insert(id);
        state.tell(Event::Started(id));

        let processes = Arc::clone(self);
        Ok((
            Group {
                id,
                below: Vec::new(),
                leader,
                processes,
            },
            output,
        ))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state().groups.is_empty()
    }

    /// Returns when no group is left.
    pub(crate) async fn ended(&self) {
        loop {
            let group_ended = self.group_ended.notified();
            if self.is_empty() {
                return;
            }
            group_ended.await;
        }
    }

    /// Waits for all groups, and then for the guardian.
    pub(crate) async fn close(&self) {
        self.ended().await;
        let guardian = self.state().guardian.take();
        if let Some(guardian) = guardian {
            let _ = tokio::task::spawn_blocking(|| guardian.dismiss()).await;
        }
    }

    #[cfg(target_os = "linux")]
    fn is_command(&self, pid: Pid) -> bool {
        self.state().groups.contains(&pid)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns whether a guardian has been told.
    fn tell(&mut self, event: Event) -> bool {
        let guardian = self.guardian.as_mut();
        guardian.is_some_and(|guardian| guardian.tell(event).is_ok())
    }

    fn start_guardian(&mut self, grace: Duration) {
        static UNGUARDED: RateLimitedLog = RateLimitedLog::new();
        // The kernel ends a container's processes with its first one.
        if getpid().is_init() {
            return;
        }
        match Guardian::start(grace) {
            Ok(guardian) => self.guardian = Some(guardian),
            Err(error) if UNGUARDED.due().is_some() => {
                tracing::warn!(%error, "cannot run /bin/sh; commands would outlive a killed worker");
            }
            Err(_) => {}
        }
        for id in self.groups.clone() {
            self.tell(Event::Started(id));
        }
    }
}

/// A command and the processes that it has started.
#[derive(Debug)]
pub(crate) struct Group {
    id: Pid,
    /// The groups that its processes had created when it was terminated.
    below: Vec<Pid>,
    leader: Child,
    processes: Arc<Processes>,
}

impl Group {
    /// Waits for the command itself. Cancel safe.
    pub(crate) async fn exit_status(&mut self) -> io::Result<ExitStatus> {
        self.leader.wait().await
    }

    /// Waits for all processes. Cancel safe.
    pub(crate) async fn ended(&mut self) {
        let _ = self.leader.wait().await;
        loop {
            self.below.retain(|id| test_kill_process_group(*id).is_ok());
            if self.below.is_empty() && test_kill_process_group(self.id).is_err() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends SIGTERM, and SIGKILL to the processes that are left after `grace`.
    pub(crate) async fn terminate(&mut self, grace: Duration) {
        if test_kill_process_group(self.id).is_ok() {
            let id = self.id;
            let below = tokio::task::spawn_blocking(move || descendants::groups_below(id));
            self.below = below.await.unwrap_or_default();
        }
        self.signal(Signal::TERM);
        // A stopped process could not handle it.
        self.signal(Signal::CONT);
        if timeout(grace, self.ended()).await.is_err() {
            self.signal(Signal::KILL);
            // The command may have left its group.
            let _ = self.leader.start_kill();
            let _ = timeout(KILL_TIMEOUT, self.ended()).await;
        }
    }

    fn signal(&self, signal: Signal) {
        for id in self.below.iter().chain([&self.id]) {
            // The group may have just ended.
            let _ = kill_process_group(*id, signal);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let mut state = self.processes.state();
        state.groups.remove(&self.id);
        // If the runtime shuts down under a running command, the guardian ends it.
        if test_kill_process_group(self.id).is_err() {
            state.tell(Event::Ended(self.id));
        }
        self.processes.group_ended.notify_waiters();
    }
}
