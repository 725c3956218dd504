//! The callers and the handler that all clients share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::case::Workload;
use crate::Failure;
use crate::meter::{Measured, Meter};

/// The body of the other tenant's record.
pub(super) const OTHER_TENANT: &[u8] = b"other tenant";

pub(super) trait Producer: Send + Sync + 'static {
    /// Sends a message, and awaits the broker's confirmation.
    fn produce(&self, number: usize) -> impl Future<Output = Result<(), Failure>> + Send;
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
    /// Notified when the last message is completed, or at the time limit.
    pub(super) done: Notify,
    pub(super) other_tenant_handled: Notify,
}

impl Job {
    pub(super) fn new(workload: Workload, addr: &str, name: &str) -> Arc<Self> {
        Arc::new(Self {
            workload,
            addr: addr.to_owned(),
            name: name.to_owned(),
            meter: match workload.time_limit() {
                Some(limit) => Meter::timed(workload.messages, limit),
                None => Meter::new(workload.messages),
            },
            completed: AtomicUsize::new(0),
            expected: (0..workload.keys).map(AtomicUsize::new).collect(),
            saw_unexpected: AtomicBool::new(false),
            done: Notify::new(),
            other_tenant_handled: Notify::new(),
        })
    }

    pub(super) async fn send_all(self: &Arc<Self>, producer: impl Producer) -> Result<(), Failure> {
        if self.workload.consumes() {
            return self.fill(producer).await;
        }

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
                    job.complete(1);
                }
                Ok(())
            });
        }
        callers.join_all().await.into_iter().collect()
    }

    /// Stores a backlog quickly. The sends start in order, which keeps each key in order.
    async fn fill(&self, producer: impl Producer) -> Result<(), Failure> {
        let sends = (0..self.workload.messages).map(|number| producer.produce(number));
        stream::iter(sends).buffered(1_000).try_collect().await
    }

    pub(super) async fn handle(&self, body: &[u8]) {
        match body {
            OTHER_TENANT => self.other_tenant_handled.notify_one(),
            _ => self.handle_all(&[body]).await,
        }
    }

    pub(super) async fn handle_all(&self, bodies: &[&[u8]]) {
        if let Some(time) = self.workload.handler_time.filter(|time| !time.is_zero()) {
            tokio::time::sleep(time).await;
        }
        for body in bodies {
            if body.len() != self.workload.body_bytes || !self.advance_key(body) {
                self.saw_unexpected.store(true, Ordering::Relaxed);
            }
        }
        self.complete(bodies.len());
    }

    /// Returns whether the message was the next one of its key, or has none.
    fn advance_key(&self, body: &[u8]) -> bool {
        let keys = self.workload.keys;
        let number = body.first_chunk().copied().map(usize::from_le_bytes);
        let is_next = |it: usize| self.expected[it % keys].fetch_add(keys, Ordering::Relaxed) == it;
        keys == 0 || number.is_some_and(is_next)
    }

    fn complete(&self, count: usize) {
        self.meter.answered(count);
        let completed = self.completed.fetch_add(count, Ordering::Relaxed) + count;
        if completed == self.workload.messages || self.is_over() {
            self.done.notify_one();
        }
    }

    /// Whether a run with a time limit has its measurement.
    fn is_over(&self) -> bool {
        self.workload.time_limit().is_some() && self.meter.measured().is_some()
    }

    pub(super) fn completed(&self) -> usize {
        self.completed.load(Ordering::Relaxed)
    }

    pub(super) fn measured(&self) -> Result<Measured, Failure> {
        if self.saw_unexpected.load(Ordering::Relaxed) {
            return Err("a message had the wrong size or was out of order".into());
        }
        if !self.is_over() {
            check_count("completed", self.completed(), self.workload.messages)?;
        }
        Ok(self.meter.measured().ok_or("too few messages to measure")?)
    }
}

pub(super) fn check_count(what: &str, found: usize, expected: usize) -> Result<(), Failure> {
    match found == expected {
        true => Ok(()),
        false => Err(format!("{found} messages were {what}, instead of {expected}").into()),
    }
}
