//! Interceptors that know nothing of recalls or of the task on which a send runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::plugin::{InterceptedSink, Interceptor, Ordering};
use dispatch_api::routes::TenantRoutes;
use dispatch_api::{DeliveryContext, Envelope, Outcome, Sender, Sink, SinkError};
use fastrand::Rng;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep};
use tracing::{Instrument as _, Span};

use super::order::named;
use super::queue::{Queue, ROUND_TRIP, message};
use super::{lost, throttled};
use crate::support::{SECOND, Scripted, SinkResult, busy, stored, table};
use crate::test_size::sized;

const SENDS: u64 = 120;

/// An interceptor's reaction to every error, including `Recalled`.
#[derive(Clone, Copy, Debug)]
enum Reaction {
    RetryAtOnce,
    RetryAfterDelay,
    Replace(Outcome),
    FallBackToQueue,
    FallBackToUnbatched,
}

struct Reacting {
    reaction: Reaction,
    spare: Arc<dyn Sink>,
}

#[async_trait]
impl Interceptor for Reacting {
    async fn deliver(
        &self,
        inner: &dyn Sink,
        hook: &Envelope,
        ctx: &DeliveryContext,
    ) -> SinkResult {
        for _ in 0..2 {
            if let Ok(receipt) = inner.deliver(hook, ctx).await {
                return Ok(receipt);
            }

            match self.reaction {
                Reaction::RetryAtOnce => {}
                Reaction::RetryAfterDelay => sleep(ROUND_TRIP).await,
                Reaction::Replace(outcome) => {
                    return Err(SinkError::transient(outcome, "Replaced", ""));
                }
                Reaction::FallBackToQueue | Reaction::FallBackToUnbatched => {
                    return self.spare.deliver(hook, ctx).await;
                }
            }
        }
        inner.deliver(hook, ctx).await
    }
}

/// Fails its first request, and about half of the next eleven.
fn faulty_queue(seed: u64) -> Queue {
    Queue::new(
        move |request| match (request, Rng::with_seed(seed ^ request).u8(..6)) {
            (1, _) | (..=12, 0) => busy(),
            (..=12, 1) => lost(),
            (..=12, 2) => throttled(1),
            _ => stored(),
        },
    )
}

async fn send_through_failures_and_a_swap(reaction: Reaction, ordering: Ordering, mut rng: Rng) {
    let [old, new] = [(); 2].map(|()| faulty_queue(rng.u64(..)));
    let (spare, unbatched) = (Queue::healthy(), Scripted::new(|_| (ROUND_TRIP, stored())));
    let table_of = |queue: &Queue| {
        let spare = match reaction {
            Reaction::FallBackToUnbatched => Arc::<Scripted>::clone(&unbatched) as Arc<dyn Sink>,
            _ => spare.sink(ordering),
        };
        let sink = InterceptedSink::new(queue.sink(ordering), Reacting { reaction, spare });
        table([named("main", Arc::new(sink))])
    };
    let routes = Arc::new(TenantRoutes::new(table_of(&old)));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");

    let (groups, swap_after) = (rng.u64(1..=3), ROUND_TRIP * rng.u32(5..30) / 10);
    let send = |number| sender.send(message(number, number % groups));
    let deadline = Instant::now() + 30 * SECOND;
    let (earlier, (report, later)) = tokio::join!(join_all((0..SENDS / 2).map(send)), async {
        sleep(swap_after).await;
        let swap = routes.swap(table_of(&new), deadline);
        tokio::join!(swap, join_all((SENDS / 2..SENDS).map(send)))
    });

    assert!(Instant::now() < deadline, "the sends stalled");
    assert!(report.total().is_complete(), "{report:?}");
    for result in earlier.into_iter().chain(later) {
        result.unwrap();
    }

    let mut numbers = BTreeSet::from_iter(unbatched.calls().iter().map(|it| it.number));
    for queue in [&old, &new, &spare] {
        numbers.extend(queue.log().stored.iter().map(|it| it.number));
        if matches!(
            (reaction, ordering),
            (Reaction::Replace(_), Ordering::PerKey)
        ) {
            queue.assert_ordered();
        }
    }
    assert_eq!(numbers, BTreeSet::from_iter(0..SENDS));
    assert!(new.log().requests > 0);
}

#[tokio::test(start_paused = true)]
async fn a_bounded_retry_a_replaced_error_or_a_fallback_loses_nothing_and_does_not_stall() {
    for reaction in [
        Reaction::RetryAtOnce,
        Reaction::RetryAfterDelay,
        Reaction::Replace(Outcome::NotStored),
        Reaction::Replace(Outcome::Unknown),
        Reaction::FallBackToQueue,
        Reaction::FallBackToUnbatched,
    ] {
        for ordering in [Ordering::None, Ordering::PerKey] {
            for seed in 0..sized(1, 10) {
                println!("{reaction:?}, {ordering:?}, seed {seed}");
                // A sender seeds its jitter from the thread's generator.
                fastrand::seed(seed);
                send_through_failures_and_a_swap(reaction, ordering, Rng::with_seed(seed)).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn every_attempt_of_an_interceptor_runs_in_its_callers_span() {
    struct Reading;

    #[async_trait]
    impl Interceptor for Reading {
        async fn deliver(
            &self,
            inner: &dyn Sink,
            hook: &Envelope,
            ctx: &DeliveryContext,
        ) -> SinkResult {
            let read = || match Span::current().metadata().map(|it| it.name()) {
                Some("caller") => Ok(()),
                _ => Err(SinkError::permanent("NoCaller", "")),
            };

            read()?;
            let result = inner.deliver(hook, ctx).await;
            read().and(result)
        }
    }

    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry());
    for ordering in [Ordering::None, Ordering::PerKey] {
        let sink = InterceptedSink::new(faulty_queue(1).sink(ordering), Reading);
        let sender = Sender::new(sink).timeout(30 * SECOND);
        let send = |number| {
            let span = tracing::info_span!("caller");
            sender.send(message(number, 0)).instrument(span)
        };

        let mut results = stream::iter(0..200).map(send).buffered(16);
        while let Some(result) = results.next().await {
            result.unwrap();
            sleep(SECOND * 3 / 10).await;
        }
    }
}
