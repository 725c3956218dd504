//! Shuts all queues down together.

use std::time::Duration;

use dispatch_api::consume::Stop;
use host_common::signals::Signals;
use host_common::terminal::error;
use tokio::time::{Instant, sleep};

/// Settlements get ten seconds after the deadline. Only a blocked standard output takes longer.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(12);

/// The shutdown of the process. Each queue also has its own [`Stop`], so that it can fail alone.
#[derive(Clone, Debug)]
pub(crate) struct Shutdown {
    stop: Stop,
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
    pub(crate) async fn supervise(self, signals: Signals, queues: Vec<Stop>) {
        let stop_queues = || {
            let deadline = self.stop.deadline().unwrap_or_else(Instant::now);
            queues.iter().for_each(|queue| queue.by(deadline));
        };
        let timed_out = async {
            self.stop.requested().await;
            stop_queues();
            self.stop.deadline_passed().await;
            stop_queues();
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
