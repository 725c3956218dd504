//! Tests more sends than the producers can complete within their timeout.

use std::time::Duration;

use dispatch_api::Outcome;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::host::{Host, PRODUCERS, offset, send};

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
