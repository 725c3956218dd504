//! Sends deletes and visibility changes, either individually or in batches.
//!
//! With batching, a settlement is sent at once while fewer than [`MAX_PARTIAL_REQUESTS`] are in
//! flight, and otherwise joins a batch. A deferred ack also waits for a batch to fill.

use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dispatch_api::SinkError;
use dispatch_api::batch::{
    Answer, BatchEntry, BatchSender, BatchSettings, Batcher, Flush, QueueFull,
};
use futures_util::future::poll_immediate;
use tokio::time::{Instant, sleep};

use super::api::SqsApi;
use super::probe::Probe;
use super::visibility::ChangeVisibility;
use crate::wire::{MAX_BATCH_ENTRIES, ReceiptEntry};

/// The longest time that a deferred ack waits for others.
const MAX_DEFERRAL: Duration = Duration::from_secs(1);

/// A batch that is not full waits while this many requests are in flight.
const MAX_PARTIAL_REQUESTS: usize = 8;

/// The most requests that one batcher has in flight. Each needs a connection.
const MAX_REQUESTS: NonZeroUsize = NonZeroUsize::new(128).expect("128 is not zero");

/// The deletion of a message, or the change of its visibility timeout.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) receipt_handle: Arc<str>,
    /// In seconds, or `None` to delete the message.
    pub(super) visibility_timeout: Option<u64>,
}

impl Change {
    fn entry(&self) -> ReceiptEntry<'_> {
        ReceiptEntry {
            receipt_handle: &self.receipt_handle,
            visibility_timeout: self.visibility_timeout,
        }
    }
}

/// An [`SqsApi`] bound to one queue.
#[derive(Clone, Debug)]
pub(super) struct QueueCalls {
    pub(super) api: SqsApi,
    pub(super) queue_url: Arc<str>,
}

impl ChangeVisibility for QueueCalls {
    async fn change(&self, messages: &[(Arc<str>, u64)], deadline: Instant) -> Vec<Answer> {
        let entries: Vec<_> = messages
            .iter()
            .map(|(handle, seconds)| ReceiptEntry {
                receipt_handle: handle,
                visibility_timeout: Some(*seconds),
            })
            .collect();
        let deadline = deadline.min(self.api.deadline());
        let call = self.api.settle_batch(&self.queue_url, &entries, deadline);
        call.await
    }
}

/// Sends the batches of one kind of settlement.
#[derive(Debug)]
struct Batches {
    queue: QueueCalls,
    probe: Probe,
}

impl BatchSender for Batches {
    type Entry = Change;

    async fn send(&self, changes: Vec<Change>, _: Flush) -> Vec<Answer> {
        let entries: Vec<_> = changes.iter().map(Change::entry).collect();
        let QueueCalls { api, queue_url } = &self.queue;
        let call = api.settle_batch(queue_url, &entries, api.deadline());
        self.probe.send(entries.len(), call).await
    }
}

/// Settles messages of one queue.
#[derive(Debug)]
pub(super) struct Settler {
    pub(super) queue: QueueCalls,
    /// `None` if batching is disabled.
    batchers: Option<Batchers>,
    defers: AtomicBool,
}

#[derive(Debug)]
struct Batchers {
    deletes: Batcher<Batches>,
    visibility_changes: Batcher<Batches>,
    /// The batchers' only tenant.
    tenant: Arc<str>,
}

impl Settler {
    pub(super) fn new(queue: QueueCalls, in_batches: bool, visibility_timeout: Duration) -> Self {
        let mut settings = BatchSettings::default();
        // The extensions stop at the ack, when about half of the timeout may be left.
        settings.linger = MAX_DEFERRAL.min(visibility_timeout / 4);
        settings.max_entries = NonZeroUsize::new(MAX_BATCH_ENTRIES).expect("a batch has entries");
        settings.max_inflight_partial = NonZeroUsize::new(MAX_PARTIAL_REQUESTS);
        settings.max_inflight = MAX_REQUESTS;

        // The number of unsettled deliveries already bounds the queue.
        settings.max_bytes = usize::MAX;
        settings.queue_max_entries = usize::MAX;
        settings.queue_max_tenant_entries = usize::MAX;
        settings.queue_max_bytes = usize::MAX;

        let batcher = || {
            let (queue, probe) = (queue.clone(), Probe::default());
            Batcher::new(Batches { queue, probe }, settings)
        };
        Self {
            batchers: in_batches.then(|| Batchers {
                deletes: batcher(),
                visibility_changes: batcher(),
                tenant: "".into(),
            }),
            queue,
            defers: AtomicBool::new(true),
        }
    }

    /// Makes a change, and waits for its result. With batching, it is deferred if `may_wait`
    /// returns true once it is queued.
    ///
    /// # Errors
    ///
    /// Fails unless SQS confirms the change.
    pub(super) async fn settle(
        &self,
        change: &Change,
        may_wait: impl FnOnce() -> bool,
    ) -> Result<(), SinkError> {
        let Some(batchers) = &self.batchers else {
            let QueueCalls { api, queue_url } = &self.queue;
            // Boxing keeps this large future out of the batched settlements.
            return Box::pin(api.settle(queue_url, change.entry(), api.deadline())).await;
        };

        let batcher = match change.visibility_timeout {
            None => &batchers.deletes,
            Some(_) => &batchers.visibility_changes,
        };
        let entry = BatchEntry::new(Arc::clone(&batchers.tenant), 0, change.clone());
        // Never called, because the batcher's queue is unbounded.
        let full = |full: QueueFull| full.into_error(Duration::ZERO);
        let mut submitted = pin!(batcher.submit(entry, full));

        // The first poll queues the entry. Deciding afterwards cannot miss a concurrent flush.
        if let Some(answer) = poll_immediate(&mut submitted).await {
            return answer.map(drop);
        }

        if !(self.defers.load(Ordering::SeqCst) && may_wait()) {
            batcher.flush();
        }
        submitted.await.map(drop)
    }

    /// Ends the wait of the deferred acks.
    pub(super) fn send_deferred(&self) {
        if let Some(batchers) = &self.batchers {
            batchers.deletes.flush();
        }
    }

    /// Sends the deferred acks, and defers no later one.
    pub(super) fn stop_deferring(&self) {
        self.defers.store(false, Ordering::SeqCst);
        self.send_deferred();
    }

    /// Waits for the results of the queued settlements, for at most one request timeout.
    pub(super) async fn finished(&self) {
        const POLL_INTERVAL: Duration = Duration::from_millis(5);
        let Some(batchers) = &self.batchers else {
            return;
        };
        let latest = self.queue.api.deadline();
        let unfinished = || batchers.deletes.load().0 + batchers.visibility_changes.load().0;
        while unfinished() > 0 && Instant::now() < latest {
            sleep(POLL_INTERVAL).await;
        }
    }
}
