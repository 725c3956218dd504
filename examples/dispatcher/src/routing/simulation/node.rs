//! A process that uses the store: `serve`, reduced to its calls of the router, or an embedder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use dispatch_api::__private::prelude::*;
use dispatch_api::__private::with_sinks_of_tenant;
use dispatch_api::dispatch::{DispatchSettings, Dispatcher, Stop};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::HostServices;
use dispatch_api::routes::{NamedSink, RouteChange, RouteId, RouteTable, TenantRoutes};
use tokio::time::Instant;

use super::connection::{Connection, NO_CONNECTION};
use super::database::{Database, Spec};
use super::destination::{Builder, envelope};
use super::history::{Load, Rejection, Request, Span};
use super::model::{Entry, File, Hook, Name, Routes, Sink, Tenant, Time, followed_tenant};
use super::world::{PausedClock, World, millis, pause};
use crate::model::{Arrival, Cursor, Lives as _, NewHook, Revision, Selection};
use crate::routing::node::lock;
use crate::routing::{self, Change, Reference, Renames, Role, Router, Written, reused_names};
use crate::store_error::{Result, StoreError};

const FEED_INTERVAL: Time = 250;
const MAX_LOOKUPS: usize = 3;
const SETTLE_TIMEOUT: Time = 30_000;

pub(super) struct Node {
    pub(super) db: Arc<Connection>,
    pub(super) is_embedder: bool,
    pub(super) stop: Stop,
    routes: Arc<TenantRoutes>,
    /// Its lock serializes changes.
    applied: tokio::sync::Mutex<Config>,
    ingest: Mutex<Ingest>,
    deleting: Mutex<BTreeSet<Name>>,
}

/// A file with the stored tenants.
#[derive(Clone, Default)]
struct Config {
    file: Arc<File>,
    sinks: Vec<NamedSink>,
    specs: BTreeMap<Name, Spec>,
    /// The API-managed sources, each with the index of its secret.
    followers: BTreeMap<Name, usize>,
    revision: i64,
    /// The tenants as they were built, after their references followed renamed sinks. Absent if a
    /// reference has no sink.
    built: BTreeMap<Name, Option<Tenant<Entry>>>,
}

#[derive(Default)]
struct Ingest {
    routes: Arc<Routes>,
    secrets: BTreeMap<Name, usize>,
    revision: i64,
    /// A URL closes before its route goes.
    next: Option<Next>,
    load: Option<usize>,
}

struct Next {
    routes: Arc<Routes>,
    load: Option<usize>,
    /// The serial number of the snapshot that it replaces.
    replaces: u64,
}

impl Config {
    fn routes(&self) -> Routes {
        let mut routes = self.file.routes();
        let sink = |entry: &Entry| match entry {
            Entry::Inline(sink) => Some(sink.clone()),
            Entry::Configured(name) => self.file.sinks.iter().find(|it| it.name == *name).cloned(),
        };
        for (&tenant, built) in &self.built {
            let entries = built.clone().unwrap_or(Some(Vec::new()));
            let sinks = entries.map(|entries| entries.iter().filter_map(sink).collect());
            routes.tenants.insert(tenant.into(), sinks);
        }
        let followers = self.followers.keys().map(|&it| (it.into(), Vec::new()));
        routes.sources.extend(followers);
        routes
    }

    fn configured(&self, name: &str) -> Option<&NamedSink> {
        self.sinks.iter().find(|sink| sink.name() == name)
    }

    fn can_build(&self, sinks: &Tenant<Entry>) -> bool {
        let mut names = BTreeSet::new();
        references(sinks).all(|name| self.configured(name).is_some() && names.insert(name))
    }
}

fn references(sinks: &Tenant<Entry>) -> impl Iterator<Item = &String> {
    sinks.iter().flatten().filter_map(|entry| match entry {
        Entry::Configured(name) => Some(name),
        Entry::Inline(_) => None,
    })
}

fn with_follower(table: RouteTable, source: Name) -> RouteTable {
    let tenant = followed_tenant(source).expect("the id names the tenant");
    let table = table.with_source(source, [], HeaderForwarding::Default);
    with_sinks_of_tenant(table.with_only_tenant(source, tenant), source)
}

fn rejected() -> StoreError {
    StoreError::Conflict("rejected".into())
}

impl Node {
    pub(super) fn new(world: &Arc<World>, is_embedder: bool) -> Self {
        Self {
            db: Arc::new(Connection::new(world)),
            is_embedder,
            stop: Stop::new(),
            routes: Arc::new(TenantRoutes::new(RouteTable::new())),
            applied: tokio::sync::Mutex::default(),
            ingest: Mutex::default(),
            deleting: Mutex::default(),
        }
    }

    fn router(&self) -> Router<'_> {
        Router::new(&*self.db)
    }

    fn builder<'a>(&'a self, file: &'a File) -> Builder<'a> {
        let (world, node) = (&self.db.world, self.db.node);
        Builder { world, node, file }
    }

    pub(super) fn log(&self, text: &str) {
        let text = format!("node {} {text}", self.db.node);
        self.db.world.db().log(None, text);
    }

    pub(super) fn is_accepting(&self) -> bool {
        lock(&self.ingest).load.is_some() && self.stop.deadline().is_none()
    }

    pub(super) fn is_suspended(&self, tenant: Name) -> bool {
        lock(&self.ingest).routes.own_sinks(tenant) == Some(&[])
    }

    /// What a node does before it binds its listeners.
    pub(super) async fn open(&self) -> Result<()> {
        self.db.renew_lease().await?;
        self.db.poll_all_lanes().await?;
        self.router().refresh().await
    }

    pub(super) async fn join(&self, file: &Arc<File>) -> Result<()> {
        let mut config = Config {
            file: Arc::clone(file),
            sinks: self.builder(file).file_sinks(),
            ..Config::default()
        };
        if self.is_embedder {
            self.swap(file);
            self.db.routing.attach(&self.routes, Role::Embedder);
            *lock(&self.ingest) = self.begin_load(&config);
            return Ok(());
        }
        let applied = &mut *self.applied.lock().await;
        self.read_feed(&mut config).await?;
        let change = self.full_change(&mut config);
        self.apply(applied, config, &change).await?;
        let _ = self.store_renames(applied).await;
        Ok(())
    }

    /// Replaces the routes of an embedder, without telling the store.
    pub(super) fn swap(&self, file: &File) {
        let builder = self.builder(file);
        let table = builder.file_routes(&builder.file_sinks());
        drop(self.routes.apply(&RouteChange::replace_all(table)));
    }

    /// Stores a hook as an application does with `Store::keep`.
    pub(super) async fn keep(&self, hook: Hook, age: Time) -> Result<()> {
        let envelope = envelope(&self.db.world, hook, age);
        let routed = self.routes.route(&envelope).ok_or(StoreError::Outdated)?;
        let insert = |placed: NewHook| self.insert(hook, placed, None, None);
        let new = NewHook::new(envelope, routed.sinks);
        self.db.wake(self.router().admit(new, insert).await?);
        Ok(())
    }

    /// Delivers until the node is stopped. Without `patience`, it has the default.
    pub(super) async fn run(&self, patience: Option<Time>) {
        let mut settings = DispatchSettings::default();
        settings.route_patience = patience.map_or(settings.route_patience, millis);
        settings.retry.base = millis(400);
        settings.retry.max = millis(2_000);
        let services = HostServices::new()
            .with_seed(self.db.node as u64)
            .with_clock(Arc::new(PausedClock(Arc::clone(&self.db.world))));
        let (outbox, routes) = (Arc::clone(&self.db), Arc::clone(&self.routes));
        let dispatcher = Dispatcher::new(outbox, routes, services, settings);
        dispatcher.run(self.stop.clone()).await;
    }

    /// Applies the changes of other nodes. Never returns.
    pub(super) async fn follow(&self) {
        loop {
            pause(FEED_INTERVAL).await;
            let applied = &mut *self.applied.lock().await;
            if applied.revision != self.db.world.db().revision() {
                let _ = self.catch_up(applied).await;
            }
            let _ = self.store_renames(applied).await;
        }
    }

    async fn read_feed(&self, config: &mut Config) -> Result<()> {
        let read = self
            .db
            .query(|db| (db.specs.clone(), db.followers.clone(), db.revision()));
        (config.specs, config.followers, config.revision) = read.await?;
        Ok(())
    }

    /// Adds a stored tenant to the table, unless the file overrides it.
    fn build(&self, config: &mut Config, tenant: Name, table: RouteTable) -> RouteTable {
        config.built.remove(tenant);
        let spec = config.specs.get(tenant);
        let Some(spec) = spec.filter(|_| !config.file.overrides(tenant)) else {
            return table;
        };
        let (mut sinks, route) = (spec.sinks.clone(), RouteId::Tenant(tenant.into()));
        let renames = Renames::new(&self.db.routing, &config.sinks);
        for (position, entry) in sinks.iter_mut().flatten().enumerate() {
            if let Entry::Configured(name) = entry
                && let Some(new) = renames.follow(Reference {
                    route: &route,
                    changed_at: spec.revision,
                    position,
                    name,
                })
            {
                *name = new;
            }
        }
        let sinks = Some(sinks).filter(|sinks| config.can_build(sinks));
        let sink = |entry: &Entry| match entry {
            Entry::Inline(sink) => self.builder(&config.file).sink(sink, spec.revision),
            Entry::Configured(name) => config
                .configured(name)
                .expect("the file has the sink")
                .clone(),
        };
        let table = match &sinks {
            Some(Some(entries)) => table.with_tenant(tenant, entries.iter().map(sink)),
            Some(None) => table.with_shared_tenant(tenant),
            None => table.with_suspended_tenant(tenant),
        };
        config.built.insert(tenant, sinks);
        table
    }

    fn full_change(&self, config: &mut Config) -> Change {
        let mut table = self.builder(&config.file).file_routes(&config.sinks);
        let address = |sink: &Sink| (sink.name.clone(), sink.destination.to_string());
        let addresses = config.file.sinks.iter().map(address).collect();
        let file = routing::File::new(&table, config.sinks.clone(), addresses);
        for tenant in config.specs.clone().into_keys() {
            table = self.build(config, tenant, table);
        }
        let table = config.followers.keys().copied().fold(table, with_follower);
        Change {
            routes: RouteChange::replace_all(file.complete(table)),
            file: Some(file),
            ..empty_change(config)
        }
    }

    async fn catch_up(&self, applied: &mut Config) -> Result<()> {
        let mut config = applied.clone();
        self.read_feed(&mut config).await?;
        if config.revision == applied.revision {
            return Ok(());
        }
        let mut changed =
            BTreeSet::from_iter(config.specs.keys().chain(applied.specs.keys()).copied());
        changed.retain(|tenant| config.specs.get(tenant) != applied.specs.get(tenant));
        let mut table = RouteTable::new();
        for tenant in &changed {
            table = self.build(&mut config, tenant, table);
        }
        changed.retain(|it| !config.specs.contains_key(it) && !config.file.overrides(it));
        let (old, new) = (&applied.followers, &config.followers);
        let stored = new.keys().copied().filter(|it| old.get(it) != new.get(it));
        let deleted = old.keys().copied().filter(|it| !new.contains_key(it));
        let routes = RouteChange::set(stored.fold(table, with_follower));
        let routes = deleted.fold(routes, RouteChange::without_source);
        let change = Change {
            routes: changed
                .into_iter()
                .fold(routes, RouteChange::without_tenant),
            ..empty_change(&config)
        };
        self.apply(applied, config, &change).await
    }

    async fn store_renames(&self, applied: &mut Config) -> Result<()> {
        for (tenant, built) in applied.built.clone() {
            let Some(old) = applied.specs.get(tenant).cloned() else {
                continue;
            };
            if let Some(new) = built.filter(|new| *new != old.sinks)
                && self.db.routing.is_unanimous()
            {
                let replace = self.db.query(|db| {
                    if db.specs.get(tenant) == Some(&old) {
                        db.put_tenant(tenant, new);
                    }
                });
                replace.await?;
                return self.catch_up(applied).await;
            }
        }
        Ok(())
    }

    fn begin_load(&self, config: &Config) -> Ingest {
        let (routes, mut db) = (Arc::new(config.routes()), self.db.world.db());
        let (load, span) = (db.history.loads.len(), Span::since(db.now()));
        db.history.loads.push(Load {
            span,
            node: self.db.node,
            is_embedder: self.is_embedder,
            file: Arc::clone(&config.file),
            routes: Arc::clone(&routes),
        });
        self.db.session().loads.push(load);
        Ingest {
            routes,
            secrets: config.followers.clone(),
            revision: config.revision,
            next: None,
            load: Some(load),
        }
    }

    async fn apply(&self, applied: &mut Config, config: Config, change: &Change) -> Result<()> {
        let built_at = self.db.session().building_until;
        pause(built_at - self.db.world.now()).await;

        let next = self.begin_load(&config);
        lock(&self.ingest).next = Some(Next {
            routes: Arc::clone(&next.routes),
            load: next.load,
            replaces: self.routes.snapshot().serial(),
        });
        let result = self.router().apply(&self.routes, change).await;
        let load = {
            let mut ingest = lock(&self.ingest);
            ingest.next = None;
            if result.is_ok() {
                (*ingest, *applied) = (next, config);
            }
            ingest.load
        };
        self.db.session().loads = Vec::from_iter(load);
        result?;
        let is_current = |index| Some(index) == load;
        self.db.world.db().end_loads(self.db.node, is_current);
        self.log(&format!("has applied revision {}", applied.revision));
        Ok(())
    }

    pub(super) async fn reload(&self, file: &Arc<File>) -> Result<()> {
        let applied = &mut *self.applied.lock().await;
        self.catch_up(applied).await?;
        let mut config = Config {
            file: Arc::clone(file),
            sinks: self.builder(file).file_sinks(),
            ..applied.clone()
        };
        let change = self.full_change(&mut config);
        let reused = reused_names(&applied.sinks, &config.sinks);
        for (tenant, built) in &config.built {
            let was_broken = matches!(applied.built.get(tenant), Some(None));
            let mut names = references(&config.specs[tenant].sinks);
            if built.is_none() && !was_broken || names.any(|name| reused.contains_key(name)) {
                return Err(rejected());
            }
        }
        self.apply(applied, config, &change).await?;
        let _ = self.store_renames(applied).await;
        Ok(())
    }

    /// Like the admin API, it stores the names that the active file has, and rejects ambiguous ones.
    pub(super) async fn put(&self, tenant: Name, mut sinks: Tenant<Entry>) -> Result<()> {
        let applied = &mut *self.applied.lock().await;
        self.catch_up(applied).await?;
        let is_deleting = lock(&self.deleting).contains(tenant);
        let renames = Renames::new(&self.db.routing, &applied.sinks);
        if applied.file.overrides(tenant)
            || !applied.can_build(&sinks)
            || is_deleting
            || references(&sinks).any(|name| renames.is_taken(name))
        {
            return Err(rejected());
        }
        for entry in sinks.iter_mut().flatten() {
            if let Entry::Configured(name) = entry
                && let Some(active) = renames.active_name(name)
            {
                *name = active.to_owned();
            }
        }
        self.db.query(|db| db.put_tenant(tenant, sinks)).await?;
        self.catch_up(applied).await
    }

    /// Like the admin API, it requires that the tenant has sinks here and in the active routes.
    pub(super) async fn create_follower(&self, source: Name) -> Result<()> {
        let tenant = followed_tenant(source).expect("the id names the tenant");
        let applied = &mut *self.applied.lock().await;
        self.catch_up(applied).await?;
        self.router().refresh().await?;
        if applied.followers.contains_key(source)
            || applied
                .routes()
                .own_sinks(tenant)
                .is_none_or(<[_]>::is_empty)
            || self.db.routing.lacks_sinks(tenant)
        {
            return Err(rejected());
        }

        self.db.query(|db| db.put_follower(source)).await?;
        self.catch_up(applied).await
    }

    pub(super) async fn rotate(&self, source: Name) -> Result<()> {
        let applied = &mut *self.applied.lock().await;
        let replace = self.db.query(|db| {
            let exists = db.followers.contains_key(source);
            exists.then(|| db.put_follower(source))
        });
        replace.await?.ok_or_else(rejected)?;
        self.catch_up(applied).await
    }

    /// Returns whether the admin API defines the tenant, and the file does not.
    async fn is_stored(&self, tenant: Name) -> Result<bool> {
        let applied = &mut *self.applied.lock().await;
        self.catch_up(applied).await?;
        Ok(applied.built.contains_key(tenant))
    }

    pub(super) async fn delete(&self, tenant: Name) -> Result<()> {
        if !self.is_stored(tenant).await? {
            return Err(rejected());
        }
        lock(&self.deleting).insert(tenant);
        let _in_progress = scopeguard::guard((), |()| {
            lock(&self.deleting).remove(tenant);
        });
        let deadline = Instant::now() + millis(SETTLE_TIMEOUT);
        self.db.query(|db| db.delete_tenant(tenant)).await?;
        self.is_stored(tenant).await?;
        pause(2 * FEED_INTERVAL).await;
        self.router().wait_for_writes(deadline).await?;
        self.db.query(|db| db.complete_deletion(tenant)).await?;
        self.is_stored(tenant).await?;
        self.router().refresh().await
    }

    /// Handles a request to ingest, which `secret` has signed.
    pub(super) async fn accept(&self, hook: Hook, secret: Option<usize>) {
        self.db.thaw().await;
        let arrival = Arrival {
            at: self.db.world.now(),
            life: self.db.routing.life(hook.tenant),
        };

        let skipped = match self.answer(hook, secret, arrival).await {
            Ok(Some(stored)) => return self.db.wake(stored),
            Ok(None) => "hooks: the node lacks the source, tenant or secret (401 or 404)",
            Err(StoreError::Unavailable(cause)) if *cause == *NO_CONNECTION => {
                "hooks: the database is unreachable (503)"
            }
            Err(_) => "hooks: the route is changing (503)",
        };
        self.db.world.skip(skipped);
    }

    /// Follows `ingest/current.rs`. Returns `None` if the request is rejected.
    async fn answer(
        &self,
        hook: Hook,
        secret: Option<usize>,
        arrival: Arrival,
    ) -> Result<Option<Vec<Cursor>>> {
        for _ in 0..MAX_LOOKUPS {
            if self.verify(hook, secret).is_none() && secret.is_some() {
                self.read_sources().await?;
            }
            let Some(revision) = self.verify(hook, secret) else {
                let span = Span {
                    from: arrival.at,
                    until: self.db.world.now(),
                };
                // An embedder has no API-managed sources.
                let secret = secret.filter(|_| !self.is_embedder);
                let rejection = secret.map(|secret| Rejection { span, secret });
                self.db.world.db().history.rejections.extend(rejection);
                return Ok(None);
            };

            match self.store(hook, secret, arrival, revision).await {
                Err(StoreError::Outdated) => self.read_sources().await?,
                stored => return stored.map(Some),
            }
        }
        Err(StoreError::Outdated)
    }

    /// The revision of the source table, if that accepts the request.
    fn verify(&self, hook: Hook, secret: Option<usize>) -> Option<i64> {
        let ingest = lock(&self.ingest);
        let next = ingest.next.iter().map(|next| &next.routes);
        let mut versions = next.chain([&ingest.routes]);
        let is_accepted = versions.all(|routes| routes.admits(hook.source, hook.tenant))
            && ingest.secrets.get(hook.source).copied() == secret;
        is_accepted.then_some(ingest.revision)
    }

    async fn read_sources(&self) -> Result<()> {
        match self.is_embedder {
            true => Ok(()),
            false => self.catch_up(&mut *self.applied.lock().await).await,
        }
    }

    /// During a change, the new load takes effect together with its snapshot.
    fn load_in_effect(&self) -> Option<usize> {
        let ingest = lock(&self.ingest);
        match &ingest.next {
            Some(next) if next.replaces != self.routes.snapshot().serial() => next.load,
            _ => ingest.load,
        }
    }

    async fn store(
        &self,
        hook: Hook,
        secret: Option<usize>,
        arrival: Arrival,
        verified_in: i64,
    ) -> Result<Vec<Cursor>> {
        let (envelope, routes) = (envelope(&self.db.world, hook, 0), self.routes.snapshot());
        let routed = routes.route(&envelope, &[]).ok_or(StoreError::Outdated)?;
        let mut new = NewHook::new(routed.annotate(envelope), routed.sinks);
        new.arrival = Some(arrival);
        *new.selection = Some(Selection { routes });
        let insert = |placed: NewHook| {
            let request = Request {
                node: self.db.node,
                arrived_at: arrival.at,
                load: self.load_in_effect(),
                secret,
            };
            self.insert(hook, placed, Some(request), Some(verified_in))
        };
        self.router().admit(new, insert).await
    }

    async fn insert(
        &self,
        hook: Hook,
        placed: NewHook,
        request: Option<Request>,
        verified_in: Option<i64>,
    ) -> Result<Written<Vec<Cursor>>> {
        let inserted = self.db.query(move |db| {
            if verified_in.is_some_and(|revision| db.is_redefined(hook.source, revision)) {
                return Err(StoreError::Outdated);
            }
            if db.is_outdated(hook, placed.epoch()) {
                return Ok(Written::Outdated);
            }
            let (envelope, targets) = (placed.envelope.clone(), placed.targets());
            let insert = |db: &mut Database| db.insert(hook, envelope, targets, request);
            Ok(Written::Done(db.returning(insert)))
        });
        inserted.await?
    }
}

fn empty_change(config: &Config) -> Change {
    let tenants = config.built.keys().map(|&it| RouteId::Tenant(it.into()));
    let sources = config
        .followers
        .keys()
        .map(|&it| RouteId::Source(it.into()));
    Change {
        managed: tenants.chain(sources).collect(),
        revision: Revision {
            number: config.revision,
            nonce: 0,
        },
        ..Change::default()
    }
}
