//! A sink over the real batcher, and a destination that responds according to the scenario.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::batch::{Answer, BatchEntry, BatchSender, BatchSettings, Batcher, Flush};
use dispatch_api::plugin::{DrainReport, Guarantees, Ordering};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Sink, SinkError};
use fastrand::Rng;
use tokio::time::{Instant, sleep};

use super::scenario::{FaultKind, Kind, Scenario};
use super::trace::{Destination, Entry, Hook, Recorder, Request, Response};
use crate::support::capacity;
use crate::support::{access_denied, busy, stored};

/// A poison hook fails until this attempt, which is rejected permanently.
const POISON_ATTEMPTS: u32 = 11;

#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) recorder: Arc<Recorder>,
    pub(super) destination: Destination,
    pub(super) process: usize,
}

pub(super) struct Message {
    hook: usize,
    attempt: u32,
}

impl Connection {
    async fn request(&self, messages: &[Message]) -> Vec<Answer> {
        let (latency, results) = {
            let mut trace = self.recorder.trace();
            if trace.process != self.process {
                // The batcher's task outlives a simulated crash.
                return messages.iter().map(|_| busy()).collect();
            }
            let entries: Vec<_> = messages
                .iter()
                .map(|message| Entry {
                    hook: message.hook,
                    attempt: message.attempt,
                    response: self.respond(message, &trace.hooks[message.hook]),
                })
                .collect();
            let results = entries
                .iter()
                .map(|entry| to_result(entry.response, &self.recorder.scenario))
                .collect();
            let nominal = self
                .recorder
                .scenario
                .latency_of(trace.hooks[messages[0].hook].tenant);
            let jitter = self
                .rng(&messages[0])
                .u64(..=nominal.as_millis() as u64 / 10);
            let latency = nominal - Duration::from_millis(jitter);
            let (now, epoch) = (self.recorder.now(), trace.epoch());
            trace.requests.push(Request {
                during: now..now + latency,
                destination: self.destination,
                epoch,
                entries,
            });
            (latency, results)
        };
        sleep(latency).await;
        results
    }

    fn respond(&self, message: &Message, hook: &Hook) -> Response {
        let now = self.recorder.now();
        let fault = self.recorder.scenario.faults.iter().find(|fault| {
            fault.during.contains(&now) && fault.tenant.is_none_or(|tenant| tenant == hook.tenant)
        });
        match fault.map(|fault| fault.kind) {
            Some(FaultKind::Throttle(delay)) => Response::Throttled(delay),
            Some(FaultKind::Outage) => Response::Failed,
            _ if hook.is_poison && message.attempt < POISON_ATTEMPTS => Response::Failed,
            _ if hook.is_poison => Response::Rejected,
            Some(FaultKind::Flaky) => match self.rng(message).u32(..10) {
                0 => Response::Failed,
                1 => Response::Lost,
                _ => Response::Stored,
            },
            None => Response::Stored,
        }
    }

    fn rng(&self, message: &Message) -> Rng {
        Rng::with_seed(
            self.recorder.scenario.seed << 32
                | (message.hook as u64) << 16
                | u64::from(message.attempt),
        )
    }
}

fn to_result(response: Response, scenario: &Scenario) -> Answer {
    match response {
        Response::Stored => stored(),
        // Under strict order, a configuration error must satisfy every rule of a transient one.
        Response::Failed if scenario.is_strict && scenario.seed % 2 == 1 => access_denied(),
        Response::Failed => busy(),
        Response::Lost => Err(SinkError::transient(Outcome::Unknown, "Lost", "")),
        Response::Rejected => Err(SinkError::permanent("Rejected", "")),
        Response::Throttled(delay) => Err(SinkError::retry_after(
            delay,
            Outcome::NotStored,
            "Throttled",
            "",
        )),
    }
}

impl BatchSender for Connection {
    type Entry = Message;

    async fn send(&self, messages: Vec<Message>, _: Flush) -> Vec<Answer> {
        self.request(&messages).await
    }
}

#[derive(Debug)]
pub(super) struct SimulatedSink {
    kind: Kind,
    connection: Connection,
    batcher: Batcher<Connection>,
}

impl SimulatedSink {
    pub(super) fn new(connection: Connection) -> Self {
        let scenario = &connection.recorder.scenario;
        let mut settings = BatchSettings::default();
        settings.linger = scenario.linger;
        settings.max_inflight = NonZeroUsize::new(scenario.concurrency).unwrap();
        if scenario.has_small_queue {
            settings.queue_max_tenant_entries = 12;
        }
        Self {
            kind: scenario.kind,
            batcher: Batcher::new(connection.clone(), settings),
            connection,
        }
    }
}

#[async_trait]
impl Sink for SimulatedSink {
    async fn deliver(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Answer {
        let message = Message {
            hook: envelope.received_at() as usize,
            attempt: ctx.attempt_number().get(),
        };
        if !self.kind.batches() {
            return self.connection.request(&[message]).await.remove(0);
        }
        let tenant = envelope.tenant_id().unwrap();
        let mut entry = BatchEntry::new(tenant, 1, message);
        if self.kind.orders() {
            entry = entry.with_ordering_key(ctx.ordering_key().unwrap_or(tenant));
        }
        if let Some(departure) = ctx.queued() {
            entry = entry.with_departure(departure);
        }
        let delay = self.connection.recorder.scenario.latency;
        self.batcher
            .submit(entry, |full| full.into_error(delay))
            .await
    }

    fn guarantees(&self) -> Guarantees {
        let ordering = match self.kind {
            Kind::Plain | Kind::Batched => Ordering::None,
            Kind::Serial => Ordering::PerKeyWhenAwaited,
            Kind::Pipelined | Kind::Fifo => Ordering::PerKey,
        };
        Guarantees::new(true)
            .with_ordering(ordering)
            .with_capacity(capacity(self.kind.batches()))
            .with_timeout(self.connection.recorder.scenario.timeout())
    }

    fn flush(&self) {
        self.batcher.flush();
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.batcher.drain(deadline).await
    }
}
