//! Reads the tenants and sources that other nodes have stored, before a URL is rejected as unknown.
//! Some senders do not retry after 404.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// However many requests have unknown URLs, they cause one read in this time.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// After this time, the node responds by the definitions that it has.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Refresh {
    read: Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>,
    reads: Mutex<Reads>,
}

struct Reads {
    /// When the last read began that has finished.
    covered: Option<Instant>,
    next: Instant,
}

impl Refresh {
    pub(super) fn new(read: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static) -> Self {
        Self {
            read: Box::new(read),
            reads: Mutex::new(Reads {
                covered: None,
                next: Instant::now(),
            }),
        }
    }

    /// Waits for a read that began after this call. Concurrent calls share it.
    pub(super) async fn wait(&self) {
        let called = Instant::now();
        let read = async {
            let mut reads = self.reads.lock().await;
            if reads.covered.is_some_and(|covered| covered > called) {
                return;
            }
            sleep_until(reads.next).await;
            let began = Instant::now();
            reads.next = began + MIN_INTERVAL;
            (self.read)().await;
            reads.covered = Some(began);
        };
        _ = timeout(TIMEOUT, read).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_read_that_began_after_them_and_outwait_no_stalled_one() {
        let quick = Duration::from_millis(1);
        for (takes, most_waited) in [(quick, MIN_INTERVAL + quick), (60 * TIMEOUT, TIMEOUT)] {
            let count = Arc::new(AtomicUsize::new(0));
            let reads = Arc::clone(&count);
            let refresh = Refresh::new(move || {
                reads.fetch_add(1, Ordering::Relaxed);
                Box::pin(sleep(takes))
            });
            let started = Instant::now();
            join_all((0..1_000).map(|_| refresh.wait())).await;
            assert_eq!(started.elapsed(), most_waited);
            assert!(count.load(Ordering::Relaxed) <= 2);
        }
    }
}
