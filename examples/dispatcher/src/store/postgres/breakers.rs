//! Shares circuit breakers: one that opens on any node opens on all, until a probe succeeds.

use std::collections::BTreeMap;
use std::time::Duration;

use dispatch_api::dispatch::Dispatcher;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::Postgres;
use super::query::{Commit, Query, json};
use super::state::Lane;
use crate::store::Store;
use crate::store::model::Result;

const INTERVAL: Duration = Duration::from_millis(400);
/// The node that opened a breaker probes first. This is enough for its result to reach the others.
const HEAD_START_MS: i64 = 1_000;

/// Spares a breaker that was reopened meanwhile.
const CLOSE: &str = "
    DELETE FROM breakers b USING json_to_recordset($1::text::json) AS c(sink text, tenant text, until bigint)
    WHERE b.sink = c.sink AND b.tenant = c.tenant AND b.until <= c.until";
const OPEN: &str = "
    INSERT INTO breakers SELECT * FROM json_to_recordset($1::text::json) AS o(sink text, tenant text, until bigint)
    ON CONFLICT (sink, tenant) DO UPDATE SET until = greatest(breakers.until, excluded.until)";

/// When each open breaker allows a probe. An empty tenant stands for the whole sink.
type Breakers<T> = BTreeMap<Lane, T>;

/// When the latest successful attempt of each lane began. Breakers name their sinks, and lanes have ids.
pub(super) type Successes = BTreeMap<Lane, Instant>;

#[derive(Serialize)]
struct BreakerRow<'a> {
    #[serde(flatten)]
    lane: &'a Lane,
    until: i64,
}

/// One moment on the dispatcher's clock and on the store's.
#[derive(Clone, Copy)]
struct Now {
    instant: Instant,
    store_ms: i64,
}

/// The state after the previous exchange.
#[derive(Default)]
struct Exchange {
    local: Breakers<Instant>,
    shared: Breakers<i64>,
    /// When each shared breaker was last seen to change.
    learned_at: Breakers<Instant>,
    /// Times taken over from other nodes. Publishing one would extend the breaker without a failure.
    adopted: Breakers<Instant>,
}

impl Exchange {
    /// The breakers that this node's own failures have opened or extended.
    fn opened<'a>(&self, local: &'a Breakers<Instant>, now: Now) -> Vec<BreakerRow<'a>> {
        let mut opened = Vec::new();
        for (lane, until) in local {
            let is_known = [&self.local, &self.adopted]
                .iter()
                .any(|known| known.get(lane) == Some(until));
            if !is_known && *until > now.instant {
                let until = now.store_ms + (*until - now.instant).as_millis() as i64;
                opened.push(BreakerRow { lane, until });
            }
        }
        opened
    }

    /// The shared breakers whose recovery this node has observed. An adopted breaker also disappears
    /// from an idle node, so closing it takes a delivery that began after the news of the failure.
    fn closed(&self, local: &Breakers<Instant>, successes: &Successes) -> Vec<BreakerRow<'_>> {
        let was_own = |lane| {
            self.local
                .get(lane)
                .is_some_and(|until| self.adopted.get(lane) != Some(until))
        };
        let has_succeeded = |scope: &Lane| {
            successes.iter().any(|(lane, began)| {
                lane.sink == scope.sink
                    && (scope.tenant.is_empty() || lane.tenant == scope.tenant)
                    && self.learned_at.get(scope) < Some(began)
            })
        };
        self.shared
            .iter()
            .filter(|(lane, _)| {
                !local.contains_key(lane) && (was_own(*lane) || has_succeeded(lane))
            })
            .map(|(lane, &until)| BreakerRow { lane, until })
            .collect()
    }

    /// Returns the changes that other nodes have made. `None` closes a breaker.
    fn merge(
        &mut self,
        local: Breakers<Instant>,
        shared: Breakers<i64>,
        now: Now,
    ) -> Breakers<Option<Instant>> {
        let mut changes = Breakers::new();
        let after = |ms: i64| now.instant + Duration::from_millis(ms.max(0) as u64);
        for (lane, until) in &shared {
            if self.shared.get(lane) == Some(until) {
                continue;
            }
            self.learned_at.insert(lane.clone(), now.instant);
            let left = until - now.store_ms;
            if left + HEAD_START_MS > 0 && local.get(lane).is_none_or(|own| *own < after(left)) {
                let until = after(left + HEAD_START_MS);
                self.adopted.insert(lane.clone(), until);
                changes.insert(lane.clone(), Some(until));
            }
        }
        for lane in self.shared.keys().filter(|lane| !shared.contains_key(lane)) {
            self.adopted.remove(lane);
            self.learned_at.remove(lane);
            changes.insert(lane.clone(), None);
        }
        (self.local, self.shared) = (local, shared);
        changes
    }
}

impl Postgres {
    /// Never returns.
    pub(super) async fn exchange_breakers(&self, dispatcher: &Dispatcher<Store>) {
        let mut exchange = Exchange::default();
        loop {
            // Breakers keep working locally, and the lease job reports an unavailable database.
            if let Err(error) = self.exchange_once(&mut exchange, dispatcher).await {
                tracing::debug!(%error, "cannot share circuit breakers");
            }
            sleep(INTERVAL).await;
        }
    }

    async fn exchange_once(
        &self,
        exchange: &mut Exchange,
        dispatcher: &Dispatcher<Store>,
    ) -> Result<()> {
        let now = Now {
            instant: Instant::now(),
            store_ms: self.state().clock.now(),
        };
        let successes = std::mem::take(&mut self.state().successes);
        // Deliveries are stored by the ids of their sinks, and breakers are shared by name.
        let successes = Successes::from_iter(successes.into_iter().map(|(lane, began)| {
            let sink = self.0.routing.label(&lane.sink);
            (Lane { sink, ..lane }, began)
        }));
        let mut local = Breakers::new();
        for open in dispatcher.open_breakers() {
            // The breaker of hooks without a tenant stays local: its row would mean the whole sink.
            if open.tenant.as_deref() == Some("") {
                continue;
            }
            let lane = Lane {
                sink: open.sink,
                tenant: open.tenant.unwrap_or_default().into(),
            };
            local.insert(lane, open.until);
        }
        let (closed, opened) = (
            exchange.closed(&local, &successes),
            exchange.opened(&local, now),
        );
        let [_, _, rows] = self
            .transaction(
                Commit::Asynchronous,
                [
                    Query::new(CLOSE, &[&json(&closed)]).only_if(!closed.is_empty()),
                    Query::new(OPEN, &[&json(&opened)]).only_if(!opened.is_empty()),
                    Query::new("SELECT sink, tenant, until FROM breakers", &[]),
                ],
            )
            .await?;
        let mut shared = Breakers::new();
        for row in &rows {
            shared.insert(Lane::from_row(row)?, row.try_get("until")?);
        }
        for (lane, until) in exchange.merge(local, shared, now) {
            dispatcher.retry_at(lane.sink, &*lane.tenant, until);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one<T>(value: T) -> Breakers<T> {
        let lane = Lane {
            sink: "main".into(),
            tenant: "acme".into(),
        };
        Breakers::from([(lane, value)])
    }

    #[test]
    fn a_node_publishes_only_what_it_observed_itself() {
        let now = Now {
            instant: Instant::now(),
            store_ms: 10_000,
        };
        let after = |ms| now.instant + Duration::from_millis(ms);
        let mut exchange = Exchange::default();

        // A breaker whose probe is overdue is not adopted, and that is no sign of recovery.
        assert!(exchange.merge(Breakers::new(), one(5_000), now).is_empty());
        assert!(
            exchange
                .closed(&Breakers::new(), &Successes::new())
                .is_empty()
        );

        let changes = exchange.merge(Breakers::new(), one(11_000), now);
        assert_eq!(changes, one(Some(after(2_000))));
        assert!(exchange.opened(&one(after(2_000)), now).is_empty());

        // Neither its expiry nor an attempt that was already in flight closes it for the others.
        exchange.merge(one(after(2_000)), one(11_000), now);
        for (successes, closed) in [
            (Successes::new(), 0),
            (one(after(0)), 0),
            (one(after(2_000)), 1),
        ] {
            assert_eq!(exchange.closed(&Breakers::new(), &successes).len(), closed);
        }

        // An own failure counts, however little it extends the breaker.
        assert_eq!(exchange.opened(&one(after(2_100)), now)[0].until, 12_100);
        assert!(
            exchange
                .merge(one(after(2_100)), one(12_100), now)
                .is_empty()
        );

        assert_eq!(
            exchange.closed(&Breakers::new(), &Successes::new()).len(),
            1
        );
        let changes = exchange.merge(one(after(2_100)), Breakers::new(), now);
        assert_eq!(changes, one(None));
    }
}
