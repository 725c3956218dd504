//! The warning about a handler that cannot be cancelled.

use std::sync::{Arc, Barrier};
use std::time::Duration;

use dispatch_api::consume::Consumer;
use sink_testkit::doubles::MemoryQueue;
use tokio::sync::Notify;
use tokio::task::block_in_place;

use crate::CapturedLog;
use crate::wait::until;

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_handler_is_reported_and_keeps_its_message_even_through_a_stop() {
    for is_batch in [false, true] {
        let (log, _guard) = CapturedLog::capture();
        let queue = MemoryQueue::new();
        queue.send("job").await.unwrap();
        let warning = format!("spawn_blocking message_id={:?}", queue.messages()[0].id());

        let (started, unblocked) = (Arc::new(Notify::new()), Arc::new(Barrier::new(2)));
        let (start, barrier) = (Arc::clone(&started), Arc::clone(&unblocked));
        let block = async move || {
            start.notify_one();
            // Without `block_in_place`, this thread could also block the runtime's timers.
            block_in_place(|| barrier.wait());
            Ok(())
        };

        let consumer = Consumer::default()
            .handler_timeout(Duration::from_millis(10))
            .grace_period(Duration::ZERO);
        let stop = started.notified();
        let running = async {
            match is_batch {
                false => {
                    consumer
                        .run_until(queue, async move |_| block().await, stop)
                        .await
                }
                true => {
                    consumer
                        .run_batches_until(
                            queue,
                            1,
                            Duration::ZERO,
                            async move |_| block().await,
                            stop,
                        )
                        .await
                }
            }
        };
        let (report, _) = tokio::join!(running, async {
            until("the warning", async || log.count(&warning) == 1).await;
            unblocked.wait()
        });

        let report = report.unwrap();
        assert_eq!((report.received, report.acked), (1, 1));
    }
}
