//! Stored configuration: API-managed tenants and sources.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Map, Value};

/// A position in a log of changes. The default precedes every change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Revision {
    pub(crate) number: i64,
    /// Distinguishes two changes that got the same number, before and after a failover.
    pub(crate) nonce: i64,
}

/// A tenant or a source as the API received it, including its secrets.
pub(crate) type Spec = Map<String, Value>;

/// Identifies a tenant or one of its sources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConfigKey {
    pub(crate) tenant: String,
    /// Absent for the tenant itself.
    pub(crate) source: Option<String>,
}

impl ConfigKey {
    pub(crate) fn tenant(tenant: impl Into<String>) -> Self {
        Self {
            tenant: tenant.into(),
            source: None,
        }
    }

    pub(crate) fn source(tenant: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            tenant: tenant.into(),
            source: Some(name.into()),
        }
    }
}

/// What the store has for a [`ConfigKey`].
#[derive(Clone, PartialEq)]
pub(crate) enum Stored {
    Present(Spec),
    Deleted,
    /// The row cannot be decrypted or parsed, for this reason.
    Unreadable(String),
}

impl Stored {
    /// Whether it is a tenant whose sinks a configuration file has replaced. The API rejects an empty
    /// specification, so there is no other.
    pub(crate) fn is_cleared(&self) -> bool {
        matches!(self, Self::Present(spec) if spec.is_empty())
    }
}

/// Omits the spec, which contains secrets.
impl fmt::Debug for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Present(_) => f.write_str("Present(..)"),
            Self::Deleted => f.write_str("Deleted"),
            Self::Unreadable(cause) => f.debug_tuple("Unreadable").field(cause).finish(),
        }
    }
}

/// The changes that lead to a revision.
#[derive(Clone, Debug)]
pub(crate) struct ConfigChanges {
    pub(crate) revision: Revision,
    /// The entries are the whole configuration: any other key has been deleted.
    pub(crate) is_snapshot: bool,
    /// May include a spec that was only encrypted again.
    pub(crate) entries: BTreeMap<ConfigKey, Stored>,
    /// The revision of each entry's last change, as far as the log goes back.
    pub(crate) changed_at: BTreeMap<ConfigKey, i64>,
}

/// One of the entries of [`ConfigChanges`].
#[derive(Clone, Debug)]
pub(crate) struct ConfigRow {
    pub(crate) key: ConfigKey,
    pub(crate) stored: Stored,
    /// Zero if the log does not go back that far.
    pub(crate) changed_at: i64,
}

impl ConfigChanges {
    pub(crate) fn into_rows(self) -> impl Iterator<Item = ConfigRow> {
        self.entries
            .into_iter()
            .map(move |(key, stored)| ConfigRow {
                changed_at: self.changed_at.get(&key).copied().unwrap_or(0),
                key,
                stored,
            })
    }
}

/// The precondition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    Any,
    Absent,
    Present,
}
