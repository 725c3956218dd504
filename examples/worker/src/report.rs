//! What a run writes: hooks, a JSON line a delivery, the log, and the report.

use std::collections::HashMap;
use std::io::{self, IsTerminal as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dispatch_api::ErrorClass;
use dispatch_api::consume::{
    ConsumerHealth, ConsumerReport, LogObserver, Observer, Received, SettleError, Settlement,
    SourceError, Stop,
};
use dispatch_api::message::Format;
use dispatch_api::plugin::{ErrorChain, RateLimitedLog};
use host_common::terminal::{self, escape};
use metrics::{Counter, counter};
use serde::Serialize;
use tokio::time::Instant;

use crate::config::SourceConfig;
use crate::health::QueueHealth;
use crate::input::Input;
use crate::metadata::Metadata;
use crate::output::Output;

/// One delivery, as `--json` prints it.
#[derive(Serialize)]
struct DeliveryLine<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<&'a str>,
    id: &'a str,
    source_id: Option<&'a str>,
    tenant_id: Option<&'a str>,
    redelivery_count: Option<u32>,
    outcome: &'static str,
    /// None where that is not known yet.
    settled: Option<bool>,
    error: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dead_lettered: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

impl DeliveryLine<'_> {
    fn into_bytes(self) -> Vec<u8> {
        let mut line = serde_json::to_vec(&self).expect("strings and numbers are JSON");
        line.push(b'\n');
        line
    }
}

/// What tells one delivery from another of the same message.
type Key = (String, Option<u32>);

/// Why a delivery is settled as it is: a label, and the words.
type Note = (&'static str, String);

/// Writes how the deliveries of a queue ended, counts them, and logs what goes wrong.
#[derive(Debug)]
pub(crate) struct Reporter {
    pub(crate) output: Arc<Output>,
    queue: String,
    format: Format,
    /// Hooks are written before they are acknowledged, and not again.
    prints: bool,
    health: QueueHealth,
    /// Whether the queue has been opened, and whether that has failed before.
    has_opened: AtomicBool,
    has_waited: AtomicBool,
    /// Of the attempts to open it.
    waiting: RateLimitedLog,
    /// The queue's own, asked once its receives have failed for `patience`.
    stop: Stop,
    patience: Duration,
    failing_since: Mutex<Instant>,
    gave_up: AtomicBool,
    /// What handlers said, until the settlement.
    notes: Mutex<HashMap<Key, Note>>,
    /// For the causes of retries.
    retried: RateLimitedLog,
    /// For the causes of dead letters.
    dead_lettered: RateLimitedLog,
    dead_letters: Counter,
    log: LogObserver,
}

impl Reporter {
    pub(crate) fn new(
        output: Arc<Output>,
        source: &SourceConfig,
        health: QueueHealth,
        stop: Stop,
        patience: Duration,
    ) -> Self {
        let queue = &source.name;
        // An alert sees the first increase only if the series existed before it.
        let dead_letters = counter!("ankusa_worker_dead_letters_total", "queue" => queue.clone());
        dead_letters.increment(0);
        deliveries(queue, Settlement::Drop, "").increment(0);

        Self {
            output,
            queue: queue.clone(),
            format: source.format,
            prints: source.command.is_none(),
            health,
            has_opened: AtomicBool::new(false),
            has_waited: AtomicBool::new(false),
            waiting: RateLimitedLog::new(),
            stop,
            patience,
            failing_since: Mutex::new(Instant::now()),
            gave_up: AtomicBool::new(false),
            notes: Mutex::default(),
            retried: RateLimitedLog::new(),
            dead_lettered: RateLimitedLog::new(),
            dead_letters,
            log: LogObserver::new(),
        }
    }

    /// Why a delivery is settled as it will be.
    pub(crate) fn note(&self, received: &Received, reason: &'static str, text: String) {
        tracing::debug!(id = received.id(), "{text}");
        let mut notes = self.notes.lock().unwrap_or_else(PoisonError::into_inner);
        notes.insert(key(received), (reason, text));
    }

    /// Whether the queue was given up.
    pub(crate) fn gave_up(&self) -> bool {
        self.gave_up.load(Ordering::Relaxed)
    }

    /// A hook as `print` writes it, before it is acknowledged.
    pub(crate) fn shown(&self, received: &Received, input: &Input<'_>) -> Vec<u8> {
        let hook = &input.metadata;
        if !self.output.json {
            let source = hook.source_id.as_deref().unwrap_or("-");
            let tenant = hook.tenant_id.as_deref().unwrap_or("-");
            let head = format!("{} {source} {tenant}", hook.id_or(received));
            // Programs get the exact bytes; a terminal must not interpret them.
            let body = match io::stdout().is_terminal() {
                true => escape(&String::from_utf8_lossy(&input.body))
                    .into_owned()
                    .into(),
                false => input.body.clone(),
            };
            return [escape(&head).as_bytes(), b"\n", &body, b"\n"].concat();
        }

        let mut line = self.line(received, hook, Settlement::Ack);
        match std::str::from_utf8(&input.body) {
            Ok(body) => line.body = Some(body),
            Err(_) => line.body_base64 = Some(STANDARD.encode(&input.body)),
        }
        line.into_bytes()
    }

    /// The report in words.
    pub(crate) fn summary(&self, report: &ConsumerReport) -> String {
        let mut text = match self.output.names_queues {
            true => format!("{}: ", self.queue),
            false => String::new(),
        };
        text.push_str(&format!(
            "{} received: {} acked, {} retried, {} dropped",
            report.received, report.acked, report.retried, report.dropped
        ));

        for (count, what) in [
            (report.dead_lettered, "dead-lettered"),
            (report.given_back, "released unhandled"),
            (report.abandoned, "released at the deadline"),
            (report.postponed, "delayed by more than a minute"),
            (report.unsettled, "with an unconfirmed settlement"),
            (report.failed_receives, "failed receives"),
        ] {
            if count > 0 {
                text.push_str(&format!(", {count} {what}"));
            }
        }
        text
    }

    fn metadata<'a>(&self, received: &'a Received) -> Metadata<'a> {
        match (self.format != Format::Raw).then(|| received.message()) {
            Some(Ok(message)) => Metadata::of_message(message, received),
            Some(Err(_)) | None => Metadata::of_attributes(received),
        }
    }

    fn log_failure(&self, received: &Received, cause: &str) {
        let (log, consequence) = match received.is_last_attempt() {
            true => (&self.dead_lettered, "the last attempt failed"),
            false => (&self.retried, "the message will be retried"),
        };
        if let Some(count) = log.due() {
            let (id, deliveries) = (received.id(), received.redelivery_count());
            tracing::warn!(id, deliveries, count, "{consequence}: {cause}");
        }
    }

    fn line<'a>(
        &'a self,
        received: &'a Received,
        hook: &'a Metadata<'_>,
        outcome: Settlement,
    ) -> DeliveryLine<'a> {
        DeliveryLine {
            queue: self.output.names_queues.then_some(&*self.queue),
            id: hook.id_or(received),
            source_id: hook.source_id.as_deref(),
            tenant_id: hook.tenant_id.as_deref(),
            redelivery_count: received.redelivery_count(),
            outcome: outcome.as_str(),
            settled: None,
            error: None,
            dead_lettered: false,
            body: None,
            body_base64: None,
        }
    }
}

fn deliveries(queue: &str, outcome: Settlement, reason: &'static str) -> Counter {
    counter!(
        "ankusa_worker_deliveries_total",
        "queue" => queue.to_owned(), "outcome" => outcome.as_str(), "reason" => reason
    )
}

fn key(received: &Received) -> Key {
    (received.id().to_owned(), received.redelivery_count())
}

impl Observer for Reporter {
    fn settled(
        &self,
        received: &Received,
        settlement: Settlement,
        result: Result<(), &SettleError>,
    ) {
        let note = {
            let mut notes = self.notes.lock().unwrap_or_else(PoisonError::into_inner);
            notes.remove(&key(received))
        };
        let (reason, note) = note.unzip();
        let reason = result.map_or("unconfirmed", |()| reason.unwrap_or(""));
        deliveries(&self.queue, settlement, reason).increment(1);
        let dead_lettered =
            result.is_ok() && received.is_last_attempt() && settlement != Settlement::Ack;
        self.dead_letters.increment(dead_lettered.into());

        if let Some(cause) = &note
            && settlement.brings_it_back()
        {
            self.log_failure(received, cause);
        }
        self.log.settled(received, settlement, result);

        let is_written = self.prints && settlement == Settlement::Ack && note.is_none();
        if !self.output.json || is_written {
            return;
        }

        let hook = self.metadata(received);
        let failed = result.err().map(|error| ErrorChain(error).to_string());
        let line = DeliveryLine {
            settled: Some(result.is_ok()),
            error: failed.or(note),
            dead_lettered,
            ..self.line(received, &hook, settlement)
        };
        // A slow reader keeps neither signals nor visibility timeouts waiting.
        tokio::task::block_in_place(|| self.output.write(&line.into_bytes()));
    }

    fn handler_panicked(&self, received: &Received) {
        self.note(received, "panic", "the handler panicked".to_owned());
    }

    fn handler_timed_out(&self, received: &Received) {
        let text = "the handler took longer than handler.timeout_ms";
        self.note(received, "timeout", text.to_owned());
    }

    fn receive_failed(&self, error: &SourceError, in_a_row: u64, pause: Duration) {
        if self.has_opened.load(Ordering::Relaxed) {
            self.log.receive_failed(error, in_a_row, pause);
        } else if self.waiting.due().is_some() {
            self.has_waited.store(true, Ordering::Relaxed);
            let awaited = match error.class() {
                ErrorClass::Config => "the queue to be created",
                _ => "the server",
            };
            tracing::warn!(queue = self.queue, error = %ErrorChain(error), "waiting for {awaited}");
        }

        let since = self.failing_since.lock();
        let mut since = since.unwrap_or_else(PoisonError::into_inner);
        // The source is waiting for a retry that it holds, so the broker has not failed.
        let awaits_retry = error.code() == "MessagesWithheld"
            && matches!(error.class(), ErrorClass::RetryAfter(_));
        if in_a_row == 1 || awaits_retry {
            *since = Instant::now();
        }
        if since.elapsed() >= self.patience && !self.gave_up.swap(true, Ordering::Relaxed) {
            terminal::error(&cannot_consume(&self.queue, error));
            self.stop
                .by(Instant::now() + self.output.shutdown.drain_time);
        }
    }

    fn receive_recovered(&self, failures: u64) {
        self.log.receive_recovered(failures);
    }

    fn health_changed(&self, health: ConsumerHealth) {
        self.has_opened.store(true, Ordering::Relaxed);
        if self.has_waited.swap(false, Ordering::Relaxed) {
            tracing::info!(queue = self.queue, "the server is available; consuming");
        }
        self.log.health_changed(health);
        self.health.set(health.into());
    }
}

/// Why a queue is given up.
pub(crate) fn cannot_consume(queue: &str, error: &SourceError) -> String {
    format!("cannot consume {queue}: {}", ErrorChain(error))
}
