//! Decides whether a sink of an operator's choice takes a hook.
//!
//! `replay --to` creates an ordinary delivery, which follows route changes, only if the sink is on
//! the hook's route and the hook has been routed to some sink before.
//!
//! Any other delivery that it creates follows the sink's name. If the sink is removed or gets
//! another destination, the delivery moves to the sink that now has that name, provided that this
//! sink takes the hook. Otherwise the delivery is dead-lettered as `RouteRemoved`. It is always
//! dead-lettered if the hook was once routed to the chosen sink.

use dispatch_api::Envelope;

use super::decide::{Judge, Unread};
use crate::model::{Delivery, Origin, SinkId, Target};
use crate::routing::table::lookup::CATALOG;
use crate::routing::table::route::Member;

impl<'a> Judge<'a> {
    /// The new delivery to the sink that has this name now, if that takes the hook. On the hook's
    /// route, it is an ordinary one, unless the hook has been routed to no sink (`served`): that hook
    /// must remain among the filtered ones.
    pub(super) fn send_to(
        self,
        name: &str,
        delivery: &Delivery,
        served: &[SinkId],
    ) -> Result<Option<Target>, Unread> {
        let mut sinks = self.view.ids(name).into_iter();
        let Some(sink) = sinks.find(|id| self.view.active.uses(id) > 0) else {
            return Ok(None);
        };
        let origin = match !served.is_empty() && self.is_on_route(&sink, delivery) {
            true => Origin::Moved,
            false => Origin::Directed,
        };
        let hook = delivery.envelope.as_ref().ok_or(Unread)?;
        Ok(self.takes(hook, &sink).then_some(Target { sink, origin }))
    }

    pub(super) fn is_on_route(self, sink: &SinkId, delivery: &Delivery) -> bool {
        let route = self.routes.resolve(&delivery.source, &delivery.tenant);
        route.member(sink).is_some()
            && !route.is_lost(&delivery.tenant)
            && !self
                .view
                .active
                .has_ended(&delivery.tenant, delivery.key.hook)
    }

    /// Whether a sink of an operator's choice takes a hook.
    pub(crate) fn takes(self, hook: &Envelope, sink: &SinkId) -> bool {
        let tenant = hook.tenant_id().unwrap_or_default();
        let route = self.routes.resolve(hook.source_id(), tenant);
        let name = self.view.label(sink);
        // The name of an API-managed source's sink starts with the id of that source.
        let managed_source = name
            .rsplit_once('.')
            .map(|(source, _)| self.routes.source(source));
        let own_routes = [Some(self.routes.tenant(tenant)), managed_source]
            .into_iter()
            .flatten();
        let mut own_routes = own_routes.filter(|own| {
            own.is_in_use()
                && own
                    .source
                    .tenant
                    .as_deref()
                    .is_none_or(|only| only == tenant)
        });

        let place = route
            .member(sink)
            .or_else(|| own_routes.find_map(|own| own.member(sink)));
        let place = place
            .or_else(|| route.source.member(sink))
            .or_else(|| self.elsewhere(tenant, sink));
        let Some(place) = place else {
            return false;
        };

        let routed = route.source.select(hook, &[place]);
        let is_unreadable =
            route.source.source.dead_letters_unreadable && !routed.undecided.is_empty();
        !routed.sinks.is_empty() && !is_unreadable
    }

    /// The place of a file's sink that is not on the hook's route, unless it is another tenant's own.
    fn elsewhere(self, tenant: &str, sink: &SinkId) -> Option<&'a Member> {
        let active = &self.view.active;
        let in_file = self.routes.source(CATALOG).member(sink)?;
        let mut sources = active.table.replaceable_sources(tenant);
        let shared = sources.find_map(|source| self.routes.source(source).member(sink));
        let is_foreign = active.only_tenant(sink).is_some_and(|only| only != tenant);
        shared.or((!is_foreign).then_some(in_file))
    }
}
