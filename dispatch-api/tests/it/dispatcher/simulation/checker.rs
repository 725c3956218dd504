//! The delivery invariants of `src/dispatch/scheduler/`, as assertions over a trace.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use dispatch_api::dispatch::End;
use dispatch_api::retry::RetryPolicy;

use super::scenario::{Action, BURST, Kind, OWNER, Scenario};
use super::trace::{Destination, Request, Response, Trace};
use crate::support::{CheckResult, SECOND, ensure};

/// Returns the first violation of each invariant.
pub(super) fn check(scenario: &Scenario, trace: &Trace) -> Vec<String> {
    let checker = Checker { scenario, trace };
    let results = [
        ("conservation", checker.conservation()),
        (
            "containment, recovery or progress",
            checker.no_tenant_stalls(),
        ),
        ("waiting is not failing", checker.waiting_is_not_failing()),
        ("recovery", checker.backoff_is_within_outage()),
        ("order", checker.order()),
        ("backpressure", checker.backpressure()),
        ("destination", checker.destination()),
        ("limits", checker.limits()),
        ("throughput", checker.throughput()),
    ];
    results
        .into_iter()
        .filter_map(|(name, result)| Some(format!("{name}: {}", result.err()?)))
        .collect()
}

struct Checker<'a> {
    scenario: &'a Scenario,
    trace: &'a Trace,
}

impl Checker<'_> {
    /// Checks that every hook is delivered, or dead-lettered for a valid reason, and that no hook
    /// is sent again after its confirmation.
    fn conservation(&self) -> CheckResult {
        let mut arrivals = vec![0; self.trace.hooks.len()];
        let mut confirmed = BTreeSet::new();
        for (request, entry) in self.trace.entries() {
            let number = entry.hook;
            ensure!(
                !confirmed.contains(&number),
                "hook {number} was sent again after its confirmation"
            );
            arrivals[number] += usize::from(entry.response.is_stored());
            if entry.response == Response::Stored && !self.is_interrupted(request) {
                confirmed.insert(number);
            }
        }
        let is_owner_removed = self.trace.time_of(Action::RemoveOwner).is_some();
        for (number, hook) in self.trace.hooks.iter().enumerate() {
            let end = hook.settlements.last().map(|last| &last.end);
            let is_valid = match end {
                Some(End::Delivered(_)) => arrivals[number] > 0,
                Some(End::Dead(error)) if error.code() == "TenantRemoved" => {
                    is_owner_removed && hook.tenant == OWNER
                }
                Some(End::Dead(_)) => hook.is_poison,
                _ => false,
            };
            ensure!(is_valid, "hook {number} ended as {end:?}");
        }
        Ok(())
    }

    /// Whether the process ended before it could settle the request.
    fn is_interrupted(&self, request: &Request) -> bool {
        let Range { start, end } = request.during;
        self.trace
            .operations
            .iter()
            .any(|operation| match operation.action {
                Action::Crash => {
                    (start..=end + self.store_delay()).contains(&operation.during.start)
                }
                Action::Restart { grace } => {
                    (start..=end).contains(&(operation.during.start + grace))
                }
                _ => false,
            })
    }

    /// Checks that, while a tenant has a due hook, one of its attempts is settled in every round of
    /// the tenants.
    ///
    /// Only the periods of [`Checker::exemptions`] are exempt. Poison hooks, other tenants' faults,
    /// routing and reloads are not exempt, and an exemption ends when recovery from the outage is
    /// due. Tenants whose own last attempt failed share every second turn, in no fixed order.
    fn no_tenant_stalls(&self) -> CheckResult {
        for tenant in 0..self.scenario.tenants {
            let round = self.round(self.scenario.latency_of(tenant));
            let waits = self.waits(tenant);
            let mut covered = self.exemptions(tenant);
            covered.extend(waits.iter().map(|wait| wait.end..wait.end));
            let hooks = self.trace.hooks.iter().filter(|hook| hook.tenant == tenant);
            let mut settlements = Vec::from_iter(hooks.flat_map(|hook| &hook.settlements));
            settlements.sort_by_key(|settlement| settlement.at);
            for pair in settlements.windows(2) {
                if !matches!(pair[0].end, End::Delivered(_)) {
                    covered.push(pair[0].at..pair[1].at.min(pair[0].at + round * 2));
                }
            }
            covered.sort_by_key(|period| period.start);
            for wait in waits {
                let mut since = wait.start;
                for period in covered.iter().take_while(|period| period.start <= wait.end) {
                    let until = period.start;
                    ensure!(
                        until <= since + round
                            || until
                                <= since + round + self.time_of_extra_turns(since..until, round),
                        "tenant {tenant} stalled from {since:?} to {until:?}; a round is {round:?}"
                    );
                    since = since.max(period.end);
                }
            }
        }
        Ok(())
    }

    /// Returns the time of the extra turns that tenants took in this period. Each tenant may take
    /// up to four turns ahead of the round.
    fn time_of_extra_turns(&self, during: Range<Duration>, round: Duration) -> Duration {
        let mut turns = vec![0_u32; self.scenario.tenants];
        for hook in &self.trace.hooks {
            let settlements = hook.settlements.iter();
            turns[hook.tenant] += settlements.filter(|it| during.contains(&it.at)).count() as u32;
        }
        let ahead = turns.iter().map(|turns| turns.saturating_sub(1).min(4));
        round / (self.scenario.tenants as u32 + 2) * ahead.sum::<u32>()
    }

    /// Checks that a hook's backoff does not exceed the time for which the hook has been failing.
    fn backoff_is_within_outage(&self) -> CheckResult {
        let base = RetryPolicy::default().base;
        for (number, hook) in self.trace.hooks.iter().enumerate() {
            for settlement in &hook.settlements {
                let backoff = match &settlement.end {
                    End::Retry(backoff, error) if error.code() == "Busy" => *backoff,
                    _ => break,
                };
                let outage = settlement.at - hook.accepted;
                ensure!(
                    backoff <= (outage + base).clamp(2 * SECOND, 300 * SECOND),
                    "hook {number} backed off for {backoff:?} after {outage:?}"
                );
            }
        }
        Ok(())
    }

    /// Returns the periods from a hook becoming due to the settlement of its next attempt.
    fn waits(&self, tenant: usize) -> Vec<Range<Duration>> {
        let mut waits = Vec::new();
        let mut key_free_at = vec![Duration::ZERO; self.scenario.keys];
        for hook in self.trace.hooks.iter().filter(|hook| hook.tenant == tenant) {
            let mut due = hook.accepted.max(key_free_at[hook.key]);
            // A hook holds its key from its first failure on, and under strict order from the start.
            let mut holds_key = self.scenario.is_strict;
            for settlement in &hook.settlements {
                waits.push(due..settlement.at);
                match settlement.end {
                    End::Retry(backoff, _) => {
                        due = (settlement.at + backoff).max(key_free_at[hook.key]);
                        holds_key |= self.scenario.kind.orders() && !backoff.is_zero();
                    }
                    _ if holds_key => {
                        key_free_at[hook.key] = key_free_at[hook.key].max(settlement.at);
                    }
                    _ => {}
                }
            }
        }
        waits
    }

    /// Returns the periods in which a tenant's deliveries are allowed to make no progress.
    fn exemptions(&self, tenant: usize) -> Vec<Range<Duration>> {
        let mut exemptions = self.fault_exemptions(tenant);
        for operation in &self.trace.operations {
            if !matches!(operation.action, Action::Reload | Action::RoutingFlood) {
                exemptions.push(
                    operation.during.start
                        ..operation.during.end + self.round(self.scenario.max_latency()),
                );
            }
        }
        // A slow tenant may fill the slots of a sink that no other tenant has used lately.
        let mut last_use: Option<&Request> = None;
        for (request, entry) in self.trace.entries() {
            if request.destination != Destination::Shared {
                continue;
            }
            if self.scenario.slow_tenant != Some(self.trace.hooks[entry.hook].tenant) {
                last_use = Some(request).filter(|_| entry.response == Response::Stored);
            } else if last_use.is_none_or(|last| {
                last.epoch != request.epoch
                    || !(last.during.end..last.during.end + 50 * SECOND)
                        .contains(&request.during.start)
            }) {
                exemptions.push(request.during.clone());
            }
        }
        // A move to another sink that breaks the order also changes which hook blocks the key.
        if (self.scenario.is_strict || self.scenario.kind.orders())
            && let Some(moved) = self.unordered_move(tenant)
        {
            exemptions.push(moved..Duration::MAX / 2);
        }
        exemptions
    }

    fn fault_exemptions(&self, tenant: usize) -> Vec<Range<Duration>> {
        let Scenario { faults, .. } = self.scenario;
        let in_flight = self.scenario.max_latency() * 2;
        let mut exemptions = Vec::new();
        for fault in faults {
            if fault.tenant.is_none_or(|affected| affected == tenant) {
                let Range { start, end } = fault.during;
                let recovery = (end - start).clamp(2 * SECOND, 300 * SECOND);
                exemptions.push(start..end + in_flight + recovery);
            }
        }
        // Together with a fault, any first failure can be the one that opens a breaker.
        let is_mixed =
            faults.len() + usize::from(self.trace.hooks.iter().any(|hook| hook.is_poison)) > 1;
        let is_wide =
            faults.iter().any(|fault| fault.tenant.is_none()) || self.scenario.tenants >= 5;
        for (request, entry) in self.trace.entries() {
            let Range { start, end } = request.during;
            let affected = self.trace.hooks[entry.hook].tenant;
            let is_own = affected == tenant;
            let probe_delay = (end / 8).clamp(SECOND, 60 * SECOND);
            let delay = match entry.response {
                Response::Throttled(delay) if is_own => {
                    let backoff = Duration::from_millis(50 << entry.attempt.min(13));
                    delay.max(backoff).max(probe_delay) * 6 / 5
                }
                Response::Throttled(_) if self.scenario.tenants >= 5 => probe_delay,
                Response::Failed | Response::Lost
                    if is_mixed && entry.attempt == 1 && (is_own || is_wide) =>
                {
                    probe_delay
                }
                _ => continue,
            };
            exemptions.push(start..end + delay + in_flight);
        }
        exemptions
    }

    /// Returns the time in which every tenant gets a turn.
    fn round(&self, latency: Duration) -> Duration {
        let Scenario {
            tenants,
            linger,
            rate_interval,
            ..
        } = *self.scenario;
        (latency + linger + rate_interval.unwrap_or_default()) * (tenants as u32 + 2)
            + self.store_delay() * 2
    }

    /// Returns the time until a change has passed through a settlement and a claim.
    fn store_delay(&self) -> Duration {
        self.scenario.store_latency * 4
    }

    /// Checks that waiting for capacity uses no attempt, causes no timeout and opens no breaker.
    fn waiting_is_not_failing(&self) -> CheckResult {
        let mut sent = vec![0; self.trace.hooks.len()];
        for (_, entry) in self.trace.entries() {
            sent[entry.hook] += 1;
        }
        for (number, hook) in self.trace.hooks.iter().enumerate() {
            for settlement in &hook.settlements {
                ensure!(
                    settlement.attempts <= sent[number],
                    "hook {number} used an attempt without a request"
                );
                let is_timeout =
                    matches!(&settlement.end, End::Retry(_, error) if error.code() == "Timeout");
                ensure!(
                    !is_timeout,
                    "hook {number} timed out within its sink's timeout"
                );
            }
        }
        if let Some(opened) = self.trace.breaker_first_seen_open {
            let has_cause = self
                .scenario
                .faults
                .iter()
                .any(|fault| fault.during.start <= opened);
            ensure!(
                has_cause,
                "a breaker was open at {opened:?} without an outage"
            );
        }
        Ok(())
    }

    /// Checks that a hook is stored only after the earlier hooks of its key have been stored or
    /// rejected. Without strict order, it may overtake those that left together with it.
    fn order(&self) -> CheckResult {
        let Scenario {
            kind, is_strict, ..
        } = *self.scenario;
        if !kind.orders() && !is_strict {
            return Ok(());
        }
        let left_together = |one: &Request, other: &Request| {
            let is_wave = kind == Kind::Pipelined && one.during.start == other.during.start;
            !is_strict && (is_wave || std::ptr::eq(one, other))
        };

        let mut unfinished = BTreeMap::<_, BTreeMap<usize, Option<&Request>>>::new();
        for (number, hook) in self.trace.hooks.iter().enumerate() {
            let of_key = unfinished.entry((hook.tenant, hook.key)).or_default();
            of_key.insert(number, None);
        }
        let mut last_request: BTreeMap<_, &Request> = BTreeMap::new();
        for (request, entry) in self.trace.entries() {
            let (number, hook) = (entry.hook, &self.trace.hooks[entry.hook]);
            if self
                .unordered_move(hook.tenant)
                .is_some_and(|moved| moved <= request.during.start)
            {
                continue;
            }
            let key = (hook.tenant, hook.key);
            if let Some(last) = last_request.insert(key, request) {
                ensure!(
                    left_together(last, request)
                        || last.during.end <= request.during.start
                        || self.is_interrupted(last),
                    "hook {number} was sent while its key had a request in flight"
                );
            }

            let of_key = unfinished.get_mut(&key).unwrap();
            for (earlier, last) in of_key.range(..number) {
                ensure!(
                    last.is_some_and(|last| left_together(last, request)),
                    "hook {number} was sent before hook {earlier} had ended"
                );
            }
            if entry.response.is_stored() || entry.response == Response::Rejected {
                of_key.remove(&number);
            } else if let Some(last) = of_key.get_mut(&number) {
                *last = Some(request);
            }
        }
        Ok(())
    }

    /// Returns the time at which the tenant's backlog moved without an ordering guarantee: to
    /// another destination, or to a new name during a pause.
    fn unordered_move(&self, tenant: usize) -> Option<Duration> {
        let swapped = self
            .trace
            .time_of(Action::SwapOwner)
            .filter(|_| tenant == OWNER);
        let renamed = self.trace.time_of(Action::Rename).filter(|renamed| {
            self.trace.operations.iter().any(|operation| {
                matches!(operation.action, Action::Pause(_)) && *renamed <= operation.during.end
            })
        });
        swapped.into_iter().chain(renamed).min()
    }

    fn backpressure(&self) -> CheckResult {
        for (throttled, entry) in self.trace.entries() {
            let tenant = self.trace.hooks[entry.hook].tenant;
            // A retry may be throttled alone.
            let (Response::Throttled(delay), 1) = (entry.response, entry.attempt) else {
                continue;
            };
            let since = throttled.during.end;
            for request in self.requests_with_same_limits(throttled) {
                let at = request.during.start;
                let is_paused = request
                    .entries
                    .iter()
                    .any(|entry| self.trace.hooks[entry.hook].tenant == tenant);
                ensure!(
                    !(is_paused && since < at && at < since + delay),
                    "a request left at {at:?}, within {delay:?} of a throttle at {since:?}"
                );
            }
        }
        Ok(())
    }

    /// Returns the requests that are subject to the same limits as this one.
    fn requests_with_same_limits(&self, one: &Request) -> impl Iterator<Item = &Request> {
        self.trace
            .requests
            .iter()
            .filter(|other| other.destination == one.destination && other.epoch == one.epoch)
    }

    fn destination(&self) -> CheckResult {
        let swapped = self.trace.time_of(Action::SwapOwner);
        let removed = self.trace.time_of(Action::RemoveOwner);
        for (request, entry) in self.trace.entries() {
            let (number, at) = (entry.hook, request.during.start);
            let tenant = self.trace.hooks[number].tenant;
            let is_owner = self.scenario.has_own_sink && tenant == OWNER;
            let is_shared = !is_owner || swapped.is_some_and(|swapped| swapped <= at);
            let is_valid = match request.destination {
                Destination::Own => is_owner && swapped.or(removed).is_none_or(|gone| at <= gone),
                Destination::Instance(instance) => is_shared && instance == tenant,
                Destination::Shared => is_shared,
            };
            ensure!(
                is_valid,
                "hook {number} went to {:?} at {at:?}",
                request.destination
            );
            let is_paused = self.trace.operations.iter().any(|operation| {
                let Range { start, end } = operation.during;
                matches!(operation.action, Action::Pause(_))
                    && start + self.store_delay() < at
                    && at < end
            });
            let is_draining = self.trace.operations.iter().any(|operation| {
                matches!(operation.action, Action::Restart { .. })
                    && (operation.during.start..=operation.during.end).contains(&at)
            });
            ensure!(
                !is_paused || is_draining,
                "hook {number} was sent at {at:?}, during a pause"
            );
        }
        Ok(())
    }

    fn limits(&self) -> CheckResult {
        let mut in_flight: BTreeMap<_, Vec<Duration>> = BTreeMap::new();
        let mut bucket_full_at = BTreeMap::new();
        for request in &self.trace.requests {
            let (scope, at) = ((request.destination, request.epoch), request.during.start);
            let ends = in_flight.entry(scope).or_default();
            ends.retain(|end| at < *end);
            ends.push(request.during.end);
            ensure!(
                ends.len() <= self.scenario.concurrency,
                "{} requests in flight at {at:?}",
                ends.len()
            );
            // The rate limit applies before batching.
            if let Some(interval) = self.scenario.rate_interval
                && !self.scenario.kind.batches()
            {
                let full_at = bucket_full_at.entry(scope).or_insert(at);
                *full_at = at.max(*full_at) + interval;
                ensure!(
                    *full_at <= at + interval * BURST,
                    "the rate limit was exceeded at {at:?}"
                );
            }
        }
        Ok(())
    }

    /// Returns the number of requests that the tenants of a backlog may have in flight together.
    ///
    /// Tenants that share a sink are slow if their requests take over a quarter of its timeout. They
    /// then leave a quarter of its slots to fast tenants. A sink that batches has no such reserve.
    fn promised_slots(&self) -> usize {
        let Scenario {
            kind,
            tenants,
            concurrency,
            latency,
            ..
        } = *self.scenario;
        if self.scenario.is_template {
            return concurrency * tenants;
        }

        let are_slow = tenants > 1 && latency > self.scenario.timeout() / 4;
        match are_slow && !kind.batches() {
            true => concurrency - concurrency / 4,
            false => concurrency,
        }
    }

    /// Checks that a backlog drains at 80% or more of requests in flight × batch size ÷ latency, in
    /// simulated time.
    fn throughput(&self) -> CheckResult {
        let Scenario {
            kind,
            tenants,
            keys,
            latency,
            linger,
            ..
        } = *self.scenario;
        if !self.scenario.is_drain {
            return Ok(());
        }

        let mut slots = self.promised_slots();
        if matches!(kind, Kind::Serial | Kind::Fifo) {
            slots = slots.min(tenants * keys);
        }
        let batch = if kind.batches() { 10 } else { 1 };
        let ideal = latency * self.trace.hooks.len().div_ceil(slots * batch) as u32;
        let ramps = (latency + linger + self.store_delay()) * 2;
        let took = self
            .trace
            .requests
            .iter()
            .map(|request| request.during.end)
            .max();
        ensure!(
            took <= Some(ideal * 5 / 4 + ramps),
            "the backlog took {took:?}; the ideal is {ideal:?}"
        );
        Ok(())
    }
}
