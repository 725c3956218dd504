//! Compares a settled model with what the destinations received and what the service stores.

use std::collections::{BTreeMap, BTreeSet};

use super::destinations::Request;
use super::fault::{Fault, Kind};
use super::model::{Arrival, Hook, HookId, Model, State};
use super::operation::Url;

/// A hook as the admin API shows it.
pub(crate) struct Stored {
    pub deliveries: Vec<StoredDelivery>,
    /// The states of its `reroutes`, if they were read.
    pub reroutes: Option<Vec<String>>,
}

pub(crate) struct StoredDelivery {
    pub sink: String,
    pub state: String,
    pub code: String,
    /// It waits for an earlier hook with its ordering key.
    pub is_blocked: bool,
}

pub(crate) struct Observation {
    pub hooks: BTreeMap<HookId, Stored>,
    /// The requests of the current step.
    pub requests: Vec<Request>,
    /// The step kills the service or repeats deliveries on purpose.
    pub allows_duplicates: bool,
    /// The hooks that were finished before the step, and are old enough to be deleted. Retention
    /// may have deleted them before or after the operation.
    pub expirable: BTreeSet<HookId>,
    /// The hooks that are old enough to be deleted, unless this step rerouted them.
    pub old: BTreeSet<HookId>,
    /// The step has taken so long that even those are old enough.
    pub is_step_old: bool,
    pub running_replays: usize,
}

impl Stored {
    fn in_state<'a>(&'a self, state: &'a str) -> impl Iterator<Item = &'a StoredDelivery> {
        self.deliveries.iter().filter(move |it| it.state == state)
    }
}

impl Observation {
    /// The differences from `model`, worst first. `rerouted` has the hooks that got an entry in
    /// their `reroutes` in this step.
    pub(crate) fn faults(&self, model: &Model, rerouted: &BTreeSet<HookId>) -> Vec<Fault> {
        let mut faults = Vec::new();
        self.check_arrivals(model, &mut faults);
        self.check_order(model, &mut faults);
        self.check_blocked(model, &mut faults);
        self.check_probe(model, &mut faults);
        for (id, hook) in &model.hooks {
            let name = describe(model, *id);
            let is_old = self.is_step_old || self.old.contains(id) && !rerouted.contains(id);
            let may_expire = hook.is_finished() && is_old;
            match self.hooks.get(id) {
                Some(stored) => faults.extend(compare(&name, hook, stored)),
                None if may_expire || self.expirable.contains(id) => {}
                None => faults.push(Kind::Deleted.fault(format!("{name} is no longer stored"))),
            }
        }
        if self.hooks.keys().any(|id| !model.hooks.contains_key(id)) {
            faults.push(Kind::Stuck.fault("an erased hook is still stored"));
        }
        if self.running_replays > model.running_replays() {
            faults.push(Kind::Stuck.fault("a replay does not finish"));
        }
        faults.sort_by_key(|fault| fault.kind);
        faults
    }

    /// The positions of the successful requests for a hook at a URL.
    fn successes(&self, hook: HookId, url: Url) -> impl Iterator<Item = usize> {
        let requests = self.requests.iter().enumerate();
        let successes = requests.filter(move |(_, request)| {
            (request.hook, request.url, request.status) == (hook, url, 200)
        });
        successes.map(|(position, _)| position)
    }

    fn check_arrivals(&self, model: &Model, faults: &mut Vec<Fault>) {
        let mut expected = BTreeMap::new();
        for request in &self.requests {
            expected.insert((request.hook, request.url), 0);
        }
        for arrival in &model.arrivals {
            *expected.entry((arrival.hook, arrival.url)).or_default() += 1;
        }
        for ((id, url), expected) in expected {
            let (name, found) = (describe(model, id), self.successes(id, url).count());
            let was_attempted = model.hooks.get(&id).map(|it| it.attempted.contains(&url));
            let has_expired = self.expirable.contains(&id) && !self.hooks.contains_key(&id);
            let text = format!("{url} received {name} {found} times, expected {expected}");
            if found > 0 && expected == 0 {
                faults.push(Kind::Misrouted.fault(text));
            } else if found > expected && !self.allows_duplicates {
                faults.push(Kind::Duplicated.fault(text));
            } else if found < expected && !has_expired {
                faults.push(Kind::Lost.fault(text));
            } else if was_attempted == Some(false) {
                faults.push(Kind::Misrouted.fault(format!("{name} was attempted at {url}")));
            }
        }
    }

    fn check_probe(&self, model: &Model, faults: &mut Vec<Fault>) {
        let Some((hook, url)) = model.probed else {
            return;
        };
        if !self
            .requests
            .iter()
            .any(|it| (it.hook, it.url) == (hook, url))
        {
            faults.push(Kind::Stuck.fault(format!("no probe has reached {url}")));
        }
    }

    fn check_blocked(&self, model: &Model, faults: &mut Vec<Fault>) {
        for (id, stored) in &self.hooks {
            for delivery in stored.in_state("waiting").filter(|it| it.is_blocked) {
                if !model.is_ordered(&delivery.sink) && !model.awaits_sinks(*id) {
                    let (name, sink) = (describe(model, *id), &delivery.sink);
                    let text = format!("{name} is blocked at {sink}, which keeps no order");
                    faults.push(Kind::Stuck.fault(text));
                }
            }
        }
    }

    fn check_order(&self, model: &Model, faults: &mut Vec<Fault>) {
        let ordered = || model.arrivals.iter().filter(|it| it.behind.is_some());
        for later in ordered() {
            let is_ahead = |earlier: &&Arrival| {
                let mut behind = later.behind.iter().flatten();
                earlier.sink == later.sink && behind.any(|hook| *hook == earlier.hook)
            };
            for earlier in ordered().filter(is_ahead) {
                // Another sink with this URL may send copies in any order.
                let first = self.successes(earlier.hook, earlier.url).next();
                let last = self.successes(later.hook, later.url).last();
                if first.zip(last).is_some_and(|(first, last)| last < first) {
                    let names = [later, earlier].map(|it| describe(model, it.hook));
                    let text = format!("{} overtook {} at {}", names[0], names[1], later.sink);
                    faults.push(Kind::Reordered.fault(text));
                }
            }
        }
    }
}

fn describe(model: &Model, id: HookId) -> String {
    match model.hooks.get(&id) {
        Some(hook) => format!(
            "#{} ({}/{} {})",
            hook.key, hook.tenant, hook.source, hook.event
        ),
        None => "a hook that is not stored".to_owned(),
    }
}

/// Finished deliveries are compared without their sinks, whose names may have changed since.
fn compare(name: &str, hook: &Hook, stored: &Stored) -> Option<Fault> {
    let mut pending: Vec<_> = stored.in_state("waiting").map(|it| &*it.sink).collect();
    let mut codes: Vec<_> = stored.in_state("dead").map(|it| &*it.code).collect();
    let (mut lacks_pending, mut lacks_code) = (false, false);
    let (mut dead, mut discarded) = (0, 0);
    for (sink, state) in hook.states() {
        match state {
            State::Pending => lacks_pending |= !take(&mut pending, sink),
            State::Dead(code) => {
                dead += 1;
                lacks_code |= code.is_some_and(|code| !take(&mut codes, code));
            }
            State::Discarded => discarded += 1,
            State::Delivered => {}
        }
    }
    let counts = ["dead", "discarded"].map(|state| stored.in_state(state).count());
    let kind = if !pending.is_empty() {
        Kind::Stuck
    } else if lacks_pending {
        Kind::Lost
    } else if lacks_code || counts != [dead, discarded] {
        Kind::DeadLetters
    } else {
        return compare_reroutes(name, hook, stored.reroutes.as_ref()?);
    };
    let found = stored.deliveries.iter();
    let found: Vec<_> = found.map(|it| [&it.sink, &it.state, &it.code]).collect();
    let expected: Vec<_> = hook.states().collect();
    Some(kind.fault(format!("{name} has {found:?}, expected {expected:?}")))
}

fn compare_reroutes(name: &str, hook: &Hook, states: &[String]) -> Option<Fault> {
    let expected = hook.reroutes;
    let counts = [("moved", expected.moved), ("filtered", expected.filtered)];
    let is_right = counts.into_iter().all(|(state, count)| {
        let found = states.iter().filter(|it| *it == state).count();
        found == count || found > count && expected.is_lower_bound
    });
    let text = format!("{name} has the reroutes {states:?}, expected {expected:?}");
    (!is_right).then(|| Kind::History.fault(text))
}

/// Removes one occurrence of `item`. Returns whether there was one.
fn take(items: &mut Vec<&str>, item: &str) -> bool {
    let position = items.iter().position(|it| *it == item);
    position.map(|position| items.remove(position)).is_some()
}
