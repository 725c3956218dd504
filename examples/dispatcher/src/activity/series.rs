//! Counts over time, in total and for each sink.

use super::buffer::Entry;
use super::{KEEP_MS, MINUTE_MS, Recorder, Recording};
use crate::database::filter::sink_ids;
use crate::database::{Statement, Value, list, values};
use crate::model::{Period, Result, Series, SinkId};

/// What a row of `activity` counts. The numbers are part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Everything in one minute.
    Total = 0,
    SinkByMinute = 1,
    SinkByHour = 2,
}

impl Kind {
    pub(super) fn keep_ms(self) -> i64 {
        match self {
            Self::SinkByMinute => 60 * MINUTE_MS,
            Self::Total | Self::SinkByHour => KEEP_MS,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bucket {
    kind: Kind,
    minute: i64,
    sink: SinkId,
}

/// [`Series`] describes the fields.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Events {
    pub(crate) accepted: i64,
    pub(crate) rejected: i64,
    pub(crate) delivered: i64,
    pub(crate) failed: i64,
    pub(crate) dead: i64,
}

impl Entry for Events {
    type Key = Bucket;

    fn upsert<D: Recording>() -> String {
        "INSERT INTO activity AS a(kind, minute, sink, accepted, rejected, delivered, failed, dead) VALUES {rows}
         ON CONFLICT(kind, minute, sink) DO UPDATE SET
             accepted = a.accepted + excluded.accepted,
             rejected = a.rejected + excluded.rejected,
             delivered = a.delivered + excluded.delivered,
             failed = a.failed + excluded.failed,
             dead = a.dead + excluded.dead"
            .to_owned()
    }

    fn values(&self, key: &Bucket) -> Vec<Value> {
        values![
            key.kind as i64,
            key.minute,
            &key.sink,
            self.accepted,
            self.rejected,
            self.delivered,
            self.failed,
            self.dead
        ]
    }

    fn merge(&mut self, other: Self) {
        self.accepted += other.accepted;
        self.rejected += other.rejected;
        self.delivered += other.delivered;
        self.failed += other.failed;
        self.dead += other.dead;
    }
}

impl Recorder {
    /// Adds events to the totals, and to their sink if they have one.
    pub(crate) fn count(&self, sink: Option<&SinkId>, events: Events, now: i64) {
        if events == Events::default() {
            return;
        }
        self.stats().add(sink, events, now);

        let minute = now / MINUTE_MS;
        let total = Bucket {
            kind: Kind::Total,
            minute,
            sink: SinkId::default(),
        };
        self.totals.add(total, events);

        if let Some(sink) = sink {
            for (kind, minute) in [
                (Kind::SinkByMinute, minute),
                (Kind::SinkByHour, minute - minute % 60),
            ] {
                let sink = sink.clone();
                self.sinks.add(Bucket { kind, minute, sink }, events);
            }
        }
    }
}

/// Selects the last hour by minute, oldest first: the totals, and then the deliveries of each sink.
pub(crate) fn select_last_hour(now: i64) -> Statement {
    let sql = format!(
        "SELECT minute * {MINUTE_MS} AS at, nullif(sink, '') AS sink, accepted, delivered,
             CASE WHEN kind = $1 THEN dead ELSE 0 END AS dead
         FROM activity WHERE kind IN ($1, $2) AND minute > $3 - 60 AND minute <= $3 ORDER BY kind, minute"
    );
    Statement::new(
        sql,
        values![
            Kind::Total as i64,
            Kind::SinkByMinute as i64,
            now / MINUTE_MS
        ],
    )
}

pub(super) async fn read<D: Recording>(
    db: &D,
    period: Period,
    sink: Option<&str>,
) -> Result<Series> {
    // The kind of row, the minutes per step, and the number of steps.
    let (kind, step, steps) = match (period, sink) {
        (Period::Hour, None) => (Kind::Total, 1, 60),
        (Period::Day, None) => (Kind::Total, 15, 96),
        (Period::ThreeDays, None) => (Kind::Total, 60, 72),
        (Period::Hour, Some(_)) => (Kind::SinkByMinute, 1, 60),
        (Period::Day, Some(_)) => (Kind::SinkByHour, 60, 24),
        (Period::ThreeDays, Some(_)) => (Kind::SinkByHour, 60, 72),
    };

    let start = (db.now() / MINUTE_MS / step + 1 - steps) * step;
    let minutes = match kind {
        Kind::Total => format!(">= {start}"),
        // One lookup for each step. A range would read the rows of all sinks.
        _ => format!(
            "IN ({})",
            list((0..steps).map(|index| start + index * step))
        ),
    };

    let mut values = values![kind as i64];
    let sinks = match sink {
        Some(name) => sink_ids(db, &mut values, name),
        None => "''".to_owned(),
    };
    let mut counts = format!(
        "SELECT minute, accepted, rejected, delivered, failed, dead FROM activity
         WHERE kind = $1 AND minute {minutes} AND sink IN ({sinks})"
    );
    if let Some(recent) = D::RECENT_ACTIVITY {
        let of_sinks = sink.map_or_else(String::new, |_| format!(" AND sink IN ({sinks})"));
        counts += &format!(" UNION ALL {recent} WHERE minute >= {start}{of_sinks}");
    }
    let sql = format!(
        "SELECT (minute - {start}) / {step} AS step, CAST(sum(accepted) AS bigint) AS accepted,
             CAST(sum(rejected) AS bigint) AS rejected, CAST(sum(delivered) AS bigint) AS delivered,
             CAST(sum(failed) AS bigint) AS failed, CAST(sum(dead) AS bigint) AS dead
         FROM ({counts}) counts GROUP BY 1"
    );

    let rows = db.read(Statement::new(sql, values)).await?;
    let column = |name| -> Result<Vec<i64>> {
        let mut counts = vec![0; steps as usize];
        for row in &rows {
            if let Some(count) = counts.get_mut(row.get::<i64>("step")? as usize) {
                *count = row.get(name)?;
            }
        }
        Ok(counts)
    };
    Ok(Series {
        start: start * MINUTE_MS,
        step_ms: step * MINUTE_MS,
        accepted: column("accepted")?,
        rejected: column("rejected")?,
        delivered: column("delivered")?,
        failed: column("failed")?,
        dead: column("dead")?,
    })
}
