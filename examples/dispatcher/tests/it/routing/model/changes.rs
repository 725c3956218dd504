//! Route changes, through the API and through the file.

use super::choices::Choices;
use super::config::{Config, Verdict};
use super::hook::{Hook, Origin, Outcome, State};
use super::route::{Route, Sink, Successors};
use super::{Model, Pauses, Response, SHARED, Skip};
use crate::routing::fault::{Kind, Result};
use crate::routing::operation::{
    API_SOURCE, FILE_SOURCES, File, Name, Operation, Removal, Scope, TENANTS, Tenant, Write,
};

impl Model {
    pub(super) fn write(
        &mut self,
        tenant: Tenant,
        write: &Write,
        response: &Response,
        choices: &mut Choices,
    ) -> Result {
        response.expect(&self.statuses(tenant, write))?;
        if response.status != 200 {
            return Ok(());
        }
        let mut config = self.config.clone();
        match write {
            Write::PutTenant(entries) => {
                config.cleared.remove(tenant);
                config.tenants.insert(tenant, entries.clone());
            }
            Write::CreateSource(entries) | Write::ReplaceSource(entries) => {
                config.sources.insert(tenant, entries.clone());
            }
            Write::DeleteSource(_) => {
                config.sources.remove(tenant);
                let hooks = self.hooks.values_mut();
                for hook in hooks.filter(|it| (it.tenant, it.source) == (tenant, API_SOURCE)) {
                    hook.pending_mut()
                        .for_each(|it| it.state = State::Dead(None));
                }
            }
            Write::DeleteTenant(removal) => {
                self.delete_tenant(tenant, *removal);
                return Ok(());
            }
        }
        config.identify_sinks();
        self.change(config, &response.pauses, choices)
    }

    /// The deleted names that the operation would use, and that the driver must therefore reuse.
    pub(crate) fn names_to_reuse(&self, operation: &Operation) -> Vec<Tenant> {
        let model = self.origin_of(operation);
        let is_used = |name: &Tenant| match operation {
            Operation::Write(tenant, write @ (Write::PutTenant(_) | Write::CreateSource(_)))
            | Operation::DryRun(tenant, write @ (Write::PutTenant(_) | Write::CreateSource(_))) => {
                tenant == name && !model.rejects_name(tenant, write)
            }
            Operation::Reload(file)
            | Operation::Restart(file)
            | Operation::Crash(file)
            | Operation::Restore(file) => {
                let (_, verdict) = model.config.with_file(file);
                file.tenants.contains_key(name) && matches!(verdict, Verdict::Valid)
            }
            _ => false,
        };
        model.vacant.iter().copied().filter(is_used).collect()
    }

    /// The driver reuses no name for a source that would be rejected afterwards.
    fn rejects_name(&self, tenant: Tenant, write: &Write) -> bool {
        self.vacant.contains(tenant)
            && match write {
                Write::CreateSource(entries) => self.config.rejects_source(tenant, entries),
                Write::ReplaceSource(_) => true,
                _ => false,
            }
    }

    /// The statuses that a write may get.
    pub(super) fn statuses(&self, tenant: Tenant, write: &Write) -> Vec<u16> {
        if self.rejects_name(tenant, write) {
            return vec![409];
        }
        let hooks = self.hooks_that_take_name(tenant, write);
        if hooks.iter().any(|hook| self.is_certainly_stored(hook)) {
            return vec![409];
        }

        let mut statuses = self.statuses_by_definitions(tenant, write);
        // Retention may have deleted the last of them since the last step.
        statuses.extend((!hooks.is_empty()).then_some(409));
        statuses
    }

    /// The hooks of a tenant without a definition, which keep the API from defining it again.
    fn hooks_that_take_name(&self, tenant: Tenant, write: &Write) -> Vec<&Hook> {
        if matches!(write, Write::DeleteTenant(_) | Write::DeleteSource(_))
            || self.config.has_tenant(tenant)
            || self.config.has_source(tenant, API_SOURCE)
            || self.vacant.contains(tenant)
        {
            return Vec::new();
        }

        let hooks = self.hooks.values();
        let own = hooks.filter(|hook| hook.tenant == tenant && !hook.is_ended);
        own.filter(|hook| self.declared.contains(tenant) || !hook.is_unrouted())
            .collect()
    }

    fn is_certainly_stored(&self, hook: &Hook) -> bool {
        !(self.has_short_retention && hook.is_finished())
    }

    fn statuses_by_definitions(&self, tenant: Tenant, write: &Write) -> Vec<u16> {
        let config = &self.config;
        let has_source = config.sources.contains_key(tenant);
        let mut backlog = self.pending().filter(|(.., hook, _)| hook.tenant == tenant);
        let rejections = match write {
            Write::PutTenant(entries) => {
                let entries = entries.as_deref().unwrap_or_default();
                [
                    (409, config.has_sinks_in_file(tenant)),
                    (400, config.has_unknown_reference(entries)),
                ]
            }
            Write::CreateSource(entries) => [
                (409, has_source),
                (400, config.rejects_source(tenant, entries)),
            ],
            Write::ReplaceSource(entries) => [
                (404, !has_source),
                (400, config.rejects_source(tenant, entries)),
            ],
            Write::DeleteSource(removal) => {
                let has_backlog = backlog.any(|(.., hook, _)| hook.source == API_SOURCE);
                let is_blocked = has_backlog && *removal == Removal::IfDrained;
                [(404, !has_source), (409, is_blocked)]
            }
            Write::DeleteTenant(removal) => {
                let has_backlog = backlog.next().is_some();
                let is_blocked = has_backlog && *removal == Removal::IfDrained;
                let is_in_file = config.file.tenants.contains_key(tenant);
                let is_living = !self.vacant.contains(tenant);
                let hooks = self.hooks.values();
                let hooks = Vec::from_iter(hooks.filter(|it| it.tenant == tenant && !it.is_ended));
                let is_kept = |hook: &&Hook| self.is_certainly_stored(hook);
                let exists = config.has_tenant(tenant)
                    || has_source
                    || has_backlog
                    || self.pauses.tenants.contains(tenant)
                    || is_living && (self.declared.contains(tenant) || hooks.iter().any(is_kept));
                let is_unknown = !exists && *removal != Removal::Erase;
                if is_unknown && is_living && !hooks.is_empty() {
                    // Retention may have deleted its last hook since the last step.
                    return vec![200, 404];
                }
                [(404, is_unknown), (409, is_in_file || is_blocked)]
            }
        };
        let rejections = rejections.into_iter().filter(|(_, applies)| *applies);
        let statuses: Vec<_> = rejections.map(|(status, _)| status).collect();
        if statuses.is_empty() {
            vec![200]
        } else {
            statuses
        }
    }

    /// Ends a tenant's generation: a new tenant of that name inherits nothing.
    fn delete_tenant(&mut self, tenant: Tenant, removal: Removal) {
        self.vacant.insert(tenant);
        self.abandon(&Scope::Tenant(tenant));
        for hook in self.hooks.values_mut().filter(|hook| hook.tenant == tenant) {
            hook.is_ended = true;
            hook.listed_by.clear();
        }
        if removal == Removal::Erase {
            self.hooks.retain(|_, hook| hook.tenant != tenant);
            self.erased_since_backup.insert(tenant);
        }
        self.config.tenants.remove(tenant);
        self.config.sources.remove(tenant);
        self.config.identify_sinks();
        self.keys.retain(|(owner, ..), _| *owner != tenant);
        self.pauses.tenants.remove(tenant);
        self.pauses.sinks.retain(|sink| !sink.starts_with(tenant));
        self.paused_names.retain(|sink| !sink.starts_with(tenant));
        self.advance_routes();
    }

    pub(super) fn skip_of_file(&self, file: &File, is_start: bool) -> Option<Skip> {
        let (config, verdict) = self.config.with_file(file);
        match verdict {
            Verdict::Invalid | Verdict::Doubtful if is_start => Some(Skip::BreaksTenant),
            Verdict::Invalid => None,
            // The driver would reuse the name for a reload that may fail.
            Verdict::Doubtful if self.vacant.iter().any(|it| config.has_tenant(it)) => {
                Some(Skip::BreaksTenant)
            }
            _ if config
                .cleared
                .iter()
                .any(|it| !file.tenants.contains_key(it)) =>
            {
                Some(Skip::BreaksTenant)
            }
            _ => (!self.can_pass_pauses_on(&config)).then_some(Skip::HeldAtFormerSink),
        }
    }

    /// Not if a shared source has a backlog at a paused sink, and replaces that with one that is in
    /// use and not paused.
    fn can_pass_pauses_on(&self, config: &Config) -> bool {
        let is_paused = |sink: &Sink| self.pauses.sinks.contains(&sink.name);
        let routes = self.routes.values().filter(|route| route.has_source);
        let running = Vec::from_iter(routes.flat_map(Route::sinks).filter(|it| !is_paused(it)));
        FILE_SOURCES.iter().all(|source| {
            let (old, new) = (
                self.config.list(SHARED, source),
                config.list(SHARED, source),
            );
            let Some((old, new)) = old.zip(new) else {
                return true;
            };
            let has_backlog = |sink: &Sink| {
                let mut pending = self.pending();
                pending.any(|(.., hook, name)| hook.source == *source && name == sink.name)
            };
            old.sinks
                .iter()
                .filter(|it| is_paused(it) && has_backlog(it))
                .all(|sink| {
                    let successors = Successors::in_change(&old.sinks, &new.sinks, sink.id);
                    let mut successors = successors.all();
                    successors.all(|new| running.iter().all(|it| it.id != new.id))
                })
        })
    }

    pub(super) fn load(
        &mut self,
        file: &File,
        response: &Response,
        choices: &mut Choices,
    ) -> Result {
        let (config, verdict) = self.config.with_file(file);
        response.expect(match verdict {
            Verdict::Valid => &[200],
            Verdict::Doubtful => &[200, 400],
            Verdict::Invalid => &[400],
        })?;
        if response.status != 200 {
            return Ok(());
        }
        if response.follows_killed_node && file.shape() == self.config.file.shape() {
            self.send_by_own_options(&config, choices);
        }
        self.change(config, &response.pauses, choices)
    }

    /// Nodes that differ only in options agree, and each sends the backlog to its own destination,
    /// unless the sink keeps order.
    fn send_by_own_options(&mut self, config: &Config, choices: &mut Choices) {
        let sinks = config.sinks();
        for (id, index) in self.unpaused() {
            let place = &self.hooks[&id].deliveries[index].place;
            if sinks.values().all(|sink| sink.id != place.sink)
                && !self.is_ordered(&place.name)
                && choices.either(format!("sends {index} of {id} before the change"))
            {
                self.attempt_at(sinks[&place.name].url, id, index);
            }
        }
    }

    pub(super) fn advance_routes(&mut self) {
        let declared = TENANTS.into_iter().filter(|it| self.config.has_tenant(it));
        self.declared.extend(declared);
        for tenant in TENANTS.into_iter().chain([SHARED]) {
            for source in FILE_SOURCES.into_iter().chain([API_SOURCE]) {
                let shared = self.routes.get(&(SHARED, source));
                let last_shared = shared.and_then(|route| route.lists.last()).cloned();
                let route = self.routes.entry((tenant, source)).or_default();
                route.has_source = self.config.has_source(tenant, source);
                self.known_sources
                    .extend(route.has_source.then_some((tenant, source)));
                if let Some(list) = self.config.list(tenant, source) {
                    route.advance(list);
                } else if route.lists.last().is_some_and(|list| list.is_own) {
                    // The tenant has given up its own sinks for the last ones of a removed source.
                    last_shared.into_iter().for_each(|list| route.advance(list));
                }
            }
        }
    }

    /// The hooks that have arrived since the deletion belong to the deleted tenant.
    fn reuse_name(&mut self, tenant: Tenant, choices: &mut Choices) {
        self.vacant.remove(tenant);
        self.keys.retain(|(owner, ..), _| *owner != tenant);
        for hook in self.hooks.values_mut().filter(|hook| hook.tenant == tenant) {
            hook.is_ended = true;
            for delivery in hook.pending_mut() {
                delivery.state = State::Dead(Some("TenantRemoved"));
            }
            if !hook.listed_by.is_empty()
                && choices.either("a new tenant ends the replays of its predecessor")
            {
                hook.listed_by.clear();
            }
        }
    }

    /// Moves every pending delivery to its place under a new configuration.
    fn change(&mut self, config: Config, pauses: &Pauses, choices: &mut Choices) -> Result {
        for tenant in self.vacant.clone() {
            if config.has_tenant(tenant) || config.has_source(tenant, API_SOURCE) {
                self.reuse_name(tenant, choices);
            }
        }
        let before = self.clone();
        self.config = config;
        self.advance_routes();
        self.pass_pauses_on(&before, pauses)?;
        self.follow_renames();
        for (id, earlier) in &before.hooks {
            let hook = &self.hooks[id];
            let (context, mut outcomes) = (self.context(hook), Vec::new());
            for (index, delivery) in hook.deliveries.iter().enumerate() {
                let place = &delivery.place;
                if delivery.state != State::Pending || place.is_unrouted() {
                    continue;
                }
                if delivery.origin != Origin::Routed {
                    outcomes.push((index, self.follow_name(hook, delivery, choices).outcome));
                    continue;
                }
                let (old, new) = (&context.route.lists[place.list], context.route.sinks());
                let successors = match self.switches_with_source(&before, hook.tenant, hook.source)
                {
                    true => hook.successors(place, context, choices),
                    false => Successors::in_change(&old.sinks, new, place.sink),
                };
                let outcome = hook.outcome(place, successors, context, choices);
                let old_name = &earlier.deliveries[index].place.name;
                if before.pauses.sinks.contains(old_name) {
                    self.check_still_held(hook.tenant, old_name, &outcome)?;
                }
                outcomes.push((index, outcome));
            }
            self.update(*id, |hook, context| hook.follow(outcomes, context, choices));
        }
        Ok(())
    }

    pub(super) fn follow_renames(&mut self) {
        let hooks = self.hooks.values_mut();
        for delivery in hooks.flat_map(|hook| &mut hook.deliveries) {
            if let Some(name) = self.config.identities.last_name(delivery.place.sink) {
                delivery.place.name.clone_from(name);
            }
        }
    }

    /// Whether a tenant changes between shared and own sinks while the shared ones change too. The
    /// rules allow that to count as one change or as two.
    fn switches_with_source(&self, before: &Self, tenant: Tenant, source: Name) -> bool {
        let is_own = |model: &Self| Some(model.routes[&(tenant, source)].lists.last()?.is_own);
        let shared = |model: &Self| Some(model.routes.get(&(SHARED, source))?.sinks().to_vec());
        is_own(before) != is_own(self) && shared(before) != shared(self)
    }

    fn check_still_held(&self, tenant: Tenant, paused: &str, outcome: &Outcome) -> Result {
        let sinks = outcome.sinks();
        match sinks.iter().find(|it| !self.pauses.holds(tenant, &it.name)) {
            Some(Sink { name, .. }) => Err(Kind::Pause.fault(format!(
                "the backlog of {tenant} at the paused sink {paused} is not paused at {name}"
            ))),
            None => Ok(()),
        }
    }

    /// Adopts the service's pauses after a change, if they include the required ones and only
    /// allowed ones.
    fn pass_pauses_on(&mut self, before: &Self, found: &Pauses) -> Result {
        let (old_sinks, new_sinks) = (before.config.sinks(), self.config.sinks());
        let mut required = before.pauses.clone();
        required.sinks.retain(|name| {
            self.is_on_a_route(name)
                && old_sinks
                    .get(name)
                    .is_some_and(|old| old.url == new_sinks[name].url)
        });
        let mut allowed = Pauses {
            sinks: before.paused_names.clone(),
            tenants: before.pauses.tenants.clone(),
        };
        let files = (before.config.file_sinks(), self.config.file_sinks());
        let routes = self.routes.iter();
        let changes = routes.map(|(key, new)| (key.0, before.routes[key].sinks(), new.sinks()));
        for (tenant, old, new) in changes.chain([(SHARED, &*files.0, &*files.1)]) {
            for sink in old
                .iter()
                .filter(|it| before.paused_names.contains(&it.name))
            {
                for successor in Successors::in_change(old, new, sink.id).all() {
                    allowed.sinks.insert(successor.name.clone());
                    let mut in_use = before.routes.values().flat_map(Route::sinks);
                    if successor.id != sink.id && in_use.any(|it| it.id == successor.id) {
                        allowed.tenants.insert(tenant.to_owned());
                    }
                }
            }
        }
        for (&(tenant, source), route) in &self.routes {
            let mut old = before.routes[&(tenant, source)].sinks().iter();
            if self.switches_with_source(before, tenant, source)
                && old.any(|sink| before.paused_names.contains(&sink.name))
            {
                allowed.tenants.insert(tenant.to_owned());
                allowed
                    .sinks
                    .extend(route.sinks().iter().map(|sink| sink.name.clone()));
            }
        }
        if !required.is_subset(found) || !found.is_subset(&allowed) {
            let text = format!("found {found:?}, required {required:?}, allowed {allowed:?}");
            return Err(Kind::Pause.fault(text));
        }
        self.pauses = found.clone();
        self.paused_names.extend(found.sinks.iter().cloned());
        Ok(())
    }
}

impl Pauses {
    fn is_subset(&self, other: &Self) -> bool {
        self.sinks.is_subset(&other.sinks) && self.tenants.is_subset(&other.tenants)
    }
}
