//! The steps of a network history. Each ends its fault, and waits until the sink has recovered.

use std::cell::Cell;
use std::fmt;

use tokio::time::{Instant, sleep};

use super::burst::{Burst, with_advice};
use super::client::{Client, TICK, WIDTH};
use super::exposure::Exposure;
use super::resources::check_idle;
use crate::conformance::progress::Reach;
use crate::conformance::proxy::Break;
use crate::conformance::proxy::TransportFault::OnAccept;
use crate::conformance::sinks::helpers::all_succeeded;
use crate::conformance::{Checked, check};

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Runs a burst this many times in a row.
    Repeat(usize, Burst),
    /// Breaks all connections of a full, idle pool.
    BreakIdle(Break),
    /// Closes every new connection for a while, and counts them.
    Outage,
}

impl Burst {
    pub(super) fn times(self, rounds: usize) -> Step {
        Step::Repeat(rounds, self)
    }
}

impl Step {
    pub(super) async fn run(self, client: &Client<'_>) -> Checked {
        let has_reached = match self {
            Self::Repeat(rounds, burst) => burst.repeat(client, rounds).await?,
            Self::BreakIdle(how) => break_idle(client, how).await.map(|()| true)?,
            Self::Outage => outage(client).await?,
        };
        if !has_reached {
            let check = format!("a fault that was not seen to hit ({self})");
            client.context.unchecked(check);
        }
        Ok(())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Repeat(1, burst) => burst.fmt(f),
            Self::Repeat(rounds, burst) => write!(f, "{burst}, up to {rounds} times"),
            Self::BreakIdle(how) => write!(f, "idle connections are {how}"),
            Self::Outage => f.write_str("all connections are closed for a while"),
        }
    }
}

async fn break_idle(client: &Client<'_>, how: Break) -> Checked {
    client
        .context
        .count_fault(match client.proxy.traffic().open {
            0 => Reach::Immune,
            _ => Reach::Observed,
        });

    client.proxy.break_all(how).await;
    check_idle(client).await?;
    if how != Break::BlackHole && client.must_recover_at_once() {
        sleep(TICK * 2).await;
        client.send(1).await?;
        all_succeeded(
            "the second delivery after an idle close",
            client.send(1).await?,
        )
        .map_err(with_advice)?;
    }
    client.recover_fully().await
}

/// Returns whether the outage reached the sink.
async fn outage(client: &Client<'_>) -> Checked<bool> {
    /// Allows for filling a pool, and for a backoff that starts small.
    const BURST: usize = 2 * WIDTH;
    let exposure = Exposure::new(client, OnAccept(Break::Close));
    client.inject(OnAccept(Break::Close)).await?;
    client.proxy.break_all(Break::Close).await;

    let reach = Cell::new(None);
    let count = async {
        let mut before = client.proxy.traffic().accepted;
        reach.set(Some(exposure.wait().await));
        // A busy machine slows a reconnect storm down, so a sink that keeps connecting is observed
        // for longer.
        for burst in [BURST, WIDTH, WIDTH, WIDTH, WIDTH] {
            let began = Instant::now();
            for _ in 0..20 {
                sleep(TICK).await;
            }
            let (opened, elapsed) = (client.proxy.traffic().accepted - before, began.elapsed());
            let limit = burst + elapsed.as_millis() as usize / 10;
            let expected = format!("at most {limit} connections in {elapsed:.1?}");
            check(
                opened <= limit,
                "a reconnect storm",
                expected,
                opened.to_string(),
            )?;
            if opened < WIDTH {
                break;
            }
            before += opened;
        }
        client.heal().await
    };

    // A delivery may fail on a pooled connection without trying to open another.
    let deliveries = async {
        client.send(1).await?;
        loop {
            sleep(TICK).await;
            client.send(1).await?;
            if reach.get().is_some() {
                return Ok(());
            }
        }
    };

    tokio::try_join!(deliveries, count)?;
    client.recover_fully().await?;
    let reach = reach.get().unwrap_or(Reach::Missed);
    client.context.count_fault(reach);
    Ok(reach != Reach::Missed)
}
