//! Checks that faults and replaced sinks do not leak slots, connections or tasks, or waste CPU
//! time.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::client::{CROWD, Client, TICK, Timeout, WIDTH};
use super::exposure::Exposure;
use crate::conformance::context::Context;
use crate::conformance::producer::failed;
use crate::conformance::progress::Reach;
use crate::conformance::proxy::Break;
use crate::conformance::proxy::Direction::{Request, Response};
use crate::conformance::proxy::TransportFault::{self, Refuse, Stall};
use crate::conformance::sinks::errors::refused_credentials;
use crate::conformance::{Checked, Failure, check};

/// The number of sinks that are retired together.
const GENERATION: usize = 6;
/// The amount by which a count may vary without indicating a leak. It is less than `GENERATION`, so
/// that a leak of one per sink is detected.
const SLACK: usize = 4;
/// Longer than the first backoffs of most clients.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(1_500);

/// The resources that a sink used before any fault was injected.
pub(super) struct Baseline {
    bytes_in_flight: usize,
    connections: usize,
    tasks: usize,
}

impl Baseline {
    pub(super) async fn measure(client: &Client<'_>) -> Checked<Self> {
        client.recover_fully().await?;
        // Batching depends on timing, so one measurement may be hard to repeat.
        let first = Self::concurrency(client, usize::MAX).await?;
        Ok(Self {
            bytes_in_flight: first.min(Self::concurrency(client, first).await?),
            connections: client.proxy.traffic().open,
            tasks: tasks(),
        })
    }

    /// Returns the bytes in flight. After a timeout, the sink writes to a new connection, so later
    /// bytes would overstate its concurrency.
    async fn concurrency(client: &Client<'_>, enough: usize) -> Checked<usize> {
        const ATTEMPTS: usize = 3;
        for _ in 0..ATTEMPTS {
            match bytes_in_flight(client, enough).await?.before_timeout {
                0 => client.recover_fully().await?,
                bytes => return Ok(bytes),
            }
        }

        let check = "concurrency after faults (raise Profile::fault_timeout)";
        client.context.unchecked(check);
        Ok(0)
    }

    pub(super) async fn check(&self, client: &Client<'_>) -> Checked {
        let enough = self.bytes_in_flight * 4 / 5;
        let under_load = async || {
            let bytes = bytes_in_flight(client, enough).await?.total;
            let traffic = client.proxy.traffic();
            // On a busy machine the measurement can time out and empty a pool, which could not
            // connect during the next one.
            if bytes < enough {
                client.recover_fully().await?;
            }

            let expected = format!("{} bytes in flight, as before", self.bytes_in_flight);
            Ok(check(
                bytes >= enough,
                "concurrency after the faults",
                expected,
                bytes.to_string(),
            )
            .map_err(Failure::timing)
            .and(at_most("broken connections left open", 1, traffic.dead))
            .and(at_most(
                "open connections",
                self.connections + CROWD,
                traffic.open,
            )))
        };
        client.eventually(under_load).await?;

        // A pool that has grown has more tasks, and so has a server on this runtime.
        client.proxy.cut().await;
        let limit = self.tasks + SLACK;
        let at_rest = async || Ok(at_most("tasks after the faults", limit, tasks()));
        client.eventually(at_rest).await?;
        check_idle(client).await
    }
}

/// The bytes that a sink has sent without receiving a response.
pub(super) struct Sent {
    total: usize,
    /// The bytes that were counted before any delivery could time out.
    before_timeout: usize,
}

/// Measures how much the sink sends without receiving a response, up to `enough`. Unlike a count
/// of connections, this covers pools, pipelines and batches alike.
pub(super) async fn bytes_in_flight(client: &Client<'_>, enough: usize) -> Checked<Sent> {
    client.inject(Stall(Response, 0)).await?;
    let before = client.proxy.traffic().bytes(Request);
    let sent = || client.proxy.traffic().bytes(Request) - before;
    let is_stalled = Cell::new(true);
    let first_timeout = Instant::now() + client.timeout.of(client.context.profile);

    let ctx = client.context.first_attempt();
    let envelopes = client.envelopes(WIDTH, 16);
    let deliveries = envelopes.chunks(1).map(async |envelope| {
        let results = client.deliver(envelope, &ctx).await?;
        let is_early = is_stalled.get() && results.iter().any(Result::is_ok);
        check(
            !is_early,
            "a delivery without a response",
            "no success",
            "Ok",
        )
    });

    let measure = async {
        // On a busy machine the first byte can be late, and a measurement of zero proves nothing.
        for _ in (0..100).take_while(|_| sent() == 0) {
            sleep(TICK / 2).await;
        }

        let sample = |earlier: usize| {
            let total = sent();
            let is_in_time = Instant::now() < first_timeout;
            Sent {
                total,
                before_timeout: if is_in_time { total } else { earlier },
            }
        };
        let mut bytes = sample(0);
        for _ in 0..10 {
            sleep(client.context.profile.margin() / 15).await;
            bytes = sample(bytes.before_timeout);
            if bytes.total >= enough {
                break;
            }
        }

        is_stalled.set(false);
        client.heal().await.map(|()| bytes)
    };

    Ok(tokio::try_join!(try_join_all(deliveries), measure)?.1)
}

/// Fails if a task spins. The runtime then never parks, however busy the machine is.
pub(super) async fn check_idle(client: &Client<'_>) -> Checked {
    let parks = || Handle::current().metrics().worker_park_count(0);
    let probe = async || {
        sleep(TICK / 4).await;
        let before = parks();
        sleep(TICK / 4).await;
        Ok(check(
            parks() > before,
            "a sink without deliveries",
            "an idle runtime",
            "a busy loop",
        ))
    };
    client.eventually(probe).await
}

/// The way in which a host stops using a sink before dropping it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retirement {
    Drained,
    NotDrained,
    DuringStall,
    DuringConnect,
    DuringOutage,
}

impl Retirement {
    pub(super) async fn check_all(client: &Client<'_>) -> Checked {
        // The first generation fills the pool, if `Fixture::services` shares one.
        Self::Drained.retire(client).await?;
        sleep(client.context.profile.margin()).await;
        let (max_open, max_tasks) = (client.proxy.traffic().open + SLACK, tasks() + SLACK);

        for way in [
            Self::Drained,
            Self::NotDrained,
            Self::DuringStall,
            Self::DuringConnect,
            Self::DuringOutage,
        ] {
            way.retire(client).await?;
            if way == Self::DuringOutage {
                // A task that outlived its sink reconnects only after its backoff.
                sleep(RECONNECT_BACKOFF).await;
            }

            let probe = async || {
                let open = client.proxy.traffic().open;
                Ok(
                    at_most("connections of dropped sinks", max_open, open).and(at_most(
                        "tasks of dropped sinks",
                        max_tasks,
                        tasks(),
                    )),
                )
            };
            let result = client.eventually(probe).await;
            result.map_err(|failure| {
                failure.with_note(&format!("the sinks were dropped {}", way.description()))
            })?;
        }

        check_idle(client).await
    }

    fn description(self) -> &'static str {
        match self {
            Self::Drained => "after a drain",
            Self::NotDrained => "without a drain",
            Self::DuringStall => "while a response stalled",
            Self::DuringConnect => "while they connected",
            Self::DuringOutage => "during an outage",
        }
    }

    async fn retire(self, client: &Client<'_>) -> Checked {
        let sinks = (0..GENERATION).map(|_| client.with_new_sink());
        let sinks = sinks.collect::<Checked<Vec<_>>>()?;
        try_join_all(sinks.iter().map(|it| it.recover(2))).await?;

        match self {
            Self::NotDrained => return Ok(()),
            Self::Drained => {}
            Self::DuringStall | Self::DuringConnect => {
                self.expose(client, &sinks, Stall(Response, 0)).await?;
            }
            Self::DuringOutage => self.expose(client, &sinks, Refuse).await?,
        }

        let retirements = sinks.into_iter().map(async |it| {
            let drain = it.sink.drain(Instant::now() + TICK * 3);
            it.in_time("a drain", drain).await
        });
        try_join_all(retirements).await?;
        client.heal().await
    }

    /// Injects the fault, delivers until it has reached a sink, and then cancels the deliveries.
    async fn expose(
        self,
        client: &Client<'_>,
        sinks: &[Client<'_>],
        fault: TransportFault,
    ) -> Checked {
        let exposure = Exposure::new(client, fault);
        client.inject(fault).await?;
        if self != Self::DuringStall {
            client.proxy.break_all(Break::Reset).await;
        }

        let hit = async {
            let reach = exposure.wait().await;
            // The other sinks need a moment to get as far.
            sleep(TICK * 3).await;
            reach
        };
        let reach = tokio::select! {
            biased;
            ended = try_join_all(sinks.iter().map(keep_delivering)) => return ended.map(drop),
            reach = hit => reach,
        };

        client.context.count_fault(reach);
        if reach == Reach::Missed {
            let check = format!("a fault that was not seen to hit ({fault})");
            client.context.unchecked(check);
        }
        Ok(())
    }
}

/// Returns only if a delivery breaks a rule.
async fn keep_delivering(client: &Client<'_>) -> Checked {
    loop {
        client.send(2).await?;
        sleep(TICK).await;
    }
}

pub(super) async fn a_rejection_leaks_no_connection(context: &Context<'_>) -> Checked {
    let client = Client::connect(context, Timeout::Long).await?;
    let mut rejected = refused_credentials(context, &client.destination)?;
    if let Some(missing) = context.missing().await? {
        rejected.push(("a missing destination", context.fixture.options(&missing)));
    }
    let limit = client.proxy.traffic().open + SLACK;

    // Each sink makes one delivery, so that even a client with a single connection leaks one
    // connection per delivery if it leaks at all.
    let sinks = rejected.iter().cycle().take(rejected.len() * GENERATION);
    let deliveries = sinks.map(async |(step, options)| {
        let sink = context.isolated_sink(options)?;
        let (envelope, ctx) = (context.envelope(), context.first_attempt());
        failed(
            step,
            context.ended(step, sink.deliver(&envelope, &ctx)).await?,
        )?;
        client
            .in_time("a drain", sink.drain(Instant::now() + TICK))
            .await
    });
    try_join_all(deliveries).await?;

    let open = || client.proxy.traffic().open;
    let probe = async || Ok(at_most("connections of rejected sinks", limit, open()));
    client.eventually(probe).await
}

fn tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

fn at_most(step: &str, limit: usize, count: usize) -> Checked {
    check(
        count <= limit,
        step,
        format!("at most {limit}"),
        count.to_string(),
    )
}
