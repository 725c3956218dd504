//! The containment rules of `docs/guarantees.md`, as assertions over two traces.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use dispatch_api::dispatch::LaneState;

use super::scenario::{Behavior, Hook, Layout, ONSET, Scenario};
use super::world::{POLL_INTERVAL, Process, Report, Request, Trace};
use crate::support::{Checked, SECOND, ensure};

const MARGIN: Duration = Duration::from_millis(200);
const POISON_DELAY: Duration = Duration::from_secs(30);
/// How long a node remembers a tenant to which it has sent nothing.
const MEMORY: Duration = Duration::from_secs(600);
/// The number of failing lanes that opens the circuit breaker of a sink.
const THRESHOLD: usize = 5;

#[derive(Default)]
pub(super) struct Findings {
    /// The first violation of each rule.
    pub(super) violations: Vec<String>,
    /// The healthy hooks whose delay was compared with the run without faults.
    pub(super) compared_hooks: usize,
    /// Those for which only the learning time applied.
    pub(super) excused_hooks: usize,
}

pub(super) fn check(scenario: &Scenario, trace: &Trace, reference: &Trace) -> Findings {
    let checker = Checker::new(scenario, trace, reference);
    let mut findings = Findings::default();
    let results = [
        ("bad tenants", checker.bad_tenants(&mut findings)),
        ("poison", checker.poison()),
        ("bad node", checker.bad_node()),
        ("outage", checker.outage()),
        ("probes", checker.bad_tenants_are_tried_again()),
        ("status", checker.status()),
    ];
    findings.violations = results
        .into_iter()
        .filter_map(|(name, result)| Some(format!("{name}: {}", result.err()?)))
        .collect();
    findings
}

struct Checker<'a> {
    scenario: &'a Scenario,
    trace: &'a Trace,
    /// The p99 delay without the faults.
    reference: Duration,
    /// The same for the tenant that has an occasional error.
    unlucky_reference: Duration,
    /// When each process first saw a bad response of a tenant.
    learned_at: BTreeMap<(Process, usize), Duration>,
    /// The bad requests that a process sent to a tenant that it had forgotten.
    relearned: BTreeMap<(Process, usize), Vec<Range<Duration>>>,
    /// When each process saw a success of a healthy tenant.
    healthy_ends: BTreeMap<Process, Vec<Duration>>,
}

/// A healthy hook, from its acceptance to its arrival.
struct Wait<'a> {
    number: usize,
    hook: &'a Hook,
    delay: Duration,
}

/// The hooks that were accepted once the faults had begun.
fn waits<'a>(scenario: &'a Scenario, trace: &'a Trace) -> impl Iterator<Item = Wait<'a>> {
    let hooks = scenario.hooks.iter().enumerate();
    hooks
        .filter(|(_, hook)| hook.at >= ONSET && scenario.is_healthy(hook))
        .map(|(number, hook)| Wait {
            number,
            hook,
            delay: trace.arrivals[number].map_or(Duration::MAX / 2, |at| at - hook.at),
        })
}

fn p99(delays: impl Iterator<Item = Duration>) -> Duration {
    let mut delays = Vec::from_iter(delays);
    delays.sort();
    let rank = (delays.len() * 99).div_ceil(100).saturating_sub(1);
    delays.get(rank).copied().unwrap_or_default()
}

impl<'a> Checker<'a> {
    fn new(scenario: &'a Scenario, trace: &'a Trace, reference: &'a Trace) -> Self {
        let mut learned_at = BTreeMap::new();
        let mut healthy_ends = BTreeMap::<_, Vec<_>>::new();
        let (mut last_ends, mut relearned) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for request in &trace.requests {
            let lane = (request.process, request.tenant);
            let last_end = last_ends.insert(lane, request.during.end);
            if request.behavior != Behavior::Healthy {
                learned_at.entry(lane).or_insert(request.during.end);
                if last_end.is_some_and(|end| end + MEMORY <= request.during.start) {
                    let requests = relearned.entry(lane).or_default();
                    requests.push(request.during.clone());
                }
            } else if scenario.tenants[request.tenant] == Behavior::Healthy {
                let ends = healthy_ends.entry(request.process).or_default();
                ends.push(request.during.end);
            }
        }
        let others = waits(scenario, reference)
            .filter(|wait| scenario.is_faultless(wait.hook.tenant))
            .map(|wait| wait.delay);
        let unlucky = waits(scenario, reference)
            .filter(|wait| scenario.unlucky == Some(wait.hook.tenant))
            .map(|wait| wait.delay);
        Self {
            scenario,
            trace,
            reference: p99(others),
            unlucky_reference: p99(unlucky),
            learned_at,
            relearned,
            healthy_ends,
        }
    }

    fn allowed_delay(&self) -> Duration {
        (self.reference * 2).max(self.reference + MARGIN)
    }

    fn allowed_delay_after_an_error(&self) -> Duration {
        // A node does not see the retries that succeed on others, and may class the lane as slow.
        let slow_request = match self.scenario.nodes.len() {
            1 => Duration::ZERO,
            _ => self.scenario.timeout,
        };
        self.unlucky_reference * 2 + MARGIN + slow_request
    }

    fn has_bad_node(&self) -> bool {
        self.scenario.nodes[0] != Behavior::Healthy
    }

    /// A request of a bad tenant that left before its process knew that the tenant is bad.
    fn is_first_try(&self, request: &Request) -> bool {
        let (departed, lane) = (request.during.start, (request.process, request.tenant));
        let mut relearned = self.relearned.get(&lane).into_iter().flatten();
        // Until it fails, the backlog of a flapping tenant is load like any other.
        let is_flapping = matches!(self.scenario.tenants[request.tenant], Behavior::Flapping(_));
        let learned_at = self.learned_at.get(&lane);
        if is_flapping && learned_at.is_none_or(|at| departed <= *at) {
            return true;
        }
        request.behavior != Behavior::Healthy
            && (departed <= self.learned_at[&lane]
                || relearned.any(|during| during.contains(&departed))
                || (request.behavior == Behavior::Slow
                    && !self.has_seen_healthy(request.process, departed)))
    }

    /// A slow tenant is only slow beside a healthy one.
    fn has_seen_healthy(&self, process: Process, at: Duration) -> bool {
        let mut ends = self.healthy_ends.get(&process).into_iter().flatten();
        ends.any(|end| *end < at && at - *end < 55 * SECOND)
    }

    /// A hook waits for the first tries of the bad tenants at most, and for no later request.
    fn bad_tenants(&self, findings: &mut Findings) -> Checked {
        if self.scenario.outage.is_some() || self.has_bad_node() {
            return Ok(());
        }
        let requests = self.trace.requests.iter();
        let first_tries = Vec::from_iter(requests.filter(|request| self.is_first_try(request)));
        // Each node learns for itself, and a hook that one releases waits again at the next.
        let learning_time = self.scenario.learning_time() * self.scenario.nodes.len() as u32;
        let mut undisturbed = Vec::new();
        for wait in waits(self.scenario, self.trace) {
            let Wait { number, delay, .. } = wait;
            if self.scenario.poisoned == Some(wait.hook.tenant) {
                continue;
            }
            let accepted = wait.hook.at;
            let overlaps = |request: &&Request| {
                request.during.start < accepted + delay && accepted < request.during.end + MARGIN
            };
            let is_disturbed = first_tries.iter().any(overlaps);
            let is_faultless = self.scenario.is_faultless(wait.hook.tenant);
            let limit = match (is_faultless, is_disturbed) {
                (true, _) => learning_time + self.reference,
                (false, true) => learning_time + self.allowed_delay_after_an_error(),
                (false, false) => self.allowed_delay_after_an_error(),
            };
            ensure!(
                delay <= limit,
                "hook {number} waited for {delay:?} from {accepted:?}; the limit is {limit:?}"
            );
            if is_faultless && !is_disturbed && !self.is_behind_a_healthy_burst(&wait) {
                undisturbed.push(wait);
            }
            findings.excused_hooks += usize::from(is_faultless && is_disturbed);
        }
        findings.compared_hooks = undisturbed.len();
        let (delay, allowed) = (
            p99(undisturbed.iter().map(|wait| wait.delay)),
            self.allowed_delay(),
        );
        let late = undisturbed.iter().filter(|wait| wait.delay > allowed);
        let late = Vec::from_iter(late.take(3).map(|wait| (wait.number, wait.hook.at)));
        ensure!(
            delay <= allowed,
            "the p99 delay is {delay:?}, and {:?} without the faults; see the hooks {late:?}",
            self.reference
        );
        Ok(())
    }

    /// The reserve of a shared sink is a quarter of its slots. A late hook is not late because of a
    /// fault in the rules if healthy requests have filled that reserve during all of its wait.
    fn is_behind_a_healthy_burst(&self, wait: &Wait<'_>) -> bool {
        if self.scenario.layout != Layout::Shared || wait.delay <= self.allowed_delay() {
            return false;
        }
        let slots = self.scenario.initial_slots();
        let (start, end) = (wait.hook.at, wait.hook.at + wait.delay);
        let requests = self.trace.requests.iter();
        let busy: Duration = requests
            .filter(|request| request.behavior == Behavior::Healthy)
            .map(|Request { during, .. }| {
                during.end.min(end).saturating_sub(during.start.max(start))
            })
            .sum();
        busy >= wait.delay * (slots.div_ceil(4) * self.scenario.nodes.len()) as u32
    }

    fn poison(&self) -> Checked {
        let limit = match self.scenario.poison {
            Behavior::Hanging => POISON_DELAY + self.scenario.timeout * 3,
            _ => POISON_DELAY,
        };
        for wait in waits(self.scenario, self.trace) {
            let Wait { number, delay, .. } = wait;
            ensure!(
                self.scenario.poisoned != Some(wait.hook.tenant) || delay <= limit,
                "hook {number} waited for {delay:?} from {:?}",
                wait.hook.at
            );
        }
        Ok(())
    }

    /// A bad node delays only the hooks that it has claimed, and only by a few timeouts.
    fn bad_node(&self) -> Checked {
        if !self.has_bad_node() {
            return Ok(());
        }
        let mut tries = vec![0; self.scenario.hooks.len()];
        for request in &self.trace.requests {
            tries[request.hook] += u32::from(request.process.node == 0);
        }
        let (took, queued) = match self.scenario.nodes[0] {
            Behavior::Hanging => (self.scenario.timeout, self.scenario.timeout * 2),
            _ => (self.scenario.latency, Duration::ZERO),
        };
        for Wait { number, delay, .. } in waits(self.scenario, self.trace) {
            let tries = tries[number];
            let backoffs = Duration::from_millis(120) * (2_u32.pow(tries.min(12)) - 1);
            let limit =
                self.allowed_delay() + (queued + took + POLL_INTERVAL * 2) * (tries + 1) + backoffs;
            ensure!(
                delay <= limit,
                "hook {number} waited for {delay:?} after {tries} tries on the bad node"
            );
        }
        Ok(())
    }

    /// An outage of a few timeouts can end before any breaker has seen enough failures.
    fn has_evidence_of_an_outage(&self, end: Duration) -> bool {
        let mut failures = BTreeMap::<_, usize>::new();
        for request in &self.trace.requests {
            if request.behavior != Behavior::Healthy && request.during.end < end {
                let lane = (request.process, request.tenant);
                *failures.entry(lane).or_default() += 1;
            }
        }
        self.scenario.tenants.len() >= THRESHOLD || failures.values().any(|n| *n >= THRESHOLD)
    }

    /// An outage opens a breaker and costs few requests, and delivery resumes after it.
    fn outage(&self) -> Checked {
        let Some((Range { start, end }, _)) = self.scenario.outage else {
            return Ok(());
        };
        let (tenants, length) = (self.scenario.tenants.len(), end - start);
        let is_open = |report: &Report| {
            report.sinks.iter().any(|sink| {
                let mut lanes = sink.lanes.iter();
                match self.scenario.layout == Layout::Shared && tenants >= 2 * THRESHOLD {
                    true => sink.open_until.is_some(),
                    false => lanes.any(|lane| lane.state != LaneState::Failing),
                }
            })
        };
        ensure!(
            self.trace.reports.iter().any(is_open) || !self.has_evidence_of_an_outage(end),
            "no breaker was reported open"
        );
        if self.scenario.layout == Layout::Shared && tenants >= 2 * THRESHOLD {
            let requests = self.trace.requests.iter();
            let requests = requests.filter(|request| (start..end).contains(&request.during.start));
            // One try per tenant, and then about one probe per second.
            let limit = (tenants + 200 + length.as_secs() as usize) * self.scenario.nodes.len();
            let count = requests.count();
            ensure!(count <= limit, "it cost {count} requests");
        }
        let mut resumed = vec![Duration::MAX; tenants];
        for Wait { hook, delay, .. } in waits(self.scenario, self.trace) {
            resumed[hook.tenant] = resumed[hook.tenant].min(hook.at + delay);
            ensure!(delay < Duration::MAX / 2, "a hook never arrived");
        }
        let last = resumed.into_iter().max().unwrap();
        // A hook's backoff is about as long as it has been failing, plus its jitter.
        ensure!(
            last <= end + length * 3 / 2,
            "a tenant resumed at {last:?}, after an outage until {end:?}"
        );
        Ok(())
    }

    /// No bad tenant is tried many times while another that could be is not tried at all.
    fn bad_tenants_are_tried_again(&self) -> Checked {
        // Each node gives extra turns to the tenant that began to hang last.
        let many = 20 * self.scenario.nodes.len();
        for behavior in [Behavior::Hanging, Behavior::Failing] {
            let tenants = self.scenario.tenants.iter().enumerate();
            let mut tries = BTreeMap::from_iter(
                tenants.filter_map(|(tenant, own)| (*own == behavior).then_some((tenant, 0))),
            );
            for request in &self.trace.requests {
                if request.behavior == behavior && !self.is_first_try(request) {
                    tries.entry(request.tenant).and_modify(|count| *count += 1);
                }
            }
            let (fewest, most) = (tries.values().min(), tries.values().max());
            ensure!(
                !(fewest == Some(&0) && most > Some(&many)),
                "one {behavior:?} tenant was never tried again, and another {most:?} times"
            );
        }
        Ok(())
    }

    /// A report lists each tenant that fails, with its own error, and no other.
    fn status(&self) -> Checked {
        if self.scenario.outage.is_some() {
            return Ok(());
        }
        for report in &self.trace.reports {
            let Report { at, process, .. } = *report;
            let lanes = report.sinks.iter().flat_map(|sink| &sink.lanes);
            let lanes = BTreeMap::from_iter(
                lanes.map(|lane| (lane.tenant.parse::<usize>().unwrap(), lane)),
            );
            for (tenant, behavior) in self.scenario.tenants.iter().enumerate() {
                let lane = lanes.get(&tenant);
                let reported =
                    lane.map(|lane| (lane.error.code(), lane.state == LaneState::Throttled));
                let learned_at = self.learned_at.get(&(process, tenant));
                let is_known = learned_at.is_some_and(|learned| *learned + SECOND < at);
                let is_right = match behavior {
                    _ if learned_at.is_none() => reported.is_none(),
                    Behavior::Slow => reported.is_none(),
                    Behavior::Hanging if is_known => reported == Some(("Timeout", false)),
                    Behavior::Failing if is_known => reported == Some(("Busy", false)),
                    Behavior::Throttled(_) if is_known => reported == Some(("Throttled", true)),
                    _ => true,
                };
                ensure!(
                    is_right || (reported.is_none() && self.scenario.nodes.len() > 1 && is_known),
                    "tenant {tenant} is {behavior:?}, and reported as {reported:?} at {at:?}"
                );
            }
            self.sink_is_not_down_while_it_works(report)?;
        }
        Ok(())
    }

    fn sink_is_not_down_while_it_works(&self, report: &Report) -> Checked {
        if report.sinks.iter().all(|sink| sink.open_until.is_none()) {
            return Ok(());
        }
        let requests = self.trace.requests.iter();
        let requests = Vec::from_iter(requests.filter(|request| request.process == report.process));
        let has_succeeded =
            |request: &&&Request| matches!(request.behavior, Behavior::Healthy | Behavior::Slow);
        let ends = requests.iter().filter(has_succeeded);
        let ends = ends.map(|request| request.during.end);
        let last_success = ends.filter(|end| *end + SECOND < report.at).max();
        let mut failed = Vec::from_iter(requests.iter().filter_map(|request| {
            let is_recent = last_success < Some(request.during.end + self.scenario.timeout);
            (is_recent && request.during.end <= report.at && !has_succeeded(&request))
                .then_some(request.tenant)
        }));
        failed.sort_unstable();
        failed.dedup();
        ensure!(
            failed.len() >= THRESHOLD,
            "the sink is down at {:?}, although only {failed:?} have failed since {last_success:?}",
            report.at
        );
        Ok(())
    }
}
