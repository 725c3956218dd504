//! Keeps the pooled connections of a host within a share of the process's limit of open files.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::support::open_files::FileBudget;

/// Idle connections are closed while the pools hold more than the file limit divided by this.
const SHARE_DIVISOR: usize = 2;
/// The file limit divided by this may always stay idle, so that busy destinations reuse their
/// connections while requests to others hang.
const MIN_IDLE_DIVISOR: usize = 16;

type Close = Arc<dyn Fn() + Send + Sync>;

/// Counts a connection, or a pool that can only be closed as a whole, toward the host's share of
/// the [limit of open files](super::HostServices::file_limit).
///
/// If the plugins of a host hold too many connections, the host closes those that have been idle
/// for the longest time. It never delays a new connection. Dropping this value removes its
/// connections from the count.
///
/// ```
/// # use {dispatch_api::HostServices, std::sync::Arc, tokio::sync::Notify};
/// # let services = HostServices::new();
/// let unwanted = Arc::new(Notify::new());
/// let close = Arc::clone(&unwanted);
/// let mut connection = services.pooled_connections(move || close.notify_one());
///
/// connection.record(1, 0); // Connect, and send a request.
/// connection.record(0, 1); // Wait for the next request, or for `unwanted`.
/// ```
pub struct PooledConnections {
    ledger: Arc<Ledger>,
    file_limit: usize,
    close: Close,
    busy: usize,
    /// The key in [`Counts::idle_by_age`]. The entry is gone once the host has called `close`.
    idle_key: Option<u64>,
}

/// The pooled connections of one host.
#[derive(Default)]
pub(super) struct Ledger(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    /// It changes only under the lock, but sinks read it without.
    busy: Arc<AtomicUsize>,
    idle: usize,
    /// The oldest entry is first.
    idle_by_age: BTreeMap<u64, Idle>,
    last_key: u64,
}

struct Idle {
    count: usize,
    close: Close,
}

impl PooledConnections {
    pub(super) fn new(ledger: Arc<Ledger>, file_limit: usize, close: Close) -> Self {
        Self {
            ledger,
            file_limit,
            close,
            busy: 0,
            idle_key: None,
        }
    }

    /// Returns the most idle connections that one pool should keep. The host cannot close a part of
    /// a pool, so the pool must apply this limit itself.
    #[must_use]
    pub fn max_idle(&self) -> usize {
        (self.file_limit / SHARE_DIVISOR - self.file_limit / MIN_IDLE_DIVISOR).max(1)
    }

    /// Records how many connections are now in use or being opened, and how many are idle.
    ///
    /// This method may call the `close` function of any of the host's connections, including these.
    pub fn record(&mut self, busy: usize, idle: usize) {
        let mut counts = self.ledger.lock();
        counts.remove(self.busy, self.idle_key);
        counts.busy.fetch_add(busy, Relaxed);
        self.busy = busy;
        self.idle_key = (idle > 0).then(|| counts.add_idle(idle, &self.close));

        let unwanted = Vec::from_iter(std::iter::from_fn(|| counts.evict(self.file_limit)));
        // Closing may drop another `PooledConnections`, which takes the lock.
        drop(counts);
        for close in unwanted {
            close();
        }
    }
}

impl Drop for PooledConnections {
    fn drop(&mut self) {
        self.ledger.lock().remove(self.busy, self.idle_key);
    }
}

impl fmt::Debug for PooledConnections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PooledConnections")
            .field("busy", &self.busy)
            .finish_non_exhaustive()
    }
}

impl Ledger {
    pub(super) fn budget(&self, file_limit: usize) -> FileBudget {
        FileBudget {
            files: file_limit / SHARE_DIVISOR,
            busy: Arc::clone(&self.lock().busy),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counts {
    fn add_idle(&mut self, count: usize, close: &Close) -> u64 {
        let close = Arc::clone(close);
        self.idle += count;
        self.last_key += 1;
        self.idle_by_age
            .insert(self.last_key, Idle { count, close });
        self.last_key
    }

    fn remove(&mut self, busy: usize, idle_key: Option<u64>) {
        let idle = idle_key.and_then(|key| self.idle_by_age.remove(&key));
        self.idle -= idle.map_or(0, |idle| idle.count);
        self.busy.fetch_sub(busy, Relaxed);
    }

    /// Removes the oldest idle entry, if the host holds too many connections.
    fn evict(&mut self, file_limit: usize) -> Option<Close> {
        let oldest = self.idle_by_age.first_entry()?;
        let remaining = self.idle - oldest.get().count;
        let is_over_share = self.busy.load(Relaxed) + self.idle > file_limit / SHARE_DIVISOR;
        if !is_over_share || remaining < file_limit / MIN_IDLE_DIVISOR {
            return None;
        }

        self.idle = remaining;
        Some(oldest.remove().close)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The index of a pool, and its busy and idle connections.
    type Step = (usize, usize, usize);

    #[test]
    fn the_oldest_idle_connections_close_beyond_half_of_the_limit() {
        let cases: [(&str, usize, &[Step], &[usize]); 7] = [
            ("within the share", 64, &[(0, 0, 16), (1, 8, 8)], &[]),
            ("one opens", 64, &[(0, 0, 16), (1, 0, 16), (2, 1, 0)], &[0]),
            (
                "a burst ends",
                64,
                &[(0, 30, 0), (1, 30, 0), (0, 0, 28), (1, 0, 28)],
                &[0],
            ),
            (
                "reuse renews",
                64,
                &[(0, 0, 16), (1, 0, 16), (0, 0, 16), (2, 1, 0)],
                &[1],
            ),
            (
                "requests hang",
                64,
                &[(0, 50, 0), (1, 0, 2), (2, 0, 2)],
                &[],
            ),
            ("one busy pool", 64, &[(0, 50, 0), (0, 22, 28)], &[]),
            ("no limit", usize::MAX, &[(0, 0, 9_000), (1, 0, 9_000)], &[]),
        ];

        for (name, limit, steps, expected) in cases {
            let (ledger, closed) = (Arc::<Ledger>::default(), Arc::new(Mutex::new(Vec::new())));
            let mut pools = [0, 1, 2].map(|index: usize| {
                let closed = Arc::clone(&closed);
                let close = Arc::new(move || closed.lock().unwrap().push(index));
                PooledConnections::new(Arc::clone(&ledger), limit, close)
            });

            for &(index, busy, idle) in steps {
                pools[index].record(busy, idle);
            }
            assert_eq!(*closed.lock().unwrap(), expected, "{name}");

            drop(pools);
            let counts = ledger.lock();
            assert_eq!((counts.busy.load(Relaxed), counts.idle), (0, 0), "{name}");
        }
    }
}
