//! Runs blocking requests concurrently, on a bounded number of threads.

use std::thread;

use tokio::sync::Semaphore;

/// Returns whether `request` succeeds for every item, and blocks until all requests have ended.
///
/// Each additional thread takes a permit of `spare`. Without one, the caller's thread makes the
/// request, so that one cluster's silent brokers cannot stop the check of another.
pub(super) fn all_concurrently<T: Copy + Send>(
    mut items: impl ExactSizeIterator<Item = T>,
    spare: &Semaphore,
    request: impl Fn(T) -> bool + Sync,
) -> bool {
    let request = &request;
    thread::scope(|scope| {
        let start = |item| {
            let permit = spare.try_acquire().ok()?;
            let builder = thread::Builder::new().name("kafka-check".to_owned());
            let run = move || {
                let _permit = permit;
                request(item)
            };
            builder.spawn_scoped(scope, run).ok()
        };

        let mut threads = Vec::new();
        while let Some(item) = items.next() {
            let is_last = items.len() == 0;
            let started = if is_last { None } else { start(item) };
            match started {
                Some(thread) => threads.push(thread),
                None if request(item) => {}
                None => return false,
            }
        }

        threads.into_iter().all(|it| it.join().unwrap_or(false))
    })
}
