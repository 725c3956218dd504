//! Decides what is a problem, how urgent it is, and what to do about it.

use super::sinks::LAGGING_AFTER_MS;
use super::text::{argument, counted, duration, is_or_are, names, number};
use crate::admin::types::{
    Broken, Level, Problem, ProblemKind as Kind, SinkGroup, SinkHealth, SinkStatus, Status,
};
use crate::store::model::{Eviction, MaintenanceFailure, OverQuota};

/// Fewer failures of a maintenance step are usually transient.
const PERSISTENT_FAILURES: i64 = 3;
/// How long an early deletion is reported.
const EVICTION_WINDOW_MS: i64 = 3_600_000;

impl Problem {
    pub(super) fn new(
        kind: Kind,
        level: Level,
        summary: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            level,
            summary: summary.into(),
            advice: advice.into(),
            command: None,
            count: 1,
            sink: None,
            source_id: None,
            tenant_id: None,
        }
    }
}

/// The problems that the fields of a status show. Its lists must still be complete.
pub(super) fn of_status(status: &Status) -> impl Iterator<Item = Problem> {
    let general = [
        readiness(status),
        broken(&status.broken),
        paused_tenants(&status.paused_tenants, status.waiting),
        dead_letters(status),
        quarantine(status.quarantined.unwrap_or(0)),
    ];
    let groups = status
        .summary
        .iter()
        .map(|group| sinks(group, status.sinks.len()));
    general.into_iter().chain(groups).flatten()
}

fn readiness(status: &Status) -> Option<Problem> {
    if status.ready == "draining" {
        let summary = "The server is shutting down.";
        return Some(Problem::new(
            Kind::Draining,
            Level::Info,
            summary,
            "Pending hooks stay in the store.",
        ));
    }
    let (cause, remedy) = match status.reason.as_deref()? {
        "no_space" => (
            "the disk is nearly full",
            "Free some space on the store's disk.",
        ),
        "cannot_write" => (
            "the store cannot write",
            "Check its disk and the database log.",
        ),
        "no_database" => (
            "PostgreSQL is unreachable",
            "Check that it is running. This server's log has the cause.",
        ),
        "no_file" => (
            "the store's file was deleted or moved",
            "Restart the server once no hook is pending.",
        ),
        _ => ("the store is unavailable", "Check the server's log."),
    };
    let summary = format!("New hooks are rejected: {cause}.");
    let advice = format!("{remedy} Then request a redelivery from senders that do not retry.");
    Some(Problem::new(
        Kind::StoreUnavailable,
        Level::Critical,
        summary,
        advice,
    ))
}

pub(super) fn incomplete() -> Problem {
    let summary = "The store did not respond, so this status is incomplete.";
    let advice = "Rejections and maintenance failures are unknown. Check the database.";
    Problem::new(Kind::StatusIncomplete, Level::Warning, summary, advice)
}

pub(super) fn no_sinks() -> Problem {
    let advice = "Define one in the configuration or through the API.";
    Problem::new(Kind::NoSinks, Level::Info, "There are no sinks.", advice)
}

fn broken(all: &[Broken]) -> Option<Problem> {
    let first = all.first()?;
    let label = |broken: &Broken| match &broken.source {
        Some(source) => format!("source {}.{source}", broken.tenant),
        None => format!("tenant {}", broken.tenant),
    };
    let summary = format!("Cannot load {}.", names(all.iter().map(label), all.len()));
    let advice = format!("{}: {}.", label(first), first.error);
    Some(Problem {
        command: Some("dispatcher tenants list --broken".to_owned()),
        count: all.len() as i64,
        tenant_id: (all.len() == 1).then(|| first.tenant.clone()),
        ..Problem::new(Kind::Broken, Level::Critical, summary, advice)
    })
}

fn sinks(group: &SinkGroup, total: usize) -> Option<Problem> {
    let first = group.examples.first()?;
    let warn_if = |is_urgent| {
        if is_urgent {
            Level::Warning
        } else {
            Level::Info
        }
    };
    let (kind, level) = match group.state {
        SinkHealth::Down => (Kind::SinkDown, Level::Critical),
        SinkHealth::Blocked => (Kind::BlockedKeys, Level::Warning),
        SinkHealth::Failing => (Kind::SinkFailing, Level::Warning),
        SinkHealth::Throttled => (
            Kind::SinkThrottled,
            warn_if(group.oldest_due_ms > LAGGING_AFTER_MS),
        ),
        SinkHealth::Paused => (Kind::SinkPaused, warn_if(group.waiting > 0)),
        _ if group.lagging => (Kind::SinkLagging, Level::Warning),
        // Broken definitions and dead letters are reported separately.
        SinkHealth::Broken | SinkHealth::Degraded | SinkHealth::Healthy => return None,
    };
    let affected = names(group.examples.iter().map(|sink| &sink.name), group.count);
    let (count, summary) = if kind == Kind::BlockedKeys {
        let keys = counted(group.blocked_keys, "ordering key");
        (
            group.blocked_keys,
            format!("Failing hooks block {keys} at {affected}."),
        )
    } else {
        let count = group.count as i64;
        let share = format!("{} of {}", number(count), counted(total as i64, "sink"));
        let (verb, condition) = (is_or_are(count), first.condition());
        (
            count,
            format!("{share} {verb} {condition}: {affected}.{}", backlog(group)),
        )
    };
    let name = argument(&first.name);
    let command = match kind {
        Kind::BlockedKeys => "dispatcher blocked".to_owned(),
        Kind::SinkDown | Kind::SinkPaused => format!("dispatcher resume {name}"),
        _ => format!("dispatcher hooks --state waiting --sink {name}"),
    };
    Some(Problem {
        command: Some(command),
        count,
        sink: (group.count == 1).then(|| first.name.clone()),
        ..Problem::new(kind, level, summary, sink_advice(group, first))
    })
}

fn backlog(group: &SinkGroup) -> String {
    if group.waiting == 0 {
        return String::new();
    }
    let whose = match &group.examples[..] {
        [only] if only.tenants_waiting > 0 => {
            format!(" of {}", counted(only.tenants_waiting as i64, "tenant"))
        }
        _ => String::new(),
    };
    let age = match group.oldest_due_ms {
        ..1_000 => String::new(),
        age => format!(", the oldest for {}", duration(age)),
    };
    let (hooks, verb) = (counted(group.waiting, "hook"), is_or_are(group.waiting));
    format!(" {hooks}{whose} {verb} pending{age}.")
}

fn sink_advice(group: &SinkGroup, first: &SinkStatus) -> String {
    let rate = i64::from(group.delivered_last_minute);
    match (group.state, &first.last_error) {
        (SinkHealth::Paused, _) => "Hooks stay pending until the sink is resumed.".to_owned(),
        (SinkHealth::Throttled, _) => {
            "The destination asked for a delay. If this persists, raise its limit.".to_owned()
        }
        (_, Some(error)) => {
            let reason = error.reason.trim_end_matches('.');
            format!("{}: {}: {reason}.", first.name, error.code)
        }
        (_, None) if rate == 0 => {
            "Nothing was delivered in the last minute: check the destination.".to_owned()
        }
        (_, None) => format!(
            "At {} per minute, the backlog takes {} to drain. Speed up the destination, or raise \
             the sink's concurrency or rate_limit.",
            number(rate),
            duration(group.waiting * 60_000 / rate)
        ),
    }
}

/// Omits the sink's counts and errors, which may be those of other tenants.
pub(super) fn shared_sink(sink: &SinkStatus) -> Option<Problem> {
    if sink.state.is_delivering() && !sink.lagging {
        return None;
    }
    let summary = format!("The sink {} is {}.", sink.name, sink.condition());
    let advice = "This tenant uses it, and has pending hooks that may be delayed.";
    Some(Problem {
        command: Some("dispatcher hooks --state waiting".to_owned()),
        sink: Some(sink.name.clone()),
        ..Problem::new(Kind::SharedSink, Level::Warning, summary, advice)
    })
}

fn paused_tenants(tenants: &[String], waiting: i64) -> Option<Problem> {
    let (first, count) = (tenants.first()?, tenants.len() as i64);
    let summary = format!(
        "{} {} paused: {}.",
        counted(count, "tenant"),
        is_or_are(count),
        names(tenants, tenants.len())
    );
    let advice = "Hooks stay pending until the tenant is resumed.";
    // The pending hooks may be those of other tenants, but a forgotten pause must not go unnoticed.
    let level = if waiting > 0 {
        Level::Warning
    } else {
        Level::Info
    };
    Some(Problem {
        command: Some(format!("dispatcher tenants resume {}", argument(first))),
        count,
        tenant_id: (count == 1).then(|| first.clone()),
        ..Problem::new(Kind::TenantPaused, level, summary, advice)
    })
}

pub(super) fn over_quota(all: &[OverQuota]) -> Option<Problem> {
    let (first, count) = (all.first()?, all.len() as i64);
    let summary = format!(
        "{} {} over quota, so new hooks are rejected: {}.",
        counted(count, "tenant"),
        is_or_are(count),
        names(all.iter().map(|over| &over.tenant_id), all.len())
    );
    let advice = format!(
        "The backlog of {} has {} of {} bytes. Deliver or discard it, or raise the quota.",
        first.tenant_id,
        number(first.backlog_bytes as i64),
        number(first.max_backlog_bytes as i64)
    );
    Some(Problem {
        command: Some(format!(
            "dispatcher status --tenant {}",
            argument(&first.tenant_id)
        )),
        count,
        tenant_id: (count == 1).then(|| first.tenant_id.clone()),
        ..Problem::new(Kind::OverQuota, Level::Critical, summary, advice)
    })
}

pub(super) fn maintenance(failure: &MaintenanceFailure) -> Problem {
    let level = match failure.count {
        PERSISTENT_FAILURES.. => Level::Warning,
        _ => Level::Info,
    };
    let times = counted(failure.count, "time");
    let summary = format!("Store maintenance ({}) failed {times}.", failure.step);
    Problem {
        count: failure.count,
        ..Problem::new(Kind::Maintenance, level, summary, &failure.error)
    }
}

pub(super) fn retention(evictions: &[Eviction], now: i64) -> Option<Problem> {
    let recent = evictions
        .iter()
        .filter(|eviction| now - eviction.at < EVICTION_WINDOW_MS);
    let worst = recent.max_by_key(|eviction| eviction.is_undelivered)?;
    let (level, hooks) = match worst.is_undelivered {
        true => (
            Level::Warning,
            "Filtered hooks, which no sink has received,",
        ),
        false => (Level::Info, "Delivered hooks"),
    };
    let summary = format!(
        "{hooks} are deleted after {}, before store.keep has passed.",
        duration(worst.age_ms)
    );
    let advice = "The store is short of space, so replays reach back only that far. Raise store.keep_bytes, free disk space, or discard dead letters.";
    Some(Problem::new(Kind::Retention, level, summary, advice))
}

fn dead_letters(status: &Status) -> Option<Problem> {
    let count = status.dead_letters;
    let summary = format!("{}.", counted(count, "dead letter"));
    let advice = "Correct the cause, then replay or discard them.";
    (count > 0).then(|| Problem {
        command: Some("dispatcher dead-letters".to_owned()),
        count,
        ..Problem::new(Kind::DeadLetters, Level::Warning, summary, advice)
    })
}

fn quarantine(count: i64) -> Option<Problem> {
    let (requests, verb) = (counted(count, "request"), is_or_are(count));
    let summary = format!("{requests} failed verification and {verb} quarantined.");
    let advice = "If a secret is wrong, correct it and release them. Otherwise discard them.";
    (count > 0).then(|| Problem {
        command: Some("dispatcher quarantine list".to_owned()),
        count,
        ..Problem::new(Kind::Quarantine, Level::Warning, summary, advice)
    })
}
