//! Decides whether a transport fault has reached the sink.
//!
//! A delivery can end without meeting the fault: it may fail on a connection that was already
//! closed, or be rejected while its client backs off. A round therefore sends waves of deliveries
//! until the fault has hit.

use std::cell::Cell;
use std::time::Duration;

use dispatch_api::Outcome;
use dispatch_api::batch::Answer;
use tokio::time::sleep;

use super::client::Client;
use crate::conformance::FaultProxy;
use crate::conformance::progress::Reach;
use crate::conformance::proxy::TransportFault;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum number of times that a round checks for a hit. A count, unlike a deadline, allows
/// for a busy machine.
const MAX_POLLS: u32 = 300;
/// How long a delivery must stay pending to count as an attempt to connect, in polls.
const CONNECT_POLLS: u32 = 10;
/// The maximum number of waves in a round. Each may last as long as the sink's timeout.
const MAX_WAVES: u32 = 18;

/// One injection of a fault.
pub(super) struct Exposure<'c> {
    proxy: &'c FaultProxy,
    fault: TransportFault,
    hits_before: usize,
    /// The verdict if the sink's results suggest an attempt to connect. A client that backs off
    /// gives the same results without making one.
    unseen_connect: Reach,
    polls: Cell<u32>,
    waves: Cell<u32>,
}

impl<'c> Exposure<'c> {
    /// Starts tracking a fault. This must be called before the fault is injected.
    pub(super) fn new(client: &Client<'c>, fault: TransportFault) -> Self {
        Self {
            proxy: client.proxy,
            fault,
            hits_before: client.proxy.traffic().hits,
            unseen_connect: match client.context.profile.recovery.is_zero() {
                true => Reach::Inferred,
                false => Reach::Missed,
            },
            polls: Cell::new(0),
            waves: Cell::new(0),
        }
    }

    fn has_hit(&self) -> bool {
        self.proxy.traffic().hits > self.hits_before
    }

    /// Waits for a hit, for at most this number of polls.
    async fn poll(&self, polls: u32) {
        for _ in 0..polls {
            if self.has_hit() || self.polls.get() >= MAX_POLLS {
                break;
            }
            self.polls.set(self.polls.get() + 1);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a hit while a wave is in flight.
    pub(super) async fn wait(&self) -> Reach {
        let is_observable = self.fault.is_observable();
        self.poll(if is_observable {
            MAX_POLLS
        } else {
            CONNECT_POLLS
        })
        .await;
        match self.has_hit() {
            true => Reach::Observed,
            false if is_observable => Reach::Missed,
            // The sink has no connection, so a pending delivery waits for a new one.
            false => self.unseen_connect,
        }
    }

    /// Evaluates a completed wave. Returns `None`, after a backoff, if another wave is needed.
    pub(super) async fn after_wave(&self, results: &[Answer], took: Duration) -> Option<Reach> {
        let earlier_waves = self.waves.replace(self.waves.get() + 1);
        let is_unsent = |it: &Answer| {
            it.as_ref()
                .is_err_and(|it| it.outcome() == Outcome::NotStored)
        };
        let suggests_connect = match self.fault {
            TransportFault::DropSyn => took >= POLL_INTERVAL * CONNECT_POLLS,
            fault => !fault.is_observable() && results.iter().all(is_unsent),
        };
        // The first wave only finds the closed connections.
        if suggests_connect && earlier_waves > 0 {
            return Some(self.unseen_connect);
        }

        self.poll(1 + earlier_waves * 2).await;
        match self.fault {
            _ if self.has_hit() => Some(Reach::Observed),
            TransportFault::Limit(_) if results.iter().all(Result::is_ok) => Some(Reach::Immune),
            _ if self.waves.get() >= MAX_WAVES || self.polls.get() >= MAX_POLLS => {
                Some(Reach::Missed)
            }
            _ => None,
        }
    }
}
