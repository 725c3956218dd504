//! A FIFO group keeps its order through failed requests, swaps, cancellations and neglect.

use std::collections::HashSet;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::plugin::{BuiltSink, InterceptedSink, Interceptor, Ordering};
use dispatch_api::routes::{NamedSink, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Sender, Sink, SinkError};
use fastrand::Rng;
use futures_util::FutureExt as _;
use futures_util::future::{maybe_done, try_join_all};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::queue::{Queue, ROUND_TRIP, intercepted, message};
use super::{lost, throttled};
use crate::support::{SECOND, SinkResult, busy, hook, stored, table};
use crate::test_size::sized;

pub(super) fn named(name: impl ToString, sink: Arc<dyn Sink>) -> NamedSink {
    NamedSink::new(name.to_string(), BuiltSink::new(sink))
}

/// `SENDER_SEEDS` sets the number of seeds.
#[tokio::test(start_paused = true)]
async fn every_seed_stores_each_group_once_and_in_order() {
    let seeds = std::env::var("SENDER_SEEDS").map_or(sized(20, 100), |it| it.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        // A sender seeds its jitter from the thread's generator.
        fastrand::seed(seed);
        run(Rng::with_seed(seed)).await;
    }
}

fn faulty_queue(seed: u64) -> Queue {
    Queue::new(
        move |request| match Rng::with_seed(seed ^ request).u8(..25) {
            0 => busy(),
            1 => lost(),
            2 => throttled(1),
            3 => Err(SinkError::permanent("Rejected", "")),
            _ => stored(),
        },
    )
}

fn draw_sinks(queues: &[Queue], rng: &mut Rng) -> Vec<NamedSink> {
    let sinks = queues.iter().enumerate().map(|(index, queue)| {
        let sink = queue.sink_with(Ordering::PerKey, |settings| match rng.u8(..6) {
            0 => settings.awaited.as_mut().unwrap().queue_max_tenant_entries = rng.usize(3..50),
            1 => settings.awaited.as_mut().unwrap().queue_max_entries = rng.usize(3..50),
            2 => settings.queue_max_bytes = rng.usize(3..50),
            _ => {}
        });
        named(
            index,
            if rng.bool() {
                intercepted(sink, || ())
            } else {
                sink
            },
        )
    });
    sinks.collect()
}

async fn run(mut rng: Rng) {
    let queues = Vec::from_iter((0..rng.u8(1..=2)).map(|_| faulty_queue(rng.u64(..))));
    let routes = Arc::new(TenantRoutes::new(table(draw_sinks(&queues, &mut rng))));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");
    let groups = rng.choice([1, 3, 30]).unwrap();

    let mut kept = Vec::new();
    for number in 0..300 {
        let mut send = Box::pin(maybe_done(sender.send(message(number, rng.u64(..groups)))));
        (&mut send).now_or_never();
        let send = async move {
            (&mut send).await;
            (number, send.as_mut().take_output().unwrap())
        };
        match rng.u8(..20) {
            0 => drop(tokio::spawn(tokio::time::timeout(
                ROUND_TRIP * rng.u32(..20),
                send,
            ))),
            1 => kept.push(send.boxed()),
            _ => kept.push(tokio::spawn(send).map(Result::unwrap).boxed()),
        }

        if rng.u8(..30) == 0 {
            sleep(ROUND_TRIP * rng.u32(..40) / 10).await;
        }
        if rng.u8(..100) == 0 {
            let (routes, sinks) = (Arc::clone(&routes), draw_sinks(&queues, &mut rng));
            let deadline = Instant::now() + SECOND * rng.u32(..2);
            tokio::spawn(async move { routes.swap_tenant("acme", Some(sinks), deadline).await });
        }
    }

    let mut confirmed = HashSet::new();
    for send in kept.into_iter().rev() {
        match send.await {
            (number, Ok(_)) => _ = confirmed.insert(number),
            (_, Err(error)) => assert_eq!(error.code(), "Rejected", "{error}"),
        }
    }
    for queue in queues {
        queue.assert_ordered();
        let stored = HashSet::from_iter(queue.log().stored.iter().map(|it| it.number));
        assert!(confirmed.is_subset(&stored));
    }
}

#[tokio::test(start_paused = true)]
async fn sends_that_wait_during_a_swap_to_a_fifo_queue_are_not_overtaken() {
    let standard = named("main", Queue::healthy().sink_for(Ordering::None, 1_024));
    let routes = Arc::new(TenantRoutes::new(table([standard])));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");
    let send = |number| sender.send(message(number, number % 2));
    let earlier = tokio::spawn(try_join_all((0..1_200).map(send)));
    sleep(ROUND_TRIP / 2).await;

    let fifo = Queue::new(|request| if request == 2 { busy() } else { stored() });
    let sinks = vec![named("main", fifo.sink(Ordering::PerKey))];
    routes
        .swap_tenant("acme", Some(sinks), Instant::now())
        .await;
    try_join_all((1_200..1_300).map(send)).await.unwrap();
    earlier.await.unwrap().unwrap();
    assert_eq!(fifo.log().stored.len(), 1_300 - 1_024);
    fifo.assert_ordered();
}

#[tokio::test(start_paused = true)]
async fn an_interceptor_can_fall_back_to_another_fifo_queue() {
    struct Fallback(Arc<dyn Sink>);
    #[async_trait]
    impl Interceptor for Fallback {
        async fn deliver(
            &self,
            inner: &dyn Sink,
            hook: &Envelope,
            ctx: &DeliveryContext,
        ) -> SinkResult {
            match inner.deliver(hook, ctx).await {
                Err(_) => self.0.deliver(hook, ctx).await,
                stored => stored,
            }
        }
    }

    let (down, spare) = (Queue::new(|_| busy()), Queue::healthy());
    let fallback = Fallback(spare.sink(Ordering::PerKey));
    let sender = Sender::new(InterceptedSink::new(down.sink(Ordering::PerKey), fallback));
    try_join_all((0..100).map(|it| sender.send(message(it, 0))))
        .await
        .unwrap();
    assert_eq!(spare.log().requests, 10);
    spare.assert_ordered();
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_is_down_does_not_delay_the_same_group_of_another() {
    let filtered = |event: &str, queue: Queue| {
        let filter = serde_json::from_value(json!({ "event_type": event })).unwrap();
        named(event, queue.sink(Ordering::PerKey)).with_filter(filter)
    };
    let sinks = [
        filtered("order", Queue::new(|_| busy())),
        filtered("invoice", Queue::healthy()),
    ];
    let routes = Arc::new(TenantRoutes::new(table(sinks)));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");
    let send = |event| sender.send(hook(0, "acme").with_event_type(event));
    let stuck = tokio::spawn(send("order"));
    sleep(SECOND).await;

    let unrelated = vec![named("own", Queue::healthy().sink(Ordering::None))];
    routes
        .swap_tenant("globex", Some(unrelated), Instant::now())
        .await;
    send("invoice").await.unwrap();
    assert!(!stuck.is_finished());
}
