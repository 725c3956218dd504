//! `Slot`: one instance of a sink, shared by every route that leads to it, and the means to build
//! it again after it is drained.

use std::fmt;
use std::sync::{Arc, OnceLock};

use super::lifetime::{Lifetime, Use};
use super::per_tenant::{PerTenant, Wrap};
use super::shards::hash_of;
use crate::contract::departure::SinkHealth;
use crate::contract::guarantees::Ordering;
use crate::contract::sink::Sink;
use crate::plugin::built::{BuildError, BuiltSink, Identity, Rebuild, SinkKey};
use crate::plugin::{InterceptedSink, Interceptor};
use crate::support::encoding::Fingerprint;

const DESTINATION_DIGITS: usize = 32;

pub(super) struct Slot {
    pub(super) key: SinkKey,
    pub(super) identity: Identity,
    pub(super) sink: Arc<dyn Sink>,
    pub(super) lifetime: Lifetime,
    pub(super) health: SinkHealth,
    /// The ordering of a template's instances, if it is known.
    pub(super) instance_ordering: OnceLock<Ordering>,
    origin: Origin,
}

/// The way in which a sink was built, which determines whether it can be built again.
enum Origin {
    /// The caller built the sink, so it cannot be built again.
    Hand,
    Recipe(Rebuild),
    /// The sink is this template, which is the same object as `Slot::sink`.
    Template(Arc<PerTenant>),
}

impl Slot {
    pub(super) fn of(built: BuiltSink) -> Self {
        let origin = built.rebuild().map_or(Origin::Hand, Origin::Recipe);
        let identity = built.identity();
        Self::new(built.key, identity, built.sink, origin)
    }

    pub(super) fn of_template(key: SinkKey, identity: Identity, template: Arc<PerTenant>) -> Self {
        let sink = Arc::<PerTenant>::clone(&template);
        Self::new(key, identity, sink, Origin::Template(template))
    }

    fn new(key: SinkKey, identity: Identity, sink: Arc<dyn Sink>, origin: Origin) -> Self {
        Self {
            key,
            identity,
            lifetime: Lifetime::of(&sink),
            health: SinkHealth::default(),
            sink,
            instance_ordering: OnceLock::new(),
            origin,
        }
    }

    /// Wraps the sink, each instance of a template, and every later rebuild.
    pub(super) fn intercepted<I: Interceptor + ?Sized>(&self, interceptor: Arc<I>) -> Self {
        // `wrap` keeps the interceptor alive, so no other one can reuse its address meanwhile.
        let identity = Identity::Intercepted {
            inner: Box::new(self.identity.clone()),
            interceptor: Arc::as_ptr(&interceptor).addr(),
        };
        let wrap: Wrap =
            Arc::new(move |sink| Arc::new(InterceptedSink::new(sink, Arc::clone(&interceptor))));

        let (key, sink) = (self.key.clone(), Arc::clone(&self.sink));
        let wrapped = match &self.origin {
            Origin::Hand => Self::new(key, identity, wrap(sink), Origin::Hand),
            Origin::Recipe(build) => {
                let (sink, build) = (wrap(sink), Arc::clone(build));
                let rebuild = Arc::new(move || build().map(&*wrap));
                Self::new(key, identity, sink, Origin::Recipe(rebuild))
            }
            Origin::Template(template) => Self::of_template(key, identity, template.wrapped(wrap)),
        };
        Self {
            instance_ordering: self.instance_ordering.clone(),
            ..wrapped
        }
    }

    pub(super) fn template(&self) -> Option<&PerTenant> {
        match &self.origin {
            Origin::Template(template) => Some(template),
            Origin::Hand | Origin::Recipe(_) => None,
        }
    }

    /// Returns the destination of a sink for which the host sets none. The value is stored and is
    /// part of deduplication ids, so no release may compute it differently.
    pub(super) fn default_destination(&self) -> Option<Arc<str>> {
        let fingerprint = if self.key.is_stable() {
            self.key.fingerprint()
        } else {
            let to = self.sink.describe()?;
            let properties = to.properties.iter().flat_map(|(name, value)| [name, value]);
            let parts = [&to.protocol, &to.server, &to.address].into_iter();
            Fingerprint::of(parts.chain(properties).map(String::as_bytes))
        };
        Some(fingerprint.to_hex()[..DESTINATION_DIGITS].into())
    }

    /// Returns the default destination in the form that version 0.1.2 wrote into stored histories.
    /// The value is only compared, never stored, because another version of the hash crate or of
    /// the compiler can change it.
    pub(super) fn former_default_destination(&self) -> Option<String> {
        let hash = if self.key.is_stable() {
            hash_of(&self.key)
        } else {
            let to = self.sink.describe()?;
            hash_of((to.protocol, to.server, to.address, to.properties))
        };
        Some(format!("{hash:016x}"))
    }

    /// Keeps the sink open. If it is closed, first replaces `slot` with a new instance.
    pub(super) fn acquire(slot: &mut Arc<Self>) -> Result<Use, BuildError> {
        if let Some(in_use) = slot.lifetime.acquire() {
            return Ok(in_use);
        }

        let (key, identity) = (slot.key.clone(), slot.identity.clone());
        let rebuilt = match &slot.origin {
            Origin::Hand => return Err(BuildError::Drained),
            Origin::Recipe(build) => {
                Self::new(key, identity, build()?, Origin::Recipe(Arc::clone(build)))
            }
            Origin::Template(template) => Self::of_template(key, identity, template.renewed()),
        };

        let (lifetime, in_use) = Lifetime::renew(&rebuilt.sink);
        *slot = Arc::new(Self {
            lifetime,
            instance_ordering: slot.instance_ordering.clone(),
            ..rebuilt
        });
        Ok(in_use)
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slot")
            .field("key", &self.key)
            .field("sink", &self.sink)
            .finish_non_exhaustive()
    }
}
