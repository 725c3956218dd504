//! Tests which instance of a sink the routes use, and when they drain it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dispatch_api::plugin::{
    BuildError, BuiltSink, DrainReport, Guarantees, HostServices, InterceptedSink, Interceptor,
    Problems, Registry, SinkPlugin,
};
use dispatch_api::routes::{DeliverError, NamedSink, RouteChange, SwapReport, TenantRoutes};
use dispatch_api::{
    DeliveryContext, Envelope, ErrorClass, Field, Outcome, Receipt, Sink, SinkError,
};
use serde_json::{Value, json};
use sink_testkit::doubles::{MemoryClaimCheck, RecordingSink};
use tokio::time::Instant;

use crate::support::{SECOND, Scripted, hook, stored, table};

/// A plugin whose sink fails to build while the variable `BROKEN` is set.
static PLUGIN: SinkPlugin = SinkPlugin::new(
    "test",
    "",
    || json!({}),
    |_, services| {
        let mut problems = Problems::new();
        if services.env("BROKEN").is_some() {
            problems.add("file", "is missing");
        }
        problems.into_result(Arc::new(RecordingSink::new()) as _)
    },
);

fn registry() -> Registry {
    Registry::with([&PLUGIN]).unwrap()
}

fn built_by_registry(services: &HostServices) -> BuiltSink {
    registry().build("test", &json!({}), services).unwrap()
}

fn built_directly() -> BuiltSink {
    BuiltSink::new(Arc::new(RecordingSink::new()))
}

fn routes_to(sink: &BuiltSink) -> TenantRoutes {
    TenantRoutes::new(table([NamedSink::new("main", sink.clone())]))
}

async fn swap(routes: &TenantRoutes, sink: &BuiltSink) -> SwapReport {
    let table = table([NamedSink::new("main", sink.clone())]);
    routes.swap(table, Instant::now()).await
}

#[tokio::test]
async fn a_running_sink_is_reused_only_for_an_equal_build() {
    let services = HostServices::new();
    let own_store = services
        .clone()
        .with_claim_check(Arc::new(MemoryClaimCheck::new()));
    let mut overwritten = built_by_registry(&services);
    overwritten.sink = built_directly().sink;
    for (case, new, drained) in [
        (
            "a clone of the services",
            built_by_registry(&services.clone()),
            0,
        ),
        ("other services", built_by_registry(&HostServices::new()), 1),
        ("another claim check", built_by_registry(&own_store), 1),
        ("overwritten", overwritten, 1),
    ] {
        let report = swap(&routes_to(&built_by_registry(&services)), &new).await;
        assert_eq!(report.drained.len(), drained, "{case}");
    }
}

#[tokio::test]
async fn a_swap_back_is_rejected_whole_if_the_sink_cannot_be_built_again() {
    static IS_BROKEN: AtomicBool = AtomicBool::new(false);
    let environment = |_: &str| IS_BROKEN.load(Ordering::Relaxed).then(|| "1".to_owned());
    let named = built_by_registry(&HostServices::new().with_environment(environment));
    IS_BROKEN.store(true, Ordering::Relaxed);
    let drained = BuildError::Drained.to_string();
    for (old, cause) in [(built_directly(), &*drained), (named, "file: is missing")] {
        let (routes, current) = (routes_to(&old), RecordingSink::new());
        swap(&routes, &BuiltSink::new(Arc::new(current.clone()))).await;
        let report = swap(&routes, &old).await;
        assert_eq!(report.rejected["main"].to_string(), cause);
        assert_eq!(report.drained, []);
        routes.deliver(&hook(1, "acme")).await.unwrap();
        assert_eq!(current.hooks().len(), 1);
    }
}

#[tokio::test]
async fn a_sink_is_drained_only_when_no_route_in_the_process_uses_it() {
    let sink = built_directly();
    let [first, second, dropped] = [(); 3].map(|()| routes_to(&sink));
    drop(dropped);
    assert_eq!(first.drain(Instant::now()).await.drained, []);

    let retired = second.apply(&RouteChange::replace_all(table([])));
    swap(&second, &sink).await;
    assert_eq!(retired.drain(Instant::now()).await.drained, []);
    second.deliver(&hook(1, "acme")).await.unwrap();
    assert_eq!(second.drain(Instant::now()).await.drained.len(), 1);
}

#[derive(Debug)]
struct Wrapper(Arc<dyn Sink>);

#[async_trait::async_trait]
impl Sink for Wrapper {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> Result<Receipt, SinkError> {
        Ok(self.0.deliver(hook, ctx).await?.with_provider_id("wrapped"))
    }

    fn guarantees(&self) -> Guarantees {
        self.0.guarantees()
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.0.drain(deadline).await
    }
}

#[tokio::test]
async fn a_running_sink_can_be_wrapped_and_unwrapped() {
    let (plain, other) = (built_by_registry(&HostServices::new()), built_directly());
    let mut wrapped = plain.clone();
    wrapped.sink = Arc::new(Wrapper(wrapped.sink));
    let routes = routes_to(&plain);
    for (sink, is_wrapped) in [
        (&wrapped, true),
        (&plain, false),
        (&wrapped, true),
        (&other, false),
        (&plain, false),
    ] {
        swap(&routes, sink).await;
        let receipts = routes.deliver(&hook(1, "acme")).await.unwrap();
        assert_eq!(receipts["main"].provider_id.is_some(), is_wrapped);
    }
}

#[tokio::test]
async fn a_swap_back_to_a_wrapper_is_rejected_once_its_inner_sink_is_drained() {
    let plain = built_by_registry(&HostServices::new());
    let mut wrapped = plain.clone();
    wrapped.sink = Arc::new(Wrapper(wrapped.sink));
    let routes = routes_to(&wrapped);
    swap(&routes, &plain).await;
    swap(&routes, &built_directly()).await;
    let report = swap(&routes, &wrapped).await;
    routes.deliver(&hook(1, "acme")).await.unwrap();
    assert_eq!(report.rejected["main"], BuildError::Drained);
}

#[tokio::test(start_paused = true)]
async fn a_sink_is_drained_only_with_the_last_of_its_wrappers() {
    let own_type = BuiltSink::new(Scripted::new(|_| (Duration::ZERO, stored())));
    for inner in [
        own_type,
        built_directly(),
        built_by_registry(&HostServices::new()),
    ] {
        let sink = Arc::clone(&inner.sink);
        let wrap = move || BuiltSink::new(Arc::new(Wrapper(Arc::clone(&sink))));
        let (routes, other_routes) = (routes_to(&inner), routes_to(&wrap()));
        let swapped_in = [wrap(), wrap()].map(|it| NamedSink::new("main", it));
        let template = NamedSink::per_tenant("main", inner.key.clone(), move |_| Ok(wrap()));
        for sink in swapped_in.into_iter().chain([template]) {
            routes.swap(table([sink]), Instant::now()).await;
            routes.deliver(&hook(1, "acme")).await.unwrap();
        }
        // The template retires its idle instance.
        tokio::time::sleep(3_600 * SECOND).await;
        other_routes.deliver(&hook(1, "acme")).await.unwrap();
        other_routes.drain(Instant::now()).await;
        let closed = inner
            .sink
            .deliver(&hook(1, "acme"), &DeliveryContext::direct())
            .await;
        assert_eq!(closed.unwrap_err().code(), "SinkClosed");
    }
}

struct Tagging;

#[async_trait::async_trait]
impl Interceptor for Tagging {
    async fn deliver(
        &self,
        inner: &dyn Sink,
        hook: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<Receipt, SinkError> {
        Ok(inner.deliver(hook, ctx).await?.with_provider_id("tagged"))
    }
}

#[tokio::test]
async fn an_intercepted_sink_of_any_type_stays_open_while_it_is_routed() {
    // Unlike the bundled sinks, this type does not call `declare_sink`.
    let own_type: Arc<dyn Sink> = Scripted::new(|_| (Duration::ZERO, stored()));
    let intercepted = InterceptedSink::new(Arc::clone(&own_type), Tagging);
    let routes = routes_to(&BuiltSink::new(Arc::new(intercepted)));
    let receipts = routes.deliver(&hook(1, "acme")).await.unwrap();
    assert_eq!(receipts["main"].provider_id.as_deref(), Some("tagged"));

    swap(&routes, &BuiltSink::new(own_type)).await;
    let receipts = routes.deliver(&hook(2, "acme")).await.unwrap();
    assert_ne!(receipts["main"].provider_id.as_deref(), Some("tagged"));
}

#[tokio::test(start_paused = true)]
async fn a_drain_releases_the_deliveries_that_wait_in_an_interceptor() {
    struct Buffering(tokio::sync::Notify);

    #[async_trait::async_trait]
    impl Interceptor for Buffering {
        async fn deliver(
            &self,
            inner: &dyn Sink,
            hook: &Envelope,
            ctx: &DeliveryContext,
        ) -> Result<Receipt, SinkError> {
            self.0.notified().await;
            inner.deliver(hook, ctx).await
        }

        fn flush(&self, _: &dyn Sink) {
            self.0.notify_waiters();
        }
    }

    let sink = InterceptedSink::new(built_directly().sink, Buffering(tokio::sync::Notify::new()));
    let (routes, hook) = (routes_to(&BuiltSink::new(Arc::new(sink))), hook(1, "acme"));
    let deadline = Instant::now() + SECOND;
    let (delivered, _) = tokio::join!(biased; routes.deliver(&hook), routes.drain(deadline));
    delivered.unwrap();
    assert!(Instant::now() < deadline);
}

fn from_table(table: Value) -> Result<NamedSink, BuildError> {
    NamedSink::from_table("main", &table, &registry(), &HostServices::new())
}

#[test]
fn a_table_sets_the_delivery_options_or_reports_every_problem() {
    let sink = from_table(json!({"kind": "test", "ordered": true, "concurrency": 3})).unwrap();
    assert!(sink.options().ordered);
    assert_eq!(sink.options().concurrency, 3.try_into().ok());

    let invalid = json!({"kind": "test", "concurrency": 0, "rate_limit": 5, "filter": 1});
    let problems = from_table(invalid).unwrap_err().into_problems();
    let mut keys = Vec::from_iter(problems.iter().map(|problem| &*problem.path));
    keys.sort_unstable();
    assert_eq!(keys, ["concurrency", "filter", "rate_limit"]);
}

#[test]
fn a_filter_reads_the_event_type_of_the_request_or_else_of_the_envelope() {
    let sink = from_table(json!({"kind": "test", "filter": {"event_type": "paid"}})).unwrap();
    let field = Field::Json("type".to_owned());
    let routes = TenantRoutes::new(table([sink]).with_event_type("github", [field]));
    for (body, own, selected) in [
        ("{}", "paid", 1),
        ("{}", "void", 0),
        ("not JSON", "void", 0),
        (r#"{"type":"paid"}"#, "void", 1),
        (r#"{"type":"void"}"#, "paid", 0),
    ] {
        let hook = HostServices::new().new_envelope("github", body);
        let routed = routes.route(&hook.with_event_type(own)).unwrap();
        assert_eq!(routed.sinks.len(), selected, "{body} {own}");
    }
}

#[tokio::test]
async fn a_retry_goes_only_to_the_sinks_that_failed() {
    let (healthy, failing) = (RecordingSink::new(), RecordingSink::new());
    let routes = TenantRoutes::new(table([healthy.named("a"), failing.named("b")]));
    failing.fail_next(SinkError::transient(Outcome::NotStored, "Down", ""));
    failing.fail_next(SinkError::config("Denied", ""));
    let hook = hook(1, "acme");
    let error = routes.deliver(&hook).await.unwrap_err();
    assert!(error.is_retryable());
    let cause = std::error::Error::source(&error).unwrap();
    assert_eq!(cause.downcast_ref::<SinkError>().unwrap().code(), "Down");
    let error = routes.deliver_remaining(&hook, error).await.unwrap_err();
    assert!(!error.is_retryable() && !DeliverError::NoRoute.is_retryable());
    let receipts = routes.deliver_remaining(&hook, error).await.unwrap();
    assert!(receipts.keys().eq(["a", "b"]));
    assert_eq!([healthy.hooks().len(), failing.hooks().len()], [1, 1]);
}

#[tokio::test]
async fn a_retry_keeps_a_permanent_error_without_sending_again() {
    let sink = RecordingSink::new();
    let (routes, hook) = (TenantRoutes::new(table([sink.named("a")])), hook(1, "acme"));
    sink.fail_next(SinkError::permanent("MessageTooLarge", ""));
    let error = routes.deliver(&hook).await.unwrap_err();
    let error = routes.deliver_remaining(&hook, error).await.unwrap_err();
    assert_eq!(
        (error.class(), sink.hooks().len()),
        (ErrorClass::Permanent, 0)
    );
}

#[tokio::test]
async fn a_receipt_does_not_hide_the_failure_of_a_sink_with_the_same_name() {
    let sinks = [RecordingSink::new(), RecordingSink::new()];
    let routes = TenantRoutes::new(table(sinks.iter().map(|sink| sink.named("same"))));
    sinks[1].fail_next(SinkError::transient(Outcome::NotStored, "Down", ""));
    let hook = hook(1, "acme");
    let error = routes.deliver(&hook).await.unwrap_err();
    routes.deliver_remaining(&hook, error).await.unwrap();
    assert_eq!(sinks[1].hooks().len(), 1);
}

#[tokio::test]
async fn a_sink_that_was_drained_on_its_route_is_not_reused() {
    let services = HostServices::new();
    let built = built_by_registry(&services);
    let routes = routes_to(&built);
    built.sink.drain(Instant::now()).await;
    routes.deliver(&hook(1, "acme")).await.unwrap_err();
    swap(&routes, &built_by_registry(&services)).await;
    routes.deliver(&hook(1, "acme")).await.unwrap();
}
