//! The callers and the handler that all clients share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::case::Workload;
use crate::Failure;
use crate::meter::{Measured, Meter};

pub(super) const KEYS: usize = 1_000;
const BODY_BYTES: usize = 1_024;

pub(super) trait Producer: Send + Sync + 'static {
    /// Sends a message, and awaits the broker's confirmation.
    fn produce(&self, number: usize) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Returns a body that begins with the message's number.
pub(super) fn body(number: usize) -> Bytes {
    let mut body = Vec::with_capacity(BODY_BYTES);
    body.extend(number.to_le_bytes());
    body.resize(BODY_BYTES, b'x');
    body.into()
}

pub(super) fn key(number: usize) -> String {
    (number % KEYS).to_string()
}

/// One run of a client. Its memory does not depend on the number of messages.
pub(super) struct Job {
    pub(super) workload: Workload,
    pub(super) addr: String,
    /// The name of the stream, subject and durable consumer, or of the topic and group.
    pub(super) name: String,
    meter: Arc<Meter>,
    completed: AtomicUsize,
    /// The number of the next message of each key.
    expected: Vec<AtomicUsize>,
    saw_unexpected: AtomicBool,
    /// Notified when the last message is completed.
    pub(super) done: Notify,
}

impl Job {
    pub(super) fn new(workload: Workload, addr: &str, name: &str) -> Arc<Self> {
        Arc::new(Self {
            workload,
            addr: addr.to_owned(),
            name: name.to_owned(),
            meter: Meter::new(workload.messages),
            completed: AtomicUsize::new(0),
            expected: (0..KEYS).map(AtomicUsize::new).collect(),
            saw_unexpected: AtomicBool::new(false),
            done: Notify::new(),
        })
    }

    pub(super) async fn send_all(self: &Arc<Self>, producer: impl Producer) -> Result<(), Failure> {
        let Workload {
            tasks, messages, ..
        } = self.workload;
        let producer = Arc::new(producer);
        let mut callers = JoinSet::new();
        for first in 0..tasks {
            let (job, producer) = (Arc::clone(self), Arc::clone(&producer));
            callers.spawn(async move {
                for number in (first..messages).step_by(tasks) {
                    producer.produce(number).await?;
                    job.complete();
                }
                Ok(())
            });
        }
        callers.join_all().await.into_iter().collect()
    }

    pub(super) async fn handle(&self, body: &[u8]) {
        if let Some(time) = self.workload.handler_time.filter(|time| !time.is_zero()) {
            tokio::time::sleep(time).await;
        }
        if body.len() != BODY_BYTES || (self.workload.has_keys() && !self.advance_key(body)) {
            self.saw_unexpected.store(true, Ordering::Relaxed);
        }
        self.complete();
    }

    /// Returns whether the message was the next one of its key.
    fn advance_key(&self, body: &[u8]) -> bool {
        let number = body.first_chunk().copied().map(usize::from_le_bytes);
        number.is_some_and(|it| self.expected[it % KEYS].fetch_add(KEYS, Ordering::Relaxed) == it)
    }

    fn complete(&self) {
        self.meter.answered(1);
        if self.completed.fetch_add(1, Ordering::Relaxed) + 1 == self.workload.messages {
            self.done.notify_one();
        }
    }

    pub(super) fn measured(&self) -> Result<Measured, Failure> {
        if self.saw_unexpected.load(Ordering::Relaxed) {
            return Err("a message had the wrong size or was out of order".into());
        }
        let completed = self.completed.load(Ordering::Relaxed);
        check_count("completed", completed, self.workload.messages)?;
        Ok(self.meter.measured().ok_or("too few messages to measure")?)
    }
}

pub(super) fn check_count(what: &str, found: usize, expected: usize) -> Result<(), Failure> {
    match found == expected {
        true => Ok(()),
        false => Err(format!("{found} messages were {what}, instead of {expected}").into()),
    }
}
