use super::*;
use dispatch_api::{Outcome, Receipt, SinkError};
use sink_testkit::conformance::Observer;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);

type Script = dyn Fn(&str, Duration) -> Answer + Send + Sync;

/// The start time of a call, and its entries.
type Call = (Duration, Vec<(String, u64)>);

/// Computes each result from the receipt handle and the time, and records every call.
struct Scripted {
    begun: Instant,
    takes: Duration,
    answer: Box<Script>,
    calls: Mutex<Vec<Call>>,
}

impl ChangeVisibility for Arc<Scripted> {
    async fn change(&self, messages: &[(Arc<str>, u64)], _: Instant) -> Vec<Answer> {
        let at = self.begun.elapsed();
        let noted = messages.iter().map(|(handle, s)| (handle.to_string(), *s));
        self.calls.lock().unwrap().push((at, noted.collect()));
        sleep(self.takes).await;
        let answers = messages.iter().map(|(handle, _)| (self.answer)(handle, at));
        answers.collect()
    }
}

impl Scripted {
    /// Returns the start time of each call, in milliseconds.
    fn times(&self) -> Vec<u128> {
        let calls = self.calls.lock().unwrap();
        calls.iter().map(|(at, _)| at.as_millis()).collect()
    }
}

fn extender(
    visibility: Duration,
    takes: Duration,
    answer: impl Fn(&str, Duration) -> Answer + Send + Sync + 'static,
) -> (VisibilityExtender<Arc<Scripted>>, Arc<Scripted>) {
    let scripted = Arc::new(Scripted {
        begun: Instant::now(),
        takes,
        answer: Box::new(answer),
        calls: Mutex::default(),
    });
    let telemetry = QueueTelemetry::new("hooks");
    (
        VisibilityExtender::new(Arc::clone(&scripted), visibility, telemetry),
        scripted,
    )
}

fn fine(_: &str, _: Duration) -> Answer {
    Ok(Receipt::new())
}

fn transient() -> Answer {
    Err(SinkError::transient(Outcome::Unknown, "Timeout", ""))
}

fn begin(extender: &VisibilityExtender<Arc<Scripted>>, handle: &str) -> VisibilityTimeout {
    extender.start(handle.into(), Instant::now())
}

#[tokio::test(start_paused = true)]
async fn a_timeout_is_extended_at_half_of_the_time_left_until_the_message_is_settled() {
    let (extender, calls) = extender(10 * SECOND, Duration::ZERO, fine);
    let message = begin(&extender, "h");
    sleep(24 * SECOND).await;
    assert_eq!(calls.times(), [5_000, 10_000, 15_000, 20_000]);
    let entries = calls.calls.lock().unwrap()[0].1.clone();
    assert_eq!(entries, [("h".to_owned(), 10)]);
    assert!(!message.lease.is_lost());
    assert_eq!(message.lease.until(), Some(calls.begun + 30 * SECOND));
}

#[tokio::test(start_paused = true)]
async fn extensions_that_are_due_together_are_sent_in_batches_of_ten() {
    let (extender, calls) = extender(10 * SECOND, Duration::ZERO, fine);
    for number in 0..25 {
        begin(&extender, &number.to_string());
        // Messages received slightly later join the same batch.
        sleep(Duration::from_millis(10)).await;
    }
    sleep(9 * SECOND).await;
    let mut sizes: Vec<usize> = Vec::new();
    for (_, messages) in &*calls.calls.lock().unwrap() {
        sizes.push(messages.len());
    }
    assert_eq!(sizes, [10, 10, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_settled_or_forgotten_message_is_no_longer_extended() {
    let (extender, calls) = extender(10 * SECOND, Duration::ZERO, fine);
    let (ended, forgotten) = (begin(&extender, "ended"), begin(&extender, "forgotten"));
    sleep(7 * SECOND).await;
    assert!(extender.stop(ended.number).await);
    extender.forget(forgotten.number);
    assert_eq!(extender.shared.state().messages.len(), 0);
    sleep(1_000 * SECOND).await;
    assert_eq!(calls.times(), [5_000]);
    // Extensions resume for a later message.
    begin(&extender, "later");
    sleep(6 * SECOND).await;
    assert_eq!(calls.times().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_settlement_waits_for_the_call_that_extends_its_message() {
    let (extender, _calls) = extender(10 * SECOND, 2 * SECOND, fine);
    let message = begin(&extender, "h");
    sleep(6 * SECOND).await;
    let before = Instant::now();
    assert!(extender.stop(message.number).await);
    assert_eq!(
        before.elapsed(),
        SECOND,
        "the call began at 5 and takes 2 seconds"
    );
}

#[tokio::test(start_paused = true)]
async fn stop_reports_a_lease_lost_by_an_extension_in_flight() {
    let (extender, _calls) = extender(10 * SECOND, 2 * SECOND, |_, _| {
        Err(SinkError::permanent("ReceiptHandleIsInvalid", ""))
    });
    let message = begin(&extender, "h");
    sleep(6 * SECOND).await;
    assert!(!extender.stop(message.number).await);
    assert!(message.lease.is_lost());
}

#[tokio::test(start_paused = true)]
async fn a_lost_lease_is_reported_and_the_rest_of_its_batch_is_still_extended() {
    let (extender, calls) = extender(10 * SECOND, Duration::ZERO, |handle, _| match handle {
        "b" => Err(SinkError::permanent(
            crate::receive::api::RECEIPT_HANDLE_EXPIRED,
            "",
        )),
        _ => Ok(Receipt::new()),
    });
    let messages = ["a", "b", "c"].map(|handle| begin(&extender, handle));
    timeout(6 * SECOND, messages[1].lease.lost()).await.unwrap();
    sleep(10 * SECOND).await;
    let lost = messages.each_ref().map(|message| message.lease.is_lost());
    assert_eq!(lost, [false, true, false]);
    assert!(!extender.stop(messages[1].number).await);
    assert!(extender.stop(messages[0].number).await);
    let calls = calls.calls.lock().unwrap();
    assert!(calls[1..].iter().all(|(_, messages)| messages.len() == 2));
}

#[tokio::test(start_paused = true)]
async fn a_failed_extension_is_retried_before_the_timeout_expires() {
    let (extender, calls) = extender(16 * SECOND, Duration::ZERO, |_, at| {
        match at < 14 * SECOND {
            true => transient(),
            false => Ok(Receipt::new()),
        }
    });
    let message = begin(&extender, "h");
    sleep(15 * SECOND).await;
    assert_eq!(calls.times(), [8_000, 12_000, 14_000]);
    assert!(!message.lease.is_lost());
    assert_eq!(message.lease.until(), Some(calls.begun + 30 * SECOND));
}

#[tokio::test(start_paused = true)]
async fn a_missing_permission_is_logged_as_an_error_at_the_first_denial() {
    let observer = Observer::new();
    let _listening = observer.listen();
    let denied = |_: &str, _| Err(SinkError::config("AccessDenied", ""));
    let (extender, _) = extender(16 * SECOND, Duration::ZERO, denied);
    let _messages = ["h", "i"].map(|handle| begin(&extender, handle));
    sleep(9 * SECOND).await;
    let told = observer.warnings().concat();
    assert!(told.contains("ERROR"), "{told}");
    assert!(told.contains("messages=2"), "{told}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_lost_at_its_timeout_if_no_extension_succeeds() {
    // Covers both calls that fail and calls that hang.
    for takes in [Duration::ZERO, 3_600 * SECOND] {
        let (extender, calls) = extender(16 * SECOND, takes, |_, _| transient());
        let message = begin(&extender, "h");
        timeout(100 * SECOND, message.lease.lost()).await.unwrap();
        assert_eq!(calls.begun.elapsed(), 16 * SECOND);
        assert!(calls.times().len() < 20, "{:?}", calls.times());
        assert!(!extender.stop(message.number).await);
    }
}

#[tokio::test(start_paused = true)]
async fn extensions_stop_at_the_twelve_hour_limit_with_one_warning() {
    let observer = Observer::new();
    let _listening = observer.listen();
    let (extender, calls) = extender(3_600 * SECOND, Duration::ZERO, fine);
    let messages = ["h", "i", "j"].map(|handle| begin(&extender, handle));
    sleep(11 * 3_600 * SECOND).await;
    assert!(observer.warnings().is_empty());
    for message in &messages {
        message.lease.lost().await;
    }
    let (leased, limit) = (calls.begun.elapsed(), 12 * 3_600 * SECOND);
    assert!(leased < limit && leased > limit - 60 * SECOND, "{leased:?}");
    for (at, messages) in &*calls.calls.lock().unwrap() {
        assert!(*at + Duration::from_secs(messages[0].1) < limit, "{at:?}");
    }
    let shown = observer.warnings().concat();
    assert_eq!(shown.matches("12-hour").count(), 1, "{shown}");
    assert!(shown.contains("hooks"), "{shown}");
}

#[tokio::test(start_paused = true)]
async fn two_hundred_messages_with_two_second_timeouts_keep_their_leases() {
    let (extender, calls) = extender(2 * SECOND, Duration::from_millis(200), fine);
    let messages: Vec<VisibilityTimeout> =
        (0..200).map(|n| begin(&extender, &n.to_string())).collect();
    sleep(6 * SECOND).await;
    assert!(messages.iter().all(|message| !message.lease.is_lost()));
    assert_eq!(calls.times().len(), 5 * 20, "five rounds of twenty calls");
}

#[test]
fn messages_of_a_runtime_that_ended_do_not_stop_those_of_another() {
    let runtime = || {
        runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
    };
    let first = runtime();
    let (extender, _calls) = first.block_on(async { extender(SECOND, Duration::ZERO, fine) });
    first.block_on(async { begin(&extender, "first") });
    drop(first);
    let second = runtime();
    second.block_on(async {
        let message = begin(&extender, "second");
        sleep(Duration::from_millis(1_500)).await;
        assert!(!message.lease.is_lost());
        assert!(extender.stop(message.number).await);
    });
}

#[tokio::test(start_paused = true)]
async fn the_task_ends_with_the_extender() {
    let (extender, _) = extender(600 * SECOND, Duration::ZERO, fine);
    let message = begin(&extender, "h");
    sleep(SECOND).await;
    extender.forget(message.number);
    drop(extender);
    sleep(SECOND).await;
    assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
}
