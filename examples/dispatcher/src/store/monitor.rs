//! The background tasks behind search, charts and status.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{Dispatcher, OpenBreaker};
use dispatch_api::plugin::RateLimitedLog;
use metrics::counter;
use tokio::time::{Instant, sleep};

use super::model::{BreakerId, Result};
use super::{Backend, Store};

const INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// The index is pruned as it grows, so that an idle store reads nothing.
const BLOCKS_BETWEEN_EXPIRIES: u64 = 50;

/// Stores this node's activity and, on the leader, maintains the search index. Never returns.
pub(crate) async fn run(store: Store, dispatcher: Arc<Dispatcher<Store>>) {
    let store = store.backend();
    tokio::join!(record(store, &dispatcher), index(store), expire(store));
}

async fn record(store: &dyn Backend, dispatcher: &Dispatcher<Store>) {
    let step = Step::new("activity", store);
    loop {
        sleep(INTERVAL).await;
        let open = dispatcher.open_breakers();
        let failing = open.iter().map(|breaker| Arc::clone(&breaker.sink));
        store.router().state.set_failing(failing.collect());
        let open = open.into_iter().map(identify).collect();
        step.report(store.record_open_breakers(open).await);
        step.report(store.flush_activity().await);
    }
}

fn identify(breaker: OpenBreaker) -> BreakerId {
    let tenant = breaker.tenant.map(|tenant| match &*tenant {
        "" | "(none)" => "default".to_owned(),
        _ => tenant,
    });
    BreakerId {
        sink: breaker.sink,
        tenant,
    }
}

async fn index(store: &dyn Backend) {
    let step = Step::new("search_index", store);
    let mut blocks: u64 = 0;
    loop {
        let started = Instant::now();
        let has_more =
            is_responsible(store) && step.report(store.extend_index().await) == Some(true);
        if has_more {
            if blocks.is_multiple_of(BLOCKS_BETWEEN_EXPIRIES) {
                step.report(store.expire_index().await);
            }
            blocks += 1;
        }
        // A backlog, as after an upgrade, gets half of the time.
        sleep(if has_more {
            started.elapsed().min(INTERVAL)
        } else {
            INTERVAL
        })
        .await;
    }
}

async fn expire(store: &dyn Backend) {
    let step = Step::new("activity", store);
    loop {
        sleep(EXPIRY_INTERVAL).await;
        if is_responsible(store) {
            step.report(store.expire_activity().await);
        }
    }
}

/// A store that rejects hooks needs what room it has for settling deliveries.
fn is_responsible(store: &dyn Backend) -> bool {
    store.fault().is_none() && store.cluster().is_none_or(|cluster| cluster.is_leader())
}

/// Reports the failures of a task.
struct Step<'a> {
    name: &'static str,
    store: &'a dyn Backend,
    log: RateLimitedLog,
}

impl<'a> Step<'a> {
    fn new(name: &'static str, store: &'a dyn Backend) -> Self {
        Self {
            name,
            store,
            log: RateLimitedLog::new(),
        }
    }

    fn report<T>(&self, result: Result<T>) -> Option<T> {
        let step = self.name;
        counter!("ankusa_store_maintenance_failures_total", "step" => step)
            .increment(u64::from(result.is_err()));
        if let Err(error) = &result {
            self.store.record_maintenance_failure(step, error);
            if let Some(count) = self.log.due() {
                tracing::warn!(step, count, %error, "store maintenance failed; retrying");
            }
        }
        result.ok()
    }
}
