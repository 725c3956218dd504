//! The background threads that the plugins of one host share.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::available_parallelism;

use super::runtime_thread::RuntimeThread;

/// Two busy users should not have to share a thread, even if the host reports one core.
const MIN_THREADS: usize = 2;

/// Each thread has four open files, and the usual limit of 1,024 does not grow with the cores.
const MAX_THREADS: usize = 16;

/// A bounded set of threads, each of which lives as long as it has a user.
#[derive(Default)]
pub(crate) struct SharedThreads {
    /// Empty until the first use, because counting the cores reads files.
    slots: Mutex<Vec<Weak<RuntimeThread>>>,
}

impl SharedThreads {
    /// Returns the thread with the fewest users.
    pub(crate) fn least_used(&self) -> Arc<RuntimeThread> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if slots.is_empty() {
            let cores = available_parallelism().map_or(1, NonZeroUsize::get);
            slots.resize(cores.clamp(MIN_THREADS, MAX_THREADS), Weak::new());
        }

        let slot = slots.iter_mut().min_by_key(|slot| slot.strong_count());
        let slot = slot.expect("there are at least two slots");
        slot.upgrade().unwrap_or_else(|| {
            let thread = Arc::new(RuntimeThread::new("dispatch-shared"));
            *slot = Arc::downgrade(&thread);
            thread
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::future::pending;

    use super::*;
    use crate::plugin::HostServices;

    #[test]
    fn users_are_spread_evenly_over_a_bounded_set_of_threads() {
        let services = HostServices::new();
        let threads = Vec::from_iter((0..1_000).map(|_| services.clone().shared_thread()));

        let mut users = HashMap::<_, usize>::new();
        for thread in &threads {
            *users.entry(Arc::as_ptr(thread)).or_default() += 1;
        }
        assert!((MIN_THREADS..=MAX_THREADS).contains(&users.len()));
        assert!(users.values().max().unwrap() - users.values().min().unwrap() <= 1);

        let of_another_host = HostServices::new().shared_thread();
        assert!(!users.contains_key(&Arc::as_ptr(&of_another_host)));
    }

    #[tokio::test]
    async fn a_thread_ends_with_its_last_user_although_the_services_remain() {
        let services = HostServices::new();
        let thread = services.shared_thread();
        let task = thread.handle().unwrap().spawn(pending::<()>());

        drop(thread);
        assert!(task.await.unwrap_err().is_cancelled());

        let again = services.shared_thread();
        again.handle().unwrap().spawn(async {}).await.unwrap();
    }
}
