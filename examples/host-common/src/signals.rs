//! Shutdown signals: Ctrl-C, SIGTERM, and the SIGHUP of a closing terminal.

use std::io;
use std::time::Duration;

use dispatch_api::dispatch::Stop;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use crate::terminal::tell;

/// A listener for shutdown signals. It listens from its creation, so that no signal is missed.
#[derive(Debug)]
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if SIGHUP does not stop the process: under `nohup`, or in a service that reloads.
    hang_up: Option<Signal>,
}

impl Signals {
    /// Starts listening for shutdown signals.
    ///
    /// # Errors
    ///
    /// Fails if a signal handler cannot be installed.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: match ignores_hang_up() {
                true => None,
                false => Some(signal(SignalKind::hangup())?),
            },
        })
    }

    /// Like [`Signals::listen`], for a service that reloads its configuration on SIGHUP instead of
    /// stopping. The second value receives SIGHUP.
    pub fn of_service() -> io::Result<(Self, Signal)> {
        let mut signals = Self::listen()?;
        signals.hang_up = None;
        Ok((signals, signal(SignalKind::hangup())?))
    }

    /// Escalates a shutdown, and never returns. The first signal allows `drain` for the work in
    /// flight, the second aborts that work, and the third exits with status 130.
    pub async fn escalate(mut self, stop: Stop, drain: Duration) {
        self.next().await;
        tell(&"shutting down: draining in-flight deliveries; signal again to abort them");
        stop.by(Instant::now() + drain);
        self.next().await;
        stop.by(Instant::now());
        self.next().await;
        std::process::exit(130);
    }

    /// Waits for the next shutdown signal.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(_) = async { self.hang_up.as_mut()?.recv().await } => {}
        }
    }
}

/// Returns whether SIGHUP is ignored, as under `nohup`. Installing a handler would override that.
/// Only Linux exposes this setting without unsafe code, so the result is `false` elsewhere.
fn ignores_hang_up() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mut lines = status.lines();
    let ignored = lines.find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // The lowest bit is signal 1.
    ignored.is_some_and(|mask| mask & 1 == 1)
}
