//! The process's limit of open files: raises it, divides it, and notices when it is reached.
//!
//! | Part | Share | Of 1,024 files |
//! |---|---|---|
//! | The connections of HTTP and SQS sinks | Half | 512 |
//! | The store, Kafka producers, NATS connections, the other listeners and the runtime | A quarter, and at most 1,024 | 256 |
//! | The ingest listener | The rest | 256 |
//!
//! The default of `max_inflight` keeps the busy connections within their share, and the sinks close
//! idle ones to make room.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::__private::{is_out_of_files, out_of_files_at};
use dispatch_api::dispatch::Dispatcher;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::{Instant, sleep};

use crate::store::Store;

/// macOS rejects an unlimited soft limit, and accepts this one.
const FALLBACK_LIMIT: u64 = 10_240;
/// Enough for the store and 32 Kafka producers with several brokers.
const MAX_RESERVED_FILES: usize = 1_024;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A process without files cannot accept a request for its status, so the report outlasts the
/// shortage by this long.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// Raises the soft limit as far as is allowed. Plugins read the limit when they build a sink.
pub(crate) fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    if set(limit.maximum).is_err() && limit.current.is_some_and(|it| it < FALLBACK_LIMIT) {
        // The service can run with the old limit, and reports a shortage.
        let _ = set(Some(FALLBACK_LIMIT));
    }
}

/// The most connections that the ingest listener may hold.
pub(crate) fn listener_share(limit: usize) -> usize {
    (limit / 2 - (limit / 4).min(MAX_RESERVED_FILES)).max(1)
}

/// Keeps the node's note about a shortage current, for `/ready` and the status. Never returns.
pub(crate) async fn watch(store: Store, dispatcher: Arc<Dispatcher<Store>>) {
    let mut seen_at = None;
    loop {
        // The listeners and the store can lack files while no delivery is due.
        let probed_at = is_out_of_files().then(Instant::now);
        seen_at = seen_at.max(probed_at).max(out_of_files_at(&dispatcher));

        let is_recent = seen_at.is_some_and(|at| at.elapsed() < REPORTED_FOR);
        store.backend().own_notes().is_out_of_files = is_recent;
        sleep(CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listener_leaves_files_for_the_sinks_and_the_store() {
        let shares = [256, 1_024, 8_192, 65_536].map(listener_share);
        assert_eq!(shares, [64, 256, 3_072, 31_744]);
    }
}
