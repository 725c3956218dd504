//! A sink in a route, and the guard that holds it during a delivery.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use serde_json::Value;

use super::DeliveryOptions;
use super::per_tenant::{Held, PerTenant, Unbuilt};
use super::slot::Slot;
use crate::contract::codes::CodeKind;
use crate::contract::departure::SinkHealth;
use crate::contract::drain::InFlightGuard;
use crate::contract::error::SinkError;
use crate::contract::guarantees::Ordering;
use crate::contract::sink::Sink;
use crate::filter::Filter;
use crate::plugin::Interceptor;
use crate::plugin::built::{BuildError, BuiltSink, Identity, SinkKey, build_keyed};
use crate::support::encoding::Fingerprint;

/// A sink under the name that a configuration gives it.
#[derive(Clone, Debug)]
pub struct NamedSink {
    pub(super) name: Arc<str>,
    /// Routes set it when they take the sink.
    pub(crate) id: SinkRef,
    pub(super) slot: Arc<Slot>,
    pub(super) filter: Option<Filter>,
    pub(crate) destination: Option<Arc<str>>,
    options: Arc<DeliveryOptions>,
    is_available: bool,
}

/// Identifies a sink among those of one set of routes, whose names need not be unique.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SinkRef {
    pub(crate) name: Arc<str>,
    /// The name under which an outbox stores its deliveries. See `naming`.
    pub(crate) stored: Arc<str>,
    /// Distinguishes the sinks with one stored name. `None` if it refers to no routed sink.
    variant: Option<u64>,
}

impl SinkRef {
    /// A reference to no routed sink, for the deliveries that are stored under this name.
    pub(crate) fn unrouted(stored: Arc<str>) -> Self {
        Self::new(Arc::clone(&stored), stored)
    }

    /// The reference that sorts before those of all sinks with this name.
    pub(crate) fn first_named(name: Arc<str>) -> Self {
        Self::new(name, Arc::default())
    }

    pub(super) fn new(name: Arc<str>, stored: Arc<str>) -> Self {
        Self {
            name,
            stored,
            variant: None,
        }
    }

    pub(super) fn with_variant(&self, variant: u64) -> Self {
        Self {
            variant: Some(variant),
            ..self.clone()
        }
    }

    pub(crate) fn is_routed(&self) -> bool {
        self.variant.is_some()
    }
}

/// Two sinks of one name are the same sink if these are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Definition {
    pub(crate) key: SinkKey,
    pub(super) identity: Identity,
    pub(crate) options: Arc<DeliveryOptions>,
}

/// The properties of a named sink that the dispatcher uses. A sink counts as reconfigured when its
/// profile changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Profile {
    pub(crate) definition: Definition,
    pub(crate) is_per_tenant: bool,
    pub(crate) is_available: bool,
    /// Whether the sink may preserve order. True for every template, because its instances may not
    /// exist yet.
    pub(crate) may_order: bool,
    /// Whether the configuration shows that the sink does not preserve order.
    pub(crate) is_unordered: bool,
}

impl NamedSink {
    /// Names a sink. Clone it to put the same sink into several routes.
    ///
    /// Names need not be unique. Different sinks with one name share no order, limit or circuit
    /// breaker. Clones, and sinks of one name that a registry built from equal options and clones of
    /// the same services, are one sink with one set of limits.
    ///
    /// For a sink that was built in Rust, pass [`BuiltSink::new`].
    pub fn new(name: impl Into<Arc<str>>, built: BuiltSink) -> Self {
        Self::sharing(name.into(), Arc::new(Slot::of(built)))
    }

    /// Creates a named template, from which each tenant gets its own sink.
    ///
    /// A tenant's sink is built for its first hook, and drained after ten idle minutes. Hooks
    /// without a tenant belong to the tenant `default`.
    ///
    /// `key` identifies the template: a swap to a template with the same key keeps the existing
    /// sinks. `build` receives the tenant id. If it fails, the delivery fails with a `Config`
    /// error.
    ///
    /// **`build` must not block**, for example on a database query, because the deliveries of all the
    /// template's tenants wait while it runs. If a tenant's settings must be loaded, load them
    /// first, build the sink, and pass it to [`swap_tenant`](super::TenantRoutes::swap_tenant).
    ///
    /// The template must be used within a Tokio runtime.
    pub fn per_tenant(
        name: impl Into<Arc<str>>,
        key: SinkKey,
        build: impl Fn(&str) -> Result<BuiltSink, BuildError> + Send + Sync + 'static,
    ) -> Self {
        Self::template(name.into(), key, Identity::Key, build)
    }

    pub(super) fn template(
        name: Arc<str>,
        key: SinkKey,
        identity: Identity,
        build: impl Fn(&str) -> Result<BuiltSink, BuildError> + Send + Sync + 'static,
    ) -> Self {
        let template = PerTenant::new(Arc::new(build));
        let slot = Slot::of_template(key.per_tenant(), identity, template);
        Self::sharing(name, Arc::new(slot))
    }

    /// Creates a placeholder for a sink that cannot be built. A dispatcher leaves its deliveries
    /// pending.
    pub fn unavailable(name: impl Into<Arc<str>>) -> Self {
        let key = SinkKey::new("(unavailable)", &Value::Null, Fingerprint::of([]));
        let cause = "the sink could not be built";
        let built = build_keyed(key, || Ok(Arc::new(Unbuilt(cause.to_owned()))))
            .expect("the closure cannot fail");
        Self {
            destination: None,
            is_available: false,
            ..Self::new(name, built)
        }
    }

    pub(super) fn sharing(name: Arc<str>, slot: Arc<Slot>) -> Self {
        Self {
            id: SinkRef::unrouted(Arc::clone(&name)),
            name,
            destination: slot.default_destination(),
            slot,
            filter: None,
            options: Arc::default(),
            is_available: true,
        }
    }

    /// Passes the sink's deliveries through `interceptor`. The last one that you add runs first.
    ///
    /// The sink keeps its filter, options and destination. The interceptor also wraps each tenant's
    /// instance of a template, and the sink that routes build again after a drain.
    ///
    /// At a reload, pass a clone of the same `Arc` to keep an unchanged sink running. With another
    /// `Arc`, the new sink replaces the running one.
    ///
    /// ```
    /// # use std::sync::Arc;
    /// # use dispatch_api::plugin::{HostServices, Interceptor, Registry};
    /// # use dispatch_api::routes::NamedSink;
    /// # use dispatch_api::{DeliveryContext, Envelope, Receipt, Sink, SinkError};
    /// struct Redact;
    ///
    /// #[async_trait::async_trait]
    /// impl Interceptor for Redact {
    ///     async fn deliver(
    ///         &self,
    ///         inner: &dyn Sink,
    ///         hook: &Envelope,
    ///         ctx: &DeliveryContext,
    ///     ) -> Result<Receipt, SinkError> {
    ///         inner.deliver(&hook.clone().with_body("{}"), ctx).await
    ///     }
    /// }
    ///
    /// # fn build(table: &serde_json::Value) -> Result<(), Box<dyn std::error::Error>> {
    /// let (registry, services) = (Registry::linked()?, HostServices::new());
    /// let sink = NamedSink::from_table("main", table, &registry, &services)?;
    /// let sink = sink.intercept(Arc::new(Redact));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn intercept<I: Interceptor + ?Sized>(mut self, interceptor: Arc<I>) -> Self {
        self.slot = Arc::new(self.slot.intercepted(interceptor));
        self
    }

    /// Sets how deliveries are ordered and limited. With other options, a clone is another sink.
    #[must_use]
    pub fn with_options(mut self, options: DeliveryOptions) -> Self {
        self.options = Arc::new(options);
        self
    }

    /// Selects this sink only for hooks that match the filter. If the sink is on several routes, it
    /// can have a different filter on each.
    #[must_use]
    pub fn with_filter(mut self, filter: Filter) -> Self {
        self.filter = Some(filter);
        self
    }

    /// Identifies the queue or endpoint, so that a backlog follows it when the sink is renamed.
    /// It must contain no secret. Default: a hash of all options or, for [`BuiltSink::new`], of
    /// the sink's [description](Sink::describe).
    #[must_use]
    pub fn with_destination(mut self, identity: impl Into<Arc<str>>) -> Self {
        self.destination = Some(identity.into());
        self
    }

    /// Returns the options that order and limit deliveries.
    #[must_use]
    pub fn options(&self) -> &DeliveryOptions {
        &self.options
    }

    pub(crate) fn stored_name(&self) -> &Arc<str> {
        &self.id.stored
    }

    pub(super) fn definition(&self) -> Definition {
        Definition {
            key: self.slot.key.clone(),
            identity: self.slot.identity.clone(),
            options: Arc::clone(&self.options),
        }
    }

    pub(super) fn profile(&self) -> Profile {
        let ordering = match self.is_per_tenant() {
            true => self.slot.instance_ordering.get().copied(),
            false => Some(self.guarantees().ordering),
        };

        Profile {
            is_unordered: self.is_available
                && !self.options.ordered
                && ordering == Some(Ordering::None),
            definition: self.definition(),
            is_per_tenant: self.is_per_tenant(),
            is_available: self.is_available,
            may_order: self.options.ordered
                || self.is_per_tenant()
                || self.guarantees().ordering != Ordering::None,
        }
    }

    pub(crate) fn is_available(&self) -> bool {
        self.is_available
    }

    pub(crate) fn is_per_tenant(&self) -> bool {
        self.slot.template().is_some()
    }

    /// The name used in routes, logs and metrics.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// The methods that only the programs of this workspace use.
#[easy_ext::ext(TemplateExt)]
pub impl NamedSink {
    /// Declares the ordering of every instance of a template. Otherwise a dispatcher assumes that
    /// the instances preserve order until it has delivered to the template.
    fn with_instance_ordering(self, ordering: Ordering) -> Self {
        self.slot.instance_ordering.get_or_init(|| ordering);
        self
    }

    /// States whether the instances of a template are durable. Otherwise they count as durable.
    fn with_instance_durability(self, is_durable: bool) -> Self {
        if let Some(template) = self.slot.template() {
            template.is_durable.get_or_init(|| is_durable);
        }
        self
    }
}

impl Deref for NamedSink {
    type Target = dyn Sink;

    fn deref(&self) -> &Self::Target {
        &*self.slot.sink
    }
}

/// A guard that holds a sink during a delivery. A swap waits until the guard is dropped.
pub struct SinkGuard {
    pub(crate) named: NamedSink,
    /// The tenant's instance, if the sink is a template.
    own: Option<Held>,
    /// Counts the delivery as in flight. This is `None` if the sink is already drained.
    pub(super) guard: Option<InFlightGuard>,
    /// The serial number of the route snapshot that selected the sink.
    pub(crate) serial: u64,
}

impl SinkGuard {
    pub(super) fn take(named: &NamedSink, tenant_id: Option<&str>, serial: u64) -> Self {
        let guard = named.slot.lifetime.in_flight().try_enter();
        let template = named.slot.template();
        Self {
            // A drained template builds no instance, and rejects the delivery itself.
            own: template
                .filter(|_| guard.is_some())
                .map(|all| all.of(tenant_id)),
            guard,
            named: named.clone(),
            serial,
        }
    }

    /// The sink, or the tenant's instance of a template.
    pub(crate) fn instance(&self) -> &Arc<dyn Sink> {
        self.own.as_deref().unwrap_or(&self.named.slot.sink)
    }

    /// The name used in routes, logs and metrics.
    #[must_use]
    pub fn name(&self) -> &str {
        self.named.name()
    }

    /// Whether each tenant has a sink of its own under this name.
    #[must_use]
    pub fn is_per_tenant(&self) -> bool {
        self.named.is_per_tenant()
    }

    /// Marks the sink as closed if `error` shows that its owner or a wrapper has drained it, so
    /// that the next swap replaces it.
    pub(crate) fn note_if_closed(&self, error: &SinkError) {
        if CodeKind::of(error.code()) == CodeKind::Closed && !self.is_per_tenant() {
            self.named.slot.lifetime.mark_closed();
        }
    }

    pub(crate) fn health(&self) -> &SinkHealth {
        &self.named.slot.health
    }

    pub(crate) fn options(&self) -> &DeliveryOptions {
        self.named.options()
    }
}

impl Deref for SinkGuard {
    type Target = dyn Sink;

    fn deref(&self) -> &Self::Target {
        &**self.instance()
    }
}

impl fmt::Debug for SinkGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SinkGuard").field(&self.named.name).finish()
    }
}
