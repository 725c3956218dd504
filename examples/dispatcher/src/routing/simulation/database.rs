//! The shared store, with the semantics of PostgreSQL. Each method is one transaction.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Envelope;
use dispatch_api::dispatch::Tries;
use dispatch_api::message::EnvelopeId;
use dispatch_api::routes::RouteId;
use tokio::time::Instant;

use super::destination::describe;
use super::history::{
    Accepted, Deletion, History, Lane, Line, NodeId, Request, Reroute, RerouteEnd, Secret,
    Sighting, Span, Version, Vote,
};
use super::model::{Entry, File, Hook, Name, Routes, Tenant, Time, followed_tenant};
use super::scenario::DESTINATIONS;
use super::statements::LaneTables;
use crate::model::{
    Delivery, Ending, Key, OpenTransfer, Origin, Outcome, RequeueMarker, Scope, SinkId, Target,
};
use crate::routing::table::lookup::CATALOG;
use crate::routing::table::route::State;
use crate::routing::{Author, Commit, Epoch, Presence, Route, RouteChanges};

pub(super) const LEASE: Time = 15_000;

/// The hook and the sink of a delivery.
pub(super) type RowId = (i64, SinkId);

#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) hook: Hook,
    pub(super) due: Time,
    pub(super) origin: Origin,
    pub(super) tries: Tries,
    /// The lease under which it is claimed.
    pub(super) lease: Option<i64>,
    pub(super) claimed_at: Time,
    pub(super) entry: Option<Queued>,
    /// No claim finds it until it is the head of its key.
    pub(super) is_parked: bool,
}

/// A delivery's place in the queue of its ordering key.
#[derive(Clone, Debug)]
pub(super) struct Queued {
    pub(super) key: String,
    /// The delivery's due time when it entered.
    pub(super) due: Time,
    /// While it is in flight, it stays the head even if an older hook joins the lane.
    pub(super) is_head: bool,
}

impl Row {
    fn new(hook: Hook, due: Time, origin: Origin) -> Self {
        Self {
            hook,
            due,
            origin,
            tries: Tries::default(),
            lease: None,
            claimed_at: due,
            entry: None,
            is_parked: false,
        }
    }

    /// Enters the queue of this key as a follower, unless it is in one.
    pub(super) fn enter(&mut self, key: &str) -> &mut Queued {
        self.entry.get_or_insert_with(|| Queued {
            key: key.to_owned(),
            due: self.due,
            is_head: false,
        })
    }

    pub(super) fn is_follower(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| !entry.is_head)
    }
}

pub(super) struct Seen {
    pub(super) at: Time,
    pub(super) presence: Presence,
}

/// A tenant as the admin API stored it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Spec {
    pub(super) sinks: Tenant<Entry>,
    pub(super) revision: i64,
}

/// A row of `config_log`.
pub(super) struct ConfigChange {
    pub(super) tenant: Name,
    /// Absent if the tenant itself has changed.
    source: Option<Name>,
}

/// A value with the epoch that wrote it.
struct Written<T> {
    epoch: i64,
    value: T,
}

pub(super) struct Database {
    started: Instant,
    pub(super) history: History,
    last_id: i64,
    pub(super) page_len: usize,
    pub(super) envelopes: BTreeMap<i64, Envelope>,
    pub(super) numbers: HashMap<EnvelopeId, i64>,
    pub(super) pending: BTreeMap<RowId, Row>,
    pub(super) dead: BTreeMap<RowId, Row>,
    pub(super) delivered: BTreeSet<RowId>,
    pub(super) lanes: LaneTables,
    /// When each lease ends.
    pub(super) leases: BTreeMap<i64, Time>,
    pub(super) presences: BTreeMap<NodeId, Seen>,
    pub(super) specs: BTreeMap<Name, Spec>,
    /// The API-managed sources, each with the index of its secret.
    pub(super) followers: BTreeMap<Name, usize>,
    /// Revision 1 is the first entry.
    pub(super) config_log: Vec<ConfigChange>,
    pub(super) epoch: Epoch,
    author: Author,
    /// As JSON, so that they lose what a real store loses.
    routes: BTreeMap<RouteId, Written<String>>,
    names: BTreeMap<SinkId, Written<Arc<str>>>,
    endings: BTreeMap<Name, Written<Ending>>,
    pub(super) transfers: Vec<OpenTransfer>,
    pub(super) markers: BTreeSet<RequeueMarker>,
}

/// A node's last look at the other nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Look {
    pub(super) at: Time,
    pub(super) voters: Vec<NodeId>,
}

impl Database {
    pub(super) fn new(page_len: usize) -> Self {
        Self {
            started: Instant::now(),
            history: History::default(),
            last_id: 0,
            page_len,
            envelopes: BTreeMap::new(),
            numbers: HashMap::new(),
            pending: BTreeMap::new(),
            dead: BTreeMap::new(),
            delivered: BTreeSet::new(),
            lanes: LaneTables::default(),
            leases: BTreeMap::new(),
            presences: BTreeMap::new(),
            followers: BTreeMap::new(),
            specs: BTreeMap::new(),
            config_log: Vec::new(),
            epoch: Epoch::default(),
            author: Author::Nobody,
            routes: BTreeMap::new(),
            names: BTreeMap::new(),
            endings: BTreeMap::new(),
            transfers: Vec::new(),
            markers: BTreeSet::new(),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.started.elapsed().as_millis() as Time
    }

    pub(super) fn next_id(&mut self) -> i64 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn log(&mut self, hook: Option<i64>, text: String) {
        let at = self.now();
        if let Some(hook) = hook {
            self.history.hook(hook).ended_at = at;
        }
        self.history.lines.push(Line { at, hook, text });
    }

    /// Whether nothing has happened for a while. A transfer's scan is work that leaves no trace.
    pub(super) fn is_quiet(&self) -> bool {
        let last = self.history.lines.last();
        self.transfers.is_empty() && last.is_some_and(|line| self.now() - line.at > 1_000)
    }

    pub(super) fn has_lease(&self, lease: i64) -> bool {
        self.leases.get(&lease).is_some_and(|end| *end > self.now())
    }

    pub(super) fn end_lease(&mut self, lease: i64) {
        self.leases.remove(&lease);
        self.reconcile(lease, &[]);
    }

    /// Ends the node's loads, except the one that it still has.
    pub(super) fn end_loads(&mut self, node: NodeId, except: impl Fn(usize) -> bool) {
        let now = self.now();
        for (index, load) in self.history.loads.iter_mut().enumerate() {
            if load.node == node && !except(index) {
                load.span.until = load.span.until.min(now);
            }
        }
    }

    /// Records the file that a node announces. It has none if it has gone.
    pub(super) fn set_vote(&mut self, node: NodeId, file: Option<Arc<File>>) {
        let (now, votes) = (self.now(), &mut self.history.votes);
        if let Some(last) = votes
            .iter_mut()
            .rfind(|it| it.node == node && it.span.until > now)
        {
            if Some(&last.file) == file.as_ref() {
                return;
            }
            last.span.until = now;
        }
        let span = Span::since(now);
        votes.extend(file.map(|file| Vote { span, node, file }));
    }

    pub(super) fn has_lapsed(&self, node: NodeId) -> bool {
        self.presences
            .get(&node)
            .is_none_or(|seen| seen.at < self.now() - LEASE)
    }

    /// Records that a node reads the current votes.
    pub(super) fn show_votes(&mut self, node: NodeId) {
        let now = self.now();
        for vote in 0..self.history.votes.len() {
            let cast = &self.history.votes[vote];
            if cast.span.until <= now || cast.node == node || self.has_lapsed(cast.node) {
                continue;
            }
            let sightings = &mut self.history.sightings;
            match sightings
                .iter_mut()
                .rfind(|it| (it.node, it.vote) == (node, vote))
            {
                Some(earlier) => earlier.span.until = now,
                None => sightings.push(Sighting {
                    span: Span::at(now),
                    node,
                    vote,
                }),
            }
        }
    }

    /// Whether the source or the tenant of a hook has changed since this epoch.
    pub(super) fn is_outdated(&self, hook: Hook, epoch: Epoch) -> bool {
        let ids = [
            RouteId::Source(hook.source.into()),
            RouteId::Tenant(hook.tenant.into()),
        ];
        let mut routes = ids.iter().filter_map(|id| self.routes.get(id));
        let ending = self.endings.get(hook.tenant);
        routes.any(|route| route.epoch > epoch.number)
            || ending.is_some_and(|it| it.epoch > epoch.number)
    }

    /// Whether the source has changed since this revision.
    pub(super) fn is_redefined(&self, source: Name, revision: i64) -> bool {
        let mut later = self.config_log[revision as usize..].iter();
        later.any(|change| change.source == Some(source))
    }

    fn destination_of(&self, sink: &SinkId) -> u8 {
        let mut sinks = self.history.versions.iter().rev().flat_map(|it| &it.ids);
        let found = match sink.as_trial() {
            Some(trial) => (0..DESTINATIONS).find(|it| trial.has_destination(&it.to_string())),
            None => sinks
                .find(|(_, id)| id.to_string() == sink.as_str())
                .map(|((_, at), _)| *at),
        };
        found.expect("every lane has a destination")
    }

    pub(super) fn insert(
        &mut self,
        hook: Hook,
        envelope: Envelope,
        targets: &[Target],
        request: Option<Request>,
    ) {
        let (number, at) = (self.envelopes.len() as i64 + 1, self.now());
        self.numbers.insert(envelope.id(), number);
        self.envelopes.insert(number, envelope);
        for Target { sink, origin } in targets {
            let row = Row::new(hook, at, *origin);
            let earlier = self.pending.insert((number, sink.clone()), row);
            assert!(earlier.is_none(), "two deliveries to {sink}");
        }
        let accepted = Accepted {
            hook,
            at,
            version: self.history.versions.len().saturating_sub(1),
            request,
            receipts: Vec::new(),
            rejections: BTreeSet::new(),
            confirmed: 0,
            reroutes: Vec::new(),
            is_replayed: false,
            ended_at: at,
        };
        self.history.hooks.insert(number, accepted);
        let node = request.map(|request| request.node);
        let sinks = Vec::from_iter(targets.iter().map(|target| &target.sink));
        self.log(
            Some(number),
            format!("{hook} from node {node:?} for {sinks:?}"),
        );
    }

    pub(super) fn delivery(&self, (hook, sink): &RowId, row: &Row) -> Delivery {
        let target = Target {
            sink: sink.clone(),
            origin: row.origin,
        };
        let key = Key::new(*hook, row.lease.unwrap_or(0));
        Delivery {
            due: row.due,
            tries: row.tries,
            ..Delivery::of(key, self.envelopes[hook].clone(), target)
        }
    }

    pub(super) fn has_backlog(&self, scope: &Scope) -> bool {
        self.pending.iter().any(|(id, row)| is_in(scope, id, row))
    }

    pub(super) fn trial_lanes(&self) -> BTreeSet<crate::model::Lane> {
        let rows = self
            .pending
            .iter()
            .filter(|((_, sink), _)| sink.as_trial().is_some());
        rows.map(|((_, sink), row)| crate::model::Lane::new(sink, &row.hook.tenant.into()))
            .collect()
    }

    pub(super) fn retry(&mut self, id: &RowId, tries: Tries, backoff: Duration) {
        let (now, row) = (self.now(), self.pending.get_mut(id).expect("it is pending"));
        (row.lease, row.tries) = (None, tries);
        if !backoff.is_zero() {
            row.due = now + backoff.as_millis() as Time;
        }
    }

    pub(super) fn dead_letter(&mut self, id: &RowId, code: &str) {
        let row = self.pending.remove(id).expect("it is pending");
        self.dead.insert(id.clone(), row);
        self.log(Some(id.0), format!("dead at {}: {code}", id.1));
    }

    pub(super) fn replay_dead_letters(&mut self) {
        for (id, row) in std::mem::take(&mut self.dead) {
            self.history.hook(id.0).is_replayed = true;
            self.log(Some(id.0), format!("replayed at {}", id.1));
            let (at, hook, sink) = (self.now(), id.0, id.1.clone());
            self.markers.insert(RequeueMarker { hook, sink, at });
            let row = Row::new(row.hook, at, row.origin);
            self.pending.insert(id, row);
        }
    }

    /// Stores what routing decided about a pending delivery.
    pub(super) fn reroute(&mut self, node: NodeId, read_at: Time, id: &RowId, outcome: &Outcome) {
        let ((number, sink), mut to) = (id, Vec::new());
        let is_added = self.pending[id].origin == Origin::Added;
        let (end, has_ledger_entry) = match outcome {
            Outcome::Stay | Outcome::Wait => {
                return self.retry(id, self.pending[id].tries, Duration::ZERO);
            }
            Outcome::DeadLetter(error) => {
                self.dead_letter(id, error.code());
                (RerouteEnd::Dead(error.code().into()), false)
            }
            Outcome::Replace { targets, entry, .. } => {
                let sinks = Vec::from_iter(targets.iter().map(|target| &target.sink));
                let text = format!("node {node} moves it from {sink} to {sinks:?}");
                self.log(Some(*number), text);
                to.extend(sinks.iter().map(|sink| self.destination_of(sink)));
                (self.replace(id, targets), entry.is_some())
            }
        };
        let lane = match sink.as_trial() {
            Some(_) => Lane::Trial {
                destination: self.destination_of(sink),
                is_added,
            },
            None if sink.is_unrouted() => Lane::Unrouted,
            None => Lane::Sink(sink.clone()),
        };
        let span = Span {
            from: read_at,
            until: self.now(),
        };
        self.history.hook(*number).reroutes.push(Reroute {
            span,
            node,
            lane,
            to,
            end,
            has_ledger_entry,
        });
    }

    fn replace(&mut self, id: &RowId, targets: &[Target]) -> RerouteEnd {
        let (row, mut merged) = (self.pending[id].clone(), Vec::new());
        let due = row.due.min(self.history.hooks[&id.0].at);
        for Target { sink, origin } in targets {
            let target = (id.0, sink.clone());
            if self.delivered.contains(&target) {
                merged.extend(sink.as_trial().is_none().then(|| sink.clone()));
                continue;
            }
            self.dead.remove(&target);
            let new = Row::new(row.hook, due, *origin);
            self.pending.entry(target).or_insert(new);
        }
        // Last, as in the real store: a move to the delivery's own sink loses it.
        self.pending.remove(id);
        match targets {
            [] => RerouteEnd::Filtered,
            _ => RerouteEnd::Moved(merged),
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.config_log.len() as i64
    }

    fn log_change(&mut self, tenant: Name, source: Option<Name>) {
        self.config_log.push(ConfigChange { tenant, source });
    }

    pub(super) fn put_tenant(&mut self, tenant: Name, sinks: Tenant<Entry>) {
        self.log_change(tenant, None);
        let revision = self.revision();
        self.log(None, format!("revision {revision}: {tenant} is {sinks:?}"));
        self.specs.insert(tenant, Spec { sinks, revision });
    }

    /// Stores a source with a new secret.
    pub(super) fn put_follower(&mut self, source: Name) {
        self.remove_follower(source);
        let (secret, revision) = (self.history.secrets.len(), self.revision());
        self.history.secrets.push(Secret {
            source,
            span: Span::since(self.now()),
            ended_in: None,
        });
        self.followers.insert(source, secret);
        let text = format!("revision {revision}: {source} has secret {secret}");
        self.log(None, text);
    }

    fn remove_follower(&mut self, source: Name) {
        let tenant = followed_tenant(source).expect("the id names the tenant");
        self.log_change(tenant, Some(source));
        if let Some(secret) = self.followers.remove(source) {
            self.history.secrets[secret].span.until = self.now();
        }
    }

    pub(super) fn delete_tenant(&mut self, tenant: Name) {
        if self.specs.remove(tenant).is_some() {
            let is_own = |source: Name| followed_tenant(source) == Some(tenant);
            if let Some(source) = self.followers.keys().copied().find(|it| is_own(it)) {
                self.remove_follower(source);
            }
            self.log_change(tenant, None);

            let revision = self.revision();
            let secrets = self.history.secrets.iter_mut();
            for secret in secrets.filter(|it| is_own(it.source)) {
                secret.ended_in.get_or_insert(revision);
            }
        }
        self.end_tenant(tenant);
    }

    pub(super) fn complete_deletion(&mut self, tenant: Name) {
        if !self.specs.contains_key(tenant) {
            self.end_tenant(tenant);
        }
    }

    fn end_tenant(&mut self, tenant: Name) {
        self.epoch.number += 1;
        let (last_hook, at) = (self.envelopes.len() as i64, self.now());
        let epoch = self.epoch.number;
        let value = Ending {
            last_hook,
            at,
            epoch,
        };
        self.endings.insert(tenant, Written { epoch, value });
        self.history.deletions.push(Deletion {
            tenant,
            at,
            last_hook,
            revision: self.revision(),
        });
        let text = format!("epoch {epoch}: {tenant} ends with hook {last_hook}");
        self.log(None, text);
    }

    pub(super) fn route_changes(&self, since: Epoch) -> RouteChanges {
        let is_new = |epoch| epoch > since.number;
        let routes = self.routes.iter().filter(|(_, it)| is_new(it.epoch));
        let names = self.names.iter().filter(|(_, it)| is_new(it.epoch));
        let endings = self.endings.iter().filter(|(_, it)| is_new(it.epoch));
        RouteChanges {
            epoch: self.epoch,
            is_snapshot: since.number == 0,
            author: self.author,
            routes: routes
                .map(|(id, it)| (id.clone(), Route::parse(id, &it.value)))
                .collect(),
            names: names
                .map(|(id, it)| (id.clone(), Arc::clone(&it.value)))
                .collect(),
            endings: endings.map(|(&id, it)| (id.into(), it.value)).collect(),
        }
    }

    pub(super) fn commit(&mut self, node: NodeId, look: Look, commit: &Commit) -> bool {
        if commit.after != self.epoch {
            return false;
        }
        self.epoch.number += 1;
        self.author = commit.author;
        let epoch = self.epoch.number;
        let text = format!("epoch {epoch}: by node {node} as {:?}", commit.author);
        self.log(None, text);
        let mut routes = Vec::from_iter(&commit.routes);
        routes.sort_by_key(|(id, _)| id);
        for (id, route) in routes {
            let value = route.to_json();
            self.routes.insert(id.clone(), Written { epoch, value });
            let sinks = route.sinks().iter();
            let sinks = sinks.map(|sink| format!("{} {:?}", sink.id, describe(sink)));
            let sinks = Vec::from_iter(sinks).join(", ");
            self.log(None, format!("  {id:?} {:?}: {sinks}", route.state));
        }
        for (id, value) in commit.names.iter().cloned() {
            self.names.insert(id, Written { epoch, value });
        }
        for transfer in commit.transfers.iter().cloned() {
            let (id, began_at) = (self.next_id(), self.now());
            let (from, to) = (&transfer.from, &transfer.successor);
            let text = format!(
                "  transfer {id}: {} of {:?} to {to:?}",
                from.sink, from.tenant
            );
            self.log(None, text);
            self.transfers.push(OpenTransfer {
                id,
                epoch,
                began_at,
                transfer,
            });
        }
        if !commit.routes.is_empty() {
            self.record_version(node, look);
        }
        true
    }

    /// Derives the sinks at which the hooks of each follower belong, without the product's copy.
    fn add_sinks_of_followers(&self, version: &mut Version) {
        for source in version.routes.sources.clone().into_keys() {
            let Some(tenant) = followed_tenant(&source) else {
                continue;
            };
            let current = version.clone();
            let mut versions = self.history.versions.iter().chain([&current]);
            let last = versions.rfind(|it| {
                it.routes.sources.contains_key(&source) && it.routes.own_sinks(tenant).is_some()
            });
            let Some(last) = last else {
                continue;
            };

            let sinks = last.routes.sinks(&source, tenant);
            for definition in sinks.iter().map(|it| (it.name.clone(), it.destination)) {
                let id = last.ids[&definition].clone();
                version.ids.entry(definition).or_insert(id);
            }
            version.routes.sources.insert(source, sinks.to_vec());
        }
    }

    fn record_version(&mut self, writer: NodeId, look: Look) {
        let mut version = Version {
            span: Span::since(self.now()),
            epoch: self.epoch.number,
            routes: Routes::default(),
            catalog: Vec::new(),
            managed: BTreeSet::new(),
            ids: BTreeMap::new(),
            writer,
            looked_at: look.at,
            voters: look.voters,
        };
        for (id, route) in self.route_changes(Epoch::default()).routes {
            let sinks = Vec::from_iter(route.sinks().iter().map(describe));
            for (sink, member) in sinks.iter().zip(route.sinks()) {
                let definition = (sink.name.clone(), sink.destination);
                version.ids.insert(definition, member.id.clone());
            }
            match id {
                _ if route.state == State::Removed => {}
                RouteId::Source(id) if id == CATALOG => version.catalog = sinks,
                RouteId::Source(id) => drop(version.routes.sources.insert(id, sinks)),
                RouteId::Tenant(id) => {
                    version.managed.extend(route.is_managed.then(|| id.clone()));
                    let sinks = (route.state != State::Shared).then_some(sinks);
                    version.routes.tenants.insert(id, sinks);
                }
            }
        }
        self.add_sinks_of_followers(&mut version);
        if let Some(previous) = self.history.versions.last_mut() {
            previous.span.until = version.span.from;
        }
        self.history.versions.push(version);
    }
}

pub(super) fn is_in(scope: &Scope, (_, sink): &RowId, row: &Row) -> bool {
    let tenant = scope.tenant.as_deref();
    scope.sink == *sink && tenant.is_none_or(|tenant| tenant == row.hook.tenant)
}
