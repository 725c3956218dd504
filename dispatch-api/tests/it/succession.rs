//! Tests that a key's order is preserved when its sink is replaced with deliveries in flight.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::dispatch::MemoryOutbox;
use dispatch_api::plugin::{
    BuiltSink, Description, DrainReport, Fingerprint, Guarantees, Ordering,
};
use dispatch_api::routes::{NamedSink, RouteChange, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Sink};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::support::{NEVER, SECOND, Scripted, SinkResult, hook, settings, start, stored, table};

/// A sink's destination, identified by a deduplication scope or only by an address.
#[derive(Clone, Copy, Debug)]
enum Destination {
    Scope(&'static str),
    Address(&'static str),
}

/// An ordered sink whose ordering key is the tenant, and whose timeout is ten seconds.
#[derive(Debug)]
struct Fifo(Destination, Arc<Scripted>);

#[async_trait]
impl Sink for Fifo {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        self.1.deliver(hook, ctx).await
    }

    fn guarantees(&self) -> Guarantees {
        let guarantees = self.1.guarantees().with_timeout(10 * SECOND);
        match self.0 {
            Destination::Scope(scope) => {
                guarantees.with_dedup_scope(Fingerprint::of([scope.as_bytes()]))
            }
            Destination::Address(_) => guarantees,
        }
    }

    fn ordering_key(&self, hook: &Envelope, _: &DeliveryContext) -> Option<String> {
        hook.tenant_id().map(str::to_owned)
    }

    fn describe(&self) -> Option<Description> {
        let (Destination::Scope(address) | Destination::Address(address)) = self.0;
        Some(Description::new("test", "", address))
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.1.drain(deadline).await
    }
}

fn with_latency(time: Duration) -> Arc<Scripted> {
    Scripted::self_limited(Ordering::PerKey, move |_| (time, stored()))
}

fn fifo(name: &str, to: Destination, sink: &Arc<Scripted>) -> NamedSink {
    NamedSink::new(name, BuiltSink::new(Arc::new(Fifo(to, Arc::clone(sink)))))
}

fn replace(routes: &TenantRoutes, table: RouteTable) {
    drop(routes.apply(&RouteChange::replace_all(table)));
}

/// Returns the number of each hook, with the second in which the sink received it.
fn arrivals(sink: &Scripted) -> Vec<(u64, u64)> {
    Vec::from_iter(sink.calls().iter().map(|it| (it.number, it.at.as_secs())))
}

#[tokio::test(start_paused = true)]
async fn a_new_sink_waits_only_for_its_key_at_its_destination() {
    use Destination::{Address, Scope};
    let (waits, proceeds) = ([(4, 1), (2, 5), (3, 5)], [(2, 1), (3, 1), (4, 1)]);
    for (from, to, expected) in [
        (Scope("a"), Scope("a"), waits),
        (Address("a"), Address("a"), waits),
        (Scope("a"), Scope("b"), proceeds),
        (Address("a"), Address("b"), proceeds),
    ] {
        for has_dispatcher in [false, true] {
            let (old, new) = (with_latency(5 * SECOND), with_latency(SECOND));
            let running = start(
                MemoryOutbox::new(),
                settings(),
                table([fifo("main", from, &old)]),
            );
            for (number, tenant) in [(1, "acme"), (2, "acme"), (3, "acme"), (4, "globex")] {
                let (routes, hook) = (Arc::clone(&running.routes), hook(number, tenant));
                if has_dispatcher {
                    running
                        .outbox
                        .push(&hook, routes.route(&hook).unwrap().sinks);
                } else {
                    tokio::spawn(async move { routes.deliver_batched(&hook).await.unwrap() });
                }
                // Hooks 2 and 3 form one wave.
                if number != 2 {
                    sleep(SECOND / 100).await;
                }
                if number == 1 {
                    sleep(SECOND).await;
                    // The old sink stays routed for the other tenants.
                    let own = [fifo("own", to, &new)];
                    let tenants = RouteTable::new().with_tenant("acme", own.clone());
                    let change = RouteChange::set(tenants.with_tenant("globex", own));
                    drop(running.routes.apply(&change));
                }
            }
            sleep(10 * SECOND).await;
            // If hook 1 failed, a dispatcher would move it to the new sink, whatever its destination.
            let expected = if has_dispatcher { waits } else { expected };
            assert_eq!(arrivals(&new), expected, "{from:?} {to:?} {has_dispatcher}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn two_sinks_of_one_route_do_not_wait_for_each_other() {
    let sink = with_latency(SECOND);
    let routes = TenantRoutes::new(table(
        ["a", "b"].map(|name| fifo(name, Destination::Scope("a"), &sink)),
    ));
    let hooks = [1, 2].map(|number| hook(number, "acme"));
    join_all(hooks.iter().map(|hook| routes.deliver(hook))).await;
    assert_eq!(arrivals(&sink), [(1, 0), (1, 0), (2, 0), (2, 0)]);
}

#[tokio::test(start_paused = true)]
async fn an_unpolled_delivery_blocks_until_its_response_or_for_one_timeout() {
    for (time, blocked_seconds) in [(NEVER, 10), (SECOND, 1)] {
        let (old, new) = (with_latency(time), with_latency(SECOND));
        let routes = TenantRoutes::new(table([fifo("main", Destination::Scope("a"), &old)]));
        let [first, second] = [1, 2].map(|number| hook(number, "acme"));
        let mut stalled = Box::pin(routes.deliver(&first));
        assert!((&mut stalled).now_or_never().is_none());
        replace(
            &routes,
            table([fifo("main", Destination::Scope("a"), &new)]),
        );
        routes.deliver(&second).await.unwrap();
        assert_eq!(arrivals(&new), [(2, blocked_seconds)]);

        // An abandoned delivery must not succeed, because it would be out of order.
        match stalled.await {
            Ok(_) => assert_eq!(time, SECOND),
            Err(error) => assert!(time == NEVER && error.is_retryable()),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_backlog_at_the_old_sink_is_not_overtaken_or_abandoned() {
    let old = Scripted::self_limited(Ordering::PerKey, |call| {
        (8 * SECOND * call.number as u32, stored())
    });
    let new = with_latency(SECOND);
    let routes = TenantRoutes::new(table([fifo("main", Destination::Scope("a"), &old)]));
    let hooks = [1, 2, 3].map(|number| hook(number, "acme"));
    let later = async {
        replace(
            &routes,
            table([fifo("main", Destination::Scope("a"), &new)]),
        );
        let hook = hook(4, "acme");
        let error = routes.deliver(&hook).await.unwrap_err();
        routes.deliver_remaining(&hook, error).await.unwrap();
    };
    let (earlier, ()) =
        tokio::join!(biased; join_all(hooks.iter().map(|it| routes.deliver(it))), later);
    assert!(earlier.iter().all(Result::is_ok));
    assert_eq!(arrivals(&new), [(4, 24)]);
}
