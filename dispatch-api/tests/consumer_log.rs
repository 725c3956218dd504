//! The log output of consumers, options and filters.
//!
//! This is a separate binary because `tracing` caches the enabled call sites per process, and
//! subscribers that are installed and removed beside other tests race with that cache.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on stops here")]

#[path = "consumer_log/blocking.rs"]
mod blocking;
#[path = "consumer_log/filters.rs"]
mod filters;
#[allow(dead_code, reason = "shared with the other tests of the consumer")]
#[path = "it/consumer/support.rs"]
mod support;
#[path = "../../sink-testkit/tests/shared/wait.rs"]
mod wait;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dispatch_api::consume::{
    Consumer, LogObserver, Observer, Received, SettleError, Settlement, SourceError, Stop,
};
use dispatch_api::{ErrorClass, Outgoing, Sender};
use sink_testkit::doubles::MemoryQueue;
use tokio::time::{Instant, sleep};
use tracing::subscriber::DefaultGuard;

use crate::support::{HealthHistory, SECOND, Scripted, Step, acks_after, settings, start};

/// The captured log output.
#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl CapturedLog {
    fn capture() -> (Self, DefaultGuard) {
        let log = Self::default();
        let written = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::INFO)
            .with_ansi(false)
            .with_writer(move || written.clone())
            .finish();
        (log, tracing::subscriber::set_default(subscriber))
    }

    fn count(&self, words: &str) -> usize {
        let text = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        text.matches(words).count()
    }
}

async fn run(
    subscription: &Scripted,
    handler: impl Fn(Received) -> Result<Settlement, ()> + Send + Sync + 'static,
) {
    let mut settings = settings(4).with_breaker();
    settings.until_empty = true;
    settings.handler_timeout = SECOND;
    let handler = Arc::new(handler);
    Consumer::new(settings)
        .run(
            Arc::new(subscription.clone()),
            move |received: Received| {
                let handler = Arc::clone(&handler);
                async move {
                    match handler(received) {
                        Ok(settlement) => settlement,
                        Err(()) => std::future::pending().await,
                    }
                }
            },
            Stop::new(),
        )
        .await;
}

#[tokio::test(start_paused = true)]
async fn consumer_events_are_logged_and_repeated_failures_are_rate_limited() {
    seven_of_a_hundred_failed_receives_are_logged_and_so_is_the_recovery().await;
    panics_time_outs_and_failed_settlements_are_each_logged_once_a_minute().await;
    every_deletion_is_logged_and_dead_letters_once_a_minute().await;
    an_open_breaker_is_logged_and_so_is_the_recovery().await;
    a_drop_is_logged_once_with_any_observer_and_a_handlers_log_names_its_message().await;
    a_stop_logs_its_pending_work_once().await;
}

async fn every_deletion_is_logged_and_dead_letters_once_a_minute() {
    let (log, _guard) = CapturedLog::capture();
    let messages = ["a", "b", "lost", "last 1", "last 2"].map(|id| (id, None));
    let subscription = Scripted::unordered([Step::Returns(messages.to_vec())]);
    subscription.fail_next_settlement("lost", SettleError::Lost(None));
    run(&subscription, |_| Ok(Settlement::Drop)).await;
    assert_eq!(log.count("deleted from the queue hook_id=\"hook of "), 2);
    assert_eq!(
        log.count("dead-lettered after its last attempt hook_id=\"hook of last"),
        1
    );
}

async fn a_drop_is_logged_once_with_any_observer_and_a_handlers_log_names_its_message() {
    let observers: [Arc<dyn Observer>; 2] = [
        Arc::new(HealthHistory::default()),
        Arc::new(LogObserver::new()),
    ];
    for observer in observers {
        let (log, _guard) = CapturedLog::capture();
        let subscription = Scripted::unordered([Step::Returns(vec![("m1", None)])]);
        let mut settings = settings(1);
        settings.until_empty = true;
        let handler = |_: Received| async {
            tracing::warn!("giving up");
            Settlement::Drop
        };
        let consumer = Consumer::new(settings).with_observer(observer);
        consumer
            .run(Arc::new(subscription), handler, Stop::new())
            .await;
        assert_eq!(log.count("deleted from the queue"), 1);
        assert_eq!(log.count("handler{message_id=\"m1\"}"), 1);
    }
}

async fn a_stop_logs_its_pending_work_once() {
    let (log, _guard) = CapturedLog::capture();
    let subscription = Scripted::unordered([Step::Returns(vec![("m", None)])]);
    let (stop, running) = start(&subscription, settings(2), acks_after(10 * SECOND));
    for seconds in [60, 30] {
        sleep(SECOND).await;
        stop.by(Instant::now() + seconds * SECOND);
    }
    running.await.unwrap();
    assert_eq!(log.count("stopping"), 1);
    assert_eq!(log.count("handlers=1 receives=1 timeout_ms=60000"), 1);
}

async fn an_open_breaker_is_logged_and_so_is_the_recovery() {
    let (log, _guard) = CapturedLog::capture();
    let steps =
        ["a", "b", "c", "d", "e", "good"].map(|id| Step::ReturnsAfter(SECOND, vec![(id, None)]));
    run(&Scripted::unordered(steps), |received| {
        match received.id() {
            "good" => Ok(Settlement::Ack),
            _ => Ok(Settlement::Retry),
        }
    })
    .await;
    assert_eq!(log.count("the circuit breaker is open"), 1);
    assert_eq!(log.count("the consumer has recovered"), 1);
}

async fn seven_of_a_hundred_failed_receives_are_logged_and_so_is_the_recovery() {
    let (log, _guard) = CapturedLog::capture();
    let failed = || SourceError::new(ErrorClass::Config, "AccessDenied", "allow it");
    let mut steps: Vec<Step> = (0..100).map(|_| Step::Fails(failed())).collect();
    steps.push(Step::Returns(vec![("m", None)]));
    run(&Scripted::unordered(steps), |_| Ok(Settlement::Ack)).await;
    assert_eq!(log.count("cannot receive; retrying"), 7);
    assert_eq!(log.count("config: AccessDenied: allow it"), 7);
    assert_eq!(log.count("receiving again"), 1);
    assert_eq!(log.count("consumer{source=\"scripted\"}"), 8);
}

async fn panics_time_outs_and_failed_settlements_are_each_logged_once_a_minute() {
    let (log, _guard) = CapturedLog::capture();
    const IDS: [&str; 4] = ["panics", "takes too long", "is lost", "is lost too"];
    let messages = || IDS.map(|id| (id, None)).to_vec();
    let subscription = Scripted::unordered([
        Step::Returns(messages()),
        Step::ReturnsAfter(30 * SECOND, messages()),
        Step::ReturnsAfter(Duration::from_secs(40), messages()),
    ]);
    subscription.fail_next_settlement("is lost", SettleError::Lost(None));
    subscription.fail_next_settlement("is lost too", SettleError::Lost(None));
    run(&subscription, |received| {
        assert!(received.id() != "panics", "a panic");
        match received.id() {
            "takes too long" => Err(()),
            _ => Ok(Settlement::Ack),
        }
    })
    .await;
    assert_eq!(log.count("a handler panicked"), 2, "at 0 s and at 70 s");
    assert_eq!(log.count("exceeded handler_timeout"), 2);
    assert_eq!(
        log.count("count=2"),
        2,
        "the one that was not logged is counted"
    );
    assert_eq!(log.count("was not confirmed"), 1);
    assert_eq!(log.count("consumer{source=\"scripted\"}"), 5);
}

#[tokio::test(start_paused = true)]
async fn a_handlers_errors_are_logged_with_the_message_id_up_to_a_limit() {
    let (log, _guard) = CapturedLog::capture();
    let queue = MemoryQueue::new();
    for _ in 0..150 {
        Sender::new(queue.clone())
            .send(Outgoing::text("x"))
            .await
            .unwrap();
    }
    let handler = async |_| Err("out of stock".into());
    let running = Consumer::default().run_until(queue, handler, sleep(30 * SECOND));
    assert!(running.await.unwrap().retried > 150);
    assert_eq!(log.count("the handler failed message_id=\"message-"), 100);
    assert_eq!(log.count("error=out of stock"), 100);
}

#[test]
fn deserialized_options_warn_of_each_ignored_key() {
    #[derive(serde::Deserialize)]
    struct Config {
        sink: sink_sqs::SinkOptions,
        queue: sink_sqs::QueueOptions,
    }
    let (log, _guard) = CapturedLog::capture();
    let config: Config = toml::from_str(
        "sink = { region = 'r', format = 'canary', mesage_group_id = 'g', http.proxxy = 'canary' }
         queue = { wait_ms = 5, max_attempts = 3 }",
    )
    .unwrap();
    assert_eq!(
        (config.sink.region.as_deref(), config.queue.wait_ms),
        (Some("r"), Some(5))
    );
    for warning in [
        "`format` of a sink is ignored: use the sink's `from_options` or `with_format`",
        "`mesage_group_id` of a sink is ignored: check its spelling",
        "`http.proxxy` of a sink is ignored",
        "`max_attempts` of a source is ignored: use `BuiltSource::from_table`",
    ] {
        assert_eq!(log.count(warning), 1, "{warning}");
    }
    assert_eq!((log.count("WARN"), log.count("canary")), (4, 0));
}
