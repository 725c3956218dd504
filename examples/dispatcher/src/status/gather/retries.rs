//! Reads the stored retries for the status: the more there are, the less often.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::QUERY_TIMEOUT;
use crate::model::Lives;
use crate::reload::Live;
use crate::status::Inspector;
use crate::store::report::Retries;
use crate::store::{Overview, SinkState};

/// About the most retries that one read examines.
const MAX_EXAMINED: usize = 20_000;
const MAX_REUSE_MS: i64 = 15_000;
/// While the store is slow, the previous result stands in up to this age.
const MAX_AGE_MS: i64 = 30_000;

#[derive(Debug, Default)]
pub(super) struct RetryCache {
    reading: Arc<Mutex<()>>,
    latest: Arc<ArcSwapOption<Retries>>,
}

impl RetryCache {
    fn get(&self, now: i64, max_age_ms: i64) -> Option<Arc<Retries>> {
        let latest = self.latest.load_full();
        latest.filter(|retries| (now - retries.read_at).abs() < max_age_ms)
    }
}

impl Inspector {
    /// `None`: the store did not respond.
    pub(super) async fn retries(&self, overview: &Overview) -> Option<Arc<Retries>> {
        let (cache, now) = (&self.caches.retries, overview.now);
        let sinks = overview.sinks.iter();
        let sinks = Vec::from_iter(sinks.filter(|sink| sink.counts.scheduled > 0));
        let dead_letters: i64 = overview.dead.iter().copied().map(i64::from).sum();
        if sinks.is_empty() && dead_letters == 0 {
            return Some(Arc::new(Retries::none(now)));
        }

        let refresh = async {
            let reading = Arc::clone(&cache.reading).lock_owned().await;
            if cache.get(now, reuse_ms(&sinks, dead_letters)).is_some() {
                return;
            }
            let (store, latest) = (self.store.clone(), Arc::clone(&cache.latest));
            let live = self.live.clone();
            // A read that outlasts this request serves the next one.
            let read = tokio::spawn(async move {
                match store.backend().retries(MAX_EXAMINED).await {
                    Ok(mut retries) => {
                        forget_deleted(&mut retries, &live, &**store.router().state);
                        latest.store(Some(Arc::new(retries)));
                    }
                    Err(error) => tracing::debug!(%error, "cannot read the pending retries"),
                }
                drop(reading);
            });
            _ = read.await;
        };

        if self.store.backend().fault() != Some("no_database") {
            _ = timeout(QUERY_TIMEOUT, refresh).await;
        }
        cache.get(now, MAX_AGE_MS)
    }
}

/// The dead letters of a deleted sink or tenant are no outage, and no success could end it.
fn forget_deleted(retries: &mut Retries, live: &Live, lives: &impl Lives) {
    for (sink, lanes) in &mut retries.histories {
        let exists = live.sink(sink).is_some();
        lanes.retain(|tenant, lane| {
            let failed_at = lane.error.as_ref().map_or(0, |error| error.at);
            lane.pending > 0 || exists && lives.life(tenant).has_time(failed_at)
        });
    }
}

/// A millisecond for each lane and for every ten rows, which is many times what they take to read.
fn reuse_ms(sinks: &[&SinkState], dead_letters: i64) -> i64 {
    let retries: i64 = sinks.iter().map(|sink| sink.counts.scheduled).sum();
    let lanes: usize = sinks.iter().map(|sink| sink.lanes.due.len()).sum();
    let rows = (retries + dead_letters).min(MAX_EXAMINED as i64);
    (retries.min(lanes as i64) + rows / 10).min(MAX_REUSE_MS)
}
