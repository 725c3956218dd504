//! Extends the ack wait of a received message until it is settled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dispatch_api::consume::{Lease, LeaseExtender};
use dispatch_api::plugin::ErrorChain;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use super::api::{ConsumerApi, ReplyTo};

/// The minimum delay between two attempts to extend a lease.
const MIN_EXTENSION_DELAY: Duration = Duration::from_millis(20);

/// The "work in progress" acknowledgement, which restarts a message's ack wait.
const PROGRESS: Bytes = Bytes::from_static(b"+WPI");

/// The lease of a received message. A task extends it whenever half of the remaining time has
/// passed, until the lease is ended or dropped. The lease is lost if it expires before the server
/// confirms an extension.
#[derive(Debug)]
pub(super) struct ExtendedLease {
    extender: Arc<LeaseExtender>,
    lease: Lease,
    extending: AbortHandle,
    /// Closed when the extension task ends.
    ended: watch::Receiver<()>,
}

impl ExtendedLease {
    /// Starts the lease of a message that has just arrived.
    ///
    /// Must be called within a tokio runtime.
    pub(super) fn begin(api: Arc<ConsumerApi>, reply: ReplyTo, ack_wait: Duration) -> Self {
        let until = Instant::now() + ack_wait;
        let (extender, lease) = LeaseExtender::new(Some(until));
        let extender = Arc::new(extender);
        let (running, ended) = watch::channel(());
        let extending = extend(api, Arc::clone(&extender), reply, ack_wait);
        let task = tokio::spawn(async move {
            let _running = running;
            extending.await;
        });
        Self {
            extending: task.abort_handle(),
            ended,
            extender,
            lease,
        }
    }

    /// Returns the handle through which a handler observes the lease.
    pub(super) fn lease(&self) -> Lease {
        self.lease.clone()
    }

    /// Stops the extension task and waits for it to end. Returns whether the lease is still held.
    ///
    /// This does not wait for an extension in flight. That extension precedes any later message on
    /// the same connection, and the server processes them in order.
    pub(super) async fn end(&self) -> bool {
        self.extending.abort();
        // No value is ever sent, so this returns when the task or its runtime drops the sender.
        let _ = self.ended.clone().changed().await;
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
        self.extending.abort();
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
