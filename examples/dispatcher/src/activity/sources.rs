//! The rejections and the last hook of each source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;

use super::buffer::Entry;
use super::series::Events;
use super::{DELIVERY_PREFIX, MAX_LISTED, MINUTE_MS, REJECTIONS, Recorder, Recording, samples};
use crate::database::filter::and;
use crate::database::{Row, Statement, Value, values, with_rows};
use crate::model::{Life, Rejection, RejectionSample, Rejections, Result, SinkId, Tenant};

/// How many distinct rejections a node stores per minute with their tenant, with their source alone,
/// and with the name of a source that does not exist. Any others are stored by reason.
const MAX_WITH_TENANT: usize = 100;
const MAX_WITH_SOURCE: usize = 100;
const MAX_WITH_UNKNOWN_SOURCE: usize = 20;

/// Bounds the rows that strangers can cause by inventing names.
#[derive(Default)]
pub(super) struct KeyBudget {
    minute: i64,
    with_tenant: BTreeSet<Rejection>,
    with_source: BTreeSet<Rejection>,
    with_unknown_source: BTreeSet<Rejection>,
}

impl KeyBudget {
    /// Removes the details for which there is no room in this minute.
    fn fit(&mut self, mut rejection: Rejection, minute: i64) -> Rejection {
        if minute > self.minute {
            *self = Self {
                minute,
                ..Self::default()
            };
        }

        let admits = |keys: &mut BTreeSet<Rejection>, limit, key: &Rejection| {
            keys.contains(key) || (keys.len() < limit && keys.insert(key.clone()))
        };
        if !rejection.tenant.is_empty()
            && admits(&mut self.with_tenant, MAX_WITH_TENANT, &rejection)
        {
            return rejection;
        }

        rejection.tenant.clear();
        let keeps_source = match rejection.status {
            404 => admits(
                &mut self.with_unknown_source,
                // Scanners try paths outside the prefix, and must leave room for a removed source.
                MAX_WITH_UNKNOWN_SOURCE >> u32::from(rejection.source.starts_with('/')),
                &rejection,
            ),
            _ => admits(&mut self.with_source, MAX_WITH_SOURCE, &rejection),
        };
        if !keeps_source {
            rejection.source.clear();
        }
        rejection
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RejectedKey {
    minute: i64,
    rejection: Rejection,
}

pub(super) struct Rejected {
    count: i64,
    first_at: i64,
    last_at: i64,
}

impl Entry for Rejected {
    type Key = RejectedKey;

    fn upsert<D: Recording>() -> String {
        let (key, greatest) = (REJECTIONS.key, D::GREATEST);
        format!(
            "INSERT INTO rejections AS r({key}, count, first_at, last_at) VALUES {{rows}}
             ON CONFLICT({key}) DO UPDATE SET
                 count = r.count + excluded.count,
                 last_at = {greatest}(r.last_at, excluded.last_at)"
        )
    }

    fn values(&self, RejectedKey { minute, rejection }: &RejectedKey) -> Vec<Value> {
        values![
            *minute,
            &*rejection.source,
            &*rejection.tenant,
            rejection.reason,
            i64::from(rejection.status),
            i64::from(rejection.is_quarantined),
            self.count,
            self.first_at,
            self.last_at,
        ]
    }

    fn merge(&mut self, other: Self) {
        self.count += other.count;
        self.first_at = self.first_at.min(other.first_at);
        self.last_at = self.last_at.max(other.last_at);
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Endpoint {
    source: String,
    tenant: String,
}

pub(super) struct LastHook {
    at: i64,
}

impl Entry for LastHook {
    type Key = Endpoint;

    fn upsert<D: Recording>() -> String {
        "INSERT INTO last_hooks AS l(source, tenant, at) VALUES {rows}
         ON CONFLICT(source, tenant) DO UPDATE SET at = excluded.at WHERE excluded.at > l.at"
            .to_owned()
    }

    fn values(&self, key: &Endpoint) -> Vec<Value> {
        values![&*key.source, &*key.tenant, self.at]
    }

    fn merge(&mut self, other: Self) {
        self.at = self.at.max(other.at);
    }
}

/// `dispatch.enqueue` accepts names that no source can have, and that no index entry can hold.
const MAX_KEY_BYTES: usize = 1_024;

impl Recorder {
    pub(crate) fn hook(&self, source: String, tenant: String, at: i64) {
        if source.len() + tenant.len() <= MAX_KEY_BYTES {
            self.last_hooks
                .add(Endpoint { source, tenant }, LastHook { at });
        }
    }

    /// Records a tenant's successful delivery. It matters only after a failure, so a sink without
    /// failures costs no writes.
    pub(crate) fn delivery(&self, sink: &SinkId, tenant: &str, at: i64) {
        let has_failed = self.stats().has_failures(sink, at);
        if has_failed && tenant.len() <= MAX_KEY_BYTES {
            let lane = Endpoint {
                source: format!("{DELIVERY_PREFIX}{}", sink.text()),
                tenant: tenant.to_owned(),
            };
            self.last_deliveries.add(lane, LastHook { at });
        }
    }

    pub(super) fn rejection(
        &self,
        rejection: Rejection,
        sample: Option<RejectionSample>,
        now: i64,
    ) {
        let minute = now / MINUTE_MS;
        let rejection = self
            .rejection_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .fit(rejection, minute);
        if let Some(sample) = sample {
            let sample = RejectionSample { at: now, ..sample };
            self.samples.add(&rejection, sample);
        }

        let rejected = Rejected {
            count: 1,
            first_at: now,
            last_at: now,
        };
        self.rejections
            .add(RejectedKey { minute, rejection }, rejected);

        let events = Events {
            rejected: 1,
            ..Events::default()
        };
        self.count(None, events, now);
    }
}

pub(super) async fn rejections(
    db: &impl Recording,
    since: i64,
    tenant: Option<&Tenant>,
) -> Result<Vec<Rejections>> {
    db.recorder().last_hooks.flush_for_query(db).await;
    db.recorder().rejections.flush_for_query(db).await;

    let mut values = values![since / MINUTE_MS];
    let life = tenant.map_or(Life::ALL, |tenant| tenant.life);
    let tenant = and(
        &mut values,
        "tenant = nullif(?, '')",
        tenant.map(|it| &*it.name),
    ) + &and(&mut values, "first_at > ?", life.began_after());
    // An unknown source is recorded as its path, which may be `TENANT/NAME`.
    let prefix = "rtrim(r.source, replace(r.source, '/', ''))";
    let sql = format!(
        "SELECT nullif(source, '') AS source_id, nullif(tenant, '') AS tenant_id, reason, status, is_quarantined,
             CAST(sum(count) AS bigint) AS total, min(first_at) AS first_at, max(last_at) AS last_at,
             CASE WHEN tenant = '' THEN coalesce(
                     (SELECT max(at) FROM last_hooks l WHERE l.source = replace(r.source, '/', '.')),
                     (SELECT at FROM last_hooks l
                      WHERE l.source = substr(r.source, length({prefix}) + 1) AND l.tenant = rtrim({prefix}, '/')))
                 ELSE (SELECT at FROM last_hooks l WHERE l.source = r.source AND l.tenant = r.tenant) END AS last_hook_at
         FROM rejections r WHERE minute >= $1{tenant}
         GROUP BY source, tenant, reason, status, is_quarantined
         ORDER BY total DESC, source, tenant, reason LIMIT {MAX_LISTED}"
    );

    let rows = db.read(Statement::new(sql, values)).await?;
    let mut groups: Vec<Rejections> = rows.iter().map(decode).collect::<Result<_>>()?;
    for group in &mut groups {
        group.last_hook_at.take_if(|at| !life.has_time(*at));
    }
    samples::attach(db, &mut groups).await?;
    Ok(groups)
}

fn decode(row: &Row) -> Result<Rejections> {
    Ok(Rejections {
        source_id: row.get("source_id")?,
        tenant_id: row.get("tenant_id")?,
        reason: row.get("reason")?,
        status: row.get("status")?,
        quarantined: row.get::<i64>("is_quarantined")? != 0,
        count: row.get("total")?,
        first_at: row.get("first_at")?,
        last_at: row.get("last_at")?,
        last_hook_at: row.get("last_hook_at")?,
        advice: String::new(),
        sample: None,
    })
}

pub(super) async fn last_hooks(
    db: &impl Recording,
    sources: &[&str],
    tenant: Option<&Tenant>,
) -> Result<BTreeMap<String, i64>> {
    db.recorder().last_hooks.flush_for_query(db).await;
    let life = tenant.map_or(Life::ALL, |tenant| tenant.life);
    let tenant = tenant.map(|tenant| &*tenant.name);
    let of_tenant = tenant.map_or("", |_| " AND l.tenant = s.tenant");
    let sql = format!(
        "WITH s(source, tenant) AS (VALUES {{rows}})
         SELECT source, (SELECT max(at) FROM last_hooks l WHERE l.source = s.source{of_tenant}) AS at FROM s"
    );

    let mut last_hooks = BTreeMap::new();
    for statement in with_rows(&sql, sources, |source| values![*source, tenant]) {
        for row in db.read(statement).await? {
            if let Some(at) = row
                .get::<Option<i64>>("at")?
                .filter(|at| life.has_time(*at))
            {
                last_hooks.insert(row.get("source")?, at);
            }
        }
    }
    Ok(last_hooks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invented_names_are_bounded_and_hide_no_real_source() {
        let mut budget = KeyBudget::default();
        let mut fit = |source: &str, tenant: &str, status, minute| {
            let rejection = Rejection {
                source: source.to_owned(),
                tenant: tenant.to_owned(),
                reason: "reason",
                status,
                is_quarantined: false,
            };
            budget.fit(rejection, minute)
        };
        let mut keys = BTreeSet::new();
        for name in (0..1_000).map(|number| number.to_string()) {
            keys.extend([fit(&name, "", 404, 1), fit("shared", &name, 401, 1)]);
        }
        assert_eq!(keys.len(), MAX_WITH_UNKNOWN_SOURCE + MAX_WITH_TENANT + 2);
        assert_eq!(fit("github", "acme", 401, 1).source, "github");
        assert_eq!(fit("github", "acme", 401, 2).tenant, "acme");
        for number in 0..1_000 {
            fit(&format!("/{number}"), "", 404, 2);
        }
        assert_eq!(fit("removed", "", 404, 2).source, "removed");
    }
}
