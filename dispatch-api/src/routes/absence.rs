//! Decides what becomes of a delivery that was stored for a sink which the routes do not know.
//!
//! Such a sink may be a tenant's own, and its tenant may be late: another process can have added it,
//! or this one can still be loading it. Absence is therefore never a reason to use a shared sink. The
//! dispatcher and the service's stores both ask [`Absence::of`], and time the wait with [`Misses`].

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use tokio::time::Instant;

use crate::contract::error::SinkError;
use crate::plugin::shown;

/// What a process knows about the tenant of such a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TenantState {
    /// The hook cannot have been meant for a tenant's own sink.
    Irrelevant,
    /// It has sinks of its own, or this process has seen it give them up.
    Present,
    /// The routes lack it, or declare it with its sources' sinks. That may be outdated.
    Missing,
    /// This process has seen it removed.
    Removed,
}

/// What becomes of the delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// It moves to the sinks of its route.
    Move,
    /// It waits for its sink, which another process may have added, and then moves.
    WaitThenMove,
    /// It waits for its sink, and is then dead-lettered.
    WaitThenDeadLetter,
    /// It is dead-lettered at once.
    DeadLetter,
}

impl Absence {
    /// The rule for a tenant in this state.
    #[must_use]
    pub fn of(tenant: TenantState) -> Self {
        match tenant {
            TenantState::Present => Self::Move,
            TenantState::Irrelevant => Self::WaitThenMove,
            TenantState::Missing => Self::WaitThenDeadLetter,
            TenantState::Removed => Self::DeadLetter,
        }
    }
}

/// The error of a delivery whose tenant and sink have not appeared.
pub(super) fn never_appeared(tenant: &str, sink: &str) -> SinkError {
    let (tenant, sink) = (shown(tenant, 64), shown(sink, 64));
    let text = format!(
        "the routes have no sink `{sink}` for the tenant `{tenant}`: give the tenant its sink, and \
         then replay the hook or send it again; if that sink was renamed or replaced while the \
         program was stopped, pass the stored route histories to TenantRoutes::restore at startup"
    );
    SinkError::config("TenantRemoved", text)
}

/// When a process first missed each thing that it waits for.
#[derive(Debug)]
pub struct Misses<K> {
    misses: HashMap<K, Miss>,
    /// The size of the map at which it is next swept.
    sweep_at: usize,
}

#[derive(Clone, Copy, Debug)]
struct Miss {
    first: Instant,
    last: Instant,
}

impl Miss {
    /// Whether nothing has missed it for the patience since its wait ended. A later miss has
    /// another cause, and waits again.
    fn is_stale(self, patience: Duration, now: Instant) -> bool {
        now - self.last > patience && now - self.first > patience.saturating_mul(2)
    }
}

impl<K> Default for Misses<K> {
    fn default() -> Self {
        Self {
            misses: HashMap::new(),
            sweep_at: 0,
        }
    }
}

impl<K: Eq + Hash> Misses<K> {
    /// Records a miss, and returns the remainder of the wait that began with the first one.
    pub fn record(&mut self, key: K, patience: Duration) -> Duration {
        let now = Instant::now();
        if self.misses.len() >= self.sweep_at {
            self.misses.retain(|_, miss| !miss.is_stale(patience, now));
            self.sweep_at = 2 * self.misses.len() + 1;
        }

        let earlier = self.misses.get(&key);
        let earlier = earlier.filter(|miss| !miss.is_stale(patience, now));
        let first = earlier.map_or(now, |miss| miss.first);
        self.misses.insert(key, Miss { first, last: now });
        patience.saturating_sub(now - first)
    }

    /// Ends the wait for something that has appeared.
    pub fn forget(&mut self, key: &K) {
        self.misses.remove(key);
    }
}
