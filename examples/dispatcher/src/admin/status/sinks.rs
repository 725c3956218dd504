//! Derives the state of each sink from the store, the circuit breakers and the configuration.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use dispatch_api::dispatch::OpenBreaker;
use tokio::time::Instant;

use super::SERIES_MINUTES;
use crate::admin::Operator;
use crate::admin::types::{Broken, SinkGroup, SinkHealth, SinkStatus, StatusQuery};
use crate::config::SinkInfo;
use crate::store::{SinkState, StoreError};

const MAX_DOWN_TENANTS: usize = 10;
const MAX_EXAMPLES: usize = 3;
/// Retries that succeed sooner are routine.
const FAILING_AFTER_MS: i64 = 3_000;
pub(super) const LAGGING_AFTER_MS: i64 = 60_000;

impl Operator {
    pub(in crate::admin) async fn sink_status(
        &self,
        name: &str,
    ) -> Result<Option<SinkStatus>, StoreError> {
        let mut overview = self.store.backend().overview().await?;
        overview.sinks.retain(|sink| *sink.name == *name);
        let configured = Vec::from_iter(self.live.sink(name));
        let mut sinks = self.describe_all(configured, overview.sinks, overview.now);
        Ok(sinks.pop())
    }

    /// The configured sinks, and then the others that still have a backlog or dead letters.
    pub(super) fn describe_all(
        &self,
        configured: Vec<SinkInfo>,
        stored: Vec<SinkState>,
        now: i64,
    ) -> Vec<SinkStatus> {
        let mut breakers: HashMap<Arc<str>, Vec<OpenBreaker>> = HashMap::new();
        for breaker in self.dispatcher.open_breakers() {
            let of_sink = breakers.entry(Arc::clone(&breaker.sink)).or_default();
            of_sink.push(breaker);
        }
        let mut stored: BTreeMap<Arc<str>, SinkState> = stored
            .into_iter()
            .map(|sink| (Arc::clone(&sink.name), sink))
            .collect();

        let mut sinks = Vec::with_capacity(configured.len());
        for info in configured {
            let state = stored.remove(&*info.name).unwrap_or_default();
            let open = breakers.remove(&*info.name).unwrap_or_default();
            sinks.push(SinkStatus {
                kind: Some(info.kind),
                to: Some(info.to),
                ..describe(info.name, state, open, now)
            });
        }
        for (name, state) in stored {
            if state.counts.pending > 0 || state.counts.dead > 0 {
                let open = breakers.remove(&name).unwrap_or_default();
                sinks.push(describe(name.to_string(), state, open, now));
            }
        }
        mark_broken(&mut sinks, &self.live.broken());
        sinks
    }
}

/// A sink that cannot be built makes no attempts, and would therefore appear healthy.
fn mark_broken(sinks: &mut [SinkStatus], broken: &[Broken]) {
    // The names of API-managed sinks start with these.
    let prefixes: HashSet<String> = broken
        .iter()
        .map(|owner| match &owner.source {
            Some(source) => format!("{}.{source}.", owner.tenant),
            None => format!("{}:", owner.tenant),
        })
        .collect();
    let tenants: HashSet<&str> = broken.iter().map(|owner| &*owner.tenant).collect();
    for sink in sinks {
        let prefix = sink.name.trim_end_matches(|c| c != ':' && c != '.');
        let tenant = sink.oldest_tenant.as_deref();
        let is_missing = sink.kind.is_none() && tenant.is_some_and(|name| tenants.contains(name));
        if sink.state.is_delivering() && (prefixes.contains(prefix) || is_missing) {
            sink.state = SinkHealth::Broken;
            sink.lagging = false;
        }
    }
}

fn describe(name: String, sink: SinkState, open: Vec<OpenBreaker>, now: i64) -> SinkStatus {
    let next_try = open.iter().map(|breaker| breaker.until).min();
    let next_try = next_try.map(|until| until.saturating_duration_since(Instant::now()));
    // If the whole sink is down, naming some tenants would suggest that the others are served.
    let down_tenants: Option<Vec<_>> = open.into_iter().map(|breaker| breaker.tenant).collect();
    let mut down_tenants = down_tenants.unwrap_or_default();
    down_tenants.truncate(MAX_DOWN_TENANTS);

    let is_throttled = sink.is_throttled(now, next_try.is_some());
    let (age, oldest_tenant) = sink.oldest_due.unzip();
    let age = age.unwrap_or(0);
    let state = if sink.paused_at.is_some() {
        SinkHealth::Paused
    } else if next_try.is_some() && !is_throttled {
        SinkHealth::Down
    } else if sink.blocked_keys > 0 {
        SinkHealth::Blocked
    } else if is_throttled {
        SinkHealth::Throttled
    } else if sink.counts.scheduled > 0 && age >= FAILING_AFTER_MS {
        SinkHealth::Failing
    } else if sink.counts.dead > 0 {
        SinkHealth::Degraded
    } else {
        SinkHealth::Healthy
    };
    let mut delivered = sink.delivered;
    delivered.resize(SERIES_MINUTES, 0);
    SinkStatus {
        name,
        kind: None,
        to: None,
        state,
        lagging: state.is_delivering() && age > LAGGING_AFTER_MS,
        waiting: sink.counts.pending,
        tenants_waiting: sink.tenants_waiting,
        retrying: sink.counts.scheduled,
        blocked_keys: sink.blocked_keys,
        oldest_due_ms: age,
        oldest_tenant: oldest_tenant.as_deref().map(str::to_owned),
        dead_letters: sink.counts.dead,
        next_try_at: next_try.map(|delay| now + delay.as_millis() as i64),
        paused_at: sink.paused_at,
        down_tenants,
        delivered,
        last_error: sink.last_error,
    }
}

/// Sorts the sinks that need attention first.
fn urgency(sink: &SinkStatus) -> impl Ord {
    (sink.state, !sink.lagging, &sink.name)
}

/// Applies the query. Returns the number of matches before the limit.
pub(super) fn select(sinks: &mut Vec<SinkStatus>, query: &StatusQuery) -> usize {
    if let Some(search) = query.search.as_deref().map(str::to_lowercase) {
        let matches = |text: &str| text.to_lowercase().contains(&search);
        sinks.retain(|sink| matches(&sink.name) || sink.to.as_deref().is_some_and(matches));
    }
    let total = sinks.len();
    if let Some(limit) = query.limit {
        sinks.sort_by(|a, b| urgency(a).cmp(&urgency(b)));
        sinks.truncate(limit);
    }
    total
}

pub(super) fn summarize(sinks: &[SinkStatus]) -> Vec<SinkGroup> {
    let mut sorted: Vec<&SinkStatus> = sinks.iter().collect();
    sorted.sort_by_key(|&sink| urgency(sink));
    let last_minute = |sink: &&SinkStatus| sink.delivered[SERIES_MINUTES - 2];
    sorted
        .chunk_by(|a, b| a.state == b.state && a.lagging == b.lagging)
        .map(|group| SinkGroup {
            state: group[0].state,
            lagging: group[0].lagging,
            count: group.len(),
            waiting: group.iter().map(|sink| sink.waiting).sum(),
            blocked_keys: group.iter().map(|sink| sink.blocked_keys).sum(),
            oldest_due_ms: group
                .iter()
                .map(|sink| sink.oldest_due_ms)
                .fold(0, i64::max),
            delivered_last_minute: group.iter().map(last_minute).sum(),
            examples: group.iter().copied().take(MAX_EXAMPLES).cloned().collect(),
        })
        .collect()
}
