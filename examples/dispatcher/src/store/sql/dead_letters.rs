//! Lists, counts and discards dead letters.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::hooks::{decode_hook, hook_columns};
use super::{LAST_REASON, MAX_BULK, Storage, Update};
use crate::database::filter::{ERROR_CLASS, matches};
use crate::database::row::sink_name;
use crate::database::{BULK_BATCH, Row, Statement, count, list, values};
use crate::model::DeliveryState::{Dead, Delivered, Discarded};
use crate::model::{
    DeadLetter, DeadLetterCursor, DeadLetterGroup, DeadLetterRef, Filter, Page, ResponseText,
    Result,
};
use crate::store::backend::DeadLetters;
use crate::tenant::sql::lane_tenant;

const MAX_GROUPS: usize = 1_000;
/// The last attempt `f` of the delivery `d`.
const LAST_ATTEMPT: &str =
    "FROM failures f WHERE f.hook = d.hook AND f.sink = d.sink AND f.attempt > 0
    ORDER BY f.at DESC, f.attempt DESC LIMIT 1";

#[async_trait]
impl<D: Storage> DeadLetters for D {
    async fn list_dead_letters(
        &self,
        filter: &Filter,
        before: Option<DeadLetterCursor>,
        limit: usize,
    ) -> Result<Page<DeadLetter, DeadLetterCursor>> {
        let before = before.unwrap_or_else(|| DeadLetterCursor {
            at: i64::MAX,
            ..DeadLetterCursor::default()
        });
        // The index is searched by one bound on `due`.
        let mut filter = filter.clone();
        filter.until = Some(filter.until.unwrap_or(i64::MAX).min(before.at));

        let mut values = values![before.at, before.hook, &before.sink, limit as i64];
        let matches = matches(self, &filter, Dead, &mut values);
        let columns = hook_columns(self);
        let sql = format!(
            "SELECT {columns}, d.due, d.hook, d.sink, d.class, d.code, d.attempts, d.maybe_stored,
                 coalesce({ERROR_CLASS}, 'permanent') AS error_class, {LAST_REASON} AS reason,
                 (SELECT f.status {LAST_ATTEMPT}) AS status, (SELECT f.response {LAST_ATTEMPT}) AS response
             FROM (
                 SELECT * FROM deliveries d
                 WHERE (d.due, d.hook, d.sink) < ($1, $2, $3) AND {matches}
                 ORDER BY d.due DESC, d.hook DESC, d.sink DESC LIMIT $4) d
             JOIN hooks h ON h.seq = d.hook
             ORDER BY d.due DESC, d.hook DESC, d.sink DESC"
        );

        let rows = self.read(Statement::new(sql, values)).await?;
        let last = rows.last().filter(|_| rows.len() == limit);
        Ok(Page {
            entries: rows
                .iter()
                .map(|row| decode_letter(self, row))
                .collect::<Result<_>>()?,
            next: last.map(decode_cursor).transpose()?,
        })
    }

    async fn scan_dead_letters(
        &self,
        filter: &Filter,
        after: Option<DeadLetterCursor>,
        limit: usize,
    ) -> Result<Vec<DeadLetterRef>> {
        let after = after.unwrap_or_default();
        // The index is searched by one bound on `due`.
        let mut filter = filter.clone();
        filter.since = filter.since.max(Some(after.at));

        let mut values = values![after.at, after.hook, &after.sink, limit as i64];
        let matches = matches(self, &filter, Dead, &mut values);
        let sql = format!(
            "SELECT d.due, d.hook, d.sink, d.tenant FROM deliveries d
             WHERE (d.due, d.hook, d.sink) > ($1, $2, $3) AND {matches}
             ORDER BY d.due, d.hook, d.sink LIMIT $4"
        );

        let rows = self.read(Statement::new(sql, values)).await?;
        let letters = rows.iter().map(|row| {
            Ok(DeadLetterRef {
                cursor: decode_cursor(row)?,
                tenant: row.get("tenant")?,
            })
        });
        letters.collect()
    }

    async fn count_dead_letters(&self, filter: &Filter, limit: usize) -> Result<i64> {
        let mut values = Vec::new();
        let from = format!(
            "deliveries d WHERE {}",
            matches(self, filter, Dead, &mut values)
        );
        count(self, &from, values, limit).await
    }

    async fn dead_letter_tenants(&self, limit: usize) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT DISTINCT {} AS tenant
             FROM (SELECT tenant FROM deliveries WHERE state = {Dead} ORDER BY due DESC LIMIT $1) d",
            lane_tenant("d.tenant")
        );
        let rows = self
            .read(Statement::new(sql, values![limit as i64]))
            .await?;
        rows.iter().map(|row| row.get("tenant")).collect()
    }

    async fn dead_letter_groups(&self, filter: &Filter) -> Result<Vec<DeadLetterGroup>> {
        let mut values = Vec::new();
        let matches = matches(self, filter, Dead, &mut values);
        let sql = format!(
            "SELECT d.*, {ERROR_CLASS} AS error_class, {LAST_REASON} AS reason
             FROM (
                 SELECT d.sink, coalesce(d.code, '') AS code, d.status, coalesce(max(d.class), 'permanent') AS class,
                     max(d.hook) AS hook, count(*) AS count, CAST(sum(d.maybe_stored) AS bigint) AS maybe_stored,
                     min(d.due) AS first_at, max(d.due) AS last_at
                 FROM (
                     SELECT d.sink, d.hook, d.code, d.class, d.maybe_stored, d.due, (SELECT f.status {LAST_ATTEMPT}) AS status
                     FROM deliveries d WHERE {matches}) d
                 GROUP BY d.sink, coalesce(d.code, ''), d.status) d
             ORDER BY d.last_at DESC LIMIT {MAX_GROUPS}"
        );
        let rows = self.read(Statement::new(sql, values)).await?;

        // A sink has an id for each destination that it had. Statuses do not split a group either,
        // because no filter could select its parts.
        let mut groups = Vec::<(DeadLetterGroup, BTreeMap<Option<i64>, i64>)>::new();
        for row in &rows {
            let (group, status) = (decode_group(self, row)?, row.get("status")?);
            let mut known = groups.iter_mut();
            let same = known.find(|(it, _)| it.sink == group.sink && it.code == group.code);
            let Some((later, statuses)) = same else {
                let statuses = BTreeMap::from([(status, group.count)]);
                groups.push((group, statuses));
                continue;
            };

            later.count += group.count;
            later.maybe_stored += group.maybe_stored;
            later.first_at = later.first_at.min(group.first_at);
            *statuses.entry(status).or_default() += group.count;
            if statuses.len() > 1 {
                let parts = statuses.iter().map(|(status, count)| match status {
                    Some(status) => format!("{count} with HTTP {status}"),
                    None => format!("{count} without an HTTP status"),
                });
                later.reason = Vec::from_iter(parts).join(", ");
            }
        }
        Ok(groups.into_iter().map(|(group, _)| group).collect())
    }

    async fn discard(&self, filter: &Filter) -> Result<usize> {
        let mut letters = self.scan_dead_letters(filter, None, MAX_BULK).await?;
        letters.sort_by(|a, b| a.cursor.sink.cmp(&b.cursor.sink));

        let mut discarded = 0;
        for of_sink in letters.chunk_by(|a, b| a.cursor.sink == b.cursor.sink) {
            for batch in of_sink.chunks(BULK_BATCH) {
                let hooks = list(batch.iter().map(|letter| letter.cursor.hook));
                let condition = format!("sink = $1 AND hook IN ({hooks})");
                let values = values![&batch[0].cursor.sink];
                let restore = "due = delivered_at, class = NULL, code = NULL";
                let was_delivered = format!("delivered_at IS NOT NULL AND {condition}");
                for update in [
                    Update::new(Dead, Delivered, restore, &was_delivered, values.clone()),
                    // `due` keeps the time of dead-lettering.
                    Update::new(Dead, Discarded, "due = due", &condition, values),
                ] {
                    discarded += self.update(update).await?;
                }
            }
        }
        Ok(discarded)
    }
}

fn decode_cursor(row: &Row) -> Result<DeadLetterCursor> {
    Ok(DeadLetterCursor {
        at: row.get("due")?,
        hook: row.get("hook")?,
        sink: row.get("sink")?,
    })
}

fn decode_letter(db: &impl Storage, row: &Row) -> Result<DeadLetter> {
    Ok(DeadLetter {
        hook: decode_hook(row)?.summary,
        seq: row.get("seq")?,
        tenant_deleted: false,
        dead_lettered_at: row.get("due")?,
        sink_name: sink_name(db, row)?,
        class: row.get("class")?,
        error_class: row.get("error_class")?,
        code: row.get("code")?,
        reason: row.get("reason")?,
        attempts: row.get("attempts")?,
        status: row.get("status")?,
        response: row.get::<Option<_>>("response")?.map(ResponseText),
        maybe_stored: row.get::<i64>("maybe_stored")? != 0,
    })
}

fn decode_group(db: &impl Storage, row: &Row) -> Result<DeadLetterGroup> {
    Ok(DeadLetterGroup {
        sink: sink_name(db, row)?,
        code: row.get("code")?,
        class: row.get("class")?,
        error_class: row.get("error_class")?,
        reason: row.get("reason")?,
        count: row.get("count")?,
        maybe_stored: row.get("maybe_stored")?,
        first_at: row.get("first_at")?,
        last_at: row.get("last_at")?,
    })
}
