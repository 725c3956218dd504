//! Metrics, spans and rate-limited warnings of the sink and the source. `metrics.md` lists the
//! metrics.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dispatch_api::batch::{Answer, Flush, FlushReason};
use dispatch_api::plugin::{ErrorChain, HostServices, RateLimitedLog, catch_recorder_panic};
use dispatch_api::{ErrorClass, SinkError};
use metrics::{
    Key, Label, Level, Metadata, SharedString, counter, describe_counter, describe_gauge,
    describe_histogram, histogram, with_recorder,
};
use tracing::Span;
use tracing::field::Empty;

use crate::wire::{Operation, RECEIVE_MESSAGE};

/// The `messaging.system` of OpenTelemetry.
const SYSTEM: &str = "aws_sqs";

fn describe_metrics() {
    describe_histogram!(
        "messaging_client_operation_duration_seconds",
        "Duration of requests to a broker or endpoint."
    );
    describe_counter!(
        "messaging_client_sent_messages_total",
        "Messages that a sink attempted to send."
    );
    describe_counter!(
        "messaging_client_consumed_messages_total",
        "Messages received from a broker."
    );
    describe_histogram!("ankusa_sqs_batch_entries", "Messages per batch.");
    describe_histogram!("ankusa_sqs_batch_bytes", "Bytes per batch.");
    describe_histogram!(
        "ankusa_sqs_batch_wait_seconds",
        "Time that the oldest message of a batch waited."
    );
    describe_gauge!(
        "ankusa_sqs_unanswered_messages",
        "Batched messages that are queued or in flight."
    );
    describe_gauge!("ankusa_sqs_requests_in_flight", "Batches in flight.");
    describe_gauge!(
        "ankusa_sqs_held_messages",
        "Messages received and not yet settled."
    );
    describe_counter!(
        "ankusa_sqs_credential_refreshes_total",
        "Completed credential refreshes."
    );
    describe_counter!(
        "ankusa_sqs_settlements_total",
        "Attempts to settle a message."
    );
    describe_counter!(
        "ankusa_sqs_extensions_total",
        "Attempts to extend a visibility timeout."
    );
    describe_counter!(
        "ankusa_sqs_lost_holds_total",
        "Visibility timeouts that expired before settlement."
    );
    describe_counter!(
        "ankusa_sqs_receive_errors_total",
        "Failed receive requests."
    );
}

/// Records a request's duration. `code` is empty on success.
fn record_duration(
    operation: Operation,
    queue: &SharedString,
    took: Duration,
    code: &str,
    span: &Span,
) {
    if !code.is_empty() {
        span.record("error.type", code);
    }
    catch_recorder_panic(|| {
        histogram!(
            "messaging_client_operation_duration_seconds",
            "messaging_system" => SYSTEM,
            "messaging_operation_name" => operation.name,
            "messaging_destination_name" => queue.clone(),
            "error_type" => code.to_owned(),
        )
        .record(took.as_secs_f64());
    });
}

/// Telemetry for sending to one queue.
#[derive(Clone, Debug)]
pub(crate) struct SinkTelemetry {
    queue: SharedString,
    /// Built on first use, which assigns the queue's metric label.
    keys: OnceLock<SinkKeys>,
    services: HostServices,
    unknown_entries_log: Arc<RateLimitedLog>,
}

/// The keys of the metrics that every full batch updates. Building a key allocates.
#[derive(Clone, Debug)]
struct SinkKeys {
    label: SharedString,
    load: [Key; 2],
    full_batch: [Key; 3],
}

fn batch_keys(label: &SharedString, reason: FlushReason) -> [Key; 3] {
    let labels = [("queue", label.clone()), ("reason", reason.as_str().into())];
    let names = [
        "ankusa_sqs_batch_entries",
        "ankusa_sqs_batch_bytes",
        "ankusa_sqs_batch_wait_seconds",
    ];
    names.map(|name| Key::from_parts(name, &labels))
}

impl SinkTelemetry {
    pub(crate) fn new(queue_name: &str, services: &HostServices) -> Self {
        Self {
            queue: Arc::<str>::from(queue_name).into(),
            keys: OnceLock::new(),
            services: services.clone(),
            unknown_entries_log: Arc::default(),
        }
    }

    fn keys(&self) -> &SinkKeys {
        self.keys.get_or_init(|| {
            catch_recorder_panic(describe_metrics);
            let label = SharedString::from(self.services.destination_label(&self.queue));
            let load = [
                "ankusa_sqs_unanswered_messages",
                "ankusa_sqs_requests_in_flight",
            ];
            SinkKeys {
                load: load.map(|name| Key::from_parts(name, &[("queue", label.clone())])),
                full_batch: batch_keys(&label, FlushReason::Entries),
                label,
            }
        })
    }

    fn label(&self) -> &SharedString {
        &self.keys().label
    }

    /// Creates the span for one request.
    pub(crate) fn span(&self, operation: Operation, messages: usize) -> Span {
        tracing::debug_span!(
            "send",
            otel.kind = "client",
            messaging.system = SYSTEM,
            messaging.operation.name = operation.name,
            messaging.operation.type = operation.kind,
            messaging.destination.name = &*self.queue,
            messaging.batch.message_count = messages,
            error.type = Empty,
        )
    }

    /// Records a request and the result of each of its messages.
    pub(crate) fn request_ended(
        &self,
        operation: Operation,
        took: Duration,
        answers: &[Answer],
        span: &Span,
    ) {
        let mut by_code: BTreeMap<&str, u64> = BTreeMap::new();
        for answer in answers {
            *by_code.entry(code_of(answer)).or_default() += 1;
        }

        // A request counts as failed only if all its messages failed. The empty code of a success
        // sorts first.
        let error = by_code.first_key_value().map_or("", |(code, _)| code);
        record_duration(operation, self.label(), took, error, span);

        catch_recorder_panic(|| {
            for (code, count) in by_code {
                counter!(
                    "messaging_client_sent_messages_total",
                    "messaging_system" => SYSTEM,
                    "messaging_operation_name" => operation.name,
                    "messaging_destination_name" => self.label().clone(),
                    "error_type" => code.to_owned(),
                )
                .increment(count);
            }
        });
    }

    /// Records a request that was rejected as too large. Its messages are counted when they are
    /// resent in smaller requests.
    pub(crate) fn request_cut(&self, operation: Operation, took: Duration, span: &Span) {
        record_duration(operation, self.label(), took, "BatchRequestTooLong", span);
    }

    /// Warns that a response lists entries that were not in the request.
    pub(crate) fn unknown_entries(&self, unknown: usize, request_id: Option<&str>) {
        if let Some(count) = self.unknown_entries_log.due() {
            tracing::warn!(
                queue = &*self.queue,
                unknown,
                request_id,
                count,
                "the batch response lists entries that were not in the request"
            );
        }
    }

    pub(crate) fn batch_left(&self, entries: usize, flush: Flush) {
        let keys = match flush.reason {
            FlushReason::Entries => &self.keys().full_batch,
            reason => &batch_keys(self.label(), reason),
        };
        let values = [
            entries as f64,
            flush.bytes as f64,
            flush.waited.as_secs_f64(),
        ];
        catch_recorder_panic(|| {
            for (key, value) in keys.iter().zip(values) {
                with_recorder(|it| it.register_histogram(key, &METADATA)).record(value);
            }
        });
    }

    /// Needs no `catch_recorder_panic`, because the batcher catches panics in this callback.
    pub(crate) fn load_changed(&self, entries: usize, requests: usize) {
        // Queues that share the overflow label would overwrite each other's values.
        if *self.label() != self.queue {
            return;
        }
        for (key, value) in self.keys().load.iter().zip([entries, requests]) {
            with_recorder(|it| it.register_gauge(key, &METADATA)).set(value as f64);
        }
    }
}

/// Telemetry for consuming one queue.
#[derive(Clone, Debug)]
pub(crate) struct QueueTelemetry {
    queue: SharedString,
    warnings: Arc<Warnings>,
    keys: Arc<MessageKeys>,
}

/// The keys of the metrics that every message updates. Building a key allocates.
#[derive(Debug)]
struct MessageKeys {
    held: Key,
    acked: Key,
}

static METADATA: Metadata<'static> =
    Metadata::new(module_path!(), Level::INFO, Some(module_path!()));

fn settlement_key(queue: &SharedString, settlement: &'static str, code: &str) -> Key {
    let labels = vec![
        Label::new("queue", queue.clone()),
        Label::new("settlement", settlement),
        Label::new("error_type", code.to_owned()),
    ];
    Key::from_parts("ankusa_sqs_settlements_total", labels)
}

#[derive(Debug, Default)]
struct Warnings {
    damaged: RateLimitedLog,
    twelve_hours: RateLimitedLog,
    not_extended: RateLimitedLog,
    delay_shortened: RateLimitedLog,
}

impl QueueTelemetry {
    pub(crate) fn new(queue_name: &str) -> Self {
        catch_recorder_panic(describe_metrics);
        let queue = SharedString::from(Arc::<str>::from(queue_name));
        let held = vec![Label::new("queue", queue.clone())];
        Self {
            keys: Arc::new(MessageKeys {
                held: Key::from_parts("ankusa_sqs_held_messages", held),
                acked: settlement_key(&queue, "ack", ""),
            }),
            queue,
            warnings: Arc::default(),
        }
    }

    /// Creates the span for one request.
    pub(crate) fn span(&self, operation: Operation) -> Span {
        tracing::debug_span!(
            "consume",
            otel.kind = "client",
            messaging.system = SYSTEM,
            messaging.operation.name = operation.name,
            messaging.operation.type = operation.kind,
            messaging.destination.name = &*self.queue,
            error.type = Empty,
        )
    }

    /// Records a request. `code` is empty on success.
    pub(crate) fn request_ended(
        &self,
        operation: Operation,
        took: Duration,
        code: &str,
        span: &Span,
    ) {
        record_duration(operation, &self.queue, took, code, span);
    }

    /// Counts received messages. `code` is empty if they are intact.
    pub(crate) fn received(&self, messages: usize, code: &'static str) {
        if messages == 0 {
            return;
        }
        catch_recorder_panic(|| {
            counter!(
                "messaging_client_consumed_messages_total",
                "messaging_system" => SYSTEM,
                "messaging_operation_name" => RECEIVE_MESSAGE.name,
                "messaging_destination_name" => self.queue.clone(),
                "error_type" => code,
            )
            .increment(messages as u64);
        });
    }

    /// Counts a corrupt message and logs a warning.
    pub(crate) fn damaged(&self, message_id: &str, code: &'static str) {
        self.received(1, code);
        if let Some(count) = self.warnings.damaged.due() {
            tracing::warn!(
                queue = &*self.queue,
                message_id,
                error = code,
                count,
                "received a corrupt message; leaving it unsettled"
            );
        }
    }

    pub(crate) fn receive_failed(&self, code: &str) {
        self.count("ankusa_sqs_receive_errors_total", code);
    }

    /// Counts a settlement. `code` is empty on success.
    pub(crate) fn settled(&self, settlement: &'static str, code: &str) {
        let key = match (settlement, code) {
            ("ack", "") => &self.keys.acked,
            _ => &settlement_key(&self.queue, settlement, code),
        };
        catch_recorder_panic(|| {
            with_recorder(|recorder| recorder.register_counter(key, &METADATA)).increment(1);
        });
    }

    /// Counts an attempt to extend a visibility timeout.
    pub(crate) fn extended(&self, answer: &Answer) {
        self.count("ankusa_sqs_extensions_total", code_of(answer));
    }

    fn count(&self, name: &'static str, code: &str) {
        catch_recorder_panic(|| {
            counter!(name, "queue" => self.queue.clone(), "error_type" => code.to_owned())
                .increment(1);
        });
    }

    /// Counts a message whose lease was lost before it was settled.
    pub(crate) fn lease_lost(&self) {
        catch_recorder_panic(|| {
            counter!("ankusa_sqs_lost_holds_total", "queue" => self.queue.clone()).increment(1);
        });
    }

    /// Records the number of unsettled messages.
    pub(crate) fn leased(&self, messages: usize) {
        catch_recorder_panic(|| {
            with_recorder(|recorder| recorder.register_gauge(&self.keys.held, &METADATA))
                .set(messages as f64);
        });
    }

    /// Logs that one request failed to extend the visibility timeouts of some messages.
    pub(crate) fn not_extended(&self, messages: usize, error: &SinkError) {
        let Some(count) = self.warnings.not_extended.due() else {
            return;
        };
        let (queue, error_chain) = (&*self.queue, ErrorChain(error));
        match error.class() {
            ErrorClass::Config | ErrorClass::Permanent if error.code() != "QueueDoesNotExist" => {
                tracing::error!(
                    queue, messages, count, error = %error_chain,
                    "cannot extend visibility timeouts, so slow messages will be redelivered: grant \
                     sqs:ChangeMessageVisibility"
                );
            }
            _ => tracing::warn!(
                queue, messages, count, error = %error_chain,
                "failed to extend visibility timeouts; retrying until they expire"
            ),
        }
    }

    /// Warns that a visibility timeout cannot be extended further.
    pub(crate) fn twelve_hours_over(&self) {
        if let Some(count) = self.warnings.twelve_hours.due() {
            tracing::warn!(
                queue = &*self.queue,
                count,
                "a message has reached the 12-hour visibility limit of SQS and will be redelivered"
            );
        }
    }

    /// Warns that a retry delay exceeded the limit of SQS.
    pub(crate) fn delay_shortened(&self, asked_seconds: u64, seconds: u64) {
        if let Some(count) = self.warnings.delay_shortened.due() {
            tracing::warn!(
                queue = &*self.queue,
                asked_seconds,
                seconds,
                count,
                "shortened a retry delay to the 12-hour visibility limit of SQS"
            );
        }
    }
}

/// Returns the error code, or an empty string on success.
fn code_of(answer: &Answer) -> &str {
    answer.as_ref().map_or_else(|error| error.code(), |_| "")
}

/// Counts a refresh of credentials.
pub(crate) fn credentials_refreshed(error: Option<&SinkError>) {
    let error = error.map_or(String::new(), |error| error.code().to_owned());
    catch_recorder_panic(|| {
        counter!("ankusa_sqs_credential_refreshes_total", "error_type" => error).increment(1);
    });
}
