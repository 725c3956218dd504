//! Runs as many cases at once as the machine's cores allow.

use std::panic::resume_unwind;
use std::sync::{Mutex, PoisonError};
use std::thread;

const DEFAULT_THREADS: usize = 16;
/// Cases mostly wait. With more of them per core, they would trigger each other's timeouts.
const THREADS_PER_CORE: usize = 8;

/// Returns the number of threads that run cases.
pub(super) fn count(requested: Option<usize>) -> usize {
    let requested = requested.or_else(|| std::env::var("RUST_TEST_THREADS").ok()?.parse().ok());
    let cores = thread::available_parallelism().map_or(1, usize::from);

    requested
        .unwrap_or(DEFAULT_THREADS)
        .clamp(1, cores * THREADS_PER_CORE)
}

/// Calls `work` for every item, on this number of threads. The results keep the items' order.
pub(super) fn map<T: Send, R: Send>(
    threads: usize,
    items: Vec<T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let items = Mutex::new(items.into_iter().enumerate());
    let next = || items.lock().unwrap_or_else(PoisonError::into_inner).next();
    let run = || Vec::from_iter(std::iter::from_fn(next).map(|(index, item)| (index, work(item))));

    let mut results = Vec::new();
    thread::scope(|scope| {
        for thread in Vec::from_iter((0..threads).map(|_| scope.spawn(run))) {
            results.extend(thread.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
    });

    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
