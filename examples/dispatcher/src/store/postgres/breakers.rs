//! Breakers that all dispatchers share: a sink that fails at one rests at all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::Dispatcher;
use tokio::time::{Instant, sleep};

use super::Postgres;
use super::outbox::json;
use crate::store::sql::Database as _;
use crate::store::{Store, StoreError};

/// How often they are compared.
const EVERY: Duration = Duration::from_secs(1);
/// Whoever found out that a sink fails tries it first, and the others so many milliseconds later.
const AFTER_MS: i64 = 4_000;

/// When a sink and tenant are tried again, by the store's clock. The tenant is `""` where all share
/// the sink.
type Open = BTreeMap<(Arc<str>, String), i64>;

impl Postgres {
    /// Tells this dispatcher what others found out, and them what it did, until it is dropped.
    pub(super) async fn exchange_breakers(&self, dispatcher: &Dispatcher<Store>) {
        let mut known = Open::new();
        loop {
            let (now, clock) = (Instant::now(), self.now());
            let open = dispatcher.open_breakers().into_iter().map(|open| {
                let left = open.until.saturating_duration_since(now).as_millis() as i64;
                ((open.sink, open.tenant.unwrap_or_default()), clock + left)
            });
            let open: Open = open.collect();
            if let Ok(shared) = self.compare(&known, &open, clock).await {
                for (key, until) in &shared {
                    let left = u64::try_from(until + AFTER_MS - clock).unwrap_or(0);
                    if known.get(key) != Some(until) && open.get(key).is_none_or(|own| own < until)
                    {
                        let until = now + Duration::from_millis(left);
                        dispatcher.retry_at(Arc::clone(&key.0), &*key.1, Some(until));
                    }
                }
                for (sink, tenant) in known.keys().filter(|key| !shared.contains_key(key)) {
                    // Somebody reached it.
                    dispatcher.retry_at(Arc::clone(sink), &**tenant, None);
                }
                known = shared;
            }
            sleep(EVERY).await;
        }
    }

    /// Writes down which breakers opened and closed here. Returns all.
    async fn compare(&self, known: &Open, open: &Open, now: i64) -> Result<Open, StoreError> {
        let closed = known.keys().filter(|key| !open.contains_key(*key));
        let closed = json(&closed.collect::<Vec<_>>());
        // Not those that rest here because others told so.
        let is_own = |key, until| {
            known
                .get(key)
                .is_none_or(|known| until > known + AFTER_MS + 1_000)
        };
        let opened = open
            .iter()
            .filter(|(key, until)| **until > now && is_own(key, **until));
        let opened = json(&opened.collect::<Vec<_>>());
        let close = "DELETE FROM breakers b USING json_array_elements($1::text::json) c \
                     WHERE b.sink = c ->> 0 AND b.tenant = c ->> 1";
        self.query(close, &[&closed]).await?;
        let open = "INSERT INTO breakers SELECT o -> 0 ->> 0, o -> 0 ->> 1, (o ->> 1)::bigint \
                    FROM json_array_elements($1::text::json) o \
                    ON CONFLICT (sink, tenant) DO UPDATE SET until = greatest(breakers.until, excluded.until)";
        self.query(open, &[&opened]).await?;
        let all = self
            .query("SELECT sink, tenant, until FROM breakers", &[])
            .await?;
        let all = all.iter().map(|row| {
            let sink: &str = row.get(0);
            ((Arc::from(sink), row.get(1)), row.get(2))
        });
        Ok(all.collect())
    }
}
