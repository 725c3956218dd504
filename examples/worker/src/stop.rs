//! Stops queues: in order, at once, and by signals.

use std::time::Duration;

use dispatch_api::consume::Stop;
use host_common::signals::Signals;
use host_common::terminal::tell;
use tokio::time::{Instant, timeout};

/// Queues that are stopped together.
#[derive(Clone, Debug)]
pub(crate) struct Stops {
    pub(crate) queues: Vec<Stop>,
    /// How long what runs may take.
    pub(crate) time: Duration,
}

impl Stops {
    /// Lets what runs finish.
    pub(crate) fn in_order(&self) {
        self.by(Instant::now() + self.time);
    }

    fn by(&self, deadline: Instant) {
        for queue in &self.queues {
            queue.by(deadline);
        }
    }

    /// The first signal stops in order, a second one at once; a third ends the process.
    pub(crate) async fn at_signals(self, mut signals: Signals) {
        signals.next().await;
        tell(&format!(
            "stopping: what runs has {} s; ask again to give it up",
            self.time.as_secs()
        ));
        self.in_order();
        let _ = timeout(self.time, signals.next()).await;
        self.by(Instant::now());
        // Settlements have ten seconds more. Only a reader that takes no output lasts longer.
        let status = match timeout(Duration::from_secs(12), signals.next()).await {
            Ok(()) => 130,
            Err(_) => 1,
        };
        tell(&"stopped without a report: what was not settled comes back");
        std::process::exit(status);
    }
}
