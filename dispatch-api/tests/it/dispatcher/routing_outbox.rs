//! Tests the dispatcher with an outbox that routes deliveries itself.

use std::sync::{Arc, Mutex};

use dispatch_api::__private::prelude::*;
use dispatch_api::dispatch::{Claim, DueDelivery, End, Ended, Outbox, OutboxError};
use dispatch_api::message::HeaderForwarding;
use dispatch_api::plugin::Ordering;
use dispatch_api::routes::{NamedSink, RouteChange, RouteSnapshot, RouteTable};
use tokio::time::sleep;

use crate::support::{
    SECOND, Scripted, access_denied, hook, named, settings, start, stored, table,
};

/// An outbox that hands out each delivery once, and never wakes the dispatcher.
#[derive(Default)]
pub(crate) struct OneShotOutbox {
    moves_backlogs: bool,
    due: Mutex<Vec<DueDelivery<u64>>>,
    ends: Mutex<Vec<(u64, String)>>,
    routes: Mutex<Option<Arc<RouteSnapshot>>>,
}

impl OneShotOutbox {
    pub(crate) fn new(due: impl IntoIterator<Item = DueDelivery<u64>>) -> Self {
        Self {
            due: Mutex::new(due.into_iter().collect()),
            ..Self::default()
        }
    }

    fn moving_backlogs(mut self) -> Self {
        self.moves_backlogs = true;
        self
    }

    /// Returns how each delivery ended, ordered by hook number.
    fn ends(&self) -> Vec<String> {
        let mut ends = self.ends.lock().unwrap().clone();
        ends.sort();
        ends.into_iter().map(|(_, end)| end).collect()
    }
}

impl Outbox for OneShotOutbox {
    type Key = u64;

    fn has_unique_ids(&self) -> bool {
        true
    }

    async fn claim(&self, claim: &mut Claim<u64>) -> Result<(), OutboxError> {
        if self.moves_backlogs {
            claim.set_moves_backlogs();
        }
        *self.routes.lock().unwrap() = claim.routes().cloned();
        self.due.lock().unwrap().retain(|due| {
            // A placeholder has no capacity, but an outbox may hand out its deliveries anyway.
            let fits =
                claim.left(&due.sink, due.envelope.tenant_id()) > 0 || &*due.sink == "broken";
            if fits {
                claim.push(due.clone());
            }
            !fits
        });
        Ok(())
    }

    async fn settle(&self, ended: &[Ended<u64>]) -> Result<(), OutboxError> {
        let ends = ended.iter().map(|ended| {
            let end = match &ended.end {
                End::Delivered(_) => "delivered".to_owned(),
                End::Retry(_, error) => format!("retry {}", error.code()),
                End::Dead(error) => format!("dead {}", error.code()),
                End::NotTried => "not tried".to_owned(),
                End::Moved(..) => "moved".to_owned(),
            };
            (ended.delivery.key, end)
        });
        self.ends.lock().unwrap().extend(ends);
        Ok(())
    }

    async fn wait(&self) {
        std::future::pending::<()>().await;
    }
}

pub(crate) fn due(number: u64, sink: &str) -> DueDelivery<u64> {
    DueDelivery::new(number, hook(number, "acme"), sink)
}

#[tokio::test(start_paused = true)]
async fn a_delivery_is_sent_only_to_the_destination_that_it_was_claimed_for() {
    let sink = Scripted::new(|_| (SECOND, stored()));
    let routes = |destination| table([named("main", &sink).with_destination(destination)]);
    let deliveries = (0..6).map(|number| {
        let destination = if number == 0 { "new" } else { "old" };
        due(number, "main").with_destination(destination.into())
    });
    let running = start(OneShotOutbox::new(deliveries), settings(), routes("old"));
    sleep(SECOND / 2).await;
    assert_eq!(running.outbox.ends(), ["not tried"]);

    // The last delivery is still waiting for a request slot.
    drop(running.routes.apply(&RouteChange::set(routes("new"))));
    sleep(5 * SECOND).await;
    assert_eq!(sink.numbers(), [1, 2, 3, 4]);
    assert_eq!(running.outbox.ends()[5], "not tried");
}

#[tokio::test(start_paused = true)]
async fn a_directed_delivery_goes_to_its_sink_on_any_route_and_is_never_moved() {
    for has_source in [true, false] {
        let main = Scripted::new(|_| (SECOND, stored()));
        let other = Scripted::new(|call| match call.number {
            0 => (SECOND, stored()),
            _ => (SECOND, access_denied()),
        });
        let sinks = [named("other", &other), NamedSink::unavailable("broken")];
        let mut routes = RouteTable::new().with_source("stripe", sinks, HeaderForwarding::Default);
        if has_source {
            routes = routes.merge(table([named("main", &main)]));
        }
        let deliveries = (0..).zip(["other", "other", "broken", "removed"]);
        let outbox =
            OneShotOutbox::new(deliveries.map(|(number, sink)| due(number, sink).directed()));
        let running = start(outbox, settings(), routes);
        sleep(5 * SECOND).await;
        let expected = [
            "delivered",
            "dead AccessDenied",
            "retry RouteSuspended",
            "dead RouteRemoved",
        ];
        assert_eq!(running.outbox.ends(), expected);
        assert!(main.calls().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_claim_has_the_routes_that_it_was_prepared_for() {
    assert!(Claim::<u64>::new(&settings()).routes().is_none());
    let running = start(OneShotOutbox::new([]), settings(), RouteTable::new());
    for name in ["first", "second"] {
        let sink = named(name, &Scripted::new(|_| (SECOND, stored())));
        drop(running.routes.apply(&RouteChange::set(table([sink]))));
        sleep(SECOND).await;
        let seen = running.outbox.routes.lock().unwrap().clone().unwrap();
        assert!(Arc::ptr_eq(&seen, &running.routes.snapshot()));
    }
}

#[tokio::test(start_paused = true)]
async fn unroutable_deliveries_are_released_to_an_outbox_that_moves_backlogs() {
    let sink = Scripted::self_limited(Ordering::PerKey, |_| (SECOND, stored()));
    let routes = table([named("main", &sink), NamedSink::unavailable("broken")]);
    let deliveries = [due(0, "main"), due(1, "removed"), due(2, "broken")];
    let running = start(
        OneShotOutbox::new(deliveries).moving_backlogs(),
        settings(),
        routes,
    );
    sleep(2 * SECOND).await;
    assert_eq!(
        running.outbox.ends(),
        ["delivered", "not tried", "not tried"]
    );
}
