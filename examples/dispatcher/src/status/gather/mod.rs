//! Reads a snapshot from the store, the dispatcher and the configuration.

mod counted;
mod outdated;
mod predecessors;
mod retries;
mod unresolved;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join3;
use tokio::time::timeout;

use self::counted::CountedCache;
use self::retries::RetryCache;
use self::unresolved::UnresolvedRejections;
use super::Inspector;
use super::lanes::NodeReports;
use super::rejections::CRITICAL_STREAK;
use super::snapshot::{
    DeadLetters, NotFound, NotesByNode, Owner, Quarantine, Records, SinksSnapshot, Snapshot,
};
use crate::model::{Filter, Lives as _, ReplayKind, Tenant};
use crate::store::report::{Moment, PeerReports, SinkReport, Unrouted, tenant_name};
use crate::store::{Overview, StoreError};

/// The status must stay available while the database is unreachable.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_COUNTED_DEAD_LETTERS: usize = 10_000;
/// The most dead letters whose tenants are read.
const MAX_EXAMINED_DEAD_LETTERS: usize = 20_000;
/// The most enqueued hooks of one tenant that a read examines.
const MAX_EXAMINED_UNROUTED: usize = 100_000;
/// Each source whose quarantine or deletion is examined costs a query.
const MAX_EXAMINED_SOURCES: usize = 50;

#[derive(Debug, Default)]
pub(super) struct Caches {
    retries: RetryCache,
    unresolved: UnresolvedRejections,
    unrouted: CountedCache<Vec<Unrouted>>,
    dead_letters: CountedCache<DeadLetters>,
}

impl Inspector {
    /// The tenant that has this name now.
    pub(crate) fn current(&self, name: &str) -> Tenant {
        Tenant {
            name: name.to_owned(),
            life: self.store.router().state.life(name),
        }
    }

    pub(super) async fn gather(&self, tenant: Option<&str>) -> Result<Snapshot, StoreError> {
        let store = self.store.backend();
        let (code, ready_before) = self.health.ready();
        let sinks = self.gather_sinks(None).await?;
        let (now, counts) = (sinks.overview.now, store.counts());
        let (records, owner) = match tenant.map(|name| self.current(name)) {
            Some(tenant) => {
                let records = self.records_of(&tenant, now).await?;
                let records = self.without_outdated(records, &sinks.notes, now).await?;
                (
                    Some(records),
                    Some(self.owner(tenant, &sinks.overview).await?),
                )
            }
            None => {
                let read = async {
                    let records = self.records(now).await?;
                    self.without_outdated(records, &sinks.notes, now).await
                };
                let records = timeout(QUERY_TIMEOUT, read).await;
                (records.ok().and_then(Result::ok), None)
            }
        };

        let is_listed = |name: &str| tenant.is_none_or(|tenant| name == tenant);
        let mut over_quota = self.live.sources().load().over_quota(&self.store);
        over_quota.retain(|over| is_listed(&over.tenant_id));
        let mut hazards = self.live.hazards();
        hazards.retain(|hazard| is_listed(&hazard.tenant));
        let reported = sinks.notes.values().flat_map(|it| &it.filtered_sources);
        let mut all_filtered = self.store.router().state.all_filtered(reported);
        all_filtered.tenants.retain(|name, _| is_listed(name));
        all_filtered.sources.retain(|_, _| tenant.is_none());

        // Records that were read during an outage lack its rejections, so they show no recovery.
        let ready = match code.is_success() {
            true => self.health.ready().1,
            false => ready_before,
        };
        Ok(Snapshot {
            sinks,
            ready: ready["status"].as_str().unwrap_or_default().to_owned(),
            fault: ready["reasons"]["store"].as_str().map(str::to_owned),
            is_disk_low: store.is_disk_low() && tenant.is_none(),
            counts,
            has_uncounted_hooks: store.has_uncounted_hooks(),
            is_delivery_paused: self.dispatcher.is_paused(),
            over_quota,
            hazards,
            all_filtered,
            records,
            owner,
        })
    }

    /// All sinks, or the one with this name.
    pub(super) async fn gather_sinks(
        &self,
        name: Option<&str>,
    ) -> Result<SinksSnapshot, StoreError> {
        let store = self.store.backend();
        let paused_tenants = store.paused_tenants().await?;
        let mut overview = store.overview().await?;
        let retries = self.retries(&overview).await;
        let configured = match name {
            Some(name) => {
                overview.sinks.retain(|sink| *sink.name == *name);
                Vec::from_iter(self.live.sink(name))
            }
            None => self.live.sinks(),
        };
        if store.fault().is_none() {
            // Without a response, the sinks keep the dead letters of their predecessors.
            let _ = timeout(QUERY_TIMEOUT, self.omit_predecessors(&mut overview)).await;
        }

        let mut notes = NotesByNode::new();
        let peers = self.read_peers(&mut overview, &mut notes).await;
        let own_notes = store.own_notes().clone();
        notes.insert(peers.as_ref().map(|peers| peers.own_id), own_notes);
        let nodes = store.cluster().map_or(1, |cluster| cluster.live_nodes());
        let paused_peers = notes.values().filter(|it| it.is_paused).count();
        let own_sinks = |tenant: &Arc<str>| self.live.exclusive_sinks(tenant);

        Ok(SinksSnapshot {
            sinks_of_paused_tenants: paused_tenants.keys().flat_map(own_sinks).collect(),
            are_nodes_paused: self.dispatcher.is_paused() && paused_peers + 1 >= nodes as usize,
            lacks_peers: peers.is_none() && store.cluster().is_some(),
            reports: self.reports(&overview, peers),
            overview,
            configured,
            broken: self.live.broken(),
            paused_tenants,
            retries,
            notes,
        })
    }

    /// Adds the notes of the other nodes and the lanes with key queues that they deliver, and returns
    /// their reports. `None`: the store serves one node, or did not respond.
    async fn read_peers(
        &self,
        overview: &mut Overview,
        notes: &mut NotesByNode,
    ) -> Option<PeerReports> {
        let store = self.store.backend();
        let cluster = store.cluster().filter(|_| store.fault().is_none())?;
        let reads = try_join3(
            cluster.peer_reports(),
            cluster.peer_notes(),
            cluster.keyed_lanes(),
        );
        let (reports, others, keyed) = timeout(QUERY_TIMEOUT, reads).await.ok()?.ok()?;
        notes.extend(others.into_iter().map(|(node, notes)| (Some(node), notes)));
        for sink in &mut overview.sinks {
            for (tenant, due) in keyed
                .get(&sink.name)
                .into_iter()
                .flat_map(|lanes| &lanes.due)
            {
                sink.lanes.add(tenant, *due);
            }
        }
        Some(reports)
    }

    /// What this node and the others have seen of the sinks, by name.
    fn reports(
        &self,
        overview: &Overview,
        others: Option<PeerReports>,
    ) -> HashMap<Arc<str>, NodeReports> {
        let (now, origin) = (overview.now, Moment::new(overview.now));
        let sinks = BTreeMap::from_iter(overview.sinks.iter().map(|sink| (&*sink.name, sink)));
        let own_id = others.as_ref().map(|others| others.own_id);
        let mut reports = HashMap::<_, NodeReports>::new();
        for own in self.store.backend().own_report(&self.dispatcher).iter() {
            if let Some(sink) = sinks.get(&*own.name) {
                let reports = reports.entry(Arc::clone(&own.name)).or_default();
                let report = SinkReport::new(own, &sink.lanes, origin, now);
                reports.concurrency = own.concurrency;
                reports.by_node.push((own_id, report));
            }
        }
        for (node, of_node) in others.unwrap_or_default().peers {
            for (sink, report) in of_node {
                let reports = reports.entry(sink).or_default();
                reports.by_node.push((Some(node), report));
            }
        }

        for sink in sinks.values().filter(|it| self.live.is_template(&it.name)) {
            reports
                .entry(Arc::clone(&sink.name))
                .or_default()
                .is_template = true;
        }
        reports
    }

    async fn records(&self, now: i64) -> Result<Records, StoreError> {
        let store = self.store.backend();
        let sources = self.live.sources().load_full();
        let rollout = store.router().rollout().await?;
        let routing = self.store.router().state;

        let (mut rejected, mut not_found) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for group in self.rejections(now, None).await? {
            // A request from before a name was reused was meant for the deleted tenant.
            let is_deleted = |tenant: &str| {
                routing.is_vacant(tenant) || !routing.life(tenant).has_time(group.last_at)
            };
            match NotFound::of(&group, &sources, &rollout, is_deleted) {
                Some(cause) => not_found.entry(cause).or_default().push(group),
                None => rejected.push(group),
            }
        }

        let usage = store.quarantine_usage().await?.into_iter();
        let usage = Vec::from_iter(usage.map(|source| (source.source_id, source.entries)));
        let (unrouted, is_unrouted_partial) = self.unrouted(None).await?;
        let dead_letters = self.dead_letters().await?;
        Ok(Records {
            quarantine: Quarantine {
                size: usage.iter().map(|(_, entries)| entries).sum(),
                sources: usage
                    .iter()
                    .filter(|(_, entries)| *entries > 0)
                    .map(|(id, _)| id.clone())
                    .collect(),
                streaks: self.streaks(usage, None).await?,
                ..Quarantine::default()
            },
            rejected,
            not_found,
            unrouted,
            is_unrouted_partial,
            is_latest_of_predecessor: self.is_of_predecessor(dead_letters.latest.as_ref()),
            dead_letters,
            replays: store.list_replays(None).await?,
            maintenance: store.maintenance_failures().await?,
            erasures: store.unfinished_erasures().await?,
            evictions: store.evictions().await?,
            rollout: Some(rollout),
        })
    }

    async fn records_of(&self, tenant: &Tenant, now: i64) -> Result<Records, StoreError> {
        let store = self.store.backend();
        let filter = tenant.restrict(Filter::default());
        let size = store
            .count_replayable(ReplayKind::Quarantine, &filter)
            .await?;

        let rejected = self.rejections(now, Some(tenant)).await?;
        let held = rejected.iter().filter(|it| it.quarantined && size > 0);
        let sources = held.filter_map(|it| it.source_id.clone()).collect();
        let mut quarantine = Quarantine {
            size,
            sources,
            ..Quarantine::default()
        };
        let usage = quarantine
            .sources
            .iter()
            .map(|id| (id.clone(), size))
            .collect();
        quarantine.streaks = self.streaks(usage, Some(tenant)).await?;

        let (unrouted, is_unrouted_partial) = self.unrouted(Some(&tenant.name)).await?;
        let mut evictions = store.evictions().await?;
        evictions.retain(|eviction| eviction.is_undelivered);
        Ok(Records {
            quarantine,
            rejected,
            unrouted,
            is_unrouted_partial,
            evictions,
            ..Records::default()
        })
    }

    /// `usage` has an upper bound of each source's quarantined requests.
    async fn streaks(
        &self,
        mut usage: Vec<(String, i64)>,
        tenant: Option<&Tenant>,
    ) -> Result<BTreeMap<String, i64>, StoreError> {
        let (store, mut streaks) = (self.store.backend(), BTreeMap::new());
        usage.retain(|(_, entries)| *entries >= CRITICAL_STREAK);
        if usage.is_empty() {
            return Ok(streaks);
        }

        let ids = Vec::from_iter(usage.iter().map(|(id, _)| id.as_str()));
        let mut last_hooks = Vec::from_iter(store.last_hooks(&ids, tenant).await?);
        // A source that has just accepted a hook is the least likely to be broken.
        last_hooks.sort_by_key(|(_, at)| *at);
        last_hooks.truncate(MAX_EXAMINED_SOURCES);

        for (source, at) in last_hooks {
            let mut filter = Filter {
                source_id: Some(source.clone()),
                since: Some(at),
                ..Filter::default()
            };
            if let Some(tenant) = tenant {
                filter = tenant.restrict(filter);
            }
            let count = store
                .count_replayable(ReplayKind::Quarantine, &filter)
                .await?;
            streaks.insert(source, count);
        }
        Ok(streaks)
    }

    /// The enqueued hooks that lack a route, and whether there may be more.
    async fn unrouted(&self, tenant: Option<&str>) -> Result<(Vec<Unrouted>, bool), StoreError> {
        let (store, total) = (self.store.clone(), self.store.backend().count_unrouted());
        let read = async move { store.backend().unrouted(MAX_EXAMINED_UNROUTED).await };
        let groups = self.caches.unrouted.get(total, read).await?;
        let is_listed = |group: &&Unrouted| {
            tenant.is_none_or(|tenant| *tenant_name(&group.tenant) == *tenant)
                && self
                    .store
                    .router()
                    .lacks_route(&group.source, &group.tenant)
        };
        let listed = groups.iter().filter(is_listed).cloned().collect();
        Ok((listed, total > MAX_EXAMINED_UNROUTED as u64))
    }

    async fn dead_letters(&self) -> Result<Arc<DeadLetters>, StoreError> {
        let (store, total) = (self.store.clone(), self.store.backend().counts().dead);
        let read = async move {
            let store = store.backend();
            let mut latest = store.list_dead_letters(&Filter::default(), None, 1).await?;
            Ok(DeadLetters {
                tenants: store.dead_letter_tenants(MAX_EXAMINED_DEAD_LETTERS).await?,
                latest: latest.entries.pop(),
            })
        };
        self.caches
            .dead_letters
            .get(total.max(0).cast_unsigned(), read)
            .await
    }

    async fn owner(&self, tenant: Tenant, overview: &Overview) -> Result<Owner, StoreError> {
        let store = self.store.backend();
        let mut sinks = BTreeMap::new();
        for name in self.live.own_sinks(&tenant.name) {
            let stored = overview.sinks.iter().find(|sink| *sink.name == *name);
            let all = stored.map_or(0, |sink| sink.counts.dead);
            let own = self.own_dead_letters(&tenant, &name, all).await?;
            sinks.insert(name, own);
        }
        let filter = tenant.restrict(Filter::default());
        Ok(Owner {
            sinks,
            pending: store.backlog_of(&tenant.name, None).await?.pending,
            dead_letters: store
                .count_dead_letters(&filter, MAX_COUNTED_DEAD_LETTERS)
                .await?,
            tenant,
        })
    }
}
