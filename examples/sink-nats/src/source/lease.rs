//! Extends the ack wait of a received message until it is settled.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use dispatch_api::consume::{Lease, LeaseExtender};
use dispatch_api::plugin::ErrorChain;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::api::{ConsumerApi, ReplyTo};

/// The minimum delay between two attempts to extend a lease.
const MIN_EXTENSION_DELAY: Duration = Duration::from_millis(20);

/// The "work in progress" acknowledgement, which restarts a message's ack wait.
const PROGRESS: Bytes = Bytes::from_static(b"+WPI");

/// The leases of one subscription. Most messages are settled before their first extension, so they
/// share one timer until then.
#[derive(Debug)]
pub(super) struct Leases {
    api: Arc<ConsumerApi>,
    ack_wait: Duration,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    last_number: u64,
    /// The leases that need no extension yet. All have the same length, so the first is due first.
    fresh: BTreeMap<u64, Fresh>,
    extending: BTreeMap<u64, AbortHandle>,
    /// Dropping it ends the timer, which would otherwise stay on the shared thread until it fires.
    timer: JoinSet<()>,
}

#[derive(Debug)]
struct Fresh {
    due: Instant,
    extender: Arc<LeaseExtender>,
    reply: ReplyTo,
}

impl Leases {
    /// `runtime` is that of the link's thread.
    pub(super) fn start(api: Arc<ConsumerApi>, ack_wait: Duration, runtime: &Handle) -> Arc<Self> {
        let state = Mutex::default();
        let leases = Arc::new(Self {
            api,
            ack_wait,
            state,
        });

        let timer = run_timer(Arc::downgrade(&leases));
        leases.state().timer.spawn_on(timer, runtime);
        leases
    }

    /// Starts the lease of a message that has just arrived. Also returns the handle through which
    /// a handler observes it.
    pub(super) fn begin(self: &Arc<Self>, reply: ReplyTo) -> (ExtendedLease, Lease) {
        let now = Instant::now();
        let (extender, lease) = LeaseExtender::new(Some(now + self.ack_wait));
        let extender = Arc::new(extender);
        let fresh = Fresh {
            due: now + self.ack_wait / 2,
            extender: Arc::clone(&extender),
            reply,
        };

        let mut state = self.state();
        state.last_number += 1;
        let number = state.last_number;
        state.fresh.insert(number, fresh);

        let leases = Arc::clone(self);
        (
            ExtendedLease {
                leases,
                number,
                extender,
            },
            lease,
        )
    }

    /// Gives each lease that is due its own task. Returns when the next one can be due.
    fn extend_due(&self) -> Instant {
        let (now, mut state) = (Instant::now(), self.state());
        while let Some(first) = state.fresh.first_entry() {
            if first.get().due > now {
                return first.get().due;
            }
            let (
                number,
                Fresh {
                    extender, reply, ..
                },
            ) = first.remove_entry();
            let task = tokio::spawn(extend(
                Arc::clone(&self.api),
                extender,
                reply,
                self.ack_wait,
            ));
            state.extending.insert(number, task.abort_handle());
        }
        now + (self.ack_wait / 2).max(MIN_EXTENSION_DELAY)
    }

    fn stop(&self, number: u64) {
        let mut state = self.state();
        state.fresh.remove(&number);
        if let Some(task) = state.extending.remove(&number) {
            task.abort();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs until the subscription and all its deliveries are gone.
async fn run_timer(leases: Weak<Leases>) {
    while let Some(due) = leases.upgrade().map(|leases| leases.extend_due()) {
        sleep_until(due).await;
    }
}

/// The lease of a received message. It is extended whenever half of the remaining time has passed,
/// until it is ended or dropped. It is lost if it expires before the server confirms an extension.
pub(super) struct ExtendedLease {
    leases: Arc<Leases>,
    number: u64,
    extender: Arc<LeaseExtender>,
}

impl ExtendedLease {
    /// Stops the extensions, and returns whether the lease is still held. This must be called on
    /// the link's thread, so that no extension is being sent meanwhile.
    ///
    /// An extension in flight precedes any later message on the same connection, and the server
    /// processes them in order.
    pub(super) fn end(&self) -> bool {
        self.leases.stop(self.number);
        let has_expired = self
            .extender
            .until()
            .is_some_and(|until| until <= Instant::now());
        if has_expired {
            self.extender.lose();
        }
        !self.extender.is_lost()
    }
}

impl Drop for ExtendedLease {
    fn drop(&mut self) {
        self.leases.stop(self.number);
    }
}

async fn extend(
    api: Arc<ConsumerApi>,
    extender: Arc<LeaseExtender>,
    reply: ReplyTo,
    ack_wait: Duration,
) {
    let mut until = extender
        .until()
        .unwrap_or_else(|| Instant::now() + ack_wait);
    let mut due = until - ack_wait / 2;

    loop {
        sleep_until(due.min(until)).await;
        let began = Instant::now();
        if began >= until {
            extender.lose();
            api.meter.count("lost_holds", &[]);
            return;
        }

        let deadline = until.min(api.deadline());
        match api.acknowledge(&reply, PROGRESS, deadline).await {
            Ok(()) => {
                // The server restarts the ack wait after `began`, so this expiry is conservative.
                until = began + ack_wait;
                extender.extend_to(until);
            }
            Err(error) => {
                tracing::debug!(
                    source = api.settings.name,
                    error = %ErrorChain(&error),
                    "failed to extend a message's ack_wait; retrying until it expires"
                );
            }
        }

        let now = Instant::now();
        due = now + (until.saturating_duration_since(now) / 2).max(MIN_EXTENSION_DELAY);
    }
}
