//! Decides what is a problem, how urgent it is, and what to do about it.

use super::problem::{Level, Problem, ProblemKind as Kind, set_of};
use super::snapshot::Snapshot;
use super::text::{argument, counted, duration, is_or_are, names, number, tenants_are};
use super::types::Status;
use crate::model::{Eviction, MaintenanceFailure, OverQuota, Replay, ReplayState};
use crate::reload::{Broken, Hazard};

/// Fewer failures of a maintenance step are usually transient.
const PERSISTENT_FAILURES: i64 = 3;
/// How long an early deletion is reported.
const EVICTION_WINDOW_MS: i64 = 3_600_000;

/// The problems that the fields of a status show. Its lists must still be complete.
pub(super) fn of_status(status: &Status) -> impl Iterator<Item = Problem> {
    let general = [
        readiness(status),
        broken(&status.broken),
        paused_tenants(&status.paused_tenants, status.waiting),
        status.waiting_is_lower_bound.then(large_inbox),
    ];
    general.into_iter().flatten()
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
    let advice =
        "Rejections, maintenance failures and other nodes may be missing. Check the database.";
    Problem::new(Kind::StatusIncomplete, Level::Warning, summary, advice)
}

fn large_inbox() -> Problem {
    let summary =
        "More than 10,000 enqueued hooks are not routed yet, and the counts omit the rest.";
    let advice = "The inbox is drained in turns by tenant.";
    Problem::new(Kind::StatusIncomplete, Level::Info, summary, advice)
}

/// The unfinished replays that have paused themselves, or that wait for a tenant or sink.
pub(super) fn replays(all: &[Replay]) -> Option<Problem> {
    let causes = all.iter().filter_map(|replay| match replay.state {
        ReplayState::Paused => Some((Level::Warning, replay, replay.error.as_deref()?)),
        ReplayState::Running => Some((Level::Info, replay, replay.waiting.as_deref()?)),
        _ => None,
    });
    let count = causes.clone().count() as i64;
    let (level, replay, cause) = causes.max_by_key(|(level, ..)| *level)?;

    let summary = format!(
        "{} {} not progressing.",
        counted(count, "replay"),
        is_or_are(count)
    );
    Some(Problem {
        command: Some("dispatcher replays".to_owned()),
        count,
        ..Problem::new(
            Kind::Replay,
            level,
            summary,
            format!("{}: {cause}.", replay.id),
        )
    })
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
    let sentence = |start: &str, group: Vec<&Broken>| {
        let list = names(group.iter().copied().map(label), group.len());
        (!group.is_empty()).then(|| format!("{start} {list}."))
    };

    let (withheld, stored): (Vec<_>, Vec<_>) = all.iter().partition(|it| it.is_withheld());
    let (awaiting, unloaded) = stored.into_iter().partition(|it| it.awaits_sinks());
    let sentences = [
        sentence("Cannot load", unloaded),
        sentence("No sink receives the hooks of", awaiting),
        sentence(
            "Hooks are rejected, because the file names the deleted",
            withheld,
        ),
    ];
    let summary = Vec::from_iter(sentences.into_iter().flatten()).join(" ");
    let advice = format!("{}: {}.", label(first), first.error);
    Some(Problem {
        command: Some("dispatcher tenants list --broken".to_owned()),
        count: all.len() as i64,
        ..Problem::new(Kind::Broken, Level::Critical, summary, advice)
            .with_tenants(all.iter().map(|broken| &broken.tenant))
    })
}

pub(super) fn unsafe_definitions(all: &[Hazard]) -> Option<Problem> {
    let first = all.first()?;
    let label = |hazard: &Hazard| match &hazard.source_id {
        Some(id) => format!("source {id}"),
        None => format!("tenant {}", hazard.tenant),
    };

    let list = names(all.iter().map(label), all.len());
    let summary = format!("Stored definitions are unsafe, and should be replaced: {list}.");
    let advice = format!("{}: {}.", label(first), first.cause);
    Some(Problem {
        count: all.len() as i64,
        ..Problem::new(Kind::UnsafeDefinition, Level::Warning, summary, advice)
            .with_sources(all.iter().filter_map(|hazard| hazard.source_id.as_ref()))
            .with_tenants(all.iter().map(|hazard| &hazard.tenant))
    })
}

fn paused_tenants(tenants: &[String], waiting: i64) -> Option<Problem> {
    let (first, count) = (tenants.first()?, tenants.len() as i64);
    let summary = tenants_are("paused", &set_of(tenants));
    let advice = "Hooks stay pending until the tenant is resumed.";
    // The pending hooks may be those of other tenants, but a forgotten pause must not go unnoticed.
    let level = Level::warning_if(waiting > 0);
    Some(Problem {
        command: Some(format!("dispatcher tenants resume {}", argument(first))),
        count,
        ..Problem::new(Kind::TenantPaused, level, summary, advice).with_tenants(tenants)
    })
}

pub(super) fn over_quota(all: &[OverQuota]) -> Option<Problem> {
    let (first, count) = (all.first()?, all.len() as i64);
    let tenants = set_of(all.iter().map(|over| &over.tenant_id));
    let summary = tenants_are("over quota, so new hooks are rejected", &tenants);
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
        ..Problem::new(Kind::OverQuota, Level::Critical, summary, advice).with_tenants(tenants)
    })
}

pub(super) fn maintenance(failure: &MaintenanceFailure, now: i64) -> Problem {
    let level = Level::warning_if(failure.count >= PERSISTENT_FAILURES);
    let times = counted(failure.count, "time");
    let summary = format!(
        "Store maintenance ({}) failed {times}, most recently {} ago.",
        failure.step,
        duration(now - failure.last_at)
    );
    Problem {
        count: failure.count,
        ..Problem::new(Kind::Maintenance, level, summary, &failure.error)
    }
}

/// Early deletions, and the low disk that precedes them.
pub(super) fn retention(evictions: &[Eviction], is_disk_low: bool, now: i64) -> Option<Problem> {
    let recent = evictions
        .iter()
        .filter(|eviction| now - eviction.at < EVICTION_WINDOW_MS);
    let worst = recent.max_by_key(|eviction| eviction.is_undelivered);
    let deletion = worst.map(|worst| {
        let hooks = match worst.is_undelivered {
            true => "Filtered hooks, which no sink has received,",
            false => "Delivered hooks",
        };
        let (age, ago) = (duration(worst.age_ms), duration((now - worst.at).max(0)));
        format!("{hooks} were deleted after only {age}, most recently {ago} ago.")
    });

    if is_disk_low {
        let summary = "The store's disk is running out of space.";
        let next = "If it fills further, delivered hooks are deleted early.";
        let effect = deletion.as_deref().unwrap_or(next);
        let advice = format!("{effect} Free some space before new hooks are rejected.");
        return Some(Problem::new(
            Kind::Retention,
            Level::Warning,
            summary,
            advice,
        ));
    }

    let level = Level::warning_if(worst?.is_undelivered);
    let advice = "The store was short of space before store.keep had passed, so they cannot be replayed. If this continues, raise store.keep_bytes, free disk space, or discard dead letters.";
    Some(Problem::new(Kind::Retention, level, deletion?, advice))
}

pub(super) fn dead_letters(status: &Status, snapshot: &Snapshot) -> Option<Problem> {
    let count = Some(status.dead_letters).filter(|count| *count > 0)?;
    let known = snapshot.records.as_ref().map(|it| &*it.dead_letters);
    let mut problem = Problem::new(
        Kind::DeadLetters,
        Level::Warning,
        counted(count, "dead letter"),
        "",
    );
    problem = match &snapshot.owner {
        // The sinks of its status are not all that it uses.
        Some(owner) => problem.with_tenants([&owner.tenant.name]),
        None => {
            let sinks = status.sinks.iter().filter(|sink| sink.dead_letters > 0);
            let problem = problem.with_sinks(sinks.map(|sink| &sink.name));
            problem.with_tenants(known.into_iter().flat_map(|it| &it.tenants))
        }
    };

    let (sinks, tenants) = (&problem.sinks, &problem.tenants);
    let mut summary = problem.summary.clone();
    if tenants.iter().any(|tenant| tenant != "default") {
        summary += &format!(" of {}", names(tenants, tenants.len()));
    }
    if !sinks.is_empty() {
        summary += &format!(" at {}", names(sinks, sinks.len()));
    }

    let latest = known.and_then(|it| it.latest.as_ref()).map(|letter| {
        let code = letter.code.as_ref().unwrap_or(&letter.error_class);
        let reason = letter.reason.trim_end_matches('.');
        format!("The last one, at {}: {code}: {reason}. ", letter.sink_name)
    });
    // Its own reason may suggest a replay to a sink that the new tenant has.
    let records = snapshot.records.as_ref();
    let advice = match records.is_some_and(|it| it.is_latest_of_predecessor) {
        true => {
            "The last one belongs to a deleted tenant whose name has been reused. Discard that \
                 tenant's dead letters, or replay them to a sink that the new tenant cannot read. \
                 `--tenant NAME --deleted` selects them."
                .to_owned()
        }
        false => latest.unwrap_or_default() + "Correct the cause, then replay or discard them.",
    };
    Some(Problem {
        summary: summary + ".",
        advice,
        command: Some("dispatcher dead-letters".to_owned()),
        count,
        ..problem
    })
}
