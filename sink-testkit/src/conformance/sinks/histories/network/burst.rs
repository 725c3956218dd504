//! Rounds of deliveries under one transport fault.

use std::fmt;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::{DeliveryContext, Envelope};
use futures_util::future::maybe_done;
use tokio::time::{Instant, sleep};

use super::client::{CROWD, Client, TICK, Timeout, WIDTH};
use super::exposure::Exposure;
use super::resources::{bytes_in_flight, check_idle};
use crate::conformance::progress::Reach;
use crate::conformance::proxy::TransportFault::{Cut, Latency, SlowRead, Split, Stall};
use crate::conformance::proxy::{Break, Direction, TransportFault};
use crate::conformance::sinks::helpers::all_succeeded;
use crate::conformance::{Checked, Failure};

/// The size of a body that does not fit into the socket buffers.
const LARGE: usize = 192 * 1024;

/// A burst of deliveries under one fault. Each round chooses a new byte offset for the fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Burst {
    fault: TransportFault,
    start: Start,
    until: Until,
    is_large: bool,
}

/// The state of the sink when the fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Connected,
    Disconnected,
    /// Each round has its own sink, which has never connected.
    NewSink,
}

/// The point at which the fault ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    /// The fault ends as soon as it has hit a connection.
    Hit,
    /// The fault ends a short time after it has hit.
    Paused,
    /// The fault ends when it has hit and the deliveries have been dropped.
    Cancelled,
    /// The fault ends when the deliveries have completed.
    Finished,
    /// The fault ends when the deliveries and a health check have completed by the host's deadline.
    Deadline,
}

impl Burst {
    pub(super) fn of(fault: TransportFault, until: Until) -> Self {
        Self {
            fault,
            start: Start::Connected,
            until,
            is_large: false,
        }
    }

    pub(super) fn on(self, start: Start) -> Self {
        Self { start, ..self }
    }

    pub(super) fn large(mut self) -> Self {
        self.is_large = true;
        self
    }

    fn cuts_handshake(self) -> bool {
        self.start == Start::Disconnected && matches!(self.fault, Cut(..))
    }

    fn pauses_handshake(self) -> bool {
        self.start == Start::NewSink && self.until == Until::Paused
    }

    fn is_harmless(self) -> bool {
        matches!(self.fault, Split | Latency(_) | SlowRead) || self.until == Until::Paused
    }

    /// Whether the first delivery after the fault must succeed.
    fn needs_no_recovery(self, client: &Client<'_>) -> bool {
        self.start != Start::Disconnected
            && client.timeout == Timeout::Long
            && client.must_recover_at_once()
    }

    /// Runs up to `rounds` rounds, and returns whether the fault reached the sink in any of them.
    pub(super) async fn repeat(self, client: &Client<'_>, rounds: usize) -> Checked<bool> {
        let context = client.context;
        // A client that backs off gets fewer rounds, so that the case ends in time.
        let budget = Duration::from_millis(if context.profile.resends() {
            500
        } else {
            3_000
        });
        let (began, mut round, mut has_reached) = (Instant::now(), 0, false);
        let mut client = client.clone();

        while round < rounds && (round == 0 || began.elapsed() < budget) {
            let mut fault = self.fault;
            if let Stall(direction, offset) | Cut(direction, offset, _) = &mut fault {
                *offset = self.offset(&client, *direction, round).await?;
            }
            if self.start == Start::NewSink {
                client = client.with_new_sink()?;
            }

            let note = match fault.offset() {
                Some(offset) => format!("round {round}: {fault} after {offset} bytes"),
                None => format!("round {round}: {fault}"),
            };
            let result = Self { fault, ..self }.round(&client, round).await;
            let reach = result.map_err(|failure| failure.with_note(&note))?;

            context.count_fault(reach);
            has_reached |= reach != Reach::Missed;
            round += 1;
        }

        context.count_rounds(round, rounds);
        client.recover_fully().await?;
        if matches!(self.fault, Stall(Direction::Response, _)) && !self.is_harmless() {
            // Detects a sink that is one response behind, even if it has no receipts.
            bytes_in_flight(&client, 1).await?;
        }
        Ok(has_reached)
    }

    /// Chooses a byte offset in the next exchange. Early rounds use offsets at the start and end of
    /// the exchange, and later rounds use random ones.
    async fn offset(self, client: &Client<'_>, way: Direction, round: usize) -> Checked<usize> {
        let mut length = client.first.bytes(way);
        if self.start == Start::Connected {
            client.recover(1).await?;
            let before = client.proxy.traffic().bytes(way);
            client.recover(1).await?;
            length = client.proxy.traffic().bytes(way) - before;
        }

        let any = client.context.random(length.max(1));
        Ok(match round {
            _ if self.is_large => length + any,
            // Covers a handshake evenly, because each of its steps has its own error path.
            _ if self.cuts_handshake() || self.pauses_handshake() => length * (round * 5 % 12) / 12,
            0 | 4 => 0,
            1 | 3 | 5 => length.saturating_sub(round.div_ceil(2)),
            6 => length,
            7 => 1,
            _ => any,
        })
    }

    /// Returns the messages of a round's first wave.
    fn envelopes(self, client: &Client<'_>, round: usize) -> Vec<Envelope> {
        let limit = client.context.profile.guarantees.max_message_bytes;
        match (self.fault, self.until) {
            _ if self.is_large => client.envelopes(2, LARGE.min(limit.unwrap_or(usize::MAX) / 2)),
            // A sink that blocks its runtime would use up one timeout for each delivery.
            _ if self.pauses_handshake() => client.envelopes(1, 16),
            (Stall(..), Until::Finished) => client.envelopes(CROWD, 16),
            (_, Until::Cancelled | Until::Deadline) if round != 1 => client.envelopes(WIDTH, 16),
            _ if self.cuts_handshake() || matches!(round % 12, 0 | 2) => {
                client.envelopes(WIDTH, 16)
            }
            _ => client.envelopes(1, 16),
        }
    }

    /// Injects the fault, delivers until it has reached the sink, and ends it.
    async fn round(self, client: &Client<'_>, round: usize) -> Checked<Reach> {
        let exposure = Exposure::new(client, self.fault);
        client.inject(self.fault).await?;
        if self.start == Start::Disconnected {
            client.proxy.break_all(Break::Reset).await;
        }
        let mut envelopes = self.envelopes(client, round);
        loop {
            if let Some(reach) = self.wave(client, &exposure, &envelopes, round).await? {
                return Ok(reach);
            }
            envelopes = match self.start {
                // Send enough deliveries to use up the closed connections of a pool.
                Start::Disconnected => client.envelopes(WIDTH, 16),
                Start::Connected | Start::NewSink => self.envelopes(client, round),
            };
        }
    }

    /// Delivers once. Returns `None` if the fault is still active because it needs another wave.
    async fn wave(
        self,
        client: &Client<'_>,
        exposure: &Exposure<'_>,
        envelopes: &[Envelope],
        round: usize,
    ) -> Checked<Option<Reach>> {
        let began = Instant::now();
        let deadline = began + TICK * 4;
        let ctx = match self.until {
            Until::Deadline => client.context.first_attempt().with_deadline(deadline),
            _ if round % 3 == 1 => DeliveryContext::direct(),
            _ => client.context.first_attempt(),
        };

        let mut deliveries = Box::pin(maybe_done(client.deliver(envelopes, &ctx)));
        let mut reach = None;
        match self.until {
            Until::Finished => deliveries.as_mut().await,
            Until::Deadline => {
                let health = client.in_time("a health check", client.sink.check(deadline));
                tokio::join!(biased; &mut deliveries, health).1?;
            }
            Until::Hit | Until::Paused | Until::Cancelled => tokio::select! {
                biased;
                () = &mut deliveries => {}
                in_flight = self.hold(exposure) => reach = Some(in_flight),
            },
        }

        if let Some(ended) = deliveries.as_mut().output_mut() {
            let results = ended.clone()?;
            self.check_harmless(&results)?;
            reach = exposure.after_wave(&results, began.elapsed()).await;
        }
        if reach.is_none() {
            return Ok(None);
        }

        if self.until == Until::Cancelled {
            drop(deliveries);
            self.follow_cancellation(client).await?;
            return Ok(reach);
        }

        client.heal().await?;
        deliveries.as_mut().await;
        let results = deliveries.as_mut().take_output().transpose()?;
        let results = results.unwrap_or_default();
        self.check_harmless(&results)?;

        if matches!(results[..], [Err(_)]) && self.needs_no_recovery(client) {
            let next = client.send(1).await?;
            all_succeeded("the delivery after a cut", next).map_err(with_advice)?;
        } else if round == 0 && !self.is_harmless() {
            check_idle(client).await?;
        }
        Ok(reach)
    }

    fn check_harmless(self, results: &[Answer]) -> Checked {
        match self.is_harmless() {
            true => all_succeeded("a slow network", results.to_vec()),
            false => Ok(()),
        }
    }

    /// Waits until the fault has hit, and keeps it active briefly. This runs on the sink's runtime,
    /// so a pause does not end while the sink blocks that runtime.
    async fn hold(self, exposure: &Exposure<'_>) -> Reach {
        let reach = exposure.wait().await;
        sleep(TICK * if self.until == Until::Paused { 12 } else { 1 }).await;
        reach
    }

    /// Starts the next deliveries while the bytes of the cancelled ones are still in transit.
    async fn follow_cancellation(self, client: &Client<'_>) -> Checked {
        if !matches!(self.fault, Stall(..)) {
            return client.heal().await;
        }
        let heal = async {
            sleep(TICK / 2).await;
            client.heal().await
        };
        let count = if self.is_large { WIDTH } else { 4 };
        let (results, ()) = tokio::try_join!(client.send(count), heal)?;
        match self.needs_no_recovery(client) {
            true => all_succeeded("a delivery after a cancellation", results).map_err(with_advice),
            false => Ok(()),
        }
    }
}

pub(super) fn with_advice(failure: Failure) -> Failure {
    failure.with_note(
        "do not reuse a broken connection; if the client backs off, set Profile::recovery",
    )
}

impl fmt::Display for Burst {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = match self.start {
            Start::Connected => "",
            Start::Disconnected => " after a reset",
            Start::NewSink => " for a new sink",
        };
        let size = if self.is_large {
            " with large messages"
        } else {
            ""
        };
        let until = match self.until {
            Until::Hit => "",
            Until::Paused => " for a moment",
            Until::Cancelled => " until the deliveries are cancelled",
            Until::Finished => " until the deliveries end",
            Until::Deadline => " until the host's deadline",
        };
        write!(f, "{}{start}{size}{until}", self.fault)
    }
}
