//! Notices that a swap has taken a sink off the route of a waiting delivery.

use std::sync::Arc;

use super::{NamedSink, RouteSnapshot, TenantRoutes};
use crate::contract::envelope::Envelope;

impl TenantRoutes {
    /// Whether the sink is on the hook's route, whatever its filter selects.
    pub(crate) fn is_on_route(&self, sink: &NamedSink, hook: &Envelope) -> bool {
        self.table.load().is_on_route(sink, hook)
    }

    /// Waits until the sink is no longer on the hook's route. Draining the routes does not end the
    /// wait, because the hook then has no other sink. `serial` is that of the routes that selected
    /// the sink. Cancel safe.
    pub(crate) async fn until_off_route(&self, sink: &NamedSink, serial: u64, hook: &Envelope) {
        let has_left = || {
            let table = self.table.load();
            table.serial != serial && !table.is_drained && !table.is_on_route(sink, hook)
        };

        loop {
            let rerouted = self.rerouted.notified();
            if has_left() {
                return;
            }
            rerouted.await;
        }
    }
}

impl RouteSnapshot {
    fn is_on_route(&self, sink: &NamedSink, hook: &Envelope) -> bool {
        let mut sinks = self.sinks_on_route(hook).iter();
        sinks.any(|it| Arc::ptr_eq(&it.slot.sink, &sink.slot.sink))
    }
}
