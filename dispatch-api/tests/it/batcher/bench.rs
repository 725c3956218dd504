//! Helpers: a batcher whose requests are recorded.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::Receipt;
use dispatch_api::batch::{
    Answer, BatchEntry, BatchSender, BatchSettings, Batcher, Flush, FlushReason, QueueFull,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// One request, as the sender saw it.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) at: Duration,
    pub(crate) entries: Vec<String>,
    pub(crate) reason: FlushReason,
}

/// The latency of each request, and the requests that have been sent.
pub(crate) struct Recorder {
    start: Instant,
    latency: Duration,
    sent: Mutex<Vec<Sent>>,
}

/// A sender that records each request, and returns each entry's name as its provider id.
#[derive(Clone)]
pub(crate) struct RecordingSender(Arc<Recorder>);

impl BatchSender for RecordingSender {
    type Entry = String;

    async fn send(&self, entries: Vec<String>, flush: Flush) -> Vec<Answer> {
        self.0.sent.lock().unwrap().push(Sent {
            at: self.0.start.elapsed(),
            entries: entries.clone(),
            reason: flush.reason,
        });
        sleep(self.0.latency).await;
        let stored = entries.iter();
        stored
            .map(|entry| Ok(Receipt::new().with_provider_id(entry)))
            .collect()
    }
}

/// A batcher together with the record of its requests.
#[derive(Clone)]
pub(crate) struct Bench {
    recorder: Arc<Recorder>,
    pub(crate) batcher: Arc<Batcher<RecordingSender>>,
}

impl Bench {
    pub(crate) fn new(latency_ms: u64, settings: BatchSettings) -> Self {
        let recorder = Arc::new(Recorder {
            start: Instant::now(),
            latency: Duration::from_millis(latency_ms),
            sent: Mutex::default(),
        });
        let batcher = Batcher::new(RecordingSender(Arc::clone(&recorder)), settings);
        Self {
            recorder,
            batcher: Arc::new(batcher),
        }
    }

    /// Submits an entry when the returned future is first polled.
    pub(crate) async fn submission(&self, tenant: &str, name: &str) -> Answer {
        let entry = BatchEntry::new(tenant, 100, name.to_owned());
        let full = |full: QueueFull| full.into_error(ms(7));
        self.batcher.submit(entry, full).await
    }

    /// Submits an entry in a new task, and yields so that entries reach the batcher in call order.
    pub(crate) async fn spawn_submission(&self, tenant: &str, name: &str) -> JoinHandle<Answer> {
        let (this, tenant, name) = (self.clone(), tenant.to_owned(), name.to_owned());
        let submitted = tokio::spawn(async move { this.submission(&tenant, &name).await });
        tokio::task::yield_now().await;
        submitted
    }

    pub(crate) fn sent(&self) -> Vec<Sent> {
        self.recorder.sent.lock().unwrap().clone()
    }

    pub(crate) fn batches(&self) -> Vec<Vec<String>> {
        self.sent().into_iter().map(|sent| sent.entries).collect()
    }
}

pub(crate) fn settings() -> BatchSettings {
    BatchSettings::default()
}

pub(crate) fn settings_with(change: impl FnOnce(&mut BatchSettings)) -> BatchSettings {
    let mut settings = BatchSettings::default();
    change(&mut settings);
    settings
}

pub(crate) fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub(crate) fn names(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

pub(crate) async fn results(handles: Vec<JoinHandle<Answer>>) -> Vec<Answer> {
    let mut results = Vec::new();
    for handle in handles {
        results.push(handle.await.unwrap());
    }
    results
}

/// Returns the provider id or the error code of each result.
pub(crate) fn ids(results: &[Answer]) -> Vec<&str> {
    let ids = results.iter().map(|result| match result {
        Ok(receipt) => receipt.provider_id.as_deref().unwrap(),
        Err(error) => error.code(),
    });
    ids.collect()
}
