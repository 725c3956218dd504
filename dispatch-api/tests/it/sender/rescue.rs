//! The deliveries that a swap takes from a sink, and those that it leaves there.

use std::num::NonZeroUsize;
use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::dispatch::MemoryOutbox;
use dispatch_api::message::{EnvelopeId, Message};
use dispatch_api::plugin::{
    Capacity, Description, HostServices, InterceptedSink, Interceptor, ManagedSink, Ordering,
    Problems, Publish,
};
use dispatch_api::routes::{NamedSink, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Guarantees, Sender, Sink, SinkError};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::order::named;
use super::queue::{Queue, ROUND_TRIP};
use crate::support::{self, SECOND, Scripted, SinkResult, busy, hook, stored, table};

const MESSAGES: u64 = 200;

#[derive(Clone, Copy, Debug)]
enum Engine {
    Sender,
    Dispatcher,
}

/// Moves the tenant during the first request.
async fn deliver_across_a_swap(engine: Engine, old: Vec<NamedSink>, new: Vec<NamedSink>) {
    let swap = async |routes: &TenantRoutes| {
        sleep(ROUND_TRIP / 2).await;
        routes.swap_tenant("acme", Some(new), Instant::now()).await
    };

    match engine {
        Engine::Sender => {
            let routes = Arc::new(TenantRoutes::new(table(old)));
            let sender = Sender::for_routes(Arc::clone(&routes), "github");
            let sends = (0..MESSAGES).map(|number| sender.send(hook(number, "acme")));
            tokio::join!(try_join_all(sends), swap(&routes)).0.unwrap();
        }
        Engine::Dispatcher => {
            let outbox = support::outbox(0..MESSAGES, "acme", "old");
            let running = support::start(outbox, support::settings(), table(old));
            swap(&running.routes).await;
            sleep(60 * SECOND).await;
            assert!(running.outbox.is_empty());
        }
    }
}

fn one_request_at_a_time(queue: &Queue) -> Arc<dyn Sink> {
    queue.sink_with(Ordering::None, |settings| {
        settings.adaptive_inflight = false;
        settings.max_inflight = NonZeroUsize::MIN;
    })
}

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
            Err(error) if error.code() != "Recalled" => self.0.deliver(hook, ctx).await,
            result => result,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn queued_deliveries_move_only_after_a_failure_and_a_fallback_stays() {
    for engine in [Engine::Sender, Engine::Dispatcher] {
        for (result, expected) in [(stored(), [200, 0, 0]), (busy(), [0, 10, 190])] {
            let [old, spare, new] = [
                Queue::new(move |_| result.clone()),
                Queue::healthy(),
                Queue::healthy(),
            ];
            let fallback = Fallback(spare.sink(Ordering::None));
            let sink = InterceptedSink::new(one_request_at_a_time(&old), fallback);
            let (from, to) = (
                named("old", Arc::new(sink)),
                named("new", new.sink(Ordering::None)),
            );

            deliver_across_a_swap(engine, vec![from], vec![to]).await;

            let counts = [old, spare, new].map(|queue| queue.log().stored.len());
            assert_eq!(counts, expected, "{engine:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_that_waited_for_capacity_keeps_its_position_at_the_new_sink() {
    let old = Scripted::new(|_| (SECOND, stored()));
    let [kept, new] =
        [(); 2].map(|()| Scripted::self_limited(Ordering::None, |_| (SECOND, stored())));
    let kept = support::named("kept", &kept);
    let route = |name, sink| vec![support::named(name, sink), kept.clone()];

    deliver_across_a_swap(Engine::Sender, route("old", &old), route("new", &new)).await;

    assert_eq!(old.numbers(), Vec::from_iter(0..8));
    assert_eq!(new.numbers(), Vec::from_iter(8..MESSAGES));
}

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
struct NoOptions {}

/// Pipelines its messages as the NATS and Kafka plugins do, and gets no response.
#[derive(Debug)]
struct Silent;

#[async_trait]
impl Publish for Silent {
    type Options = NoOptions;
    type Record = ();

    fn new(_: NoOptions, _: &HostServices, problems: Problems) -> Result<Self, Problems> {
        problems.into_result(Self)
    }

    fn describe(&self) -> Description {
        Description::new("silent", "localhost", "hooks")
    }

    fn encode(&self, _: &Message<'_>) -> Result<(), SinkError> {
        Ok(())
    }

    async fn send(&self, (): (), deadline: Instant) -> SinkResult {
        sleep_until(deadline).await;
        super::lost()
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
            .with_ordering(Ordering::PerKey)
            .with_capacity(Capacity::Own)
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_tenant_does_not_wait_behind_the_large_hooks_of_others() {
    let old = ManagedSink::<Silent>::from_options(&json!({}), &HostServices::new()).unwrap();
    let outbox = MemoryOutbox::new();
    for number in 0..4 {
        let large = Envelope::new(
            EnvelopeId::v7(number, &[1; 10]),
            "github",
            0,
            vec![0; 2 << 20],
        );
        outbox.push(&large.with_tenant(number.to_string()), ["old"]);
    }
    let running = support::start(
        outbox,
        support::settings(),
        table([named("old", Arc::new(old))]),
    );
    sleep(SECOND).await;
    running.outbox.push(&hook(7, "acme"), ["old"]);
    sleep(SECOND).await;

    let new = Scripted::new(|_| (ROUND_TRIP, stored()));
    let sinks = Some(vec![support::named("new", &new)]);
    running
        .routes
        .swap_tenant("acme", sinks, Instant::now())
        .await;
    sleep(Silent.timeout()).await;

    assert_eq!(new.numbers(), [7]);
}

#[tokio::test(start_paused = true)]
async fn a_swap_after_a_failure_does_not_wait_for_the_next_one() {
    let (old, new) = (Queue::new(|_| busy()), Queue::healthy());
    let routes = Arc::new(TenantRoutes::new(table([named(
        "old",
        one_request_at_a_time(&old),
    )])));
    let sender = Sender::for_routes(Arc::clone(&routes), "github");
    for number in 0..50 {
        tokio::spawn(sender.send(hook(number, "acme")));
    }

    sleep(ROUND_TRIP * 5 / 4).await;
    let sinks = Some(vec![named("new", new.sink(Ordering::None))]);
    routes.swap_tenant("acme", sinks, Instant::now()).await;
    sleep(ROUND_TRIP / 4).await;

    // Only the ten sends of the second request remain, because the swap has ended the backoffs.
    assert_eq!(new.log().stored.len(), 40);
}
