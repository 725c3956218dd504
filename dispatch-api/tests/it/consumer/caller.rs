//! The task that awaits a consumer: what happens in it, and what happens in the handlers' tasks.

use std::future::pending;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    Consumer, ConsumerHealth, Received, Settlement, Source, SourceError, Stop, Subscription,
    SubscriptionPlan,
};
use futures_util::FutureExt as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::support::{Log, SECOND, Scripted, Step, settings, start};

tokio::task_local! {
    static TENANT: &'static str;
}

/// A log with the records of one key.
#[derive(Clone, Debug)]
struct OneKey {
    subscription: Scripted,
    opened_for: Arc<Mutex<Option<&'static str>>>,
}

impl OneKey {
    fn new(ids: &[&'static str]) -> Self {
        let records = ids.iter().map(|id| (*id, Some("key"))).collect();
        Self {
            subscription: Scripted::log([Step::Returns(records)]),
            opened_for: Arc::default(),
        }
    }
}

#[async_trait]
impl Source for OneKey {
    async fn open(&self, _: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        *self.opened_for.lock().unwrap() = TENANT.try_get().ok();
        Ok(Arc::new(self.subscription.clone()))
    }
}

#[derive(Clone, Copy, Debug)]
enum Run {
    Awaited,
    Spawned,
    SpawnedBatches,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_blocks_does_not_stop_the_timers_of_the_runtime() {
    const DELAY: Duration = Duration::from_millis(50);

    for run in [Run::Awaited, Run::Spawned, Run::SpawnedBatches] {
        let (blocked, stop) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let (unblock, unblocked) = mpsc::channel();
        let unblocked = Arc::new(Mutex::new(unblocked));
        let was_unblocked = Arc::new(Mutex::new(None));

        let (has_blocked, has_ended) = (Arc::clone(&blocked), Arc::clone(&stop));
        let result = Arc::clone(&was_unblocked);
        let block = move || {
            has_blocked.notify_one();
            let timer = unblocked.lock().unwrap().recv_timeout(20 * SECOND);
            *result.lock().unwrap() = Some(timer.is_ok());
            has_ended.notify_one();
            Ok(())
        };

        // A timer leads to the blocking call, so the thread that runs the timers may make it.
        let consumer = Consumer::default().grace_period(Duration::ZERO);
        let stop = stop.notified_owned();
        let running = match run {
            Run::Awaited | Run::Spawned => {
                let handler = async move |received: Received| {
                    if received.id() == "blocks" {
                        return block();
                    }
                    sleep(DELAY).await;
                    Ok(())
                };
                let queue = OneKey::new(&["sleeps", "blocks"]);
                consumer.run_until(queue, handler, stop).boxed()
            }
            Run::SpawnedBatches => {
                let (queue, handler) = (OneKey::new(&["blocks"]), async move |_| block());
                let running = consumer.run_batches_until(queue, 10, DELAY, handler, stop);
                running.boxed()
            }
        };

        let consuming = async {
            match run {
                Run::Awaited => running.await,
                Run::Spawned | Run::SpawnedBatches => tokio::spawn(running).await.unwrap(),
            }
        };
        let timer = async {
            blocked.notified().await;
            sleep(Duration::from_millis(10)).await;
            let _ = unblock.send(());
        };
        let (report, ()) = tokio::join!(consuming, timer);

        report.unwrap();
        assert_eq!(*was_unblocked.lock().unwrap(), Some(true), "{run:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_blocks_after_instant_ones_holds_up_no_other_message_or_ack() {
    let messages = [("instant", None); 200]
        .into_iter()
        .chain([("blocks", None), ("next", None)]);
    let subscription =
        Scripted::unordered([Step::ReturnsAfter(Duration::ZERO, messages.collect())]);
    subscription.set_settlement_latency(Duration::from_millis(1));
    let (unblock, unblocked) = mpsc::channel::<()>();
    let unblocked = Mutex::new(unblocked);

    let handler = Log::default().handler(Duration::ZERO, move |received| {
        if received.id() == "blocks" {
            let _ = unblocked.lock().unwrap().recv();
        }
        Settlement::Ack
    });
    let _running = start(&subscription, settings(8), handler);

    let others = async {
        while subscription.settled(Settlement::Ack).len() < 201 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let ended = tokio::time::timeout(20 * SECOND, others).await;
    drop(unblock);
    ended.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_stop_that_a_handler_requests_starts_no_further_handler() {
    let (queue, log) = (OneKey::new(&["a", "b", "c", "d"]), Log::default());
    let stop = Arc::new(Notify::new());

    let (handlers, requested) = (log.clone(), Arc::clone(&stop));
    let handler = async move |received: Received| {
        let _running = handlers.begin(&received);
        if received.id() == "b" {
            requested.notify_one();
        }
        Ok(())
    };
    let running = Consumer::default().run_until(queue, handler, stop.notified());
    running.await.unwrap();

    assert_eq!(log.get().begun, ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn a_consumer_has_ended_as_soon_as_it_is_dropped() {
    let (queue, log) = (OneKey::new(&["a", "b", "c", "d"]), Log::default());
    let (consumer, enough) = (Consumer::default(), Arc::new(Notify::new()));
    let health = consumer.health();

    let (handlers, has_enough) = (log.clone(), Arc::clone(&enough));
    let handler = async move |received: Received| {
        let _running = handlers.begin(&received);
        if received.id() == "b" {
            has_enough.notify_one();
        }
        Ok(())
    };
    tokio::select! {
        biased;
        () = enough.notified() => {}
        _ = consumer.run_until(queue, handler, pending::<()>()) => unreachable!("no stop"),
    }
    assert_eq!(*health.borrow(), ConsumerHealth::NotConsuming);

    sleep(100 * SECOND).await;
    assert_eq!(log.get().begun, ["a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn a_source_sees_the_task_locals_of_the_caller() {
    let (queue, handler) = (OneKey::new(&["a"]), async |_| Ok(()));

    let running = Consumer::default().run_until(queue.clone(), handler, sleep(SECOND));
    TENANT.scope("acme", running).await.unwrap();

    assert_eq!(*queue.opened_for.lock().unwrap(), Some("acme"));
}

/// With one worker thread, the consumer's loop and the other workers still wait while the first one runs.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_spawned_consumer_starts_no_handler_after_its_deadline() {
    let messages = ["a", "b", "c", "d"].map(|id| (id, None));
    let subscription = Scripted::unordered([Step::Returns(messages.to_vec())]);
    let (log, stop) = (Log::default(), Stop::new());

    let requested = stop.clone();
    let handler = log.handler(Duration::ZERO, move |_| {
        requested.by(Instant::now());
        Settlement::Ack
    });
    let running = async move {
        let (consumer, subscription) = (Consumer::default(), Arc::new(subscription));
        consumer.run(subscription, handler, stop).await
    };
    let report = tokio::spawn(running).await.unwrap();

    assert_eq!(log.get().begun.len(), 1);
    assert_eq!((report.acked, report.given_back), (1, 3));
}
