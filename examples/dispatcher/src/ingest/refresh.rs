//! Reads the stored tenants and sources for the requests that must not rely on an outdated copy.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// However many requests need a read, they cause one read in this time.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Refresh {
    /// Returns whether it succeeded.
    read: Box<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>,
    last: Arc<Mutex<Option<Read>>>,
}

#[derive(Clone, Copy)]
struct Read {
    began: Instant,
    has_succeeded: bool,
}

impl Refresh {
    pub(super) fn new(read: impl Fn() -> BoxFuture<'static, bool> + Send + Sync + 'static) -> Self {
        Self {
            read: Box::new(read),
            last: Arc::default(),
        }
    }

    /// Waits for a read that began after this call, which concurrent calls share. Returns whether
    /// that succeeded in time.
    pub(super) async fn wait(&self) -> bool {
        let called = Instant::now();
        let wait = async {
            let mut last = Arc::clone(&self.last).lock_owned().await;
            match *last {
                Some(read) if read.began > called => return read.has_succeeded,
                Some(read) => sleep_until(read.began + MIN_INTERVAL).await,
                None => {}
            }

            let (began, read) = (Instant::now(), (self.read)());
            // It keeps the lock if it outlasts this call, so that stalled reads do not pile up.
            let read = tokio::spawn(async move {
                let has_succeeded = read.await;
                *last = Some(Read {
                    began,
                    has_succeeded,
                });
                has_succeeded
            });
            read.await.unwrap_or(false)
        };

        timeout(TIMEOUT, wait).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_share_a_read_that_began_after_them_and_give_up_on_a_stalled_one() {
        let quick = Duration::from_millis(1);
        for (takes, result, waited, reads) in [
            (quick, true, MIN_INTERVAL + quick, 2),
            (quick, false, MIN_INTERVAL + quick, 2),
            (60 * TIMEOUT, true, TIMEOUT, 1),
        ] {
            let count = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&count);
            let refresh = Refresh::new(move || {
                counter.fetch_add(1, Ordering::Relaxed);
                Box::pin(async move {
                    sleep(takes).await;
                    result
                })
            });
            let started = Instant::now();
            let results = join_all((0..100).map(|_| refresh.wait())).await;
            assert_eq!(results, [result && takes < TIMEOUT; 100]);
            assert_eq!(
                (started.elapsed(), count.load(Ordering::Relaxed)),
                (waited, reads)
            );
        }
    }
}
