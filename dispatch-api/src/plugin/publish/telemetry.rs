//! The span and the metrics of each message that a `ManagedSink` sends.

use std::sync::OnceLock;
use std::time::Duration;

use metrics::{
    Key, Label, Level, Metadata, SharedString, describe_counter, describe_histogram, with_recorder,
};
use tracing::Span;
use tracing::field::Empty;

use crate::contract::description::Description;
use crate::contract::panics::catch_recorder_panic;
use crate::plugin::services::HostServices;

/// Users' filters select the spans and metrics by this name.
const TARGET: &str = "dispatch_api::plugin::publish";
const DURATION: &str = "messaging_client_operation_duration_seconds";
const SENT: &str = "messaging_client_sent_messages_total";

static METADATA: Metadata<'_> = Metadata::new(TARGET, Level::INFO, Some(TARGET));

pub(super) struct Telemetry {
    system: String,
    operation: &'static str,
    destination: String,
    /// The metric label of the destination, which is assigned at the first send.
    label: OnceLock<SharedString>,
    /// The keys of a successful send, which almost every message needs.
    succeeded: OnceLock<Keys>,
}

struct Keys {
    duration: Key,
    sent: Key,
}

impl Telemetry {
    pub(super) fn new(description: Description, operation: &'static str) -> Self {
        Self {
            system: description.protocol,
            operation,
            destination: description.address,
            label: OnceLock::new(),
            succeeded: OnceLock::new(),
        }
    }

    pub(super) fn span(&self) -> Span {
        tracing::debug_span!(
            target: TARGET,
            "send",
            otel.kind = "producer",
            messaging.system = &*self.system,
            messaging.operation.name = self.operation,
            messaging.operation.type = "send",
            messaging.destination.name = &*self.destination,
            error.type = Empty,
        )
    }

    /// Records the end of a send. `error` is its code, and is empty if it has succeeded.
    pub(super) fn record(
        &self,
        services: &HostServices,
        duration: Duration,
        error: &str,
        span: &Span,
    ) {
        let keys = if error.is_empty() {
            self.succeeded.get_or_init(|| self.keys(services, error))
        } else {
            span.record("error.type", error);
            &self.keys(services, error)
        };

        catch_recorder_panic(|| {
            with_recorder(|it| it.register_histogram(&keys.duration, &METADATA))
                .record(duration.as_secs_f64());
            with_recorder(|it| it.register_counter(&keys.sent, &METADATA)).increment(1);
        });
    }

    fn keys(&self, services: &HostServices, error: &str) -> Keys {
        let destination = self.label.get_or_init(|| {
            catch_recorder_panic(describe_metrics);
            services.destination_label(&self.destination).into()
        });
        let labels = vec![
            Label::new("messaging_system", self.system.clone()),
            Label::new("messaging_operation_name", self.operation),
            Label::new("messaging_destination_name", destination.clone()),
            Label::new("error_type", error.to_owned()),
        ];

        Keys {
            duration: Key::from_parts(DURATION, labels.clone()),
            sent: Key::from_parts(SENT, labels),
        }
    }
}

fn describe_metrics() {
    describe_histogram!(DURATION, "Duration of requests to a broker or endpoint.");
    describe_counter!(SENT, "Messages that a sink attempted to send.");
}
