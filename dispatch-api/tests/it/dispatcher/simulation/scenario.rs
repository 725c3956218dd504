//! A scenario: the sinks, hooks, faults and operations that a seed determines.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

pub(super) const SLOW_LATENCY: Duration = Duration::from_secs(4);
pub(super) const BURST: u32 = 3;
/// The tenant that may have a sink of its own.
pub(super) const OWNER: usize = 0;

/// The ordering and batching behavior of the simulated sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Unordered and unbatched, like HTTP.
    Plain,
    /// Ordered with one request per key at a time, like a FIFO queue without batching.
    Serial,
    /// Ordered with several requests per key in flight, like NATS.
    Pipelined,
    /// Unordered and batched, like a standard queue.
    Batched,
    /// Ordered and batched, like a FIFO queue.
    Fifo,
}

impl Kind {
    pub(super) fn batches(self) -> bool {
        matches!(self, Self::Batched | Self::Fifo)
    }

    pub(super) fn orders(self) -> bool {
        !matches!(self, Self::Plain | Self::Batched)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) kind: Kind,
    pub(super) is_template: bool,
    pub(super) is_strict: bool,
    pub(super) has_own_sink: bool,
    pub(super) has_small_queue: bool,
    /// Whether the scenario has only an evenly spread backlog, so that its drain time can be
    /// predicted.
    pub(super) is_drain: bool,
    pub(super) tenants: usize,
    pub(super) keys: usize,
    pub(super) concurrency: usize,
    pub(super) rate_interval: Option<Duration>,
    pub(super) latency: Duration,
    pub(super) linger: Duration,
    pub(super) store_latency: Duration,
    pub(super) slow_tenant: Option<usize>,
    pub(super) faults: Vec<Fault>,
    pub(super) steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) during: Range<Duration>,
    /// The affected tenant, or `None` for all tenants.
    pub(super) tenant: Option<usize>,
    pub(super) kind: FaultKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    Outage,
    /// Single entries fail, or their response is lost.
    Flaky,
    Throttle(Duration),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub(super) at: Duration,
    pub(super) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Accept {
        tenant: usize,
        count: usize,
    },
    AcceptPoison {
        tenant: usize,
    },
    Pause(Duration),
    /// Every claim finds a hook to route, for many claims in a row.
    RoutingFlood,
    /// A reload that changes nothing.
    Reload,
    /// The sinks are replaced by new instances with the same names and destinations.
    Rebuild,
    Rename,
    /// The owner is moved from its own sink to the shared one.
    SwapOwner,
    RemoveOwner,
    Restart {
        grace: Duration,
    },
    Crash,
}

impl Scenario {
    pub(super) fn draw(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let mut scenario = Self {
            seed,
            kind: pick(
                rng,
                [
                    Kind::Plain,
                    Kind::Serial,
                    Kind::Pipelined,
                    Kind::Batched,
                    Kind::Fifo,
                    Kind::Fifo,
                ],
            ),
            is_template: one_in(rng, 5),
            is_strict: false,
            has_own_sink: false,
            has_small_queue: false,
            is_drain: one_in(rng, 8),
            tenants: pick(rng, [1, 2, 3, 8, 12]),
            keys: pick(rng, [1, 1, 2, 5]),
            concurrency: pick(rng, [1, 4, 8, 8]),
            rate_interval: None,
            latency: millis(rng, [1, 5, 20, 20, 200, 450, 4_000, 40_000]),
            linger: Duration::from_millis(20),
            store_latency: millis(rng, [0, 1, 5, 10]),
            slow_tenant: None,
            faults: Vec::new(),
            steps: Vec::new(),
        };
        if scenario.is_drain {
            scenario.draw_drain();
        } else {
            let span = (scenario.latency * 20).max(millis(rng, [1_000, 10_000, 120_000]));
            scenario.draw_options(rng);
            scenario.draw_faults(rng, span);
            scenario.draw_steps(rng, span);
        }
        scenario
    }

    fn draw_drain(&mut self) {
        self.latency = self.latency.max(Duration::from_millis(20));
        let count = 480 / self.tenants;
        self.steps.extend((0..self.tenants).map(|tenant| Step {
            at: Duration::ZERO,
            action: Action::Accept { tenant, count },
        }));
    }

    fn draw_options(&mut self, rng: &mut Rng) {
        self.is_strict = one_in(rng, 3);
        self.has_own_sink = one_in(rng, 3);
        self.has_small_queue = self.kind.batches() && one_in(rng, 6);
        self.rate_interval = one_in(rng, 6).then(|| millis(rng, [20, 2_000]));
        if self.kind.batches() && one_in(rng, 12) {
            self.linger = Duration::from_secs(40);
        }
        // Tenants that share a request, or the only slot, necessarily share their latency.
        let is_separable = self.is_template || (!self.kind.batches() && self.concurrency > 1);
        if is_separable && self.latency * 8 < SLOW_LATENCY && one_in(rng, 3) {
            self.slow_tenant = Some(rng.usize(..self.tenants));
        }
    }

    fn draw_faults(&mut self, rng: &mut Rng, span: Duration) {
        let throttle = FaultKind::Throttle(millis(rng, [50, 2_000, 60_000]));
        let tenant = rng.usize(..self.tenants);
        for (kind, tenant) in [
            (throttle, one_in(rng, 3).then_some(tenant)),
            (FaultKind::Outage, None),
            (FaultKind::Outage, Some(tenant)),
            (FaultKind::Flaky, None),
        ] {
            if one_in(rng, 4) {
                let start = within(rng, span);
                let longest = pick(rng, [self.latency + self.store_latency * 4, span, span]);
                let during = start..start + within(rng, longest);
                let affected = tenant.unwrap_or_else(|| rng.usize(..self.tenants));
                self.add_contention(affected, start);
                self.faults.push(Fault {
                    during,
                    tenant,
                    kind,
                });
            }
        }
    }

    /// Adds a burst of one tenant between two hooks of another. Random traffic seldom produces this
    /// pattern during a fault.
    fn add_contention(&mut self, tenant: usize, at: Duration) {
        let gap = self.latency * 2 + Duration::from_millis(200);
        let other = (tenant + 1) % self.tenants;
        for (at, tenant, count) in [
            (at.saturating_sub(gap), other, 1),
            (at, tenant, 25),
            (at + gap, other, 1),
        ] {
            self.steps.push(Step {
                at,
                action: Action::Accept { tenant, count },
            });
        }
    }

    fn draw_steps(&mut self, rng: &mut Rng, span: Duration) {
        if let Some(tenant) = self.slow_tenant {
            self.add_contention(tenant, within(rng, span));
        }
        let mut actions = Vec::new();
        for _ in 0..rng.usize(3..24) {
            actions.push(Action::Accept {
                tenant: rng.usize(..self.tenants),
                count: pick(rng, [1, 1, 1, 1, 2, 3, 8, 40]),
            });
        }
        // There are too few poison hooks to open a breaker.
        for _ in 0..pick(rng, [0, 0, 1, 4]) {
            actions.push(Action::AcceptPoison {
                tenant: rng.usize(..self.tenants),
            });
        }
        let operations = [
            Action::Pause(within(rng, span)),
            Action::RoutingFlood,
            Action::Reload,
            Action::Rebuild,
            Action::Rename,
            Action::Restart {
                grace: within(rng, self.latency * 2),
            },
            Action::Crash,
        ];
        actions.extend(operations.into_iter().filter(|_| one_in(rng, 6)));
        if self.has_own_sink {
            actions.push(pick(
                rng,
                [Action::SwapOwner, Action::RemoveOwner, Action::Reload],
            ));
        }
        self.steps.extend(actions.into_iter().map(|action| Step {
            at: within(rng, span),
            action,
        }));
        self.steps.sort_by_key(|step| step.at);
    }

    pub(super) fn latency_of(&self, tenant: usize) -> Duration {
        match self.slow_tenant == Some(tenant) {
            true => SLOW_LATENCY,
            false => self.latency,
        }
    }

    pub(super) fn max_latency(&self) -> Duration {
        self.slow_tenant.map_or(self.latency, |_| SLOW_LATENCY)
    }

    /// Returns the timeout of the sinks.
    pub(super) fn timeout(&self) -> Duration {
        self.max_latency() + Duration::from_secs(1)
    }
}

fn one_in(rng: &mut Rng, odds: u32) -> bool {
    rng.u32(..odds) == 0
}

fn pick<T, const N: usize>(rng: &mut Rng, choices: [T; N]) -> T {
    rng.choice(choices).unwrap()
}

fn millis<const N: usize>(rng: &mut Rng, choices: [u64; N]) -> Duration {
    Duration::from_millis(pick(rng, choices))
}

fn within(rng: &mut Rng, span: Duration) -> Duration {
    Duration::from_millis(rng.u64(..=span.as_millis() as u64))
}
