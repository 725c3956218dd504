//! The limits on a sender's requests, bytes and rate.

use std::num::NonZeroU32;
use std::time::Duration;

use dispatch_api::plugin::{BuiltSink, Ordering};
use dispatch_api::routes::{DeliveryOptions, NamedSink, RateLimit, RouteTable, TenantRoutes};
use dispatch_api::{Outcome, Outgoing, Sender};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::queue::{Queue, ROUND_TRIP, message};
use crate::endpoints::model::{ANY, Endpoint, Model};
use crate::support::{NEVER, SECOND, Scripted, declaring, hook, named, stored, table, with_files};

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
    for (tenants, bytes, expected) in [(1, 10, 2_000), (1, 1 << 17, 256), (4, 1 << 17, 512)] {
        let sink = Scripted::self_limited(Ordering::None, |_| (NEVER, stored()));
        let sender = super::sender(&sink);
        let hook = hook(0, "").with_body(vec![b' '; bytes]);

        let mut sends = JoinSet::new();
        for number in 0..2_000 {
            let tenant = (number % tenants).to_string();
            sends.spawn(sender.send(Outgoing::from(hook.clone()).tenant(tenant)));
        }
        sleep(SECOND).await;
        assert_eq!(sink.calls().len(), expected, "{tenants} × {bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn busy_sinks_share_half_of_the_open_files() {
    let endpoints = [(); 4].map(|()| Endpoint::start(Model::new(ANY, 1_000)));
    let (all, services) = (Endpoint::start(Model::new(ANY, 1_000)), with_files(512));
    for sinks in [endpoints.clone(), [(); 4].map(|()| all.clone())] {
        let mut routes = table([]);
        for (tenant, endpoint) in sinks.iter().enumerate() {
            let sink = BuiltSink::new(declaring(endpoint.sink(), &services));
            let sink = NamedSink::new(tenant.to_string(), sink);
            routes = RouteTable::with_tenant(routes, tenant.to_string(), [sink]);
        }
        let sender = Sender::for_routes(TenantRoutes::new(routes), "github");

        // Each tenant starts while the earlier ones have all the files that they can get.
        let mut sends = JoinSet::new();
        for tenant in ["0", "1", "2", "3"] {
            let count = if tenant == "0" { 3_000 } else { 700 };
            sends.spawn(try_join_all(
                (0..count).map(|it| sender.send(hook(it, tenant))),
            ));
            sleep(8 * SECOND).await;
        }
        assert!(sends.join_all().await.iter().all(Result::is_ok));
    }

    assert!((190..=256).contains(&all.log().peak), "{}", all.log().peak);
    assert!(endpoints.iter().all(|it| it.log().peak >= 48));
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
