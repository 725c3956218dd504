//! Configurations as the simulation describes them. Nothing here refers to the product.

use std::collections::BTreeMap;
use std::fmt;

/// Milliseconds since the start of a run.
pub(super) type Time = i64;
pub(super) type Name = &'static str;

/// The only source that accepts requests for undeclared tenants.
pub(super) const OPEN_SOURCE: Name = "shop";
pub(super) const DEFAULT_TENANT: Name = "default";
/// Filters select among this many kinds of hook.
pub(super) const KINDS: u8 = 3;
/// The sources that the admin API can create. Each uses the sinks of the tenant in its id.
pub(super) const FOLLOWERS: [Name; 3] = ["acme.own", "globex.own", "initech.own"];

/// `None` for a source of the file.
pub(super) fn followed_tenant(source: &str) -> Option<&str> {
    source.strip_suffix(".own")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Order {
    None,
    PerKey,
    Strict,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Sink {
    pub(super) name: String,
    pub(super) destination: u8,
    /// The only kind of hook that it takes.
    pub(super) filter: Option<u8>,
    pub(super) order: Order,
}

impl Sink {
    pub(super) fn takes(&self, kind: u8) -> bool {
        self.filter.is_none_or(|only| only == kind)
    }
}

impl fmt::Debug for Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}=d{}", self.name, self.destination)?;
        if let Some(kind) = self.filter {
            write!(f, "/kind{kind}")?;
        }
        f.write_str(match self.order {
            Order::None => "",
            Order::PerKey => "/fifo",
            Order::Strict => "/strict",
        })
    }
}

/// The sinks of a tenant, or `None` if it uses those of each source.
pub(super) type Tenant<S = Sink> = Option<Vec<S>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Routes {
    /// In a stored version, a source that follows its tenant has the tenant's last sinks.
    pub(super) sources: BTreeMap<String, Vec<Sink>>,
    pub(super) tenants: BTreeMap<String, Tenant>,
}

impl Routes {
    /// Empty if the source does not exist.
    pub(super) fn sinks(&self, source: &str, tenant: &str) -> &[Sink] {
        match self.sources.get(source) {
            Some(shared) => self.own_sinks(tenant).unwrap_or(shared),
            None => &[],
        }
    }

    pub(super) fn own_sinks(&self, tenant: &str) -> Option<&[Sink]> {
        self.tenants.get(tenant)?.as_deref()
    }

    /// Whether the tenant is declared, or has a source of its own.
    pub(super) fn has_tenant(&self, tenant: &str) -> bool {
        let mut owners = self.sources.keys().map(|it| followed_tenant(it));
        self.tenants.contains_key(tenant) || owners.any(|owner| owner == Some(tenant))
    }

    pub(super) fn admits(&self, source: &str, tenant: &str) -> bool {
        self.sources.contains_key(source)
            && (source == OPEN_SOURCE
                || followed_tenant(source).is_some()
                || tenant == DEFAULT_TENANT
                || self.tenants.contains_key(tenant))
    }
}

/// A configuration file. Its routes are indexes into its sinks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct File {
    pub(super) sinks: Vec<Sink>,
    pub(super) sources: BTreeMap<Name, Vec<usize>>,
    pub(super) tenants: BTreeMap<Name, Tenant<usize>>,
    /// An option of all sinks that changes no destination.
    pub(super) secret: u8,
}

impl File {
    pub(super) fn routes(&self) -> Routes {
        let sinks = |list: &Vec<usize>| Vec::from_iter(list.iter().map(|&i| self.sinks[i].clone()));
        let (sources, tenants) = (self.sources.iter(), self.tenants.iter());
        Routes {
            sources: sources
                .map(|(&name, list)| (name.into(), sinks(list)))
                .collect(),
            tenants: tenants
                .map(|(&name, list)| (name.into(), list.as_ref().map(sinks)))
                .collect(),
        }
    }

    /// Whether the admin API has no say about this tenant.
    pub(super) fn overrides(&self, tenant: &str) -> bool {
        self.tenants.get(tenant).is_some_and(Option::is_some)
    }

    /// Whether the routes of both differ at most in the options of their sinks.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        let shape = |file: &Self| {
            let mut routes = file.routes();
            let tenants = routes.tenants.values_mut().flatten();
            for sinks in routes.sources.values_mut().chain(tenants) {
                sinks.sort_by(|one, other| one.name.cmp(&other.name));
                for sink in sinks {
                    (sink.destination, sink.order) = (0, Order::None);
                }
            }
            routes
        };
        shape(self) == shape(other)
    }
}

/// A sink of a tenant that the admin API defines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Inline(Sink),
    /// The name of a sink in the file.
    Configured(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hook {
    pub(super) source: Name,
    pub(super) tenant: Name,
    pub(super) kind: u8,
    pub(super) key: u8,
}

impl fmt::Display for Hook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (source, tenant) = (self.source, self.tenant);
        write!(f, "{source}/{tenant} kind{} key{}", self.kind, self.key)
    }
}
