//! State that works only on the Tokio runtime that created it.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::runtime::{Handle, Id};
use tokio::sync::oneshot;

/// Holds one value for each Tokio runtime that uses it, such as a connection pool.
///
/// A connection makes progress only while the runtime that opened it runs. If runtimes share a
/// pool, an idle one stalls the requests of the others, and one that shuts down fails them.
///
/// A value is dropped when its runtime shuts down, or with the `PerRuntime`. For an HTTP client,
/// use [`PerRuntimeClient`](super::PerRuntimeClient).
///
/// ```
/// # use {dispatch_api::plugin::PerRuntime, std::sync::Arc};
/// # #[derive(Default)] struct Connections;
/// # #[tokio::main] async fn main() {
/// let pools = PerRuntime::<Arc<Connections>>::new();
/// let pool = pools.get_or_create(Arc::default);
/// assert!(Arc::ptr_eq(&pool, &pools.get_or_create(Arc::default)));
/// # }
/// ```
pub struct PerRuntime<T> {
    entries: Arc<Entries<T>>,
}

type Entries<T> = Mutex<HashMap<Id, Entry<T>>>;

struct Entry<T> {
    value: T,
    /// Dropping this sender ends the task that watches for the runtime's shutdown.
    _watched: oneshot::Sender<()>,
}

impl<T> PerRuntime<T> {
    /// Creates an empty set of values. It needs no runtime.
    #[must_use]
    pub fn new() -> Self {
        Self {
            entries: Arc::default(),
        }
    }
}

impl<T: Clone + Send + 'static> PerRuntime<T> {
    /// Returns a clone of the current runtime's value, which is created on the first call.
    ///
    /// `create` runs under a lock, so it must not use this `PerRuntime`.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime.
    pub fn get_or_create(&self, create: impl FnOnce() -> T) -> T {
        let runtime = Handle::current();
        let mut entries = lock(&self.entries);
        if let Some(entry) = entries.get(&runtime.id()) {
            return entry.value.clone();
        }

        let value = create();
        let (watched, dropped) = oneshot::channel();
        let entry = Entry {
            value: value.clone(),
            _watched: watched,
        };
        entries.insert(runtime.id(), entry);
        // Release the lock before spawning. A runtime that is shutting down drops the task at once,
        // and dropping the task takes the same lock.
        drop(entries);

        let removal = RemoveOnDrop {
            entries: Arc::downgrade(&self.entries),
            runtime: runtime.id(),
        };
        runtime.spawn(async move {
            let _removal = removal;
            let _ = dropped.await;
        });
        value
    }
}

impl<T> Default for PerRuntime<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for PerRuntime<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PerRuntime")
            .field("runtimes", &lock(&self.entries).len())
            .finish()
    }
}

/// Removes a runtime's value when that runtime shuts down. A spawned task owns this guard, because
/// Tokio signals a shutdown only by dropping the runtime's tasks.
struct RemoveOnDrop<T> {
    entries: Weak<Entries<T>>,
    runtime: Id,
}

impl<T> Drop for RemoveOnDrop<T> {
    fn drop(&mut self) {
        if let Some(entries) = self.entries.upgrade() {
            // The value is dropped after the lock is released.
            let _removed = lock(&entries).remove(&self.runtime);
        }
    }
}

fn lock<T>(entries: &Entries<T>) -> MutexGuard<'_, HashMap<Id, Entry<T>>> {
    entries.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};

    use super::*;

    #[test]
    fn a_value_ends_with_its_runtime_or_with_its_owner() {
        let values = PerRuntime::<Arc<()>>::new();
        let [first, second] = [(); 2].map(|()| Builder::new_current_thread().build().unwrap());
        let value_of = |runtime: &Runtime| {
            Arc::downgrade(&runtime.block_on(async { values.get_or_create(Arc::default) }))
        };
        let (of_first, of_second) = (value_of(&first), value_of(&second));
        assert!(of_first.ptr_eq(&value_of(&first)) && !of_first.ptr_eq(&of_second));

        drop(first);
        assert_eq!((of_first.strong_count(), of_second.strong_count()), (0, 1));

        drop(values);
        assert_eq!(of_second.strong_count(), 0);
        second.block_on(tokio::task::yield_now());
        assert_eq!(second.metrics().num_alive_tasks(), 0);
    }
}
