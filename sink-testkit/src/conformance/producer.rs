//! Helpers with which conformance cases build a sink, deliver through it, and read back the stored
//! messages.

pub(super) mod contexts;
pub(super) mod misrouting;

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::message::HeaderField;
use dispatch_api::plugin::{
    BuildError, BuiltSink, DrainReport, ErrorChain, HostServices, OptionsSchema, Problems,
    Registry, SinkPlugin,
};
use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError, deliver_contained};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use self::contexts::{CallContext, INLINE_MAX, Store, TENANT};
use super::context::Context;
use super::failure::{Checked, Failure, check, is_timeout};
use super::fault::{Fault, Operation, Rule, SeenRequest};
use super::history::Duplicates;
use super::stored::{Destination, StoredMessage};
use crate::sqs::Hold;

/// The check that `Profile::recovery` excludes.
pub(super) const FIRST_DELIVERY: &str =
    "the first delivery after a broken connection (Profile::recovery)";

/// A destination, and a sink that delivers to it.
pub(super) struct Producer<'c> {
    context: &'c Context<'c>,
    pub(super) destination: Destination,
    pub(super) sink: Arc<dyn Sink>,
    /// The options with which the sink was built.
    built_from: Value,
    /// The context in which [`Producer::deliver`] calls the sink.
    pub(super) call: CallContext,
}

impl Producer<'_> {
    /// Whether the text names the destination. If the plugin marks its address as a secret and
    /// describes itself by the origin, the text must have that origin, and must not have the name.
    pub(super) fn is_named_in(&self, text: &str) -> bool {
        let schema = OptionsSchema::new((self.context.plugin().schema)());
        let public = schema.describe(&self.context.fixture.options(&self.destination));
        let name = self.destination.name();
        let is_secret = public.contains("://") && !public.contains(name);
        match self.sink.describe() {
            Some(description) if is_secret && description.address == public => {
                text.contains(&public) && !text.contains(name)
            }
            _ => text.contains(name),
        }
    }
}

impl Context<'_> {
    /// Returns the plugin whose sinks are under test.
    pub(super) fn plugin(&self) -> &'static SinkPlugin {
        let plugin = self.profile.plugin;
        plugin.expect("sink cases run in modes with a plugin")
    }

    /// Builds a sink and its key through a registry, as a host does. If the options are invalid,
    /// returns all their problems.
    pub(super) fn build(&self, options: &Value) -> Result<BuiltSink, Problems> {
        self.build_with(options, &self.sink_services())
    }

    fn sink_services(&self) -> HostServices {
        let services = self.shared_services.get_or_init(|| self.fixture.services());
        services.clone()
    }

    fn build_with(&self, options: &Value, services: &HostServices) -> Result<BuiltSink, Problems> {
        let mut built = self.build_unwatched(options, services)?;
        built.sink = self.errors.watch_sink(built.sink);
        Ok(built)
    }

    fn build_unwatched(
        &self,
        options: &Value,
        services: &HostServices,
    ) -> Result<BuiltSink, Problems> {
        self.step("build the sink");
        let plugin = self.plugin();
        let registry = Registry::with([plugin]).expect("one plugin has one kind");
        let built = registry.build(plugin.kind, options, services);

        built
            .map_err(BuildError::into_problems)
            .inspect_err(|problems| {
                let text = format!("{problems} {problems:?}");
                self.errors.note_text("build", text);
            })
    }

    /// Like [`Context::build`], but fails the case if the options are rejected.
    pub(super) fn built(&self, options: &Value) -> Checked<BuiltSink> {
        self.build(options).map_err(|problems| not_built(&problems))
    }

    /// Builds a sink for a route table, which ignores the key of a wrapped sink. The caller must
    /// therefore record the sink's errors itself.
    pub(super) fn built_for_routes(&self, options: &Value) -> Checked<BuiltSink> {
        let built = self.build_unwatched(options, &self.sink_services());
        built.map_err(|problems| not_built(&problems))
    }

    /// Builds a sink as another host would, so that it shares no connection with the case's sinks.
    pub(super) fn isolated_sink(&self, options: &Value) -> Checked<Arc<dyn Sink>> {
        self.sink_in(options, &self.fixture.services())
    }

    /// Builds a sink in the host that has these services.
    pub(super) fn sink_in(
        &self,
        options: &Value,
        services: &HostServices,
    ) -> Checked<Arc<dyn Sink>> {
        let built = self.build_with(options, services);
        Ok(built.map_err(|problems| not_built(&problems))?.sink)
    }

    /// Creates a destination and a sink that delivers to it.
    pub(super) async fn producer(&self) -> Checked<Producer<'_>> {
        self.producer_to(self.destination().await?)
    }

    /// Like [`Context::producer`], but for a case whose faults may last until the sink's timeout.
    pub(super) async fn producer_for_faults(&self) -> Checked<Producer<'_>> {
        let producer = self.producer().await?;
        match self.profile.fault_timeout {
            Some(timeout) => producer.connected_with_timeout(timeout).await,
            None => Ok(producer),
        }
    }

    /// Builds a sink that delivers to this destination.
    pub(super) fn producer_to(&self, destination: Destination) -> Checked<Producer<'_>> {
        let options = self.fixture.options(&destination);
        self.producer_with(destination, options)
    }

    /// Like [`Context::producer_to`], but with these options.
    pub(super) fn producer_with(
        &self,
        destination: Destination,
        options: Value,
    ) -> Checked<Producer<'_>> {
        let sink = self.built(&options)?.sink;
        Ok(Producer {
            context: self,
            destination,
            sink,
            built_from: options,
            call: CallContext::BATCHED,
        })
    }

    /// Returns the context of a dispatcher's first attempt.
    pub(super) fn first_attempt(&self) -> DeliveryContext {
        DeliveryContext::attempt(std::num::NonZeroU32::MIN)
    }

    /// Makes one delivery and records it in the case's history. A panic becomes an error. The
    /// delivery is not retried, and no timeout is applied to it.
    pub(super) async fn delivered(
        &self,
        sink: &dyn Sink,
        envelope: &Envelope,
        ctx: &DeliveryContext,
    ) -> Answer {
        let id = envelope.id().to_string();
        self.history.borrow_mut().attempted(&id);
        let answer = deliver_contained(sink, envelope, ctx).await;
        self.history.borrow_mut().answered(&id, &answer);
        answer
    }
}

impl<'c> Producer<'c> {
    /// Builds another sink for the same destination, with the fixture's options.
    pub(super) fn another(&self) -> Checked<Self> {
        self.context.producer_to(self.destination.clone())
    }

    /// Like [`Producer::another`], but with an [isolated](Context::isolated_sink) sink.
    pub(super) fn isolated(&self) -> Checked<Self> {
        let options = self.options();
        Ok(Producer {
            context: self.context,
            destination: self.destination.clone(),
            sink: self.context.isolated_sink(&options)?,
            built_from: options,
            call: CallContext::BATCHED,
        })
    }

    /// Returns the fixture's minimal options for this destination.
    pub(super) fn options(&self) -> Value {
        self.context.fixture.options(&self.destination)
    }

    /// Builds another sink for the same destination, with these options.
    pub(super) fn with_options(&self, options: &Value) -> Checked<Self> {
        Ok(Producer {
            context: self.context,
            destination: self.destination.clone(),
            sink: self.context.built(options)?.sink,
            built_from: options.clone(),
            call: CallContext::BATCHED,
        })
    }

    /// Builds another sink with the option `key` set to `value`.
    pub(super) fn with_option(&self, key: &str, value: impl Into<Value>) -> Checked<Self> {
        let mut options = self.options();
        options[key] = value.into();
        self.with_options(&options)
    }

    /// Builds another sink with a short timeout and connects it, so that later deliveries do not
    /// spend part of that timeout on connecting.
    pub(super) async fn connected_with_timeout(&self, timeout: Duration) -> Checked<Self> {
        let producer = self.with_option("timeout_ms", timeout.as_millis() as u64)?;
        producer.connect().await?;
        Ok(producer)
    }

    /// Delivers until an attempt succeeds.
    pub(super) async fn connect(&self) -> Checked {
        let profile = self.context.profile;
        let deadline = Instant::now() + profile.recovery + profile.patience();
        loop {
            match self.control("connect").await {
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(20)).await,
                result => return result.map(drop),
            }
        }
    }

    // Contexts.

    /// Returns a producer for each call context, with this producer's options and destination.
    pub(super) fn per_call_context(&self) -> Checked<[Self; 4]> {
        let mut options = self.built_from.clone();
        if !self.context.profile.carries_own_bodies {
            options["inline_max_bytes"] = INLINE_MAX.into();
        }
        // Any latency lets a small body overtake a large one, unless the sink prevents it.
        let store = Arc::new(Store::new(Duration::from_millis(1)));
        let services = self.context.sink_services().with_claim_check(store);
        let claiming = self.context.build_with(&options, &services);
        let claiming = claiming.map_err(|problems| not_built(&problems))?.sink;

        Ok(CallContext::ALL.map(|call| {
            let (sink, options) = match call.has_claim_check {
                true => (&claiming, &options),
                false => (&self.sink, &self.built_from),
            };
            Producer {
                context: self.context,
                destination: self.destination.clone(),
                sink: Arc::clone(sink),
                built_from: options.clone(),
                call,
            }
        }))
    }

    /// Checks a rule in each call context in turn.
    pub(super) async fn in_each_context(&self, rule: impl AsyncFn(&Self) -> Checked) -> Checked {
        for producer in self.per_call_context()? {
            producer.named(rule(&producer).await)?;
        }
        Ok(())
    }

    /// Adds the name of this producer's context to a failure.
    pub(super) fn named<T>(&self, result: Checked<T>) -> Checked<T> {
        result.map_err(|failure| failure.within(self.call.name))
    }

    /// Returns an envelope whose body is sent by reference in the contexts with a claim check.
    pub(super) fn envelope(&self) -> Envelope {
        self.envelope_of(TENANT)
    }

    /// Like [`Producer::envelope`], but for the given tenant.
    pub(super) fn envelope_of(&self, tenant: &str) -> Envelope {
        let body = format!(r#"{{"parcel":"{}"}}"#, "x".repeat(INLINE_MAX));
        self.context.envelope_from(Some(tenant), "harbor", body)
    }

    /// Returns an envelope whose message exceeds `bytes` in this producer's context.
    pub(super) fn envelope_over(&self, bytes: usize) -> Envelope {
        let fill = "x".repeat(bytes);
        match self.call.has_claim_check && !self.context.profile.carries_own_bodies {
            true => self
                .envelope()
                .with_headers([HeaderField::new("X-Fill", fill)]),
            false => self.context.envelope_of(fill),
        }
    }

    // Delivering.

    /// Makes a first attempt in this producer's context.
    pub(super) async fn deliver(&self, envelope: &Envelope) -> Answer {
        self.deliver_in(envelope, &self.call.attempt()).await
    }

    pub(super) async fn deliver_in(&self, envelope: &Envelope, ctx: &DeliveryContext) -> Answer {
        self.context.delivered(&*self.sink, envelope, ctx).await
    }

    /// Delivers an envelope, and fails unless the delivery succeeds.
    pub(super) async fn deliver_ok(&self, envelope: &Envelope) -> Checked<Receipt> {
        self.context.step("deliver");
        succeeded("deliver", self.deliver(envelope).await)
    }

    /// Delivers an envelope that is expected to fail, and returns the error.
    pub(super) async fn deliver_err(&self, envelope: &Envelope) -> Checked<SinkError> {
        self.context.step("deliver, expecting a failure");
        failed("deliver", self.deliver(envelope).await)
    }

    /// Delivers the envelopes concurrently. The deliveries are first polled in the given order, and
    /// the results are returned in that order.
    pub(super) async fn deliver_all(&self, envelopes: &[Envelope]) -> Vec<Answer> {
        let count = envelopes.len();
        self.context.step(format!("deliver {count} at once"));
        join_all(envelopes.iter().map(|envelope| self.deliver(envelope))).await
    }

    /// Like [`Producer::deliver_all`], but fails if one of the deliveries hangs.
    pub(super) async fn deliver_together(&self, envelopes: &[Envelope]) -> Checked<Vec<Answer>> {
        let all = self.deliver_all(envelopes);
        self.context.ended("the results", all).await
    }

    /// Makes a control delivery of a new envelope, which must succeed within the profile's
    /// `patience`.
    pub(super) async fn control(&self, step: &str) -> Checked<Receipt> {
        let envelope = self.context.envelope();
        let delivery = self.context.ended(step, self.deliver(&envelope));
        succeeded(step, delivery.await?)
    }

    /// Delivers after a connection fault. The delivery must succeed, but may first fail with
    /// retryable errors for as long as the profile's `recovery` allows.
    pub(super) async fn deliver_recovered(
        &self,
        step: &str,
        envelope: &Envelope,
    ) -> Checked<Receipt> {
        let recovery = self.context.profile.recovery;
        if !recovery.is_zero() {
            self.context.unchecked(FIRST_DELIVERY);
        }
        let recovered_by = Instant::now() + recovery;
        loop {
            let began = Instant::now();
            match self.context.ended(step, self.deliver(envelope)).await? {
                Err(error) if error.class().is_retryable() && began < recovered_by => {
                    // Back off between attempts, as a dispatcher does.
                    sleep(Duration::from_millis(20)).await;
                }
                answer => return succeeded(step, answer),
            }
        }
    }

    /// Drains the sink, with the profile's `patience` as the deadline.
    pub(super) async fn drain(&self) -> Checked<DrainReport> {
        let patience = self.context.profile.patience();
        let drained = self.sink.drain(Instant::now() + patience);
        self.context.within(patience * 2, "drain", drained).await
    }

    // Faults.

    /// Injects a fault into the next request.
    pub(super) fn inject(&self, fault: Fault) -> Checked {
        let rule = Rule::new(Operation::Send, fault);
        self.context.add_fault(&self.destination, rule)
    }

    /// Injects a fault into every request from now on.
    pub(super) fn inject_always(&self, fault: Fault) -> Checked {
        let rule = Rule::new(Operation::Send, fault).always();
        self.context.add_fault(&self.destination, rule)
    }

    /// Holds the next request.
    pub(super) fn hold_one(&self) -> Checked<Hold> {
        let hold = Hold::new();
        self.inject(Fault::HoldRequest(hold.gate()))?;
        Ok(hold)
    }

    /// Holds every request from now on.
    pub(super) fn hold_all(&self) -> Checked<Hold> {
        let hold = Hold::new();
        self.inject_always(Fault::HoldRequest(hold.gate()))?;
        Ok(hold)
    }

    /// Returns the send requests that have arrived. Fails if the fixture has recorded none.
    pub(super) fn requests(&self) -> Checked<Vec<SeenRequest>> {
        let faults = self.context.faults()?;
        let requests = faults.requests(&self.destination, Operation::Send);
        match requests.is_empty() {
            true => Err(Failure::of_kit("the record of requests", "it is empty")),
            false => Ok(requests),
        }
    }

    // Reading back.

    /// Returns the messages that the destination currently stores.
    pub(super) async fn stored(&self) -> Checked<Vec<StoredMessage>> {
        self.context.stored(&self.destination).await
    }

    /// Waits until at least `count` messages are stored. The timeout restarts whenever a new
    /// message appears.
    pub(super) async fn wait_for(&self, count: usize) -> Checked<Vec<StoredMessage>> {
        let patience = self.context.profile.patience();
        let mut seen = 0;
        let mut begun = Instant::now();
        let mut pause = Duration::from_millis(5);

        loop {
            let stored = self.stored().await?;
            self.context.step(format!("wait for {count} messages"));
            if stored.len() >= count {
                return Ok(stored);
            }

            if stored.len() > seen {
                seen = stored.len();
                begun = Instant::now();
            }
            if begun.elapsed() > patience {
                let expected = format!("{count} messages");
                let observed = format!("{} messages", stored.len());
                return Err(Failure::new("read back", expected, observed));
            }

            sleep(pause).await;
            pause = (pause * 2).min(patience / 100);
        }
    }

    /// Removes all faults, waits for the profile's `margin`, and returns the stored messages.
    ///
    /// The wait lets any message arrive that was still in flight after a rejection or a
    /// cancellation. A sentinel message then verifies that the destination still accepts messages
    /// and that the fixture can still read them. The sentinel is not returned.
    pub(super) async fn quiet(&self) -> Checked<Vec<StoredMessage>> {
        if let Some(faults) = self.context.fixture.faults() {
            faults.clear();
        }
        self.context.step("watch for unexpected messages");
        sleep(self.context.profile.margin()).await;
        let before = self.stored().await?;
        let sentinel = self.context.envelope();
        let id = sentinel.id().to_string();
        let sink = self.isolated()?.sink;
        let sent = sink.deliver(&sentinel, &DeliveryContext::direct()).await;
        succeeded("sentinel", sent)?;
        let mut after = self.wait_for(before.len() + 1).await?;
        let is_seen = after.iter().any(|message| message.envelope_id() == id);
        check(is_seen, "sentinel", "it is read back", "it is missing")?;
        after.retain(|message| message.envelope_id() != id);
        Ok(after)
    }

    /// Waits for late messages, and then checks the stored messages against the case's history.
    pub(super) async fn judge(&self, duplicates: Duplicates) -> Checked {
        let observed = self.quiet().await?;
        let verdict = self.context.history.borrow().judge(&observed, duplicates);
        self.traced(verdict).await
    }

    /// Reports a missing message as misrouted if another destination has it.
    pub(super) async fn traced<T>(&self, result: Checked<T>) -> Checked<T> {
        let context = self.context;
        context
            .traced(result, context.fixture, &self.destination)
            .await
    }

    /// Like [`Producer::all_once`], but allows the duplicates that the retries of
    /// [`Producer::deliver_recovered`] can cause.
    pub(super) async fn all_once_after_recovery(&self) -> Checked {
        if self.context.profile.recovery.is_zero() {
            self.all_once().await
        } else {
            self.judge(Duplicates::OnePerAttempt).await
        }
    }

    /// Fails unless each acknowledged envelope is stored exactly once, and no unexpected message is
    /// stored.
    pub(super) async fn all_once(&self) -> Checked {
        self.judge(Duplicates::Forbidden).await
    }
}

fn not_built(problems: &Problems) -> Failure {
    let expected = "a sink is built of the fixture's options";
    Failure::new("build", expected, problems.to_string())
}

/// Returns the error of a delivery that is expected to fail. A success or a panic fails the case.
pub(super) fn failed(step: &str, answer: Answer) -> Checked<SinkError> {
    match answer {
        Ok(_) => Err(Failure::new(step, "an error", "Ok")),
        Err(error) if error.code() == "SinkPanicked" => {
            Err(Failure::new(step, "a result", "a panic"))
        }
        Err(error) => Ok(error),
    }
}

/// Returns the receipt of a delivery that is expected to succeed. An error fails the case.
pub(super) fn succeeded(step: &str, answer: Answer) -> Checked<Receipt> {
    answer.map_err(|error| {
        Failure::new(step, "Ok", ErrorChain(&error).to_string()).timing_if(is_timeout(&error))
    })
}
