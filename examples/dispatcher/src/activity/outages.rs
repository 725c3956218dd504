//! The times during which circuit breakers were open.
//!
//! Each process stores its own observations. A query joins those that overlap or nearly do.

use std::collections::BTreeMap;
use std::sync::PoisonError;

use super::buffer::Entry;
use super::{MAX_LISTED, Recording};
use crate::database::filter::and;
use crate::database::{Statement, Value, values};
use crate::model::{BreakerId, Outage, OutageCause, Result};

/// How often the row of an ongoing outage is renewed.
const RENEW_MS: i64 = 15_000;
/// A row that was not renewed for this long belongs to a process that has stopped.
const STALE_MS: i64 = 60_000;
/// A breaker that opens again within this time continues its outage.
const MAX_GAP_MS: i64 = 30_000;
const MAX_ROWS_READ: usize = 5 * MAX_LISTED;
/// Separates an error code from its HTTP status in the column `code`.
const STATUS_SEPARATOR: &str = ", HTTP ";

type OpenBreakers = BTreeMap<BreakerId, Option<OutageCause>>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OutageKey {
    breaker: BreakerId,
    started_at: i64,
}

pub(super) struct Observation {
    seen_at: i64,
    is_open: bool,
    is_throttled: bool,
    code: Option<String>,
}

impl Entry for Observation {
    type Key = OutageKey;

    fn upsert<D: Recording>() -> String {
        "INSERT INTO outages AS o(sink, tenant, started_at, seen_at, is_open, is_throttled, code) VALUES {rows}
         ON CONFLICT(sink, tenant, started_at) DO UPDATE SET
             seen_at = excluded.seen_at,
             is_open = excluded.is_open,
             is_throttled = CASE WHEN excluded.code IS NULL THEN o.is_throttled ELSE excluded.is_throttled END,
             code = coalesce(o.code, excluded.code)"
            .to_owned()
    }

    fn values(&self, key: &OutageKey) -> Vec<Value> {
        values![
            &*key.breaker.sink,
            key.breaker.tenant.as_deref().unwrap_or_default(),
            key.started_at,
            self.seen_at,
            i64::from(self.is_open),
            i64::from(self.is_throttled),
            self.code.as_deref(),
        ]
    }

    fn merge(&mut self, mut other: Self) {
        if other.seen_at >= self.seen_at {
            std::mem::swap(self, &mut other);
        }
        // `other` is now the earlier one, whose code is the first cause.
        self.is_throttled |= self.code.is_none() && other.is_throttled;
        self.code = other.code.or(self.code.take());
    }
}

/// The outages of this process that are ongoing or have just ended.
#[derive(Default)]
pub(super) struct Tracker(BTreeMap<BreakerId, Tracked>);

struct Tracked {
    started_at: i64,
    recorded_at: i64,
    is_open: bool,
}

impl Tracker {
    /// Returns the outages whose rows must be written.
    fn observe(&mut self, open: &OpenBreakers, now: i64) -> Vec<OutageKey> {
        self.0
            .retain(|_, outage| outage.is_open || now - outage.recorded_at <= MAX_GAP_MS);
        for breaker in open.keys() {
            self.0.entry(breaker.clone()).or_insert(Tracked {
                started_at: now,
                recorded_at: now,
                is_open: false,
            });
        }

        let mut changed = Vec::new();
        for (breaker, outage) in &mut self.0 {
            let is_open = open.contains_key(breaker);
            if is_open != outage.is_open || (is_open && now - outage.recorded_at >= RENEW_MS) {
                outage.is_open = is_open;
                outage.recorded_at = now;
                changed.push(OutageKey {
                    breaker: breaker.clone(),
                    started_at: outage.started_at,
                });
            }
        }
        changed
    }
}

pub(super) fn record(db: &impl Recording, open: &OpenBreakers) {
    let (recorder, now) = (db.recorder(), db.now());
    let changed = recorder
        .breakers
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .observe(open, now);
    for key in changed {
        let cause = open.get(&key.breaker).and_then(Option::as_ref);
        let observation = Observation {
            seen_at: now,
            is_open: open.contains_key(&key.breaker),
            is_throttled: cause.is_some_and(|cause| cause.is_throttle),
            code: cause.map(join_cause),
        };
        recorder.outages.add(key, observation);
    }
}

fn join_cause(cause: &OutageCause) -> String {
    match cause.status {
        Some(status) => format!("{}{STATUS_SEPARATOR}{status}", cause.code),
        None => cause.code.clone(),
    }
}

/// The error code and the HTTP status in the column `code`.
fn split_cause(stored: Option<String>) -> (Option<String>, Option<u16>) {
    match stored
        .as_ref()
        .and_then(|it| it.rsplit_once(STATUS_SEPARATOR))
    {
        Some((code, status)) => (Some(code.to_owned()), status.parse().ok()),
        None => (stored, None),
    }
}

pub(super) async fn read(
    db: &impl Recording,
    since: i64,
    sink: Option<&str>,
) -> Result<Vec<Outage>> {
    let mut values = values![since];
    let sink = and(&mut values, "sink = ?", sink);
    let sql = format!(
        "SELECT *, nullif(tenant, '') AS tenant_id FROM outages WHERE seen_at >= $1{sink}
         ORDER BY seen_at DESC, is_open LIMIT {MAX_ROWS_READ}"
    );

    let now = db.now();
    let mut outages: Vec<Outage> = Vec::new();
    // The index of each breaker's earliest outage so far.
    let mut earliest: BTreeMap<BreakerId, usize> = BTreeMap::new();
    for row in db.read(Statement::new(sql, values)).await? {
        let breaker = BreakerId {
            sink: row.get("sink")?,
            tenant: row.get("tenant_id")?,
        };
        let started_at: i64 = row.get("started_at")?;
        let seen_at: i64 = row.get("seen_at")?;
        let (code, status) = split_cause(row.get("code")?);

        if let Some(later) = earliest.get(&breaker).map(|index| &mut outages[*index])
            && later.started_at - seen_at <= MAX_GAP_MS
        {
            if started_at < later.started_at {
                later.started_at = started_at;
                if code.is_some() {
                    (later.code, later.status) = (code, status);
                }
            }
            continue;
        }

        let is_latest = earliest.insert(breaker.clone(), outages.len()).is_none();
        let is_ongoing = is_latest && row.get::<i64>("is_open")? != 0 && now - seen_at < STALE_MS;
        outages.push(Outage {
            sink: breaker.sink.to_string(),
            tenant_id: breaker.tenant,
            started_at,
            ended_at: (!is_ongoing).then_some(seen_at),
            throttled: row.get::<i64>("is_throttled")? != 0,
            code,
            status,
        });
    }

    outages.truncate(MAX_LISTED);
    Ok(outages)
}
