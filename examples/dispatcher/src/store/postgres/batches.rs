//! Groups the queued hooks into transactions.
//!
//! Sharing a transaction delays a hook's response by up to 10 ms.

use std::time::Duration;

use dispatch_api::Envelope;
use tokio::sync::{Mutex, RwLock, RwLockReadGuard, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use super::insert::Inserted;
use crate::model::{NewHook, Result};

const MAX_BATCH_HOOKS: usize = 512;
const MAX_BATCH_BYTES: usize = 4 << 20;
/// A batch of either size is worth a concurrent transaction.
const CONCURRENT_HOOKS: usize = 32;
const CONCURRENT_BYTES: usize = 256 << 10;
/// How long a smaller batch waits for the running transaction.
const MAX_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) hook: NewHook,
    pub(super) reply: oneshot::Sender<Result<(Inserted, Envelope)>>,
}

/// Divides the queued hooks among the writers.
pub(super) struct Batches {
    queue: Mutex<mpsc::Receiver<Queued>>,
    /// Each writer holds a read lock while it has a batch.
    writing: RwLock<()>,
}

impl Batches {
    pub(super) fn new(queue: mpsc::Receiver<Queued>) -> Self {
        Self {
            queue: Mutex::new(queue),
            writing: RwLock::default(),
        }
    }

    /// A transaction costs the server more than ten of its hooks do. While another is running, a small batch
    /// therefore waits briefly for more hooks.
    pub(super) async fn next(&self) -> (Vec<Queued>, RwLockReadGuard<'_, ()>) {
        let mut queue = self.queue.lock().await;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut next = queue.recv().await;
        let deadline = Instant::now() + MAX_DELAY;

        while let Some(queued) = next {
            bytes += queued.hook.envelope.body().len();
            batch.push(queued);
            if batch.len() >= MAX_BATCH_HOOKS || bytes >= MAX_BATCH_BYTES {
                break;
            }
            next = queue.try_recv().ok();
            if next.is_none() && batch.len() < CONCURRENT_HOOKS && bytes < CONCURRENT_BYTES {
                tokio::select! {
                    biased;
                    queued = queue.recv() => next = queued,
                    _ = timeout_at(deadline, self.writing.write()) => {}
                }
            }
        }
        (batch, self.writing.read().await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::postgres::tests::{envelope, hook};

    #[tokio::test(start_paused = true)]
    async fn only_a_small_batch_waits_and_only_while_another_is_written() {
        let (queue, queued) = mpsc::channel(MAX_BATCH_HOOKS);
        let batches = Batches::new(queued);
        let short = MAX_DELAY / 2;
        for (hooks, other_takes, delay) in [
            (1, Duration::ZERO, Duration::ZERO),
            (2, short, short),
            (2, MAX_DELAY * 2, MAX_DELAY),
            (CONCURRENT_HOOKS, short, Duration::ZERO),
        ] {
            for _ in 0..hooks {
                let hook = hook(envelope("{}"));
                let (reply, _) = oneshot::channel();
                queue.try_send(Queued { hook, reply }).unwrap();
            }
            let started = Instant::now();
            let other = async {
                let _writing = batches.writing.read().await;
                tokio::time::sleep(other_takes).await;
            };
            let next = async { (batches.next().await.0.len(), started.elapsed()) };
            assert_eq!(tokio::join!(biased; other, next).1, (hooks, delay));
        }
    }
}
