//! Checks that an outage under load costs few requests, and that the nodes report it.
//!
//! A circuit breaker normally achieves both. At a sink that keeps order, however, a few failed hooks
//! can hold back all others of their tenant. The node cannot distinguish that from poison hooks,
//! which must not delay the tenant's other keys, so the lane's breaker stays closed. The retries
//! of the first hook must then serve as probes. Such a lane is reported as down if its requests are
//! refused, and as failing if they time out.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::ops::Range;
use std::time::Duration;

use dispatch_api::__private::{LaneReport, LaneState};

use super::scenario::{Behavior, Layout, Scenario};
use super::world::{POLL_INTERVAL, Process, Report, Request, Trace};
use crate::support::{CheckResult, SECOND, ensure};

/// The number of failing hooks that opens the circuit breaker of a lane, and the number of failing
/// lanes that opens that of a sink.
pub(super) const BREAKER_THRESHOLD: usize = 5;
/// A lane is down once its destination has refused every request for this long.
const DOWN_AFTER: Duration = Duration::from_secs(60);
/// The longest backoff of a hook that holds back others.
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// A lane that order holds back may cost this many requests, and one more every five seconds. That
/// suffices for one ordering key, which is all that a simulated tenant has.
const HELD_LANE_REQUESTS: usize = 40;

pub(super) fn check(scenario: &Scenario, trace: &Trace) -> CheckResult {
    let outage = scenario.outage.clone();
    let Some((during, _)) = outage.filter(|_| !scenario.has_two_faults()) else {
        return Ok(());
    };

    let mut lanes = BTreeMap::<_, Vec<_>>::new();
    for request in &trace.requests {
        if during.contains(&request.during.start) {
            let (process, tenant) = (request.process, request.tenant);
            let lane = lanes.entry(Lane { process, tenant });
            lane.or_default().push(request);
        }
    }
    let outage = Outage {
        scenario,
        reports: &trace.reports,
        during,
        lanes,
    };

    outage.opens_a_breaker_or_retries()?;
    outage.costs_little()?;
    outage.is_reported_for_each_lane()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    process: Process,
    tenant: usize,
}

struct Outage<'a> {
    scenario: &'a Scenario,
    reports: &'a [Report],
    during: Range<Duration>,
    /// The requests that were sent during the outage.
    lanes: BTreeMap<Lane, Vec<&'a Request>>,
}

fn ended_before<'a>(requests: &[&'a Request], at: Duration) -> Vec<&'a Request> {
    Vec::from_iter(requests.iter().copied().filter(|it| it.during.end < at))
}

fn distinct_hooks(requests: &[&Request]) -> usize {
    BTreeSet::from_iter(requests.iter().map(|request| request.hook)).len()
}

fn is_paused(lane: &LaneReport) -> bool {
    lane.open_until.is_some() || lane.state == LaneState::Throttled
}

impl Outage<'_> {
    /// Whether so many tenants share the sink that its own breaker must open.
    fn must_open_sink_breaker(&self) -> bool {
        let Scenario {
            layout, tenants, ..
        } = self.scenario;
        *layout == Layout::Shared && tenants.len() >= 2 * BREAKER_THRESHOLD
    }

    /// Whether the order of the lane's key kept too many hooks back for its breaker to open.
    fn is_held_by_order(&self, requests: &[&Request]) -> bool {
        self.scenario.is_ordered && distinct_hooks(requests) < BREAKER_THRESHOLD
    }

    /// Whether order kept every lane's breaker closed, and nothing else should have opened a breaker.
    fn needs_no_breaker(&self) -> bool {
        let Scenario {
            layout, tenants, ..
        } = self.scenario;
        let is_throttle = |request: &&Request| matches!(request.behavior, Behavior::Throttled(_));

        (*layout != Layout::Shared || tenants.len() < BREAKER_THRESHOLD)
            && self.scenario.is_ordered
            && self.lanes.values().all(|it| self.is_held_by_order(it))
            && !self.lanes.values().flatten().any(is_throttle)
    }

    fn opens_a_breaker_or_retries(&self) -> CheckResult {
        let mut sinks = self.reports.iter().flat_map(|report| report.sinks.iter());
        let is_open = sinks.any(|sink| match self.must_open_sink_breaker() {
            true => sink.open_until.is_some(),
            false => sink.lanes.iter().any(is_paused),
        });

        // An outage of a few timeouts can end before any breaker has seen enough failures.
        let is_enough = |requests: &Vec<&Request>| {
            ended_before(requests, self.during.end).len() >= BREAKER_THRESHOLD
        };
        let has_evidence =
            self.scenario.tenants.len() >= BREAKER_THRESHOLD || self.lanes.values().any(is_enough);
        if is_open || !has_evidence {
            return Ok(());
        }

        ensure!(self.needs_no_breaker(), "no breaker was reported open");
        (0..self.scenario.tenants.len()).try_for_each(|tenant| self.keeps_retrying(tenant))
    }

    /// Checks that a tenant waits only for its backoff, a claim, and one request of each tenant.
    fn keeps_retrying(&self, tenant: usize) -> CheckResult {
        let lanes = self.lanes.iter().filter(|(lane, _)| lane.tenant == tenant);
        let mut requests = Vec::from_iter(lanes.flat_map(|(_, requests)| requests));
        requests.sort_by_key(|request| request.during.start);

        let durations = requests.iter().map(|it| it.during.end - it.during.start);
        let queued = durations.max().unwrap_or_default() * self.scenario.tenants.len() as u32;
        let limit = MAX_BACKOFF + 2 * POLL_INTERVAL + queued;

        let ends = once(self.during.start).chain(requests.iter().map(|it| it.during.end));
        let starts = requests.iter().map(|it| it.during.start);
        for (end, next_start) in ends.zip(starts.chain([self.during.end])) {
            ensure!(
                next_start <= end + limit,
                "tenant {tenant} sent nothing from {end:?} to {next_start:?}"
            );
        }
        Ok(())
    }

    fn costs_little(&self) -> CheckResult {
        // Each hook may cost one request, and the retries of a lane or sink 40, plus 40 a minute.
        let seconds = (self.during.end - self.during.start).as_secs() as usize;
        let retries = 40 + seconds * 2 / 3;

        for (lane, requests) in &self.lanes {
            let limit = match self.is_held_by_order(requests) {
                true => HELD_LANE_REQUESTS + seconds / 5,
                false => distinct_hooks(requests) + retries,
            };
            let count = requests.len();
            ensure!(count <= limit, "{lane:?} cost {count} requests");
        }

        if self.must_open_sink_breaker() {
            let all = Vec::from_iter(self.lanes.values().flatten().copied());
            let per_node = self.scenario.tenants.len() + retries;
            let limit = distinct_hooks(&all) + per_node * self.scenario.nodes.len();
            ensure!(all.len() <= limit, "it cost {} requests", all.len());
        }
        Ok(())
    }

    fn is_reported_for_each_lane(&self) -> CheckResult {
        let reports = self.reports.iter();
        for report in reports.filter(|it| self.during.start < it.at && it.at <= self.during.end) {
            let listed = report.sinks.iter().flat_map(|sink| &sink.lanes);
            let listed = BTreeMap::from_iter(listed.map(|lane| (&*lane.tenant, lane)));

            let lanes = self.lanes.iter();
            for (lane, requests) in lanes.filter(|(lane, _)| lane.process == report.process) {
                // A report is up to a second old.
                let failed = ended_before(requests, report.at - SECOND);
                let reported = listed.get(lane.tenant.to_string().as_str()).copied();
                ensure!(
                    distinct_hooks(&failed) < BREAKER_THRESHOLD || reported.is_some_and(is_paused),
                    "the breaker of {lane:?} is closed at {:?}",
                    report.at
                );

                let refusals = failed.iter().filter(|it| it.behavior == Behavior::Failing);
                let ends = BTreeSet::from_iter(refusals.map(|it| it.during.end));
                let is_down = ends.last().copied() > ends.first().map(|first| *first + DOWN_AFTER);
                ensure!(
                    !is_down || reported.is_some_and(|it| it.state == LaneState::Down),
                    "{lane:?} is not down at {:?}",
                    report.at
                );
            }
        }
        Ok(())
    }
}
