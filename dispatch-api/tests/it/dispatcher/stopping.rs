//! Graceful shutdown of a dispatcher.

use dispatch_api::dispatch::{Claim, Ended, MemoryOutbox, Outbox, OutboxError};
use dispatch_api::plugin::Ordering;
use tokio::time::{Instant, sleep};

use crate::support::{
    FailingOutbox, NEVER, SECOND, Scripted, named, outbox, settings, start, stored, table,
};

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_deliveries_in_flight_and_releases_the_rest() {
    let sink = Scripted::self_limited(Ordering::PerKeyWhenAwaited, |_| (10 * SECOND, stored()));
    let outbox = outbox(0..5, "acme", "main");
    let running = start(outbox, settings(), table([named("main", &sink)]));
    sleep(15 * SECOND).await;
    let began = Instant::now();
    running.stop.by(began + 30 * SECOND);
    let report = running.run.await.unwrap();
    assert_eq!(began.elapsed(), 5 * SECOND);
    assert_eq!((report.answered, report.unanswered), (1, 0));
    assert_eq!(sink.numbers(), [0, 1]);
    assert_eq!(running.outbox.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn deliveries_in_flight_at_the_deadline_are_retried_after_a_restart() {
    let sink = Scripted::new(|_| (NEVER, stored()));
    let mut settings = settings();
    settings.retry.max_attempts = std::num::NonZeroU32::new(1);
    let outbox = outbox(0..20, "acme", "main");
    let running = start(outbox, settings.clone(), table([named("main", &sink)]));
    sleep(SECOND).await;
    let began = Instant::now();
    running.stop.by(began + 20 * SECOND);
    sleep(SECOND).await;
    running.stop.by(began + 5 * SECOND);
    let report = running.run.await.unwrap();
    assert_eq!(began.elapsed(), 5 * SECOND);
    assert_eq!((report.answered, report.unanswered), (0, 4));
    assert_eq!(running.outbox.len(), 20, "a stop makes no dead letters");

    drop(running.dispatcher);
    let outbox = std::sync::Arc::into_inner(running.outbox).unwrap();
    let sink = Scripted::new(|_| (SECOND, stored()));
    let running = start(outbox, settings, table([named("main", &sink)]));
    sleep(10 * SECOND).await;
    assert!(running.outbox.is_empty());
    let second = sink.calls().iter().filter(|call| call.attempt == 2).count();
    assert_eq!((sink.calls().len(), second), (20, 4));
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_at_its_deadline_although_the_outbox_fails() {
    let sink = Scripted::new(|_| (SECOND, stored()));
    let outbox = FailingOutbox::new(outbox(0..20, "acme", "main"), 0..0, 0..1_000);
    let running = start(outbox, settings(), table([named("main", &sink)]));
    sleep(10 * SECOND).await;
    let began = Instant::now();
    running.stop.by(began + 5 * SECOND);
    running.run.await.unwrap();
    assert_eq!(began.elapsed(), 5 * SECOND);
    assert_eq!(running.outbox.inner.len(), 20);
}

#[tokio::test(start_paused = true)]
async fn deliveries_claimed_under_a_lapsed_lease_are_not_sent_under_the_next() {
    /// An outbox that loses its lease and its deliveries at the given instant, and gets a new lease
    /// at once.
    struct LapsingOutbox(MemoryOutbox, Instant);

    impl Outbox for LapsingOutbox {
        type Key = <MemoryOutbox as Outbox>::Key;

        async fn claim(&self, claim: &mut Claim<Self::Key>) -> Result<(), OutboxError> {
            if Instant::now() < self.1 {
                self.0.claim(claim).await?;
            }
            Ok(())
        }

        async fn settle(&self, ended: &[Ended<Self::Key>]) -> Result<(), OutboxError> {
            self.0.settle(ended).await
        }

        async fn wait(&self) {
            sleep(NEVER).await;
        }

        fn leased_until(&self) -> Option<Instant> {
            Some(if Instant::now() < self.1 {
                self.1
            } else {
                self.1 + 3_600 * SECOND
            })
        }
    }

    let sink = Scripted::new(|_| (10 * SECOND, stored()));
    let outbox = LapsingOutbox(outbox(0..20, "acme", "main"), Instant::now() + 5 * SECOND);
    start(outbox, settings(), table([named("main", &sink)]));
    sleep(60 * SECOND).await;
    assert_eq!(sink.numbers(), [0, 1, 2, 3]);
}
