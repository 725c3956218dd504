//! Draws a sequence from a seed. The pools are small, so that names and URLs recur and collide.
//!
//! The generator only remembers its own operations, and does not know which of them succeed. The
//! model predicts the rejections.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::node::Store;
use super::operation::{
    API_SOURCE, Batch, Behaviour, EVENTS, Entry, FILE_SOURCES, File, Filter, Key, NAMES, Name,
    Operation, Options, Removal, Replay, Scope, Sequence, Step, TENANTS, Target, Tenant, URLS,
    Write,
};

const FILTERS: [Filter; 3] = [
    Filter::Only("invoice"),
    Filter::Only("payroll"),
    Filter::Except("invoice"),
];

pub(crate) fn sequence(seed: u64, store: &Store) -> Sequence {
    let mut rng = Rng::with_seed(seed);
    let (has_restores, ends_on_postgres) = (rng.u32(..10) < 4, matches!(store, Store::Postgres(_)));
    let mut generator = Generator {
        is_postgres: ends_on_postgres && !has_restores,
        ends_on_postgres,
        has_restores,
        backup: None,
        has_short_retention: rng.u32(..10) == 0,
        ordered_percent: [0, 30, 100][rng.usize(..3)],
        file_percent: [10, 40, 80][rng.usize(..3)],
        follows_percent: if seed % 2 == 1 { 65 } else { 0 },
        rng,
        file: File::default(),
        tenants: BTreeMap::new(),
        sources: BTreeMap::new(),
        posted: Vec::new(),
        resumes: Vec::new(),
        named: Vec::new(),
    };
    generator.sequence()
}

struct Generator {
    rng: Rng,
    /// In a run on PostgreSQL, a sequence with restores is on SQLite until the first.
    is_postgres: bool,
    ends_on_postgres: bool,
    has_restores: bool,
    backup: Option<Backup>,
    has_short_retention: bool,
    ordered_percent: u32,
    /// The share of route changes that change the file.
    file_percent: u32,
    /// The share of the writes of a source that make it follow its tenant.
    follows_percent: u32,
    file: File,
    tenants: BTreeMap<Tenant, Option<Vec<Entry>>>,
    sources: BTreeMap<Tenant, Vec<Entry>>,
    /// The position is the hook's key.
    posted: Vec<Batch>,
    /// The operations that end the pauses drawn so far.
    resumes: Vec<Operation>,
    /// The sinks that earlier steps have named.
    named: Vec<String>,
}

/// The definitions at the last backup.
#[derive(Clone)]
struct Backup {
    file: File,
    tenants: BTreeMap<Tenant, Option<Vec<Entry>>>,
    sources: BTreeMap<Tenant, Vec<Entry>>,
}

/// The owner of a list, which limits its targets.
#[derive(Clone, Copy, PartialEq)]
enum Owner {
    File,
    Tenant,
    Source,
}

impl Generator {
    fn sequence(&mut self) -> Sequence {
        let file = self.first_file();
        let mut steps = Vec::new();
        // Routes matter only to a backlog, so most destinations start out failing.
        for url in URLS {
            if self.chance(75) {
                steps.push(Operation::Respond(url, self.failure()).into());
            }
        }
        steps.push(self.put_tenant("acme").into());
        if self.follows_percent > 0 {
            steps.push(self.put_source("acme").into());
        }
        for _ in 0..self.rng.usize(20..40) {
            let step = self.step();
            // The next change is of interest only if the route has a backlog or a history.
            let changed = match step.operation {
                Operation::Write(tenant, _) => Some(tenant),
                _ => None,
            };
            // A replay is of most interest while it waits.
            if matches!(step.operation, Operation::Replay(..)) && self.chance(30) {
                steps.push(self.pause_or_resume().into());
            }
            steps.push(step);
            if changed.is_some() && self.chance(50) {
                steps.push(self.post(changed).into());
            }
        }
        if self.chance(50) {
            steps.extend(self.resumes.drain(..).map(Step::from));
            steps.push(Operation::Replay(Replay::DeadLetters, Scope::All).into());
        }
        Sequence {
            file,
            has_short_retention: self.has_short_retention,
            has_quota: self.chance(25),
            steps,
        }
    }

    fn step(&mut self) -> Step {
        let operation = match self.rng.u32(..100) {
            _ if self.posted.is_empty() => self.post(None),
            _ if self.has_restores && !self.is_postgres && self.chance(14) => {
                self.back_up_or_restore()
            }
            0..15 => self.post(None),
            15..19 => self.redeliver(),
            19..25 => self.change_owner(),
            25..56 if self.chance(self.file_percent) => self.change_file(),
            25..56 => self.write(),
            56..65 => Operation::Respond(self.pick(&URLS), self.behaviour()),
            65..73 => self.pause_or_resume(),
            73..75 => Operation::Probe(self.sink_name()),
            75..78 => Operation::Abandon(self.scope()),
            78..81 => Operation::Discard(self.scope()),
            81..85 => {
                let sink = self.chance(30).then(|| self.sink_name());
                Operation::Resend(self.key(), sink)
            }
            85..92 if self.has_short_retention => Operation::Age,
            85..98 => self.replay(),
            _ => self.dry_run(),
        };
        let can_kill = !matches!(operation, Operation::Probe(_) | Operation::Age);
        Step {
            then_kill: can_kill && self.draws_kill(5),
            operation,
        }
    }

    fn back_up_or_restore(&mut self) -> Operation {
        let Some(backup) = self.backup.clone().filter(|_| self.chance(75)) else {
            self.backup = Some(Backup {
                file: self.file.clone(),
                tenants: self.tenants.clone(),
                sources: self.sources.clone(),
            });
            return Operation::Backup;
        };
        (self.tenants, self.sources) = (backup.tenants, backup.sources);
        if self.chance(30) {
            self.file = backup.file;
        }
        self.is_postgres = self.ends_on_postgres;
        Operation::Restore(self.file.clone())
    }

    /// Gives a tenant of the API its sinks in the file, or takes them out of the file again.
    fn change_owner(&mut self) -> Operation {
        let tenant = self.pick(&["acme", "acme", "globex"]);
        if self.file.tenants.remove(tenant).flatten().is_none() {
            let entries = self.next_list(None, Owner::File);
            self.file.tenants.insert(tenant, Some(entries));
        } else if self.chance(35) {
            self.file.tenants.insert(tenant, None);
        }
        self.load_file()
    }

    /// On PostgreSQL a kill costs a whole lease, so it is ten times rarer.
    fn draws_kill(&mut self, percent: u32) -> bool {
        self.chance(percent) && (!self.is_postgres || self.chance(10))
    }

    fn post(&mut self, tenant: Option<Tenant>) -> Operation {
        let mut routes = Vec::new();
        for tenant in self.tenants.keys().chain(self.file.tenants.keys()) {
            routes.extend(self.file.sources.keys().map(|source| (*tenant, *source)));
        }
        routes.extend(self.sources.keys().map(|tenant| (*tenant, API_SOURCE)));
        routes.retain(|route| tenant.is_none_or(|tenant| route.0 == tenant));
        let (tenant, source) = match routes.is_empty() || self.chance(4) {
            true => (self.pick(&TENANTS), self.pick(&FILE_SOURCES)),
            false => self.pick(&routes),
        };
        let mut batch = Batch {
            tenant,
            source,
            hooks: Vec::new(),
        };
        for _ in 0..self.rng.usize(1..=4) {
            let hook = (self.posted.len(), self.pick(&EVENTS));
            batch.hooks.push(hook);
            self.posted.push(Batch {
                hooks: vec![hook],
                ..batch
            });
        }
        self.send(batch)
    }

    fn redeliver(&mut self) -> Operation {
        let key = self.key();
        self.send(self.posted[key].clone())
    }

    fn send(&mut self, batch: Batch) -> Operation {
        match self.is_postgres && self.chance(35) {
            true => Operation::Enqueue(batch),
            false => Operation::Post(batch),
        }
    }

    fn write(&mut self) -> Operation {
        let mut tenant = self.pick(&["acme", "acme", "acme", "globex"]);
        // Most writes to a tenant of the file are rejected.
        if self.file.tenants.get(tenant).is_some_and(Option::is_some) && self.chance(75) {
            tenant = self.pick(&TENANTS);
        }
        let write = match self.rng.u32(..100) {
            0..63 => return self.put_tenant(tenant),
            63..78 => {
                self.tenants.remove(tenant);
                self.sources.remove(tenant);
                Write::DeleteTenant(self.pick(&[
                    Removal::IfDrained,
                    Removal::DeadLetter,
                    Removal::DeadLetter,
                    Removal::Erase,
                    Removal::Erase,
                ]))
            }
            78..83 if self.sources.remove(tenant).is_some() => {
                let removals = [Removal::IfDrained, Removal::DeadLetter, Removal::DeadLetter];
                Write::DeleteSource(self.pick(&removals))
            }
            _ => return self.put_source(tenant),
        };
        Operation::Write(tenant, write)
    }

    fn put_source(&mut self, tenant: Tenant) -> Operation {
        let entries = match self.follows_percent > 0 && self.chance(self.follows_percent) {
            true => Vec::new(),
            false => self.next_list(self.sources.get(tenant).cloned(), Owner::Source),
        };
        let exists = self.sources.insert(tenant, entries.clone()).is_some();
        let write = match exists != self.chance(5) {
            true => Write::ReplaceSource(entries),
            false => Write::CreateSource(entries),
        };
        Operation::Write(tenant, write)
    }

    fn put_tenant(&mut self, tenant: Tenant) -> Operation {
        let previous = self.tenants.get(tenant).cloned().flatten();
        let has_sinks = self.chance(85);
        let entries = has_sinks.then(|| self.next_list(previous, Owner::Tenant));
        self.tenants.insert(tenant, entries.clone());
        Operation::Write(tenant, Write::PutTenant(entries))
    }

    fn dry_run(&mut self) -> Operation {
        let before = (self.tenants.clone(), self.sources.clone());
        let operation = self.write();
        (self.tenants, self.sources) = before;
        match operation {
            Operation::Write(tenant, write) => Operation::DryRun(tenant, write),
            other => other,
        }
    }

    /// Usually a small edit of the previous list.
    fn next_list(&mut self, previous: Option<Vec<Entry>>, owner: Owner) -> Vec<Entry> {
        let mut entries = previous.filter(|_| self.chance(60)).unwrap_or_default();
        if entries.is_empty() {
            let length = self.pick(&[1, 2, 2, 3]);
            entries.extend((0..length).map(|_| self.entry(owner)));
        } else {
            for _ in 0..self.rng.usize(1..=2) {
                self.edit_list(&mut entries, owner);
            }
        }
        let mut unique: Vec<Entry> = Vec::new();
        for entry in entries.into_iter().rev() {
            if !unique.iter().any(|other| collides(other, &entry)) {
                unique.insert(0, entry);
            }
        }
        unique
    }

    fn edit_list(&mut self, entries: &mut Vec<Entry>, owner: Owner) {
        let new = self.entry(owner);
        let index = self.rng.usize(..entries.len());
        match (self.rng.u32(..8), entries[index].target) {
            (0 | 1, _) if entries.len() < 3 => entries.push(new),
            (0..=2, _) if entries.len() > 1 => _ = entries.remove(index),
            (3, _) => entries[index].filter = new.filter,
            (4, Target::Own(_, options)) => {
                entries[index].target = Target::Own(self.pick(&NAMES), options);
            }
            (5 | 6, Target::Own(name, _)) => {
                entries[index].target = Target::Own(name, self.options());
                entries[index].filter = new.filter;
            }
            _ => entries[index] = new,
        }
    }

    fn entry(&mut self, owner: Owner) -> Entry {
        Entry {
            target: self.target(owner),
            filter: self.filter(),
        }
    }

    fn target(&mut self, owner: Owner) -> Target {
        if owner == Owner::File || self.chance(15) {
            Target::File(self.file_sink())
        } else if owner == Owner::Tenant && self.chance(10) {
            Target::Unnamed(self.pick(&URLS))
        } else {
            Target::Own(self.pick(&NAMES), self.options())
        }
    }

    fn first_file(&mut self) -> File {
        for name in &NAMES[..self.pick(&[1, 2, 2, 2, 3])] {
            let options = self.options();
            self.file.sinks.insert(name, options);
        }
        for source in &FILE_SOURCES[..self.rng.usize(1..=2)] {
            let entries = self.next_list(None, Owner::File);
            self.file.sources.insert(source, entries);
        }
        if self.chance(self.file_percent + 20) {
            self.edit_file_tenant();
        }
        self.file.clone()
    }

    fn change_file(&mut self) -> Operation {
        for _ in 0..self.rng.usize(1..=2) {
            match self.rng.u32(..10) {
                0..4 => self.edit_file_sink(),
                4..8 => self.edit_file_source(),
                _ => self.edit_file_tenant(),
            }
        }
        self.load_file()
    }

    fn load_file(&mut self) -> Operation {
        let file = self.file.clone();
        self.tenants
            .retain(|tenant, _| file.tenants.get(tenant).is_none_or(Option::is_none));
        if self.draws_kill(12) {
            Operation::Crash(file)
        } else if self.chance(20) {
            Operation::Restart(file)
        } else {
            Operation::Reload(file)
        }
    }

    fn edit_file_sink(&mut self) {
        let (old, new, options) = (self.file_sink(), self.pick(&NAMES), self.options());
        if old == new || self.chance(35) {
            self.file.sinks.insert(new, options);
            return;
        }
        // The sink is renamed or replaced. If the new name is taken, the two sinks swap names.
        let kept = self.file.sinks.remove(old).filter(|_| self.chance(70));
        if let Some(displaced) = self.file.sinks.insert(new, kept.unwrap_or(options)) {
            self.file.sinks.insert(old, displaced);
        }
        for entry in self.file.lists_mut().flatten() {
            if entry.target == Target::File(old) {
                entry.target = Target::File(new);
            } else if entry.target == Target::File(new) {
                entry.target = Target::File(old);
            }
        }
    }

    fn edit_file_source(&mut self) {
        let source = self.pick(&FILE_SOURCES);
        let previous = self.file.sources.remove(source);
        if self.file.sources.is_empty() || self.chance(80) {
            let entries = self.next_list(previous, Owner::File);
            self.file.sources.insert(source, entries);
        }
    }

    fn edit_file_tenant(&mut self) {
        let tenant = self.pick(&["globex", "initech", "initech"]);
        let previous = self.file.tenants.remove(tenant);
        if previous.is_none() || self.chance(60) {
            let has_sinks = self.chance(60);
            let entries = has_sinks.then(|| self.next_list(previous.flatten(), Owner::File));
            self.file.tenants.insert(tenant, entries);
        }
    }

    fn pause_or_resume(&mut self) -> Operation {
        if !self.resumes.is_empty() && self.chance(65) {
            return self.resumes.remove(0);
        }
        if self.chance(70) {
            let sink = self.sink_name();
            self.resumes.push(Operation::ResumeSink(sink.clone()));
            Operation::PauseSink(sink)
        } else {
            let tenant = self.tenant();
            self.resumes.push(Operation::ResumeTenant(tenant));
            Operation::PauseTenant(tenant)
        }
    }

    fn replay(&mut self) -> Operation {
        let replay = match self.rng.u32(..10) {
            0..3 => return Operation::Replay(Replay::DeadLetters, self.scope()),
            3..5 => Replay::Delivered,
            5..7 => Replay::Filtered,
            _ => Replay::To(self.sink_name()),
        };
        let scope = match self.scope() {
            Scope::Sink(_) if matches!(replay, Replay::To(_)) => Scope::All,
            Scope::Source(_) if self.chance(50) => Scope::Event(self.pick(&EVENTS)),
            scope => scope,
        };
        Operation::Replay(replay, scope)
    }

    fn scope(&mut self) -> Scope {
        match self.rng.u32(..10) {
            0..4 => Scope::All,
            4..6 => Scope::Tenant(self.tenant()),
            6 => Scope::Source(self.pick(&FILE_SOURCES)),
            7 => Scope::Hook(self.key()),
            _ => Scope::Sink(self.sink_name()),
        }
    }

    /// The full name of a sink that probably exists, or that did at an earlier step.
    fn sink_name(&mut self) -> String {
        if !self.named.is_empty() && self.chance(30) {
            return self.pick(&self.named.clone());
        }
        let mut names: Vec<_> = self.file.sinks.keys().map(ToString::to_string).collect();
        let of_tenants = self.tenants.iter().filter_map(|(tenant, entries)| {
            let entries = entries.as_ref()?;
            Some((format!("{tenant}:"), entries))
        });
        let of_sources = self.sources.iter();
        let of_sources = of_sources.map(|(tenant, list)| (format!("{tenant}.{API_SOURCE}."), list));
        for (prefix, entries) in of_tenants.chain(of_sources) {
            for entry in entries {
                if let Target::Own(name, _) = entry.target {
                    names.extend([format!("{prefix}{name}"), format!("{prefix}{name}")]);
                }
            }
        }
        let name = self.pick(&names);
        self.named.push(name.clone());
        name
    }

    fn file_sink(&mut self) -> Name {
        let names: Vec<_> = self.file.sinks.keys().copied().collect();
        self.pick(&names)
    }

    /// A tenant that has posted a hook.
    fn tenant(&mut self) -> Tenant {
        let key = self.key();
        self.posted[key].tenant
    }

    fn key(&mut self) -> Key {
        self.rng.usize(..self.posted.len())
    }

    fn options(&mut self) -> Options {
        let url = self.pick(&URLS);
        let is_ordered = self.chance(self.ordered_percent);
        Options { url, is_ordered }
    }

    fn filter(&mut self) -> Filter {
        match self.chance(55) {
            true => Filter::All,
            false => self.pick(&FILTERS),
        }
    }

    fn behaviour(&mut self) -> Behaviour {
        match self.chance(35) {
            true => Behaviour::Works,
            false => self.failure(),
        }
    }

    fn failure(&mut self) -> Behaviour {
        match self.rng.u32(..100) {
            0..35 => Behaviour::Unavailable,
            35..70 => Behaviour::Gone,
            _ => Behaviour::Rejects,
        }
    }

    fn pick<T: Clone>(&mut self, pool: &[T]) -> T {
        pool[self.rng.usize(..pool.len())].clone()
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(..100) < percent
    }
}

/// Whether one list cannot have both entries. The driver identifies only one unnamed sink per list.
fn collides(first: &Entry, second: &Entry) -> bool {
    match (first.target, second.target) {
        (Target::File(first), Target::File(second))
        | (Target::Own(first, _), Target::Own(second, _)) => first == second,
        (Target::Unnamed(_), Target::Unnamed(_)) => true,
        _ => false,
    }
}
