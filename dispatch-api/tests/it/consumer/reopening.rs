//! Tests how a consumer opens its source, and reopens it after failures.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::{
    Consumer, ConsumerReport, Observer, Settlement, Source, SourceError, Stop, Subscription,
    SubscriptionPlan,
};
use tokio::time::{Instant, sleep};

use super::support::{SECOND, Scripted, Step, acks_after, settings};

type Opened = Result<Scripted, SourceError>;

/// A source whose `open` returns scripted results, and hangs once the script has ended.
#[derive(Debug)]
struct ScriptedSource(Mutex<VecDeque<Opened>>);

#[async_trait]
impl Source for ScriptedSource {
    async fn open(&self, _: &SubscriptionPlan) -> Result<Arc<dyn Subscription>, SourceError> {
        let next = self.0.lock().unwrap().pop_front();
        match next {
            Some(opened) => Ok(Arc::new(opened?)),
            None => std::future::pending().await,
        }
    }

    fn is_missing(&self, error: &SourceError) -> bool {
        error.code() == "Missing"
    }
}

#[derive(Default)]
struct Events(Mutex<Vec<String>>);

impl Observer for Events {
    fn receive_failed(&self, error: &SourceError, _: u64, pause: Duration) {
        let event = format!("{} {}", error.code(), pause.as_millis());
        self.0.lock().unwrap().push(event);
    }

    fn consuming(&self, is_consuming: bool) {
        let event = if is_consuming { "up" } else { "down" };
        self.0.lock().unwrap().push(event.to_owned());
    }
}

fn config(code: &'static str) -> SourceError {
    SourceError::config(code, "")
}

fn unavailable() -> SourceError {
    SourceError::transient("Away", "")
}

fn returns(id: &'static str) -> Step {
    Step::Returns(vec![(id, None)])
}

/// Consumes for ten minutes, with handlers that take one minute each.
async fn run(
    opens: impl IntoIterator<Item = Opened>,
    until_empty: bool,
) -> (Result<ConsumerReport, SourceError>, String) {
    let source = Arc::new(ScriptedSource(Mutex::new(opens.into_iter().collect())));
    let (events, stop) = (Arc::new(Events::default()), Stop::new());
    let mut settings = settings(2);
    settings.until_empty = until_empty;
    let consumer = Consumer::new(settings).with_observer(Arc::clone(&events) as _);
    let (plan, handler) = (SubscriptionPlan::new(), acks_after(60 * SECOND));
    let stopping = async {
        sleep(600 * SECOND).await;
        stop.by(Instant::now() + 3_600 * SECOND);
        sleep(30 * SECOND).await;
    };
    let result = tokio::select! {
        result = consumer.run_source(source, plan, handler, stop.clone()) => result,
        () = stopping => unreachable!("the consumer did not stop"),
    };
    let events = events.0.lock().unwrap().join(", ");
    (result, events)
}

#[tokio::test(start_paused = true)]
async fn an_unavailable_broker_and_a_missing_queue_are_waited_for() {
    let subscription = Scripted::unordered([returns("a")]);
    let opens = [Err(unavailable()), Err(config("Missing")), Ok(subscription)];
    let (report, events) = run(opens, false).await;
    assert_eq!(report.unwrap().acked, 1);
    assert_eq!(events, "Away 200, Missing 2000, up, down");
}

#[tokio::test(start_paused = true)]
async fn the_first_open_fails_on_a_config_error_that_the_consumer_cannot_wait_out() {
    for (code, until_empty) in [("Denied", false), ("Missing", true)] {
        let (report, events) = run([Err(config(code))], until_empty).await;
        assert_eq!((report.unwrap_err().code(), &*events), (code, ""));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_queue_is_opened_again_while_its_handlers_run() {
    let first = Scripted::unordered([returns("a"), Step::Fails(config("Missing"))]);
    let second = Scripted::unordered([returns("b")]);
    let opens = [Ok(first.clone()), Err(config("Denied")), Ok(second.clone())];
    let began = Instant::now();
    let (_, events) = run(opens, false).await;
    assert_eq!(events, "up, down, Missing 1000, Denied 2000, up, down");
    assert_eq!(second.record().receives[0].0 - began, 3 * SECOND);
    assert_eq!(first.settled(Settlement::Ack), ["a"]);
    assert_eq!(second.settled(Settlement::Ack), ["b"]);
    assert!(first.record().closed > 0);
}

#[tokio::test(start_paused = true)]
async fn a_source_that_opens_but_cannot_receive_stays_down() {
    let denied = || Ok(Scripted::unordered([Step::Fails(config("Denied"))]));
    let (_, events) = run([denied(), denied(), denied(), denied()], false).await;
    let expected = "up, down, Denied 1000, up, down, Denied 2000, Denied 4000, Denied 8000";
    assert_eq!(events, expected);
}

#[tokio::test(start_paused = true)]
async fn transient_failures_keep_the_subscription_and_only_the_second_is_an_outage() {
    let fails = || Step::Fails(unavailable());
    let subscription = Scripted::unordered([fails(), returns("a"), fails(), fails(), returns("b")]);
    let (report, events) = run([Ok(subscription)], true).await;
    assert_eq!(report.unwrap().acked, 2);
    assert_eq!(events, "up, Away 200, Away 200, down, Away 400, up, down");
}

#[tokio::test(start_paused = true)]
async fn a_stop_cancels_the_first_attempt_to_open_the_source() {
    let (report, _) = run([], false).await;
    assert_eq!(report.unwrap(), ConsumerReport::default());
}
