//! Draws a scenario from a seed. The pools are small, so that names and destinations collide.

use std::sync::Arc;

use fastrand::Rng;

use super::model::{
    DEFAULT_TENANT, Entry, FOLLOWERS, File, KINDS, Name, OPEN_SOURCE, Order, Sink, Time,
    followed_tenant,
};
use super::scenario::{Action, DESTINATIONS, Scenario, Slot, Step, Traffic};

const NAMES: [Name; 5] = ["a", "b", "c", "d", "e"];
const SOURCES: [Name; 2] = [OPEN_SOURCE, "billing"];
const API_TENANTS: [Name; 2] = ["acme", "globex"];
const FILE_TENANTS: [Name; 2] = ["globex", "initech"];
const TENANTS: [Name; 4] = [DEFAULT_TENANT, "acme", "globex", "initech"];
const LONG_STALL: Time = 600_000;

impl Scenario {
    pub(super) fn draw(seed: u64) -> Self {
        let ordered: &[Order] = match seed % 3 {
            0 => &[Order::PerKey],
            _ => &[Order::Strict],
        };
        let mut scenario = Self::draw_without_followers(seed, ordered);
        if seed % 2 == 1 {
            scenario.add_followers();
        }
        if seed % 4 == 1 {
            scenario.add_reuse();
        }
        scenario
    }

    /// Gives each tenant a source that follows it, with the same traffic as its other sources.
    fn add_followers(&mut self) {
        let mut rng = Rng::with_seed(self.seed);
        for Step { at, action } in self.steps.clone() {
            let Action::Traffic(traffic) = action else {
                continue;
            };
            let is_own = |source: &Name| followed_tenant(source) == Some(traffic.tenant);
            let Some(source) = FOLLOWERS.into_iter().find(is_own) else {
                continue;
            };

            let create = Action::Follow {
                slot: rng.usize(..self.nodes),
                source,
            };
            let send = Action::Traffic(Traffic { source, ..traffic });
            let steps = [create, send].map(|action| Step {
                at: at + 20,
                action,
            });
            self.steps.extend(steps);
        }
        self.steps.sort_by_key(|step| step.at);
    }

    /// The recorded seeds depend on the order of these draws. `ordered` applies if all sinks keep order.
    pub(super) fn draw_without_followers(seed: u64, ordered: &'static [Order]) -> Self {
        let mut rng = Rng::with_seed(seed);
        let orders: &[Order] = match rng.u8(..6) {
            0 | 1 => &[Order::None],
            2..=4 => ordered,
            _ => &[Order::None, Order::PerKey, Order::Strict],
        };
        let scenario = Self {
            seed,
            nodes: [1, 1, 2, 2, 2, 3, 3, 3, 4, 5][rng.usize(..10)],
            patience: 3_000,
            ..Self::default()
        };
        let mut author = Author {
            has_filters: rng.u8(..3) > 0,
            has_references: rng.u8(..4) == 0,
            rng,
            orders,
            scenario,
            moments: vec![0],
        };
        author.write();
        author.scenario.page_len = author.one_in(2).then(|| author.rng.usize(1..=4));
        if author.one_in(3) {
            author.change_only_a_destination();
        }
        author.scenario.steps.sort_by_key(|step| step.at);
        author.scenario
    }
}

struct Author {
    rng: Rng,
    orders: &'static [Order],
    has_filters: bool,
    has_references: bool,
    scenario: Scenario,
    /// The times at which routes change. Traffic and faults gather around them.
    moments: Vec<Time>,
}

impl Author {
    fn write(&mut self) {
        let first = self.first_file();
        self.scenario.files.push(Arc::new(first));
        let mut now = 1_000;
        for _ in 0..self.rng.usize(..4) {
            let end = match self.one_in(8) {
                true => self.scale_to_zero(now),
                false => {
                    let file = self.next_file();
                    self.rollout(now, file)
                }
            };
            now = end + self.pick(&[100, 1_000, 4_000]);
        }
        if self.rng.u8(..3) > 0 || self.scenario.rollouts == 0 {
            self.api_changes();
        }
        if self.scenario.nodes > 1 && self.one_in(4) {
            self.change_behind_frozen_node();
        }
        if self.scenario.nodes < 5 && self.one_in(6) {
            self.embedder();
        }
        for _ in 0..self.rng.usize(..3) {
            let action = Action::Fail {
                destination: self.rng.u8(..DESTINATIONS),
                lasts: self.rng.i64(1_000..8_000),
                is_permanent: self.one_in(8),
            };
            self.add_near_change(action);
        }
        for _ in 0..self.pick(&[0, 0, 1, 3]) {
            self.fault();
        }
        let tenants = [self.pick(&TENANTS), self.pick(&TENANTS), "acme"];
        for _ in 0..self.rng.usize(1..4) {
            // A burst fills more than one page of a transfer.
            let is_burst = self.one_in(100);
            let traffic = Traffic {
                source: self.pick(&SOURCES),
                tenant: self.pick(&tenants),
                is_enqueued: self.one_in(3),
                slot: None,
                count: if is_burst { 300 } else { self.rng.usize(4..16) },
                gap: self.pick(if is_burst { &[1] } else { &[5, 100, 400] }),
            };
            self.add_near_change(Action::Traffic(traffic));
        }
    }

    fn pick<T: Copy>(&mut self, pool: &[T]) -> T {
        pool[self.rng.usize(..pool.len())]
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    fn slot(&mut self) -> Slot {
        self.rng.usize(..self.scenario.nodes)
    }

    fn add(&mut self, at: Time, action: Action) {
        self.scenario.steps.push(Step { at, action });
    }

    fn near_change(&mut self) -> Time {
        let moment = self.moments[self.rng.usize(..self.moments.len())];
        (moment + self.rng.i64(-2_000..1_000)).max(0)
    }

    fn add_near_change(&mut self, action: Action) -> Time {
        let at = self.near_change();
        self.add(at, action);
        at
    }

    fn sink(&mut self, name: String) -> Sink {
        Sink {
            name,
            destination: self.rng.u8(..DESTINATIONS),
            filter: (self.has_filters && self.one_in(3)).then(|| self.rng.u8(..KINDS)),
            order: self.pick(self.orders),
        }
    }

    /// One or two different numbers below this one.
    fn some_of(&mut self, count: usize) -> Vec<usize> {
        let mut all = Vec::from_iter(0..count);
        self.rng.shuffle(&mut all);
        all.truncate(self.rng.usize(1..3));
        all
    }

    fn first_file(&mut self) -> File {
        let mut file = File::default();
        for name in &NAMES[..3] {
            file.sinks.push(self.sink((*name).into()));
        }
        file.sources.insert(OPEN_SOURCE, self.some_of(3));
        for _ in 0..3 {
            self.edit_route(&mut file);
        }
        file
    }

    fn edit_route(&mut self, file: &mut File) {
        let sinks = self.some_of(file.sinks.len());
        let (source, tenant) = (self.pick(&SOURCES), self.pick(&FILE_TENANTS));
        match self.rng.u8(..10) {
            0..=3 => drop(file.sources.insert(source, sinks)),
            4 if file.sources.len() > 1 => drop(file.sources.remove(source)),
            4..=6 => drop(file.tenants.insert(tenant, Some(sinks))),
            7 => drop(file.tenants.insert("initech", None)),
            _ => drop(file.tenants.remove(tenant)),
        }
    }

    fn edit_sink(&mut self, file: &mut File) {
        let index = self.rng.usize(..file.sinks.len());
        let name = self.pick(&NAMES);
        let (old, new) = (file.sinks[index].clone(), self.sink(name.into()));
        let edit = self.rng.u8(..9);
        if edit < 4 {
            // If the name is taken, the two sinks exchange their names.
            let holder = file.sinks.iter_mut().find(|sink| sink.name == new.name);
            holder.into_iter().for_each(|it| it.name = old.name.clone());
        }
        let sink = &mut file.sinks[index];
        match edit {
            0 | 1 => sink.name = new.name,
            2 | 3 => *sink = new,
            4 => sink.destination = new.destination,
            5 => (sink.destination, sink.filter) = (new.destination, new.filter),
            6 => sink.filter = new.filter,
            7 => sink.order = new.order,
            _ => file.secret += 1,
        }
    }

    /// Adds a variant of the current file, or returns to an earlier one.
    fn next_file(&mut self) -> usize {
        let count = self.scenario.files.len();
        if count > 1 && self.one_in(5) {
            return self.rng.usize(..count);
        }
        let mut file = File::clone(&self.scenario.files[self.scenario.last_file]);
        if !file.sources.contains_key("billing") && self.one_in(3) {
            file.sources
                .insert("billing", self.some_of(file.sinks.len()));
        } else if !file.tenants.contains_key("initech") && self.one_in(3) {
            let sinks = self.some_of(file.sinks.len());
            file.tenants.insert("initech", Some(sinks));
        }
        for _ in 0..self.rng.usize(1..4) {
            match self.rng.bool() {
                true => self.edit_sink(&mut file),
                false => self.edit_route(&mut file),
            }
        }
        self.scenario.files.push(Arc::new(file));
        count
    }

    /// Appends a rollout that gives a routed sink another destination, and changes nothing else.
    fn change_only_a_destination(&mut self) {
        let mut file = File::clone(&self.scenario.files[self.scenario.last_file]);
        let routed = Vec::from_iter(file.sources.values().flatten().copied());
        let sink = &mut file.sinks[self.pick(&routed)];
        sink.destination = (sink.destination + self.rng.u8(1..DESTINATIONS)) % DESTINATIONS;
        self.scenario.files.push(Arc::new(file));
        let last_step = self
            .scenario
            .steps
            .iter()
            .map(|step| step.at)
            .fold(0, Time::max);
        self.rollout(last_step + 5_000, self.scenario.files.len() - 1);
    }

    /// Returns when it ends.
    fn rollout(&mut self, mut now: Time, mut new: usize) -> Time {
        self.scenario.rollouts += 1;
        let old = self.scenario.last_file;
        let changed = self.load_changed_route(now, old, new);
        let mut slots = Vec::from_iter(0..self.scenario.nodes);
        self.rng.shuffle(&mut slots);
        let (canaries, others) = slots.split_at(self.rng.usize(1..slots.len().max(2)));
        now = self.deploy(now, canaries, new);
        if let Some(traffic) = changed.filter(|_| !others.is_empty() && self.rng.bool()) {
            (now, new) = self.disturb_canaries(now, canaries, new, traffic);
        }
        if !others.is_empty() && self.one_in(100) {
            self.scenario.patience = LONG_STALL / 2;
            self.moments.push(now + LONG_STALL / 2);
            now += LONG_STALL;
        }
        now += self.pick(&[0, 0, 1_000, 1_000, 3_000, 3_000, 12_000]);
        if self.one_in(3) {
            return self.deploy(now, canaries, old);
        }
        self.scenario.last_file = new;
        self.deploy(now, others, new)
    }

    /// Gives the canaries a backlog, and then restarts them, corrects their file, or changes the
    /// tenant through the API. Returns when that ends, and their file.
    fn disturb_canaries(
        &mut self,
        mut now: Time,
        canaries: &[Slot],
        mut file: usize,
        traffic: Traffic,
    ) -> (Time, usize) {
        let Traffic { source, tenant, .. } = traffic;
        let traffic = Traffic {
            is_enqueued: !self.one_in(3),
            slot: Some(canaries[0]),
            count: 24,
            gap: 200,
            ..traffic
        };
        let routes = self.scenario.files[file].routes();
        let (mut sinks, slot) = (routes.sinks(source, tenant).to_vec(), self.slot());
        let is_by_api = API_TENANTS.contains(&tenant)
            && !routes.tenants.contains_key(tenant)
            && self.rng.bool();
        if is_by_api {
            let entries = self.entries(tenant);
            sinks = Vec::from_iter(entries.iter().filter_map(|entry| match entry {
                Entry::Inline(sink) => Some(sink.clone()),
                Entry::Configured(_) => None,
            }));
            self.add(
                now - 500,
                Action::Put {
                    slot,
                    tenant,
                    sinks: Some(entries),
                },
            );
        }
        self.add(now, Action::Traffic(traffic));
        for sink in &sinks {
            self.maybe_fail(now, sink.destination);
        }
        now += 1_500;
        if is_by_api {
            let sinks = (!self.one_in(5)).then(|| self.entries(tenant));
            self.moments.push(now);
            self.add(
                now,
                Action::Put {
                    slot,
                    tenant,
                    sinks,
                },
            );
        } else {
            if let Some(wrong) = sinks.first().filter(|_| !self.one_in(3)) {
                let mut corrected = File::clone(&self.scenario.files[file]);
                let destination = self.rng.u8(..DESTINATIONS);
                let mut all = corrected.sinks.iter_mut();
                all.find(|it| it.name == wrong.name)
                    .expect("a sink of the file")
                    .destination = destination;
                file = self.scenario.files.len();
                self.scenario.files.push(Arc::new(corrected));
            }
            if self.rng.bool() {
                canaries
                    .iter()
                    .for_each(|&slot| self.add(now, Action::Leave(slot)));
                now += self.pick(&[500, 1_500, 6_000]);
                canaries
                    .iter()
                    .for_each(|&slot| self.add(now, Action::Start { slot, file }));
            } else {
                now = self.deploy(now, canaries, file);
            }
        }
        (now + self.pick(&[1_000, 3_500, 10_000]), file)
    }

    /// Stops all nodes, of which the last is killed, and starts them with another file while the
    /// inbox has filled. Returns when it ends.
    fn scale_to_zero(&mut self, mut now: Time) -> Time {
        self.scenario.rollouts += 1;
        let (old, new) = (self.scenario.last_file, self.next_file());
        for slot in 1..self.scenario.nodes {
            self.add(now, Action::Leave(slot));
        }
        now += 2_500;
        self.add(now, Action::Crash(0));
        if let Some(traffic) = self.load_changed_route(now, old, new) {
            self.add(
                now,
                Action::Traffic(Traffic {
                    is_enqueued: true,
                    count: 8,
                    ..traffic
                }),
            );
        }
        now += self.pick(&[5_000, 20_000, 40_000]);
        self.moments.push(now);
        self.scenario.last_file = new;
        for slot in 0..self.scenario.nodes {
            self.add(now, Action::Start { slot, file: new });
            now += self.rng.i64(0..1_000);
        }
        now + self.pick(&[1_000, 20_000])
    }

    /// Changes a tenant while a node is frozen, with requests that wait at that node.
    fn change_behind_frozen_node(&mut self) {
        let (frozen, lasts) = (self.slot(), self.pick(&[1_000, 4_000, 20_000]));
        let at = self.add_near_change(Action::Freeze {
            slot: frozen,
            lasts,
        });
        let (slot, tenant) = ((frozen + 1) % self.scenario.nodes, "acme");
        let change = match self.one_in(5) {
            true => Action::Delete { slot, tenant },
            false => Action::Put {
                slot,
                tenant,
                sinks: Some(self.entries(tenant)),
            },
        };
        self.add(at + 100, change);
        let traffic = Traffic {
            source: self.pick(&SOURCES),
            tenant,
            is_enqueued: false,
            slot: Some(frozen),
            count: 5,
            gap: 20,
        };
        self.add(at + lasts - 200, Action::Traffic(traffic));
    }

    /// Gives a route that differs between two files a backlog, and traffic during the rollout.
    fn load_changed_route(&mut self, now: Time, old: usize, new: usize) -> Option<Traffic> {
        let [old, new] = [old, new].map(|file| self.scenario.files[file].routes());
        let routes = SOURCES
            .into_iter()
            .flat_map(|source| TENANTS.map(|tenant| (source, tenant)));
        let mut changed = Vec::from_iter(
            routes
                .filter(|(source, tenant)| old.sinks(source, tenant) != new.sinks(source, tenant)),
        );
        let is_new = |(source, tenant): &(Name, Name)| {
            !old.admits(source, tenant) && !new.sinks(source, tenant).is_empty()
        };
        if changed.iter().any(is_new) && self.rng.bool() {
            changed.retain(is_new);
        }
        let (source, tenant) = self.rng.choice(changed)?;
        let traffic = Traffic {
            source,
            tenant,
            is_enqueued: self.rng.bool(),
            slot: None,
            count: 20,
            gap: self.pick(&[100, 250]),
        };
        self.add(now - 800, Action::Traffic(traffic));
        for sink in old.sinks(source, tenant) {
            self.maybe_fail(now - 800, sink.destination);
        }
        Some(traffic)
    }

    fn maybe_fail(&mut self, at: Time, destination: u8) {
        if !self.one_in(3) {
            let action = Action::Fail {
                destination,
                lasts: self.pick(&[2_000, 6_000]),
                is_permanent: self.one_in(10),
            };
            self.add(at, action);
        }
    }

    fn deploy(&mut self, mut now: Time, slots: &[Slot], file: usize) -> Time {
        for &slot in slots {
            self.moments.push(now);
            if self.one_in(40) {
                self.add(now, Action::Crash(slot));
            } else if !self.one_in(3) {
                self.add(now, Action::Reload { slot, file });
                now += self.rng.i64(0..600);
                continue;
            }
            self.add(now, Action::Start { slot, file });
            now += self.rng.i64(200..1_000);
        }
        now
    }

    fn api_changes(&mut self) {
        let mut now = 0;
        for _ in 0..self.rng.usize(3..11) {
            now = match self.rng.bool() {
                true => self.near_change(),
                false => now + self.pick(&[5, 400, 400, 1_000]),
            };
            self.moments.push(now);
            let (slot, other) = (self.slot(), self.pick(&API_TENANTS));
            let tenant = self.pick(&["acme", other]);
            let action = match self.rng.u8(..10) {
                0 | 1 => Action::Delete { slot, tenant },
                2 => Action::ReplayDeadLetters,
                choice => Action::Put {
                    slot,
                    tenant,
                    sinks: (choice > 3).then(|| self.entries(tenant)),
                },
            };
            if let Action::Put {
                sinks: Some(entries),
                ..
            } = &action
            {
                self.load_tenant(now, tenant, entries);
                self.maybe_reuse_name(now, tenant, entries);
            }
            self.add(now, action);
        }
        if self.rng.bool() {
            self.add(now + 2_000, Action::ReplayDeadLetters);
        }
    }

    /// Leaves a backlog for the tenant's next change.
    fn load_tenant(&mut self, now: Time, tenant: Name, entries: &[Entry]) {
        let traffic = Traffic {
            source: OPEN_SOURCE,
            tenant,
            is_enqueued: self.one_in(4),
            slot: None,
            count: 5,
            gap: 60,
        };
        self.add(now, Action::Traffic(traffic));
        if let Some(Entry::Inline(sink)) = entries.first() {
            self.maybe_fail(now, sink.destination);
        }
    }

    /// Removes a tenant's second sink, and then replaces the first by one with that name.
    fn maybe_reuse_name(&mut self, now: Time, tenant: Name, entries: &[Entry]) {
        if let [first, Entry::Inline(second)] = entries
            && self.one_in(4)
        {
            let reused = Entry::Inline(self.sink(second.name.clone()));
            for (delay, entry) in [(600, first.clone()), (900, reused)] {
                let (slot, sinks) = (self.slot(), Some(vec![entry]));
                self.add(
                    now + delay,
                    Action::Put {
                        slot,
                        tenant,
                        sinks,
                    },
                );
            }
        }
    }

    fn entries(&mut self, tenant: Name) -> Vec<Entry> {
        let names = self.some_of(3).into_iter().map(|index| NAMES[index]);
        let entries = names.map(|name| match self.has_references && self.rng.bool() {
            true => Entry::Configured(name.into()),
            false => Entry::Inline(self.sink(format!("{tenant}.{name}"))),
        });
        entries.collect()
    }

    fn embedder(&mut self) {
        let slot = self.scenario.nodes;
        let file = self.rng.usize(..self.scenario.files.len());
        let at = self.add_near_change(Action::Start { slot, file });
        let end = match self.rng.bool() {
            true => Action::Leave(slot),
            false => Action::Crash(slot),
        };
        let lasts = self.rng.i64(2_000..10_000);
        self.add(at + lasts, end);
    }

    fn fault(&mut self) {
        let (slot, lasts) = (self.slot(), self.pick(&[30, 500, 4_000, 20_000]));
        let action = match self.rng.u8(..9) {
            0 | 1 => Action::Crash(slot),
            2 => Action::Leave(slot),
            3 => Action::FailToStart,
            4 => Action::Partition { slot, lasts },
            5 => Action::Freeze { slot, lasts },
            _ => Action::Outage(lasts),
        };
        let is_stop = matches!(action, Action::Crash(_) | Action::Leave(_));
        let at = self.add_near_change(action);
        if is_stop && self.rng.bool() {
            let file = self.rng.usize(..self.scenario.files.len());
            self.add(at + lasts, Action::Start { slot, file });
        }
    }
}
