//! What the store records about a tenant, and which data belongs to it.
//!
//! A name can serve several tenants in turn: deleting one through the admin API ends its life.

use super::query::{Cutoff, Filter};

/// The end of a tenant that was deleted through the admin API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ending {
    /// Later hooks belong to a new tenant of the same name.
    pub(crate) last_hook: i64,
    pub(crate) at: i64,
    /// The number of the epoch that recorded it.
    pub(crate) epoch: i64,
}

/// The part of a name's history that belongs to one tenant. Only this type compares data with an
/// [`Ending`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Life {
    predecessor: Option<Ending>,
}

impl Life {
    /// That of every tenant that has had the name.
    pub(crate) const ALL: Self = Self::after(None);

    pub(crate) const fn after(predecessor: Option<Ending>) -> Self {
        Self { predecessor }
    }

    /// Whether the hook with this sequence number belongs to it.
    pub(crate) fn has_hook(self, number: i64) -> bool {
        self.predecessor.is_none_or(|end| number > end.last_hook)
    }

    /// Whether something that began at this time belongs to it.
    pub(crate) fn has_time(self, at: i64) -> bool {
        self.began_after().is_none_or(|end| at > end)
    }

    /// Whether an earlier tenant certainly had the name at this time.
    pub(crate) fn began_later(self, at: i64) -> bool {
        self.began_after().is_some_and(|end| at < end)
    }

    pub(crate) fn began_after(self) -> Option<i64> {
        self.predecessor.map(|end| end.at)
    }

    /// Whether a filter singles out the hooks of an earlier tenant with this name.
    pub(crate) fn is_preceded_by(self, filter: &Filter) -> bool {
        let is_earlier = filter.until.is_some_and(|until| !self.has_time(until));
        filter.id.is_some() || filter.tenant.is_some() && is_earlier
    }

    /// Limits a filter to the hooks and quarantined requests of the earlier tenants, if there are any.
    pub(crate) fn restrict_to_predecessors(self, filter: Filter) -> Filter {
        let (last_hook, at) = self
            .predecessor
            .map_or((0, 0), |end| (end.last_hook, end.at));
        Filter {
            cutoff: Some(Cutoff { last_hook, at }),
            ..filter
        }
    }

    /// Zeroes the counts of the intervals that began before it.
    pub(crate) fn trim<T: Default>(self, counts: &mut [T], start: i64, step_ms: i64) {
        for (index, count) in (0..).zip(counts) {
            if !self.has_time(start + index * step_ms) {
                *count = T::default();
            }
        }
    }
}

/// Knows the current life of each name.
pub(crate) trait Lives: Sync {
    fn life(&self, tenant: &str) -> Life;
}

/// The tenant that a query is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tenant {
    pub(crate) name: String,
    pub(crate) life: Life,
}

impl Tenant {
    /// Limits a filter to the hooks and quarantined requests of this tenant.
    pub(crate) fn restrict(&self, filter: Filter) -> Filter {
        Filter {
            tenant: Some(self.name.clone()),
            after_hook: self.life.predecessor.map(|end| end.last_hook),
            quarantined_after: self.life.began_after(),
            ..filter
        }
    }
}

/// The latest erasure of a tenant with this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Erasure {
    pub(crate) tenant: String,
    /// The end of the tenant when the erasure was requested.
    pub(crate) cutoff: Cutoff,
    pub(crate) stage: ErasureStage,
    /// Why the last attempt at this stage failed.
    pub(crate) error: Option<String>,
}

/// What an erasure removes next. The numbers are part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErasureStage {
    Complete = 0,
    Rows = 1,
    /// Those in the claim-check store.
    Bodies = 2,
    /// The deleted rows that remain in the store's files.
    Remnants = 3,
}

impl ErasureStage {
    /// An unknown stage starts again.
    pub(crate) fn from_number(number: i64) -> Self {
        let mut all = [Self::Complete, Self::Bodies, Self::Remnants].into_iter();
        all.find(|stage| *stage as i64 == number)
            .unwrap_or(Self::Rows)
    }
}
