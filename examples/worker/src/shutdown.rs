//! Shuts all queues down together.
//!
//! The first signal lets open receives and running commands finish. A second signal ends the
//! commands and releases their messages, which costs each message its current attempt. A message
//! that an open receive takes at that moment also loses an attempt. A third signal exits with 130.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::consume::Stop;
use host_common::signals::Signals;
use host_common::terminal::error;
use tokio::time::{Instant, sleep, timeout};

use crate::processes::Processes;

/// Settlements get ten seconds after the deadline. Only a blocked standard output takes longer.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(12);

/// The shutdown of the process. Each queue also has its own [`Stop`], so that it can fail alone.
#[derive(Clone, Debug)]
pub(crate) struct Shutdown {
    /// Its deadline ends the commands.
    pub(crate) stop: Stop,
    pub(crate) drain_time: Duration,
}

impl Shutdown {
    pub(crate) fn new(drain_time: Duration) -> Self {
        Self {
            stop: Stop::new(),
            drain_time,
        }
    }

    /// Starts a graceful shutdown.
    pub(crate) fn begin(&self) {
        self.stop.by(Instant::now() + self.drain_time);
    }

    /// Passes the shutdown on to the queues, and exits if they do not stop in time.
    pub(crate) async fn supervise(
        self,
        signals: Signals,
        queues: Vec<Stop>,
        processes: Arc<Processes>,
    ) {
        let stop_queues = |deadline| queues.iter().for_each(|queue| queue.by(deadline));
        let timed_out = async {
            self.stop.requested().await;
            // A message is released only after its command has ended.
            stop_queues(Instant::now() + self.drain_time + processes.termination_time());
            self.stop.deadline_passed().await;
            let _ = timeout(processes.termination_time(), processes.ended()).await;
            stop_queues(Instant::now());
            sleep(SETTLE_TIMEOUT).await;
        };
        tokio::select! {
            () = signals.escalate(self.stop.clone(), self.drain_time) => {}
            () = timed_out => {}
        }
        error(&"the shutdown timed out; unsettled messages will be redelivered");
        std::process::exit(1);
    }
}
