//! Derives the status from a snapshot.

use std::cmp::Reverse;

use super::problem::{Level, Problem, ProblemKind as Kind};
use super::sinks::{self, Assessed};
use super::snapshot::{Owner, Records, Snapshot};
use super::types::Status;
use super::{SERIES_MINUTES, nodes, problems, rejections, routing, sink_problems, tenants};

pub(super) struct Assessment {
    pub(super) status: Status,
    /// The sinks of the status, with their lanes.
    pub(super) sinks: Vec<Assessed>,
}

pub(super) fn assess(snapshot: &Snapshot) -> Assessment {
    let notes = &snapshot.sinks.notes;
    let mut sinks = sinks::assess(&snapshot.sinks);
    let is_incomplete = snapshot.records.is_none()
        || snapshot.sinks.lacks_peers
        || snapshot.sinks.retries.is_none();
    let mut status = totals(snapshot);
    let mut found = match &snapshot.owner {
        Some(owner) => narrow(&mut status, &mut sinks, owner),
        None => nodes::problems(notes, &snapshot.sinks.broken),
    };

    let shown = sinks.iter().map(|sink| sink.status.clone());
    status.sinks = shown
        .map(|sink| nodes::with_notifications(sink, notes))
        .collect();
    status.summary = sinks::summarize(status.sinks.iter());
    status.sinks_total = status.sinks.len();
    status.broken_total = status.broken.len();
    status.paused_tenants_total = status.paused_tenants.len();

    found.extend(problems::of_status(&status));
    // An outage of the store explains its low disk, its rejections and its missing answers.
    let is_store_up = found.iter().all(|it| it.kind != Kind::StoreUnavailable);
    if let Some(records) = &snapshot.records {
        found.extend(of_records(records, status.at));
        let retention = problems::retention(&records.evictions, snapshot.is_disk_low, status.at);
        let rejected = rejections::by_store(&records.rejected, notes, status.at);
        found.extend(
            retention
                .into_iter()
                .chain(rejected)
                .filter(|_| is_store_up),
        );
    }
    found.extend((is_incomplete && is_store_up).then(problems::incomplete));

    sinks.retain(|sink| !awaits_canary(sink, snapshot));
    found.extend(sink_problems::of_sinks(&sinks, Some(sinks.len())));
    found.extend(problems::over_quota(&snapshot.over_quota));
    found.extend(problems::unsafe_definitions(&snapshot.hazards));
    found.extend(problems::dead_letters(&status, snapshot));
    found.extend(routing::all_filtered(&snapshot.all_filtered));
    if snapshot.is_delivery_paused {
        let held = status
            .sinks
            .iter()
            .filter(|it| it.is_held() && it.waiting > 0);
        found.push(routing::delivery_paused().with_sinks(held.map(|sink| &sink.name)));
    }
    found.extend((snapshot.owner.is_none() && sinks.is_empty()).then(problems::no_sinks));
    sink_problems::heed_shortage(&mut found);

    found.sort_by_key(|problem| (Reverse(problem.level), problem.kind));
    status.level = found.first().map_or(Level::Ok, |worst| worst.level);
    status.problems = found;
    Assessment { status, sinks }
}

/// No node has such a sink, so neither its last error nor its lag is the problem.
fn awaits_canary(Assessed { status: sink, .. }: &Assessed, snapshot: &Snapshot) -> bool {
    let rollout = snapshot.records.as_ref().and_then(|it| it.rollout.as_ref());
    sink.kind.is_none()
        && rollout.is_some_and(|it| {
            it.awaiting_canary
                .iter()
                .any(|lane| *lane.sink == *sink.name)
        })
}

/// The status of the whole service, without its sinks and problems.
fn totals(snapshot: &Snapshot) -> Status {
    let (overview, paused) = (&snapshot.sinks.overview, &snapshot.sinks.paused_tenants);
    Status {
        at: overview.now,
        level: Level::Ok,
        problems: Vec::new(),
        ready: snapshot.ready.clone(),
        reason: snapshot.fault.clone(),
        accepted: overview.accepted.clone(),
        delivered: sum_series(overview.sinks.iter().map(|sink| &sink.delivered)),
        dead: overview.dead.clone(),
        waiting: snapshot.counts.pending,
        waiting_is_lower_bound: snapshot.has_uncounted_hooks,
        dead_letters: snapshot.counts.dead,
        quarantined: snapshot.records.as_ref().map(|it| it.quarantine.size),
        sinks: Vec::new(),
        sinks_total: 0,
        summary: Vec::new(),
        broken: snapshot.sinks.broken.clone(),
        broken_total: 0,
        paused_tenants: paused.keys().map(ToString::to_string).collect(),
        paused_tenants_total: 0,
    }
}

fn of_records(records: &Records, now: i64) -> Vec<Problem> {
    let Records {
        quarantine,
        rejected,
        ..
    } = records;
    let mut found = rejections::problems(rejected, quarantine, now);
    found.extend(rejections::only_quarantining(&quarantine.streaks, rejected));
    let not_found = records.not_found.iter();
    found.extend(not_found.map(|(cause, group)| cause.describe(group, now)));

    found.extend(routing::missing_routes(
        &records.unrouted,
        records.is_unrouted_partial,
    ));
    found.extend(problems::replays(&records.replays));
    found.extend(
        records
            .maintenance
            .iter()
            .map(|failure| problems::maintenance(failure, now)),
    );
    found.extend(tenants::unfinished_erasures(&records.erasures, now));
    found.extend(
        records
            .rollout
            .iter()
            .flat_map(|rollout| routing::rollout(rollout, now)),
    );
    found
}

/// Reduces the status to one tenant and its own sinks. Returns its problems at the shared sinks.
fn narrow(status: &mut Status, sinks: &mut Vec<Assessed>, owner: &Owner) -> Vec<Problem> {
    let tenant = &owner.tenant;
    let shared = sinks.extract_if(.., |sink| !owner.sinks.contains_key(&sink.status.name));
    let found = shared.filter_map(|sink| sink_problems::shared_sink(&sink, &tenant.name));
    let found = found.collect();

    for Assessed { status: sink, .. } in sinks.iter_mut() {
        let dead_letters = owner.sinks[&sink.name];
        tenants::limit_to_life(sink, tenant.life, dead_letters, status.at);
    }

    // The store's count is capped, but those of the sinks are exact.
    status.waiting = owner
        .pending
        .max(sinks.iter().map(|sink| sink.status.waiting).sum());
    status.waiting_is_lower_bound = false;
    status.dead_letters = owner.dead_letters;
    status.accepted.clear();
    status.dead.clear();
    status.delivered = sum_series(sinks.iter().map(|sink| &sink.status.delivered));
    status.broken.retain(|broken| broken.tenant == tenant.name);
    status
        .paused_tenants
        .retain(|paused| *paused == tenant.name);
    found
}

fn sum_series<'a>(all: impl Iterator<Item = &'a Vec<u32>>) -> Vec<u32> {
    let mut sums = vec![0; SERIES_MINUTES];
    for series in all {
        for (sum, count) in sums.iter_mut().zip(series) {
            *sum += count;
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet, HashMap};
    use std::sync::Arc;

    use super::*;
    use crate::reload::Broken;
    use crate::status::SinkHealth;
    use crate::status::snapshot::SinksSnapshot;
    use crate::store::report::Retries;
    use crate::store::{Counts, LastError, Notes, Overview, SinkState};

    /// The tenant `acme` has a hook pending at its sink.
    fn healthy() -> Snapshot {
        let mut sink = SinkState {
            name: "acme:out".into(),
            ..SinkState::default()
        };
        sink.counts.pending = 1;
        sink.lanes.add(&"acme".into(), 0);
        Snapshot {
            sinks: SinksSnapshot {
                overview: Overview {
                    now: 0,
                    accepted: Vec::new(),
                    dead: Vec::new(),
                    sinks: vec![sink],
                },
                configured: Vec::new(),
                broken: Vec::new(),
                paused_tenants: BTreeMap::new(),
                sinks_of_paused_tenants: BTreeSet::new(),
                retries: Some(Arc::new(Retries::none(0))),
                reports: HashMap::new(),
                notes: BTreeMap::new(),
                lacks_peers: false,
                are_nodes_paused: false,
            },
            ready: "ready".to_owned(),
            fault: None,
            is_disk_low: false,
            counts: Counts::default(),
            has_uncounted_hooks: false,
            is_delivery_paused: false,
            over_quota: Vec::new(),
            hazards: Vec::new(),
            all_filtered: crate::routing::AllFiltered::default(),
            records: Some(Records::default()),
            owner: None,
        }
    }

    fn peer(snapshot: &mut Snapshot) -> &mut Notes {
        snapshot.sinks.notes.entry(Some(7)).or_default()
    }

    fn quarantine(snapshot: &mut Snapshot, streak: i64) {
        let quarantine = &mut snapshot.records.as_mut().unwrap().quarantine;
        quarantine.size = 100;
        quarantine.streaks.insert("shop".to_owned(), streak);
    }

    #[test]
    fn a_shortage_of_files_withdraws_the_advice_to_send_more() {
        let problem = |kind| Problem::new(kind, Level::Warning, "", "Raise it.");
        for (first, expected) in [
            (Kind::OutOfFiles, "End the shortage of open files first."),
            (Kind::ReloadFailed, "Raise it."),
        ] {
            let mut problems = [first, Kind::SinkLimited, Kind::SinkLagging].map(problem);
            sink_problems::heed_shortage(&mut problems);
            let advice = problems.map(|it| it.advice);
            assert_eq!(advice, ["Raise it.", expected, expected]);
        }
    }

    #[test]
    fn each_condition_has_its_kind_and_level() {
        use Level::{Critical, Warning};
        type Case = (fn(&mut Snapshot), Kind, Level, &'static str);
        let cases: [Case; 8] = [
            (
                |it| peer(it).is_out_of_files = true,
                Kind::OutOfFiles,
                Warning,
                "too many open files on node 7",
            ),
            (
                |it| it.records = None,
                Kind::StatusIncomplete,
                Warning,
                "did not respond",
            ),
            (
                |it| peer(it).reload_error = Some(String::new()),
                Kind::ReloadFailed,
                Warning,
                "failed on node 7",
            ),
            (
                |it| peer(it).pending_sections.push("http".to_owned()),
                Kind::RestartRequired,
                Warning,
                "[http] are not in effect on node 7",
            ),
            (
                |it| peer(it).broken_tenants = ["globex".to_owned()].into(),
                Kind::Broken,
                Warning,
                "globex on node 7",
            ),
            (
                |it| it.all_filtered.sources = [("github".to_owned(), 51)].into(),
                Kind::AllFiltered,
                Warning,
                "51 hooks",
            ),
            (
                |it| quarantine(it, 19),
                Kind::Quarantine,
                Warning,
                "100 requests",
            ),
            (
                |it| quarantine(it, 20),
                Kind::Quarantine,
                Critical,
                "shop is quarantined: 20 requests",
            ),
        ];
        assert_eq!(assess(&healthy()).status.level, Level::Ok);
        for (change, kind, level, text) in cases {
            let mut snapshot = healthy();
            change(&mut snapshot);
            let worst = assess(&snapshot).status.problems.remove(0);
            assert_eq!((worst.kind, worst.level), (kind, level));
            assert!(worst.summary.contains(text), "{}", worst.summary);
        }
    }

    /// The hook of `acme` has been due for two minutes. It failed once, at another destination.
    fn lagging() -> Snapshot {
        let mut snapshot = healthy();
        snapshot.sinks.overview.now = 120_000;
        let sink = &mut snapshot.sinks.overview.sinks[0];
        sink.delivered = vec![0; SERIES_MINUTES];
        sink.last_error = Some(LastError {
            class: "config".to_owned(),
            outcome: "not_stored".to_owned(),
            code: "QueueDoesNotExist".to_owned(),
            reason: "create the queue".to_owned(),
            at: 100_000,
            since: 0,
            hook: String::new(),
        });
        snapshot
    }

    #[test]
    fn a_backlog_is_blamed_on_an_error_only_until_a_success() {
        let mut snapshot = lagging();
        let advice = |snapshot: &Snapshot| assess(snapshot).status.problems.remove(0).advice;
        assert_eq!(
            advice(&snapshot),
            "The oldest hook has been due for 2 min: check the destination. \
             acme:out: QueueDoesNotExist: create the queue."
        );
        let sink = &mut snapshot.sinks.overview.sinks[0];
        (sink.delivered_at, sink.delivered[SERIES_MINUTES - 1]) = (110_000, 1);
        sink.lanes.add(&"globex".into(), 119_000);
        let problem = assess(&snapshot).status.problems.remove(0);
        assert_eq!(problem.summary, "1 tenant is lagging at acme:out: acme.");
        assert_eq!(
            problem.advice,
            "The oldest hook has been due for 2 min: check the destination."
        );
    }

    #[test]
    fn a_backlog_on_a_paused_node_lags_only_if_another_node_should_deliver_it() {
        for (are_nodes_paused, expected) in [
            (true, &[Kind::DeliveryPaused][..]),
            (false, &[Kind::DeliveryPaused, Kind::SinkLagging]),
        ] {
            let mut snapshot = lagging();
            snapshot.is_delivery_paused = true;
            snapshot.sinks.are_nodes_paused = are_nodes_paused;
            let problems = assess(&snapshot).status.problems;
            assert_eq!(Vec::from_iter(problems.iter().map(|it| it.kind)), expected);
        }
    }

    #[test]
    fn an_unreachable_database_is_one_problem() {
        let mut snapshot = healthy();
        (snapshot.fault, snapshot.records) = (Some("no_database".to_owned()), None);
        let problems = assess(&snapshot).status.problems;
        assert_eq!(
            (problems.len(), problems[0].kind),
            (1, Kind::StoreUnavailable)
        );
    }

    #[test]
    fn the_lanes_of_a_broken_sink_are_broken() {
        let mut snapshot = healthy();
        snapshot.sinks.broken.push(Broken {
            tenant: "acme".to_owned(),
            source: None,
            error: String::new(),
        });
        let sink = assess(&snapshot).sinks.remove(0);
        assert_eq!(
            [sink.status.state, sink.findings.lanes[0].state],
            [SinkHealth::Broken; 2]
        );
    }
}
