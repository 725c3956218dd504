//! A wrong system clock and its correction use up no deadline.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use dispatch_api::dispatch::{DispatchSettings, Dispatcher, Stop};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::{Clock, DrainReport, Guarantees, HostServices};
use dispatch_api::routes::{RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use tokio::time::Instant;

use super::fixture::{
    Fixture, HOUR, NO_LIMITS, delivered, hook, request_of, retry, transient, with_key,
};
use super::swaps::named;
use crate::model::QuarantineLimits;
use crate::store::{Kept, Store};
use crate::wait::until;

on_both_stores!(a_slow_clock_and_its_correction_age_nothing);

/// A clock that is this many days behind.
#[derive(Debug)]
struct Slow(AtomicU32);

impl Clock for Slow {
    fn now(&self) -> SystemTime {
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(HostServices::new().unix_ms());
        now - HOUR * 24 * self.0.load(Ordering::Relaxed)
    }
}

impl Slow {
    /// Opens the store again, ten days behind.
    async fn start(store: &mut Fixture) -> (Arc<Self>, HostServices) {
        let clock = Arc::new(Self(AtomicU32::new(10)));
        let services = HostServices::new().with_clock(Arc::<Self>::clone(&clock));
        store.store.close().await.unwrap();
        store.store = Store::open(&store.settings, &services).await.unwrap();
        (clock, services)
    }

    async fn set(&self, days: u32, store: &Fixture) {
        self.0.store(days, Ordering::Relaxed);
        let earliest = (self.now() - HOUR).duration_since(SystemTime::UNIX_EPOCH);
        let earliest = earliest.unwrap().as_millis() as i64;
        until("the store follows", async || {
            store.overview().await.unwrap().now > earliest
        })
        .await;
    }
}

#[derive(Debug)]
struct Down;

#[async_trait]
impl Sink for Down {
    async fn deliver(&self, _: &Envelope, _: &DeliveryContext) -> Result<Receipt, SinkError> {
        Err(transient())
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

async fn dispatch_during(store: &Fixture, services: HostServices, work: impl Future<Output = ()>) {
    let sinks = [named(Arc::new(Down), "main", "down")];
    let routes = RouteTable::new().with_source("github", sinks, HeaderForwarding::Default);
    let routes = Arc::new(TenantRoutes::new(routes));
    let mut settings = DispatchSettings::default();
    settings.breaker = false;
    let dispatcher = Dispatcher::new(Arc::new(store.store.clone()), routes, services, settings);
    tokio::select! {
        _ = dispatcher.run(Stop::new()) => unreachable!("it was not stopped"),
        () = work => {}
    }
}

/// Waits until every undelivered hook has failed once more. None may be dead-lettered.
async fn expect_retries(store: &Fixture) {
    let attempts = async || {
        let rows = store
            .rows("SELECT state, attempts FROM deliveries WHERE state <> 1 ORDER BY hook")
            .await;
        Vec::from_iter(rows.iter().map(|row| {
            assert_eq!(row.get::<i64>("state").unwrap(), 0);
            row.get::<i64>("attempts").unwrap()
        }))
    };
    let before = attempts().await;
    until("the deliveries fail", async || {
        // Ends their backoff.
        store.set_paused("main", false).await.unwrap();
        let after = attempts().await;
        after
            .iter()
            .zip(&before)
            .all(|(after, before)| after > before)
    })
    .await;
}

async fn a_slow_clock_and_its_correction_age_nothing(mut store: Fixture) {
    let (clock, services) = Slow::start(&mut store).await;
    let event = || with_key(hook(), "event", HOUR);
    let finished = store.add_ended(event(), delivered()).await;
    let limits = QuarantineLimits {
        keep: HOUR,
        ..NO_LIMITS
    };
    store
        .quarantine(request_of(&hook()), &limits)
        .await
        .unwrap();
    dispatch_during(&store, services, async {
        for days in [10, 5, 0] {
            clock.set(days, &store).await;
            store.add(hook()).await;
            expect_retries(&store).await;
        }
    })
    .await;
    store.prune().await.unwrap();
    assert!(store.hook(finished).await.unwrap().is_some());

    store.restart(|_| {}).await;
    store.prune().await.unwrap();
    assert_eq!(store.insert(event()).await.unwrap(), Kept::Repeat(finished));
    assert_eq!(store.rows("SELECT 1 FROM quarantine").await.len(), 1);
    dispatch_during(&store, HostServices::new(), expect_retries(&store)).await;
}

#[tokio::test]
async fn a_step_moves_the_times_of_claimed_and_waiting_retries_once() {
    let mut store = Fixture::sqlite().await;
    let (clock, _) = Slow::start(&mut store).await;
    store.add_ended(hook(), retry(HOUR)).await;
    store.add_ended(hook(), retry(Duration::ZERO)).await;
    store
        .rows("UPDATE deliveries SET first_at = 100 * 86400000")
        .await;
    let mut due = store.claim(1).await;
    clock.set(0, &store).await;
    due.extend(store.claim(1).await);
    store.settle(due, retry(HOUR)).await;
    let days = "SELECT (first_at + 3600000) / 86400000 AS day FROM deliveries";
    for row in store.rows(days).await {
        assert_eq!(row.get::<i64>("day").unwrap(), 110);
    }
}
