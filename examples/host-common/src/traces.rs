//! Exports spans by OTLP over HTTP, as children of the sender's `traceparent`.
//!
//! Tracing is enabled if `OTEL_EXPORTER_OTLP_ENDPOINT` or `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT` is
//! set. The SDK reads the other `OTEL_*` variables.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt::Display;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use dispatch_api::message::Message;
use dispatch_api::plugin::{Interceptor, RateLimitedLog};
use dispatch_api::routes::NamedSink;
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanKind, Status, TraceContextExt as _, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{self, SdkTracerProvider, SpanData};

/// The maximum time that an exiting process waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The status of the span of a delivery that sent no request. Such a span is not exported.
const DEFERRED: &str = "(deferred)";

/// The process's tracer provider, or `None` if tracing is disabled.
static PROVIDER: OnceLock<Option<SdkTracerProvider>> = OnceLock::new();

fn provider() -> Option<&'static SdkTracerProvider> {
    let provider = PROVIDER.get_or_init(|| {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let endpoint = variable("OTEL_EXPORTER_OTLP_ENDPOINT");
        let endpoint = endpoint + &variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT");
        if endpoint.is_empty()
            || variable("OTEL_SDK_DISABLED").eq_ignore_ascii_case("true")
            || variable("OTEL_TRACES_EXPORTER") == "none"
        {
            return None;
        }

        let protocols = ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"];
        let name = protocols.into_iter().find(|name| !variable(name).is_empty());
        let protocol = name.map(|name| variable(name).trim().to_ascii_lowercase());
        // The specification's default is protobuf; the library's is JSON.
        let protocol = match protocol.as_deref() {
            Some("http/json") => Protocol::HttpJson,
            Some("http/protobuf") | None => Protocol::HttpBinary,
            Some(_) => {
                tracing::warn!(
                    variable = name,
                    "the OTLP protocol is not supported; using http/protobuf, whose usual port is 4318"
                );
                Protocol::HttpBinary
            }
        };

        let otlp = SpanExporter::builder().with_http().with_protocol(protocol);
        if !variable("OTEL_EXPORTER_OTLP_CERTIFICATE").is_empty() {
            tracing::warn!("OTEL_EXPORTER_OTLP_CERTIFICATE is not supported; use SSL_CERT_FILE");
        }
        let Ok(otlp) = otlp.build() else {
            // The error quotes the URL, which may hold a password.
            tracing::error!(
                "tracing is disabled: expected OTEL_EXPORTER_OTLP_ENDPOINT=http://HOST:4318"
            );
            return None;
        };

        let exporter = Exporter(otlp, RateLimitedLog::new());
        let provider = SdkTracerProvider::builder().with_batch_exporter(exporter);
        Some(provider.build())
    });
    provider.as_ref()
}

/// Exports the remaining spans, waiting up to five seconds. Later spans are lost.
pub async fn flush() {
    if let Some(Some(provider)) = PROVIDER.get() {
        let flushed = tokio::task::spawn_blocking(|| provider.shutdown_with_timeout(FLUSH_TIMEOUT));
        let _ = flushed.await;
    }
}

/// Wraps the OTLP exporter to log failures at most once a minute. The SDK would log one per batch.
#[derive(Debug)]
struct Exporter(SpanExporter, RateLimitedLog);

impl trace::SpanExporter for Exporter {
    async fn export(&self, mut batch: Vec<SpanData>) -> OTelSdkResult {
        batch.retain(|span| match &span.status {
            Status::Error { description: code } => code != DEFERRED,
            _ => true,
        });
        if let Err(error) = self.0.export(batch).await
            && let Some(count) = self.1.due()
        {
            tracing::warn!(count, %error, "cannot export spans; they are dropped");
        }
        Ok(())
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}

/// A span of a trace, which does nothing if tracing is disabled. A span that is dropped without
/// being ended counts as failed.
#[derive(Debug)]
#[must_use]
pub struct Span(Option<trace::Span>);

impl Span {
    /// Ends the span, with the error code if the operation failed.
    pub fn end(mut self, error: Option<&str>) {
        if let Some(error) = error {
            self.set("error.type", error.to_owned());
        }
        if let Some(span) = &mut self.0 {
            span.set_status(error.map_or(Status::Ok, |error| Status::error(error.to_owned())));
        }
    }

    fn set(&mut self, name: &'static str, value: impl Into<Value>) {
        if let Some(span) = &mut self.0 {
            span.set_attribute(KeyValue::new(name, value));
        }
    }
}

/// Starts a span for the hook `id` as a child of `traceparent` and `tracestate`, or starts a new
/// trace if there is no valid parent.
///
/// Returns the span with its own `traceparent` and `tracestate`, or `None` if tracing is disabled.
fn begin(
    span: SpanBuilder,
    id: &dyn Display,
    traceparent: Option<&str>,
    tracestate: Option<&str>,
) -> Option<(Span, String, Option<String>)> {
    let tracer = provider()?.tracer("dispatcher");
    let sent = [("traceparent", traceparent), ("tracestate", tracestate)].into_iter();
    let sent = sent.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
    let sent: HashMap<String, String> = sent.collect();
    let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), &sent);
    let mut span = span.start_with_context(&tracer, &parent);
    span.set_attribute(KeyValue::new("messaging.message.id", id.to_string()));
    span.set_status(Status::error(""));
    let own = Context::new().with_remote_span_context(span.span_context().clone());
    let mut headers = HashMap::new();
    TraceContextPropagator::new().inject_context(&own, &mut headers);
    let traceparent = headers.remove("traceparent")?;
    let tracestate = headers
        .remove("tracestate")
        .filter(|state| !state.is_empty());
    Some((Span(Some(span)), traceparent, tracestate))
}

/// Starts a span for `hook`, and replaces the hook's trace context with the span's.
fn begin_with(span: SpanBuilder, hook: Envelope) -> (Span, Envelope) {
    match begin(span, &hook.id(), hook.traceparent(), hook.tracestate()) {
        Some((span, traceparent, tracestate)) => (span, hook.with_trace(traceparent, tracestate)),
        None => (Span(None), hook),
    }
}

/// Starts the span of the request in which a hook was received.
pub fn ingest(hook: Envelope, began: SystemTime) -> (Span, Envelope) {
    let span = SpanBuilder::from_name("ankusa.ingest").with_kind(SpanKind::Server);
    begin_with(span.with_start_time(began), hook)
}

/// Starts the span of a received message, and replaces the message's trace context with the span's.
pub fn process(message: &mut Message<'_>) -> Span {
    process_in(
        &message.id,
        &mut message.traceparent,
        &mut message.tracestate,
    )
}

/// Like [`process`], for a message of any format.
pub fn process_in(
    id: &str,
    traceparent: &mut Option<Cow<'_, str>>,
    tracestate: &mut Option<Cow<'_, str>>,
) -> Span {
    let span = SpanBuilder::from_name("ankusa.process").with_kind(SpanKind::Consumer);
    match begin(span, &id, traceparent.as_deref(), tracestate.as_deref()) {
        Some((span, parent, state)) => {
            *traceparent = Some(parent.into());
            *tracestate = state.map(Into::into);
            span
        }
        None => Span(None),
    }
}

/// Wraps a sink so that each attempt gets a span, if tracing is enabled.
pub fn traced(sink: NamedSink) -> NamedSink {
    // With the same interceptor, a reload keeps an unchanged sink running.
    static TRACING: LazyLock<Arc<Tracing>> = LazyLock::new(|| Arc::new(Tracing));
    match provider() {
        Some(_) => sink.intercept(Arc::clone(&TRACING)),
        None => sink,
    }
}

struct Tracing;

#[async_trait]
impl Interceptor for Tracing {
    async fn deliver(
        &self,
        inner: &dyn Sink,
        hook: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        let span = SpanBuilder::from_name("ankusa.dispatch.attempt").with_kind(SpanKind::Producer);
        let (mut span, hook) = begin_with(span, hook.clone());
        span.set("ankusa.attempt", i64::from(ctx.attempt_number().get()));
        if let Some(to) = inner.describe() {
            span.set("messaging.system", to.protocol);
            span.set("messaging.destination.name", to.address);
        }
        let result = inner.deliver(&hook, ctx).await;
        if let Err(error) = &result {
            span.set("ankusa.error_class", error.class().as_str());
        }
        span.end(
            result
                .as_ref()
                .err()
                .map(|error| match error.is_deferred() {
                    true => DEFERRED,
                    false => error.code(),
                }),
        );
        result
    }
}
