//! Tests more sends than the producers can complete within their timeout.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use dispatch_api::{DeliveryContext, Outcome, Sink as _};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::host::{Host, PRODUCERS, envelope, offset, send, store};
use crate::wait::until;

#[tokio::test]
async fn every_tenant_is_served_and_a_record_that_is_turned_away_is_not_stored() {
    let host = Host::start(json!({"timeout_ms": 3_000})).await;
    let sinks = host.tenants("tenant", 0..100 * PRODUCERS).await;
    // Each producer now completes 25 requests a second, and needs four seconds for its topics.
    let round_trip = Duration::from_millis(200);
    host.mock.broker_round_trip_time(1, round_trip).unwrap();

    let sending = join_all(sinks.iter().map(async |sink| {
        let (mut unknown, mut turned_away) = (0, 0);
        loop {
            match send(sink).await {
                Ok(receipt) => {
                    assert!(offset(&receipt) <= unknown);
                    return turned_away;
                }
                Err(error) if error.outcome() == Outcome::Unknown => unknown += 1,
                Err(error) => turned_away += usize::from(error.code() == "QueueFull"),
            }
            sleep(Duration::from_millis(100)).await;
        }
    }));
    let turned_away = timeout(Duration::from_secs(120), sending).await.unwrap();
    assert!(turned_away.iter().sum::<usize>() > 0);
}

#[tokio::test]
async fn a_quiet_tenant_does_not_wait_for_all_partitions_of_a_busy_one() {
    const PARTITIONS: i32 = 400;
    let host = Host::start(json!({"timeout_ms": 20_000})).await;
    let quiet = host.neighbors().await;
    host.mock.create_topic("busy", PARTITIONS, 1).unwrap();
    let busy = host.sink("busy");
    let round_trip = Duration::from_millis(200);
    host.mock.broker_round_trip_time(1, round_trip).unwrap();

    let stored = Cell::new(0);
    let burst = join_all((0..2 * PARTITIONS).map(async |key| {
        let ctx = DeliveryContext::direct().with_ordering_key(key.to_string());
        if busy.deliver(&envelope(), &ctx).await.is_ok() {
            stored.set(stored.get() + 1);
        }
    }));
    let sends = async {
        until("the burst is being stored", async || stored.get() > 0).await;
        join_all(quiet.iter().map(store)).await;
    };

    tokio::select! {
        () = sends => {}
        never = burst.then(|_| pending::<Infallible>()) => match never {},
    }
    let share = f64::from(stored.get()) / f64::from(2 * PARTITIONS);
    assert!(share < 0.75, "{share} of the burst went first");
}
