//! Successful deliveries share a settlement if the outbox requests it.

use std::sync::Mutex;
use std::time::Duration;

use dispatch_api::__private::prelude::*;
use dispatch_api::Envelope;
use dispatch_api::dispatch::{Claim, Ended, MemoryOutbox, Outbox, OutboxError};
use dispatch_api::message::EnvelopeId;
use dispatch_api::plugin::Ordering;
use tokio::time::{Instant, sleep};

use crate::support::{
    SECOND, Scripted, access_denied, hook, named, settings, start, stored, table,
};
use crate::test_size::sized;

const INTERVAL: Duration = Duration::from_secs(100);

/// An outbox that requests one settlement per `INTERVAL`, and records each settlement.
struct BatchingOutbox {
    inner: MemoryOutbox,
    began: Instant,
    /// The time in seconds and the number of deliveries of each settlement.
    settlements: Mutex<Vec<(u64, usize)>>,
}

fn batching(inner: MemoryOutbox) -> BatchingOutbox {
    BatchingOutbox {
        inner,
        began: Instant::now(),
        settlements: Mutex::default(),
    }
}

impl Outbox for BatchingOutbox {
    type Key = <MemoryOutbox as Outbox>::Key;

    async fn claim(&self, claim: &mut Claim<Self::Key>) -> Result<(), OutboxError> {
        claim.set_settlement_interval(INTERVAL);
        self.inner.claim(claim).await
    }

    async fn settle(&self, ended: &[Ended<Self::Key>]) -> Result<(), OutboxError> {
        let settlement = (self.began.elapsed().as_secs(), ended.len());
        self.settlements.lock().unwrap().push(settlement);
        self.inner.settle(ended).await
    }

    async fn wait(&self) {
        self.inner.wait().await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_settlement_of_successes_is_deferred_and_no_delivery_is_delayed() {
    let sink = Scripted::new(|call| match call.number {
        320 => (Duration::ZERO, access_denied()),
        _ => (Duration::ZERO, stored()),
    });
    let running = start(
        batching(MemoryOutbox::new()),
        settings(),
        table([named("main", &sink)]),
    );
    let outbox = &running.outbox;
    // Each hook's number is the second at which it arrives.
    for second in [10, 20, 30, 300, 310, 320, 330] {
        tokio::time::sleep_until(outbox.began + Duration::from_secs(second)).await;
        outbox.inner.push(&hook(second, "acme"), ["main"]);
    }
    sleep(10 * SECOND).await;
    running.stop.by(Instant::now() + SECOND);
    running.run.await.unwrap();
    assert!(
        sink.calls()
            .iter()
            .all(|call| call.at.as_secs() == call.number)
    );
    // The settlements are triggered by the end of the interval, a success after an idle period, a
    // failure, and the stop.
    let expected = [(100, 3), (300, 1), (320, 2), (340, 1)];
    assert_eq!(*outbox.settlements.lock().unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_never_waits_for_the_capacity_of_unsettled_deliveries() {
    let hooks = sized(600, 3_000);
    for (deliveries, bytes, tenants) in [
        (1, 1 << 30, 1),
        (64, 1 << 30, 1),
        (64, 1 << 30, 50),
        (100_000, 1 << 30, 1),
        (100_000, 400_000, 1),
        (100_000, 400_000, 50),
    ] {
        let mut settings = settings();
        settings.max_inflight = usize::try_into(deliveries).unwrap();
        settings.max_inflight_bytes = usize::try_into(bytes).unwrap();
        let backlog = MemoryOutbox::new();
        for number in 0..hooks {
            backlog.push(&hook(number, &format!("t{}", number % tenants)), ["main"]);
        }
        let sink = Scripted::self_limited(Ordering::None, |call| {
            (Duration::from_millis(1 + call.number % 7), stored())
        });
        let _running = start(batching(backlog), settings, table([named("main", &sink)]));
        sleep(INTERVAL / 2).await;
        assert_eq!(
            sink.calls().len() as u64,
            hooks,
            "{deliveries}, {bytes}, {tenants}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lane_that_stays_full_after_a_settlement_does_not_wait_for_the_next() {
    let mut settings = settings();
    settings.max_inflight_bytes = 400_000.try_into().unwrap();
    let backlog = MemoryOutbox::new();
    for (number, size) in [(1, 10), (2, 100_000), (3, 10)] {
        let (id, body) = (EnvelopeId::v7(number, &[0; 10]), vec![b' '; size]);
        backlog.push(
            &Envelope::new(id, "github", number.cast_signed(), body),
            ["main"],
        );
    }
    let sink = Scripted::new(|call| (Duration::from_secs(call.number), stored()));
    let _running = start(batching(backlog), settings, table([named("main", &sink)]));
    sleep(INTERVAL / 2).await;
    assert_eq!(sink.numbers(), [1, 2, 3]);
}
