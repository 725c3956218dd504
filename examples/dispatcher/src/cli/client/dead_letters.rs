//! `dead-letters`, `discard` and `abandon`.

use std::time::Duration;

use anyhow::Result;
use host_common::terminal::{Exit, could_not_start, warn};
use reqwest::Method;
use tokio::time::{Instant, sleep};

use super::api::Api;
use super::names;
use super::output::{Output, time};
use crate::admin::types::{
    AbandonOptions, DeadLetterGroups, DeadLettered, DeliveryFilter, Discarded, Filtered, Time,
};

/// How long `abandon` waits for deliveries in flight.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn list(api: &Api, filter: DeliveryFilter) -> Result<Output> {
    let found: DeadLetterGroups = api.get(&["dlq", "groups"]).query(&filter)?.send().await?;
    if found.groups.is_empty() {
        names::check_sink(api, filter.sink.as_deref()).await?;
    }
    let header = ["SINK", "CODE", "COUNT", "LAST_AT", "REASON"];
    let rows = found.groups.iter().map(|group| {
        [
            group.sink.clone(),
            group.code.clone(),
            group.count.to_string(),
            time(group.last_at),
            group.reason.clone(),
        ]
    });
    Ok(Output::list(&found, header, rows))
}

pub(super) async fn discard(api: &Api, mut filter: DeliveryFilter) -> Result<Output> {
    if filter.until.is_none() {
        // Spares the dead letters that arise meanwhile, which could also keep the loop going.
        filter.until = Some(Time::UnixMs(api.identity().await?.at));
    }

    let mut total = Discarded { deleted: 0 };
    loop {
        let request = api.request(Method::DELETE, &["dlq"]).query(&filter)?;
        match request.send::<Discarded>().await?.deleted {
            0 => break,
            deleted => total.deleted += deleted,
        }
    }

    let mut output = Output::table(&total, ["DISCARDED"], [[total.deleted.to_string()]]);
    if total.deleted == 0 {
        output.exit = could_not_start(&"no dead letter matches");
    }
    Ok(output)
}

pub(super) async fn abandon(api: &Api, filter: DeliveryFilter, all: bool) -> Result<Output> {
    let total = dead_letter_all(api, filter, all).await?;
    let row = [total.dead_lettered.to_string(), total.in_flight.to_string()];
    let mut output = Output::table(&total, ["DEAD_LETTERED", "IN_FLIGHT"], [row]);
    if total.in_flight > 0 {
        warn(&"some deliveries stayed in flight: pause the sink, and run this again");
        output.exit = Exit::SomeNotDelivered;
    } else if total.dead_lettered == 0 {
        output.exit = could_not_start(&"no pending delivery matches");
    }
    Ok(output)
}

/// Dead-letters all matches, and waits for those in flight to finish their attempts.
async fn dead_letter_all(api: &Api, filter: DeliveryFilter, all: bool) -> Result<DeadLettered> {
    let options = AbandonOptions { all, as_of: None };
    let mut request = Filtered { filter, options };
    let mut dead_lettered = 0;
    let mut progressed_at = Instant::now();

    loop {
        let last: DeadLettered = api.post(&["dlq"]).json(&request)?.send().await?;
        dead_lettered += last.dead_lettered;
        request.options.as_of = Some(Time::UnixMs(last.as_of));

        if (last.in_flight == 0 && !last.more) || progressed_at.elapsed() > IN_FLIGHT_TIMEOUT {
            return Ok(DeadLettered {
                dead_lettered,
                ..last
            });
        }
        match last.dead_lettered {
            0 => sleep(POLL_INTERVAL).await,
            _ => progressed_at = Instant::now(),
        }
    }
}
