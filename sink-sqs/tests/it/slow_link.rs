//! Collecting a batch while its polls are slow or fail.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    Delivery, Lease, Polled, Poller, Received, SettleError, Settlement, SourceError,
};
use sink_testkit::conformance::Observer;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::consuming::SECOND;

/// The time that a collecting poll has on SQS.
const POLL_TIMEOUT: Duration = Duration::from_secs(11);

#[derive(Debug)]
struct Message(Received);

#[async_trait]
impl Delivery for Message {
    fn received(&self) -> &Received {
        &self.0
    }

    async fn settle(self: Box<Self>, _: Settlement) -> Result<(), SettleError> {
        Ok(())
    }
}

/// Polls an endless backlog over a shared link, on which the nth message takes `time(n)`. Returns
/// the number of collected messages, and the number that crossed the link.
async fn collect(time: impl Fn(usize) -> Duration + Copy + Send + Sync + 'static) -> [usize; 2] {
    let link = Arc::new(Mutex::new(0));
    let shared = Arc::clone(&link);
    let poller = Poller::new(SECOND, move |max| {
        let link = Arc::clone(&shared);
        let download = async move {
            let mut messages: Vec<Box<dyn Delivery>> = Vec::new();
            for _ in 0..max.min(10) {
                let mut downloaded = link.lock().await;
                sleep(time(*downloaded)).await;
                *downloaded += 1;
                messages.push(Box::new(Message(Received::new("", "", Lease::unlimited()))));
            }
            Polled::Messages(messages)
        };
        async {
            timeout(POLL_TIMEOUT, download)
                .await
                .map_err(|_| SourceError::transient("Timeout", "no response"))
        }
    });

    let poller = poller.with_max_receive(NonZeroUsize::new(10));
    let batch = poller.receive_batch(500, 20 * SECOND).await.unwrap();
    [batch.len(), *link.lock().await]
}

#[tokio::test(start_paused = true)]
async fn concurrent_polls_do_not_time_each_other_out() {
    for millis in [1, 30, 80, 200, 700] {
        let [collected, downloaded] = collect(move |_| Duration::from_millis(millis)).await;

        assert_eq!(collected, downloaded, "{millis} ms per message");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_round_ends_the_batch_with_one_warning() {
    let observer = Observer::new();
    let _listening = observer.listen();

    let [collected, _] = collect(|number| u32::from(number >= 10) * 60 * SECOND).await;

    assert_eq!(collected, 10);
    assert_eq!(
        observer.warnings().concat().matches("no response").count(),
        1
    );
}
