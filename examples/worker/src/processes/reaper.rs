//! Collects the exit statuses of orphaned descendants, which would otherwise remain as zombies.

use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{getpgid, getpgrp};
use rustix::process::{Pid, WaitOptions, child_subreaper, getpid, set_child_subreaper, waitpid};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::Processes;

/// How long a child that a library may have started is left for that library to collect.
const OWNER_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Makes this process the parent of its orphaned descendants. A container's init may never reap
/// them, and their group would then seem to run for ever.
pub(crate) fn adopt_orphans() {
    // Without it, they go to init.
    let _ = set_child_subreaper(Some(getpid()));
}

/// Reaps orphans for ever, if this process adopts them.
pub(crate) async fn reap_orphans(processes: Arc<Processes>) {
    let adopts = getpid().is_init() || child_subreaper().is_ok_and(|reaper| reaper.is_some());
    let Some(mut exits) = adopts.then(|| signal(SignalKind::child()).ok()).flatten() else {
        return;
    };

    loop {
        let mut unclaimed: Option<(Zombie, Instant)> = None;
        while let Some(zombie) = first_zombie() {
            let (_, since) = *unclaimed.insert(
                unclaimed
                    .filter(|(earlier, _)| *earlier == zombie)
                    .unwrap_or((zombie, Instant::now())),
            );

            let is_orphan = match zombie {
                Zombie::Known(pid) if processes.is_command(pid) => false,
                // A library's child, such as a `credential_process`, is in the worker's own group.
                Zombie::Known(pid) if !is_in_own_group(pid) => true,
                _ => since.elapsed() >= OWNER_TIMEOUT,
            };
            match (is_orphan, zombie) {
                (false, _) => sleep(POLL_INTERVAL).await,
                (true, Zombie::Known(pid)) => drop(waitpid(Some(pid), WaitOptions::NOHANG)),
                (true, Zombie::Unknown) => {
                    let _ = rustix::process::wait(WaitOptions::NOHANG);
                    unclaimed = None;
                }
            }
        }

        exits.recv().await;
    }
}

/// Not with `rustix`, which cannot represent the id 0 of a group outside the PID namespace.
fn is_in_own_group(pid: Pid) -> bool {
    let pid = nix::unistd::Pid::from_raw(pid.as_raw_nonzero().get());
    getpgid(Some(pid)) == Ok(getpgrp())
}

#[derive(Clone, Copy, PartialEq)]
enum Zombie {
    Known(Pid),
    /// `nix` cannot report a process that a real-time signal has killed.
    Unknown,
}

/// The child that `wait` would collect next.
fn first_zombie() -> Option<Zombie> {
    let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    match waitid(Id::All, peek) {
        Ok(status) => Pid::from_raw(status.pid()?.as_raw()).map(Zombie::Known),
        Err(error) => (error == Errno::EINVAL).then_some(Zombie::Unknown),
    }
}
