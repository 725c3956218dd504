//! `BuiltSink`, a sink that is ready to be routed, and `SinkKey`, which identifies it.
//!
//! A built sink has a private recipe, which records its identity and how to build it again.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use serde_json::Value;

use super::intercept::declared;
use super::options::{Problems, unknown};
use super::services::{HostServices, ServicesId};
use crate::contract::capacity::HostLimits;
use crate::contract::sink::Sink;
use crate::support::encoding::Fingerprint;

const HAND_BUILT: &str = "(built by hand)";

pub(crate) type Rebuild = Arc<dyn Fn() -> Result<Arc<dyn Sink>, BuildError> + Send + Sync>;

/// A sink and its key, from [`Registry::build`](super::Registry::build) or [`BuiltSink::new`].
#[derive(Clone)]
#[non_exhaustive]
pub struct BuiltSink {
    /// The key that identifies the sink.
    pub key: SinkKey,
    /// The sink. If you replace it, the result counts as [built by hand](BuiltSink::new).
    pub sink: Arc<dyn Sink>,
    recipe: Arc<Recipe>,
}

struct Recipe {
    /// The sink that the recipe describes.
    product: Weak<dyn Sink>,
    identity: Identity,
    /// Builds the sink again. This is `None` if the sink was built by hand.
    rebuild: Option<Rebuild>,
}

/// The value that two sinks with equal keys must also share to be interchangeable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// The key is sufficient, as the caller of [`build_keyed`] guarantees.
    Key,
    /// A registry built the sink from this key and these services.
    Registry { key: SinkKey, services: ServicesId },
    /// The sink was built by hand, and only its memory address identifies it.
    Handle(usize),
    /// The interceptor at this memory address wraps a sink with this identity.
    Intercepted {
        inner: Box<Self>,
        interceptor: usize,
    },
}

impl Identity {
    pub(crate) fn of_registry(key: &SinkKey, services: &HostServices) -> Self {
        Self::Registry {
            key: key.clone(),
            services: services.id(),
        }
    }
}

impl BuiltSink {
    /// Wraps a sink that was built by hand, so that it can be [routed](crate::routes::NamedSink).
    ///
    /// Routes never substitute another running sink for a sink that was built by hand. Like any
    /// sink, it is drained when it leaves its last route. Routes cannot build it again, so a later
    /// swap back to it is [rejected](crate::routes::SwapReport::rejected).
    ///
    /// The sink may wrap inner sinks that are also routed, alone or in other wrappers. None of
    /// these sinks is drained while another of them is in use. To wrap one sink, use
    /// [`InterceptedSink`](super::InterceptedSink).
    ///
    /// A wrapper of several sinks must [combine](crate::Guarantees::and) their guarantees, because
    /// that is how routes find them. If an inner sink is of your own type, give that type a
    /// [`SinkCore`](super::SinkCore), or wrap the inner sink's [`BuiltSink::sink`].
    #[must_use]
    pub fn new(sink: Arc<dyn Sink>) -> Self {
        let address = Arc::as_ptr(&sink).addr();
        let key = SinkKey::new(HAND_BUILT, &address.into(), Fingerprint::default());
        Self::of(
            key,
            declared(sink, HostLimits::NONE),
            Identity::Handle(address),
            None,
        )
    }

    pub(crate) fn from_recipe(
        key: SinkKey,
        identity: Identity,
        build: impl Fn() -> Result<Arc<dyn Sink>, BuildError> + Send + Sync + 'static,
    ) -> Result<Self, BuildError> {
        Ok(Self::of(key, build()?, identity, Some(Arc::new(build))))
    }

    fn of(key: SinkKey, sink: Arc<dyn Sink>, identity: Identity, rebuild: Option<Rebuild>) -> Self {
        let recipe = Arc::new(Recipe {
            product: Arc::downgrade(&sink),
            identity,
            rebuild,
        });
        Self { key, sink, recipe }
    }

    pub(crate) fn identity(&self) -> Identity {
        match self.recipe() {
            Some(recipe) => recipe.identity.clone(),
            None => Identity::Handle(Arc::as_ptr(&self.sink).addr()),
        }
    }

    pub(crate) fn rebuild(&self) -> Option<Rebuild> {
        self.recipe()?.rebuild.clone()
    }

    /// Returns the recipe, or `None` if the caller has replaced the `sink` field, so that the
    /// recipe describes a different sink.
    fn recipe(&self) -> Option<&Recipe> {
        let sink = Arc::downgrade(&self.sink);
        Some(&*self.recipe).filter(|it| it.product.ptr_eq(&sink))
    }
}

impl fmt::Debug for BuiltSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BuiltSink")
            .field("key", &self.key)
            .field("sink", &self.sink)
            .finish()
    }
}

/// Builds a sink that `key` alone identifies, for a host that wraps its sinks or creates new
/// services at each reload.
///
/// # Errors
///
/// Returns the error of `build`.
pub fn build_keyed(
    key: SinkKey,
    build: impl Fn() -> Result<Arc<dyn Sink>, BuildError> + Send + Sync + 'static,
) -> Result<BuiltSink, BuildError> {
    BuiltSink::from_recipe(key, Identity::Key, build)
}

/// Identifies a sink by its kind, its canonical options and the fingerprint of its credentials.
/// Reordering the options does not change the key, but rotating a secret does.
///
/// The key contains only digests, never the options.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SinkKey {
    kind: String,
    options: Fingerprint,
    credentials: Fingerprint,
}

impl SinkKey {
    /// Computes the key for these options and credentials.
    #[must_use]
    pub fn new(kind: &str, options: &Value, credentials: Fingerprint) -> Self {
        let mut canonical = String::new();
        write_canonical(options, &mut canonical);
        Self {
            kind: kind.to_owned(),
            options: Fingerprint::of([canonical.as_bytes()]),
            credentials,
        }
    }

    /// Extends the key with a host setting that the sink depends on, such as its concurrency.
    #[must_use]
    pub fn with_setting(mut self, setting: impl fmt::Display) -> Self {
        self.options = Fingerprint::of([self.options.0.as_slice(), setting.to_string().as_bytes()]);
        self
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of([self.kind.as_bytes(), &self.options.0, &self.credentials.0])
    }

    /// Whether the key is the same in the next process.
    pub(crate) fn is_stable(&self) -> bool {
        self.kind != HAND_BUILT
    }

    /// Converts this key to that of a per-tenant template with the same options, which differs from
    /// the key of any ordinary sink.
    pub(crate) fn per_tenant(mut self) -> Self {
        self.kind.push_str(" per tenant");
        self
    }
}

fn write_canonical(value: &Value, out: &mut String) {
    match value {
        Value::Object(members) => {
            let sorted: BTreeMap<&String, &Value> = members.iter().collect();
            out.push('{');
            for (name, member) in sorted {
                crate::contract::message::push_json_string(out, name);
                out.push(':');
                write_canonical(member, out);
                out.push(',');
            }
            out.push('}');
        }
        Value::Array(items) => {
            out.push('[');
            for item in items {
                write_canonical(item, out);
                out.push(',');
            }
            out.push(']');
        }
        scalar => out.push_str(&scalar.to_string()),
    }
}

/// An error in building a sink.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The options are invalid.
    #[error("{0}")]
    Options(Problems),
    /// No plugin of this kind is linked.
    #[error(
        "{}; to add a kind, link its plugin crate, as in `use sink_sqs as _;`",
        unknown("kind", kind, known.iter().copied())
    )]
    UnknownKind {
        /// The requested kind.
        kind: String,
        /// The available kinds.
        known: Vec<&'static str>,
    },
    /// The sink was drained when it left its last route, and no registry can build it again.
    #[error("the sink was built by hand and has been drained: build a new one")]
    Drained,
}

impl BuildError {
    /// Converts the error to configuration problems. An unknown kind is reported at the key `kind`.
    #[must_use]
    pub fn into_problems(self) -> Problems {
        let path = match self {
            Self::Options(problems) => return problems,
            Self::UnknownKind { .. } => "kind",
            Self::Drained => "",
        };
        let mut problems = Problems::new();
        problems.add(path, self.to_string());
        problems
    }
}
