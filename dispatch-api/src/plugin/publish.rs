//! `Publish` and `ManagedSink`, which build a complete sink from a method that sends one message.

mod telemetry;
#[cfg(test)]
mod tests;
mod window;

use std::borrow::Cow;
use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;
use tracing::Instrument as _;

use self::telemetry::Telemetry;
use self::window::ByteWindow;
use crate::contract::codes::CodeKind;
use crate::contract::departure::Departure;
use crate::contract::description::Description;
use crate::contract::drain::DrainReport;
use crate::contract::envelope::Envelope;
use crate::contract::error::{ErrorClass, Outcome, SinkError};
use crate::contract::guarantees::{Guarantees, Ordering};
use crate::contract::message::additions::invalid_attribute;
use crate::contract::message::context::DeliveryContext;
use crate::contract::message::{DEFAULT_INLINE_MAX_BYTES, Format, Message};
use crate::contract::receipt::Receipt;
use crate::contract::retry::throttle_after;
use crate::contract::sink::Sink;
use crate::plugin::Diagnosis;
use crate::plugin::format::WithFormat;
use crate::plugin::options::{Problems, read_options};
use crate::plugin::registry::SinkPlugin;
use crate::plugin::services::HostServices;
use crate::plugin::sink_core::SinkCore;

/// The destination-specific part of a sink that sends messages one at a time.
///
/// [`ManagedSink`] turns an implementation into a [`Sink`], and [`SinkPlugin::of`] turns it into a
/// plugin.
///
/// ```
/// use async_trait::async_trait;
/// use dispatch_api::message::Message;
/// use dispatch_api::plugin::{Description, HostServices, Problems, Publish, SinkPlugin};
/// use dispatch_api::{Receipt, SinkError};
/// use tokio::time::Instant;
///
/// #[derive(Default, serde::Deserialize, schemars::JsonSchema)]
/// #[serde(default)]
/// struct Options {}
///
/// #[derive(Debug)]
/// struct Printer;
///
/// #[async_trait]
/// impl Publish for Printer {
///     type Options = Options;
///     type Record = String;
///
///     fn new(_: Options, _: &HostServices, problems: Problems) -> Result<Self, Problems> {
///         problems.into_result(Self)
///     }
///
///     fn describe(&self) -> Description {
///         Description::new("printer", "localhost", "stdout")
///     }
///
///     fn encode(&self, message: &Message<'_>) -> Result<String, SinkError> {
///         Ok(message.encode())
///     }
///
///     async fn send(&self, record: String, _: Instant) -> Result<Receipt, SinkError> {
///         println!("{record}");
///         Ok(Receipt::new())
///     }
/// }
///
/// static PLUGIN: SinkPlugin = SinkPlugin::of::<Printer>("printer", "messages on the terminal");
/// ```
#[async_trait]
pub trait Publish: fmt::Debug + Send + Sync + Sized + 'static {
    /// The options that a user configures. The type derives `Default`, `Deserialize` and
    /// `JsonSchema`, with `#[serde(default)]`; see [`read_options`].
    type Options: DeserializeOwned + Default + JsonSchema;

    /// A message in the form that the destination accepts.
    type Record: Send;

    /// The destination's own name for the operation, used in metrics and spans.
    const OPERATION: &'static str = "send";

    /// Whether the sink has the `format` option. Set it if [`Publish::encode`] publishes
    /// [`Message::payload`].
    const SUPPORTS_RAW: bool = false;

    /// Whether the sink also has the option `attributes`. It needs [`Publish::SUPPORTS_RAW`], and
    /// [`Guarantees::supports_attributes`].
    const HAS_FIXED_ATTRIBUTES: bool = false;

    /// Validates the options and creates the publisher, without network access.
    ///
    /// `problems` contains the problems that were found in reading the options. The affected
    /// options have their default values.
    ///
    /// # Errors
    ///
    /// Returns all problems at once.
    fn new(
        options: Self::Options,
        services: &HostServices,
        problems: Problems,
    ) -> Result<Self, Problems>;

    /// Describes the destination. The protocol and the address become metric labels, so the address
    /// must not name a tenant.
    fn describe(&self) -> Description;

    /// Converts a message to the form that the destination accepts, without network access.
    ///
    /// # Errors
    ///
    /// Returns a `Permanent` error if the destination can never accept the message. If the message
    /// has an event type or an ordering key, this method is then called once more without them.
    fn encode(&self, message: &Message<'_>) -> Result<Self::Record, SinkError>;

    /// Like [`Publish::encode`], which it calls by default. Override it if the record depends on
    /// more than the message, such as on the delivery's ordering key.
    ///
    /// # Errors
    ///
    /// See [`Publish::encode`].
    fn encode_delivery(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Self::Record, SinkError> {
        self.encode(&Message::for_delivery(
            envelope,
            ctx,
            self.inline_max_bytes(),
        ))
    }

    /// Checks one of a message's [own attributes](Message::own_attributes) against the rules of the
    /// destination, before the message is encoded. The default accepts every attribute.
    ///
    /// # Errors
    ///
    /// Returns the rule that the attribute breaks. The text must not contain the value.
    fn check_attribute(&self, _name: &str, _value: &str) -> Result<(), String> {
        Ok(())
    }

    /// Sends one message, and returns when the destination has confirmed that it is stored, or at
    /// `deadline` at the latest.
    ///
    /// A publisher that guarantees [`Ordering::PerKey`] must fix the message's position in the
    /// first poll of this future.
    ///
    /// # Errors
    ///
    /// Returns an error with its class and outcome, as [`Sink`] describes. If the destination
    /// throttles without specifying a delay, return `RetryAfter` with a delay of zero, which is
    /// replaced by the backoff of [`throttle_after`].
    async fn send(&self, record: Self::Record, deadline: Instant) -> Result<Receipt, SinkError>;

    /// Returns how long a delivery may take, which is the option `timeout_ms`. Default: 5 seconds.
    fn timeout(&self) -> Duration {
        Duration::from_secs(5)
    }

    /// Returns the option `inline_max_bytes`; see [`Guarantees::inline_max_bytes`]. Default: 64 KiB.
    fn inline_max_bytes(&self) -> NonZeroUsize {
        DEFAULT_INLINE_MAX_BYTES
    }

    /// See [`Sink::guarantees`]. The default guarantees only that `Ok` means stored.
    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true)
    }

    /// See [`Sink::ordering_key`].
    fn ordering_key(&self, _envelope: &Envelope, _ctx: &DeliveryContext) -> Option<String> {
        None
    }

    /// See [`Sink::check`].
    async fn check(&self, _deadline: Instant) -> Option<Result<(), SinkError>> {
        None
    }

    /// See [`Sink::diagnose`].
    async fn diagnose(&self, deadline: Instant) -> Diagnosis {
        Diagnosis::from_check(self.check(deadline).await)
    }

    /// Implements [`Sink::flush`], and must not block. A host that replaces or stops the sink calls it
    /// repeatedly while it waits for deliveries to finish, and only then drains the sink.
    fn hurry(&self) {}

    /// Sends the messages that the destination's client still buffers, by the deadline. It is
    /// called when the sink is drained, while deliveries in flight finish.
    async fn flush(&self, _deadline: Instant) {}
}

/// A [`Sink`] that wraps a [`Publish`] implementation.
///
/// It adds the claim check, the deadline, the count of deliveries in flight, draining, the backoff
/// after a throttle, and an OpenTelemetry span and metrics for each message.
///
/// If the publisher guarantees [`Ordering::PerKey`], a dispatcher's deliveries have at most 2 MiB
/// of bodies in flight. The others wait in order, and their timeout starts when they are sent.
pub struct ManagedSink<P> {
    publish: P,
    services: HostServices,
    core: SinkCore,
    /// Limits the bytes in flight. It is present only if the publisher pipelines its messages, that
    /// is, if it guarantees `Ordering::PerKey`.
    window: Option<ByteWindow>,
    telemetry: Telemetry,
    format: Format,
    attributes: Vec<(String, String)>,
}

impl<P: Publish> ManagedSink<P> {
    /// Validates the options and creates the sink. It needs neither network access nor a runtime.
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn new(options: P::Options, services: &HostServices) -> Result<Self, Problems>
    where
        P::Options: Serialize,
    {
        Self::from_options(&serde_json::json!(options), services)
    }

    /// Like [`ManagedSink::new`], for options as they appear in a configuration file.
    ///
    /// # Errors
    ///
    /// Returns all problems at once, each with its key.
    pub fn from_options(options: &Value, services: &HostServices) -> Result<Self, Problems> {
        let mut problems = Problems::new();
        let WithFormat {
            options,
            format,
            attributes,
        } = match (P::SUPPORTS_RAW, P::HAS_FIXED_ATTRIBUTES) {
            (true, true) => WithFormat::read_with_attributes(options, &mut problems),
            (true, false) => WithFormat::read(options, &mut problems),
            (false, _) => WithFormat {
                options: read_options(options, &mut problems),
                ..WithFormat::default()
            },
        };
        let publish = P::new(options, services, problems)?;

        let mut problems = Problems::new();
        for (name, value) in &attributes {
            let checked = publish.check_attribute(name, value);
            problems.ok_at(format!("attributes.{name}"), checked);
        }

        let description = publish.describe();
        let pipelines = publish.guarantees().ordering == Ordering::PerKey;
        problems.into_result(Self {
            publish,
            services: services.clone(),
            core: SinkCore::new(services),
            window: pipelines.then(ByteWindow::new),
            telemetry: Telemetry::new(description, P::OPERATION),
            format,
            attributes,
        })
    }

    /// Sets the option `format`. For a plugin without [that option](Publish::SUPPORTS_RAW), the
    /// call does not compile.
    #[must_use]
    pub fn with_format(mut self, format: Format) -> Self {
        const { assert!(P::SUPPORTS_RAW, "this plugin has only one format") };
        self.format = format;
        self
    }

    /// Returns the JSON schema of the options, whose descriptions are their reference
    /// documentation.
    #[must_use]
    pub fn options_schema() -> Value {
        match (P::SUPPORTS_RAW, P::HAS_FIXED_ATTRIBUTES) {
            (true, true) => WithFormat::<P::Options>::schema_with_attributes(),
            (true, false) => WithFormat::<P::Options>::schema(),
            (false, _) => schemars::schema_for!(P::Options).to_value(),
        }
    }

    fn check_attributes(&self, ctx: &DeliveryContext) -> Result<(), SinkError> {
        ctx.attributes().iter().try_for_each(|(name, value)| {
            let checked = self.publish.check_attribute(name, value);
            checked.map_err(|cause| invalid_attribute(name, &cause))
        })
    }

    fn encode(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Result<P::Record, SinkError> {
        if self.format == Format::Message && self.attributes.is_empty() {
            return self.publish.encode_delivery(envelope, ctx);
        }
        let ctx = ctx.clone().with_format(self.format);
        let ctx = ctx.with_fixed_attributes(&self.attributes);
        self.publish.encode_delivery(envelope, &ctx)
    }

    /// Sends a delivery. If the sink has a window and the delivery may be queued, the delivery
    /// first waits for room in the window.
    async fn admit(
        &self,
        envelope: &Envelope,
        ctx: Cow<'_, DeliveryContext>,
    ) -> Result<Receipt, SinkError> {
        if let Some(window) = &self.window
            && let Some(departure) = ctx.queued()
        {
            // A body that is stored in the claim check is not part of the message, so it takes no
            // room in the window.
            let bytes = ctx.claim().map_or(envelope.body().len(), |_| 0);
            // Boxed, to keep the future of a delivery that is not queued small.
            let send = Box::pin(self.send_queued(envelope, &ctx, &departure));
            return window.admit(bytes, &departure, send).await;
        }
        let deadline = ctx.deadline_within(self.publish.timeout())?;
        self.send(envelope, &ctx, deadline).await
    }

    async fn send(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
        deadline: Instant,
    ) -> Result<Receipt, SinkError> {
        match self.send_once(envelope, ctx, deadline).await {
            // The message passed the publisher's own checks, but exceeds a limit that only the
            // server knows. Try once more without the optional attributes, such as the event type
            // and the ordering key.
            Err(error) if CodeKind::of(error.code()) == CodeKind::TooLarge => {
                let smaller = ctx.without_labels(envelope, self.format).ok_or(error)?;
                Box::pin(self.send_once(envelope, &smaller, deadline)).await
            }
            result => result,
        }
    }

    async fn send_once(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
        deadline: Instant,
    ) -> Result<Receipt, SinkError> {
        let record = ctx.encode_fitting(envelope, |ctx| self.encode(envelope, ctx))?;
        let began = Instant::now();
        let span = self.telemetry.span();
        let sending = self.publish.send(record, deadline);
        let result = sending.instrument(span.clone()).await;
        let result = result.map_err(|error| match error.class() {
            ErrorClass::RetryAfter(Duration::ZERO) => {
                error.with_delay(throttle_after(ctx.attempt_number(), self.services.draw()))
            }
            _ => error,
        });
        let error = result.as_ref().map_or_else(SinkError::code, |_| "");
        self.telemetry
            .record(&self.services, began.elapsed(), error, &span);
        result
    }

    /// Sends a delivery that has waited for the window, unless the dispatcher recalled it.
    async fn send_queued(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
        departure: &Departure,
    ) -> Result<Receipt, SinkError> {
        let now = Instant::now();
        if !departure.depart(now) {
            let text = "the delivery was recalled before it was sent";
            return Err(SinkError::transient(Outcome::NotStored, "Recalled", text));
        }
        let result = self.send(envelope, ctx, now + self.publish.timeout()).await;
        if let Err(error) = &result
            && matches!(error.class(), ErrorClass::RetryAfter(_))
        {
            departure.recall_queued();
        }
        result
    }
}

#[async_trait]
impl<P: Publish> Sink for ManagedSink<P> {
    async fn deliver(
        &self,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        self.check_attributes(ctx)?;
        let send = |ctx| self.admit(envelope, ctx);
        self.core.deliver(self, envelope, ctx, send).await
    }

    fn guarantees(&self) -> Guarantees {
        let publish = &self.publish;
        let mut guarantees = publish.guarantees().with_timeout(publish.timeout());
        guarantees.inline_max_bytes =
            (self.format == Format::Message).then(|| publish.inline_max_bytes());
        self.core.declare(guarantees)
    }

    fn ordering_key(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Option<String> {
        self.publish.ordering_key(envelope, ctx)
    }

    fn describe(&self) -> Option<Description> {
        Some(self.publish.describe())
    }

    async fn check(&self, deadline: Instant) -> Option<Result<(), SinkError>> {
        self.publish.check(deadline).await
    }

    async fn diagnose(&self, deadline: Instant) -> Diagnosis {
        self.publish.diagnose(deadline).await
    }

    fn flush(&self) {
        self.publish.hurry();
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        let drained = self.core.in_flight().drain(deadline);
        let (report, ()) = tokio::join!(drained, self.publish.flush(deadline));
        report
    }
}

impl<P: fmt::Debug> fmt::Debug for ManagedSink<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagedSink")
            .field("publish", &self.publish)
            .field("in_flight", &self.core.in_flight().count())
            .finish_non_exhaustive()
    }
}

impl SinkPlugin {
    /// Defines a plugin whose sinks are [`ManagedSink`]s of `P`. `kind` is the name used in
    /// configurations, and `summary` is a one-line description.
    #[must_use]
    pub const fn of<P: Publish>(kind: &'static str, summary: &'static str) -> Self {
        Self::new(
            kind,
            summary,
            ManagedSink::<P>::options_schema,
            |options, services| {
                let sink = ManagedSink::<P>::from_options(options, services)?;
                Ok(Arc::new(sink))
            },
        )
    }
}
