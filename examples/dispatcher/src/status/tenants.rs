//! What the record of a tenant adds to the status, and what it takes out.

use super::SERIES_MINUTES;
use super::problem::{Level, Problem, ProblemKind as Kind};
use super::text::{counted, names};
use super::types::{SinkHealth, SinkStatus};
use crate::model::{Erasure, Life};

const MINUTE_MS: i64 = 60_000;
/// An erasure that has not failed needs attention after this time.
const SLOW_ERASURE_MS: i64 = 60 * MINUTE_MS;

/// Removes from the status of a tenant's own sink what a predecessor's sink with that name left.
pub(super) fn limit_to_life(sink: &mut SinkStatus, life: Life, dead_letters: i64, now: i64) {
    if life == Life::ALL {
        return;
    }
    sink.last_error.take_if(|error| !life.has_time(error.at));
    let first_minute = now / MINUTE_MS + 1 - SERIES_MINUTES as i64;
    life.trim(&mut sink.delivered, first_minute * MINUTE_MS, MINUTE_MS);
    sink.dead_letters = dead_letters;
    if dead_letters == 0 && sink.state == SinkHealth::Degraded {
        sink.state = SinkHealth::Healthy;
    }
}

pub(super) fn unfinished_erasures(all: &[Erasure], now: i64) -> Option<Problem> {
    let count = Some(all.len() as i64).filter(|count| *count > 0)?;
    let failed = all
        .iter()
        .find_map(|it| Some((&it.tenant, it.error.as_ref()?)));
    let is_slow = all.iter().any(|it| now - it.cutoff.at >= SLOW_ERASURE_MS);
    let level = Level::warning_if(failed.is_some() || is_slow);

    let summary = format!(
        "The erasure of {} is not complete: {}.",
        counted(count, "tenant"),
        names(all.iter().map(|it| &it.tenant), all.len())
    );
    let advice = match failed {
        Some((tenant, error)) => format!("{tenant}: {error}. The service retries it."),
        None => "It continues in the background.".to_owned(),
    };
    Some(Problem {
        count,
        ..Problem::new(Kind::Maintenance, level, summary, advice)
            .with_tenants(all.iter().map(|it| &it.tenant))
    })
}
