//! The limits on a sender's requests, bytes and rate.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::plugin::{HostServices, InterceptedSink, Interceptor, Ordering};
use dispatch_api::routes::{DeliveryOptions, RateLimit, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Outgoing, Sender, Sink};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::queue::{Queue, ROUND_TRIP, message};
use crate::endpoints::model::{ANY, Endpoint, Model};
use crate::support::{
    NEVER, SECOND, Scripted, SinkResult, declaring, hook, named, stored, table, with_files,
};

#[tokio::test(start_paused = true)]
async fn a_rate_limit_holds_for_sends_that_overlap_and_for_those_that_do_not() {
    for ordering in [Ordering::None, Ordering::PerKey] {
        for callers in [1, 10] {
            let sink = Scripted::self_limited(ordering, |_| (SECOND / 50, stored()));
            let mut options = DeliveryOptions::default();
            options.rate_limit = RateLimit::new(20.0, NonZeroU32::new(5).unwrap());
            let routes = TenantRoutes::new(table([named("main", &sink).with_options(options)]));
            let (sender, began) = (Sender::for_routes(routes, "github"), Instant::now());

            for _ in 0..200 / callers {
                let sends = (0..callers).map(|number| sender.send(hook(number, "acme")));
                try_join_all(sends).await.unwrap();
            }
            let millis = began.elapsed().as_millis();
            assert!(
                (9_750..9_900).contains(&millis),
                "{ordering:?}, {callers}: {millis}"
            );

            let hurried = sender.timeout(Duration::from_millis(10));
            let error = hurried.send(hook(0, "acme")).await.unwrap_err();
            assert_eq!(
                (error.code(), error.outcome()),
                ("Timeout", Outcome::NotStored)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bytes_bound_the_sends_of_a_tenant_and_of_a_sink() {
    // The tenants, the size of a body, and the deliveries at the sink.
    for (tenants, bytes, expected) in [
        (1, 10, 2_500),
        (1, 1 << 14, 2_048),
        (1, 1 << 16, 1_024),
        (4, 1 << 17, 768),
    ] {
        let sink = Scripted::self_limited(Ordering::None, |_| (NEVER, stored()));
        let sender = super::sender(&sink);
        let hook = hook(0, "").with_body(vec![b' '; bytes]);

        let mut sends = JoinSet::new();
        for number in 0..2_500 {
            let tenant = (number % tenants).to_string();
            sends.spawn(sender.send(Outgoing::from(hook.clone()).tenant(tenant)));
        }
        sleep(SECOND).await;
        assert_eq!(sink.calls().len(), expected, "{tenants} × {bytes}");
    }
}

/// Counts each request of the inner sink as a connection of the host.
struct Connected(HostServices);

#[async_trait]
impl Interceptor for Connected {
    async fn deliver(
        &self,
        inner: &dyn Sink,
        hook: &Envelope,
        ctx: &DeliveryContext,
    ) -> SinkResult {
        let mut connection = self.0.pooled_connections(|| ());
        connection.record(1, 0);
        inner.deliver(hook, ctx).await
    }
}

#[tokio::test(start_paused = true)]
async fn the_busy_sinks_of_a_host_share_half_of_its_open_files() {
    let (shared, services) = (Endpoint::start(Model::new(ANY, 1_000)), with_files(512));
    let own = [(); 4].map(|()| Endpoint::start(Model::new(ANY, 1_000)));
    for endpoints in [own.clone(), [(); 4].map(|()| shared.clone())] {
        // Each sender starts while the earlier ones have all the files that they can get.
        let mut sends = JoinSet::new();
        for (endpoint, count) in endpoints.iter().zip([4_000, 1_000, 700, 400]) {
            let sink = InterceptedSink::new(endpoint.sink(), Connected(services.clone()));
            let sender = Sender::from(declaring(Arc::new(sink), &services));
            sends.spawn(try_join_all(
                (0..count).map(|it| sender.send(hook(it, "acme"))),
            ));
            sleep(7 * SECOND).await;
        }
        assert!(sends.join_all().await.iter().all(Result::is_ok));
    }

    // A sink may always have its first 8 requests.
    let peak = shared.log().peak;
    assert!((240..=256 + 3 * 8).contains(&peak), "{peak}");
    assert!(own.iter().all(|it| it.log().peak >= 48));
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_one_rate_limit_delays_no_send_to_another_sink() {
    let sink = |event: &str, rate| {
        let filter = serde_json::from_value(serde_json::json!({ "event_type": event })).unwrap();
        let mut options = DeliveryOptions::default();
        options.rate_limit = RateLimit::new(rate, NonZeroU32::MIN);
        let sink = named(event, &Scripted::new(|_| (SECOND / 50, stored())));
        sink.with_filter(filter).with_options(options)
    };
    let routes = TenantRoutes::new(table([sink("limited", 1.0), sink("free", 0.0)]));
    let sender = Sender::for_routes(routes, "github");
    let send = |event| sender.send(Outgoing::text("").event_type(event));

    let _backlog = JoinSet::from_iter((0..100).map(|_| send("limited")));
    sleep(SECOND / 2).await;
    let began = Instant::now();
    send("free").await.unwrap();
    assert_eq!(began.elapsed(), SECOND / 50);
}

#[tokio::test(start_paused = true)]
async fn callers_that_return_slowly_still_fill_the_batches_of_their_groups() {
    let queue = Queue::healthy();
    let (sender, began) = (Sender::from(queue.sink(Ordering::PerKey)), Instant::now());
    let mut callers = JoinSet::new();
    for (caller, sender) in (0..100).zip(vec![sender; 100]) {
        callers.spawn(async move {
            for number in 0..20 {
                sender.send(message(number, caller % 10)).await.unwrap();
                sleep(ROUND_TRIP * caller as u32 / 2_000).await;
            }
        });
    }
    callers.join_all().await;
    assert!(began.elapsed() <= 24 * ROUND_TRIP, "{:?}", began.elapsed());
}
