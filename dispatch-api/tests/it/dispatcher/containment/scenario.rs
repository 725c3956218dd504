//! A scenario: the tenants, nodes, hooks and faults that a seed determines.
//!
//! The seeds in `REGRESSIONS` depend on the order of the random draws. Adding, removing or moving a
//! draw gives them other scenarios, which may no longer reproduce their bugs.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use crate::support::SECOND;

/// The time at which the faults begin.
pub(super) const ONSET: Duration = Duration::from_secs(30);
/// The limit with which an adaptive sink starts.
const INITIAL_LIMIT: usize = 8;
/// The limits on the bytes and the deliveries that one sink can claim.
const CLAIMED_BYTES: usize = 64_000_000;
const CLAIMED_DELIVERIES: usize = 512;
const HEALTHY_ARRIVALS: usize = 100;
const OCCASIONAL_ERRORS: u32 = 4;
pub(super) const TEMPLATE_TENANTS: usize = 4;

/// The way in which tenants are assigned to sinks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Shared,
    Template,
    /// Each tenant has a sink of its own.
    Own,
    /// The first [`TEMPLATE_TENANTS`] tenants share a template, and the others have their own sinks.
    Mixed,
}

/// Tenants that hang with a backlog each, before a healthy tenant sends 20 hooks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlogs {
    pub(super) tenants: usize,
    pub(super) hooks_each: usize,
    pub(super) body_bytes: usize,
    pub(super) is_batching: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behavior {
    Healthy,
    /// No response arrives before the timeout.
    Hanging,
    Failing,
    Throttled(Duration),
    /// Requests succeed after half the timeout.
    Slow,
    /// Requests alternately hang and succeed, in periods of this length.
    Flapping(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Hook {
    pub(super) at: Duration,
    pub(super) tenant: usize,
    pub(super) is_poison: bool,
    /// Whether the hook's first attempt fails, even in the run without faults.
    pub(super) fails_once: bool,
    /// Whether the hook is never accepted. The run without faults withholds the unhealthy hooks.
    pub(super) is_withheld: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) layout: Layout,
    pub(super) is_ordered: bool,
    /// Whether the sink takes any number of deliveries at once, as one that batches does.
    pub(super) is_batching: bool,
    /// The sink's concurrency limit, or `None` for an adaptive limit.
    pub(super) concurrency: Option<usize>,
    pub(super) latency: Duration,
    pub(super) timeout: Duration,
    pub(super) body_bytes: usize,
    /// The destination's behavior towards each tenant from [`ONSET`] on.
    pub(super) tenants: Vec<Behavior>,
    /// The destination's behavior towards each node from [`ONSET`] on.
    pub(super) nodes: Vec<Behavior>,
    /// The tenant with a run of poison hooks.
    pub(super) poisoned: Option<usize>,
    pub(super) poison: Behavior,
    /// The healthy tenant that has an occasional error.
    pub(super) flaky_tenant: Option<usize>,
    pub(super) occasional_error: Behavior,
    /// The period in which every request fails or hangs, and the kind of failure.
    pub(super) outage: Option<(Range<Duration>, Behavior)>,
    pub(super) restart_at: Option<Duration>,
    /// The hooks, in acceptance order.
    pub(super) hooks: Vec<Hook>,
}

impl Scenario {
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let tenants = match rng.u32(..16) {
            0 => pick(rng, [300, 500]),
            1..5 => 120,
            _ => pick(rng, [2, 6, 12, 40]),
        };
        let mut scenario = Self {
            seed,
            layout: pick(
                rng,
                [
                    Layout::Shared,
                    Layout::Shared,
                    Layout::Template,
                    Layout::Own,
                ],
            ),
            is_ordered: one_in(rng, 6),
            is_batching: false,
            concurrency: pick(rng, [Some(4), Some(8), Some(8), Some(32), None]),
            latency: Duration::from_millis(pick(rng, [2, 20, 20, 60])),
            timeout: SECOND * pick(rng, [2, 15]),
            body_bytes: pick(rng, [100, 100, 100_000, 1_000_000]),
            tenants: vec![Behavior::Healthy; tenants],
            nodes: vec![Behavior::Healthy; pick(rng, [1, 1, 1, 3])],
            poisoned: None,
            poison: Behavior::Failing,
            flaky_tenant: None,
            occasional_error: Behavior::Failing,
            outage: None,
            restart_at: None,
            hooks: Vec::new(),
        };
        if one_in(rng, 2) {
            // Every tenant has worked before the faults begin.
            (0..tenants).for_each(|tenant| scenario.add(SECOND, tenant, 1));
        }
        match rng.u32(..10) {
            _ if is_two_fault_seed(seed) => scenario.draw_two_faults(rng),
            0 => scenario.draw_outage(rng),
            1 => scenario.draw_bad_node(rng),
            2 => scenario.draw_poison(rng),
            _ => scenario.draw_bad_tenants(rng),
        }
        scenario.hooks.sort_by_key(|hook| hook.at);
        scenario
    }

    /// Returns a scenario with one node, one healthy tenant and no hooks.
    fn idle(layout: Layout) -> Self {
        Self {
            seed: 0,
            layout,
            is_ordered: false,
            is_batching: false,
            concurrency: Some(8),
            latency: Duration::from_millis(2),
            timeout: 2 * SECOND,
            body_bytes: 100,
            tenants: vec![Behavior::Healthy],
            nodes: vec![Behavior::Healthy],
            poisoned: None,
            poison: Behavior::Failing,
            flaky_tenant: None,
            occasional_error: Behavior::Failing,
            outage: None,
            restart_at: None,
            hooks: Vec::new(),
        }
    }

    /// Returns a scenario in which each tenant has a backlog when an outage begins.
    pub(super) fn of_outage(tenants: usize, layout: Layout, behavior: Behavior) -> Self {
        let mut scenario = Self {
            tenants: vec![Behavior::Healthy; tenants],
            outage: Some((ONSET..ONSET + 200 * SECOND, behavior)),
            ..Self::idle(layout)
        };
        (0..tenants).for_each(|tenant| scenario.add(ONSET, tenant, 50));
        scenario
    }

    /// Returns a scenario in which the backlogs arrive `interval` apart. Tenant 0 is healthy.
    pub(super) fn of_backlogs(backlogs: Backlogs, layout: Layout, interval: Duration) -> Self {
        let mut scenario = Self {
            is_batching: backlogs.is_batching,
            timeout: 120 * SECOND,
            body_bytes: backlogs.body_bytes,
            ..Self::idle(layout)
        };

        let mut at = ONSET;
        for tenant in 1..=backlogs.tenants {
            scenario.tenants.push(Behavior::Hanging);
            scenario.add(at, tenant, backlogs.hooks_each);
            at += interval;
        }
        scenario.add(at + 2 * SECOND, 0, 20);
        scenario
    }

    /// Adds bad tenants and one of the other faults.
    fn draw_two_faults(&mut self, rng: &mut Rng) {
        self.draw_bad_tenants(rng);
        let kind = pick(rng, [Behavior::Failing, Behavior::Hanging]);
        match rng.u32(..3) {
            0 => {
                let start = ONSET + within(rng, self.learning_time() + 30 * SECOND);
                self.outage = Some((start..start + SECOND * pick(rng, [10, 60]), kind));
            }
            1 => {
                self.nodes = vec![kind, Behavior::Healthy, Behavior::Healthy];
                self.is_ordered = false;
            }
            _ => self.draw_poison(rng),
        }
    }

    fn draw_outage(&mut self, rng: &mut Rng) {
        let length = SECOND * pick(rng, [60, 200]);
        let behavior = pick(
            rng,
            [
                Behavior::Failing,
                Behavior::Hanging,
                Behavior::Throttled(SECOND),
            ],
        );
        self.outage = Some((ONSET..ONSET + length, behavior));
        self.body_bytes = 100;
        for tenant in 0..self.tenants.len() {
            self.add(ONSET, tenant, (1_000 / self.tenants.len()).clamp(6, 50));
        }
    }

    fn draw_bad_node(&mut self, rng: &mut Rng) {
        self.nodes = vec![Behavior::Healthy; 3];
        self.nodes[0] = pick(rng, [Behavior::Failing, Behavior::Hanging]);
        self.is_ordered = false;
        // With few tenants, each has enough traffic to open a breaker.
        if one_in(rng, 2) {
            self.tenants.truncate(1);
            self.hooks.retain(|hook| hook.tenant == 0);
        }
        self.add_healthy_traffic(rng, ONSET..ONSET + 60 * SECOND);
    }

    fn draw_poison(&mut self, rng: &mut Rng) {
        let healthy = self.healthy_tenants();
        let tenant = healthy[rng.usize(..healthy.len())];
        self.poisoned = Some(tenant);
        self.is_ordered = false;
        let hook = Hook {
            at: ONSET,
            tenant,
            is_poison: true,
            fails_once: false,
            is_withheld: false,
        };
        let count = pick(rng, [20, 500, 5_000]);
        self.hooks.extend(std::iter::repeat_n(hook, count));
        let later = ONSET + SECOND * pick(rng, [0, 5, 200]);
        self.add(later, tenant, pick(rng, [1, 20, 100]));
        self.add_healthy_traffic(rng, ONSET..later + 30 * SECOND);
        // The seeds of the regressions depend on the order of the draws.
        self.poison = pick(
            rng,
            [Behavior::Failing, Behavior::Failing, Behavior::Hanging],
        );
    }

    fn draw_bad_tenants(&mut self, rng: &mut Rng) {
        let count = (self.tenants.len() * pick(rng, [0, 10, 33, 33, 80]) / 100).max(1);
        let kinds = [
            Behavior::Hanging,
            Behavior::Hanging,
            Behavior::Failing,
            Behavior::Throttled(SECOND * pick(rng, [1, 5, 3_600])),
            Behavior::Slow,
            Behavior::Flapping(self.timeout * 3),
        ];
        let common = (!one_in(rng, 4)).then(|| pick(rng, kinds));
        for behavior in &mut self.tenants[..count] {
            *behavior = common.unwrap_or_else(|| pick(rng, kinds));
        }
        rng.shuffle(&mut self.tenants);

        let mut end = ONSET + self.learning_time() + 60 * SECOND;
        if one_in(rng, 5) {
            self.restart_at = Some(end);
            end += self.learning_time() + 30 * SECOND;
        }
        let (backlog, spread) = (pick(rng, [1, 3, 12]), pick(rng, [0, 0, 3]));
        for tenant in 0..self.tenants.len() {
            if self.tenants[tenant] != Behavior::Healthy {
                self.add(ONSET + within(rng, SECOND * spread), tenant, backlog);
                self.add(ONSET + within(rng, end - ONSET), tenant, backlog);
            }
        }
        // The bad tenants may be alone for a while, which looks like an outage.
        let start = ONSET + pick(rng, [Duration::ZERO, self.learning_time()]);
        self.add_healthy_traffic(rng, start..end);
        if self.tenants.len() - count > 1 && one_in(rng, 2) {
            self.add_occasional_errors(rng, start..end);
            // A first timeout can be distinguished from a hanging tenant only if it comes after the
            // timeouts of the hanging tenants.
            let are_all_known = start > ONSET && self.restart_at.is_none() && self.nodes.len() == 1;
            if are_all_known && common == Some(Behavior::Hanging) && one_in(rng, 2) {
                self.occasional_error = Behavior::Hanging;
                // Timeouts take so long that several would come in a row.
                let failing = self.hooks.iter_mut().filter(|hook| hook.fails_once);
                failing.skip(1).for_each(|hook| hook.fails_once = false);
            }
        }
    }

    fn add_occasional_errors(&mut self, rng: &mut Rng, during: Range<Duration>) {
        self.flaky_tenant = self.tenants.iter().position(|it| *it == Behavior::Healthy);
        let interval = (during.end - during.start) / OCCASIONAL_ERRORS;
        for number in 0..OCCASIONAL_ERRORS {
            self.hooks.push(Hook {
                at: during.start + interval * number + within(rng, interval),
                tenant: self.flaky_tenant.unwrap(),
                is_poison: false,
                fails_once: true,
                is_withheld: false,
            });
        }
    }

    fn add_healthy_traffic(&mut self, rng: &mut Rng, during: Range<Duration>) {
        let healthy = self.healthy_tenants();
        for _ in 0..HEALTHY_ARRIVALS {
            let at = during.start + within(rng, during.end - during.start);
            let tenant = *rng.choice(&healthy).unwrap();
            self.add(at, tenant, pick(rng, [1, 1, 1, 3]));
        }
    }

    fn healthy_tenants(&self) -> Vec<usize> {
        let tenants = 0..self.tenants.len();
        Vec::from_iter(tenants.filter(|tenant| self.tenants[*tenant] == Behavior::Healthy))
    }

    fn add(&mut self, at: Duration, tenant: usize, count: usize) {
        let hook = Hook {
            at,
            tenant,
            is_poison: false,
            fails_once: false,
            is_withheld: false,
        };
        self.hooks.extend(std::iter::repeat_n(hook, count));
    }

    /// Returns the reference scenario, which has only the healthy hooks and nodes, and no outage.
    pub(super) fn without_faults(&self) -> Self {
        let mut reference = self.clone();
        for hook in &mut reference.hooks {
            hook.is_withheld = !self.is_healthy(hook);
        }
        reference.nodes.retain(|node| *node == Behavior::Healthy);
        reference.outage = None;
        reference
    }

    pub(super) fn is_healthy(&self, hook: &Hook) -> bool {
        !hook.is_poison && self.tenants[hook.tenant] == Behavior::Healthy
    }

    /// Whether none of the tenant's own hooks fails.
    pub(super) fn is_faultless(&self, tenant: usize) -> bool {
        ![self.poisoned, self.flaky_tenant].contains(&Some(tenant))
    }

    pub(super) fn bad_tenants(&self) -> usize {
        let tenants = self.tenants.iter();
        tenants.filter(|it| **it != Behavior::Healthy).count()
    }

    pub(super) fn has_bad_node(&self) -> bool {
        self.nodes[0] != Behavior::Healthy
    }

    pub(super) fn has_two_faults(&self) -> bool {
        self.bad_tenants() > 0
            && (self.outage.is_some() || self.has_bad_node() || self.poisoned.is_some())
    }

    /// An adaptive limit does not fall below this while tenants share the sink.
    pub(super) fn initial_slots(&self) -> usize {
        self.concurrency.unwrap_or(INITIAL_LIMIT)
    }

    /// Returns the time that a node may need to try every bad tenant: (bad tenants ÷ concurrency +
    /// 2) timeouts.
    pub(super) fn learning_time(&self) -> Duration {
        let slots = match self.layout {
            Layout::Shared => self.initial_slots(),
            // Only the claims are shared, and each tenant may have several requests in flight.
            Layout::Template | Layout::Own | Layout::Mixed => {
                (CLAIMED_BYTES / self.body_bytes).min(CLAIMED_DELIVERIES) / INITIAL_LIMIT
            }
        };
        self.timeout
            .mul_f64(self.bad_tenants() as f64 / slots as f64 + 2.0)
    }

    /// Returns the destination's behavior for a request that is sent at `now`.
    pub(super) fn behavior(&self, hook: &Hook, node: usize, now: Duration) -> Behavior {
        if let Some((during, behavior)) = &self.outage
            && during.contains(&now)
        {
            return *behavior;
        }
        match (self.nodes[node], self.tenants[hook.tenant]) {
            _ if now < ONSET => Behavior::Healthy,
            _ if hook.is_poison => self.poison,
            (Behavior::Healthy, Behavior::Flapping(period)) => {
                match ((now - ONSET).as_millis() / period.as_millis()) % 2 {
                    0 => Behavior::Hanging,
                    _ => Behavior::Healthy,
                }
            }
            (Behavior::Healthy, behavior) | (behavior, _) => behavior,
        }
    }
}

/// Omits the hooks and the healthy tenants.
impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut summary = self.clone();
        summary.hooks.clear();
        summary.tenants.retain(|bad| *bad != Behavior::Healthy);
        let bad = summary.tenants.len();
        summary.tenants.truncate(4);
        write!(f, "{bad} of {} tenants: {summary:?}", self.tenants.len())
    }
}

/// Whether the seed's scenario combines two faults. This depends on the seed instead of a draw, so
/// that the regression seeds keep their scenarios.
fn is_two_fault_seed(seed: u64) -> bool {
    seed % 5 == 4
}

fn one_in(rng: &mut Rng, odds: u32) -> bool {
    rng.u32(..odds) == 0
}

fn pick<T, const N: usize>(rng: &mut Rng, choices: [T; N]) -> T {
    rng.choice(choices).unwrap()
}

fn within(rng: &mut Rng, span: Duration) -> Duration {
    Duration::from_millis(rng.u64(..=span.as_millis() as u64))
}
