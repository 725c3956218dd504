//! Interceptors of configured sinks, wrappers of several sinks, and changed bodies.

use std::num::NonZeroUsize;
use std::sync::{Arc, LazyLock, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef};
use dispatch_api::dispatch::MemoryOutbox;
use dispatch_api::message::{Content, Message};
use dispatch_api::plugin::{
    BuiltSink, Capacity, Description, HostServices, Interceptor, Ordering, Problems, Publish,
    Registry, SinkPlugin,
};
use dispatch_api::routes::{NamedSink, RouteChange, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, DrainReport, Envelope, Guarantees, Receipt, Sink, SinkError};
use serde_json::{Value, json};
use sink_testkit::doubles::{MemoryClaimCheck, RecordingSink};
use tokio::time::{Instant, sleep};

use crate::support::{
    SECOND, Scripted, SinkResult, hook, outbox, services, settings, start_with, stored, table,
};

/// Returns its address and the message's body as its receipt.
#[derive(Debug)]
struct Echo(String);

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(default)]
struct EchoOptions {
    #[schemars(extend("x-destination" = "address", "x-template" = "tenant"))]
    to: String,
}

#[async_trait]
impl Publish for Echo {
    type Options = EchoOptions;
    type Record = String;

    fn new(options: EchoOptions, _: &HostServices, problems: Problems) -> Result<Self, Problems> {
        problems.into_result(Self(options.to))
    }

    fn describe(&self) -> Description {
        Description::new("echo", "localhost", "any")
    }

    fn inline_max_bytes(&self) -> NonZeroUsize {
        NonZeroUsize::new(10).unwrap()
    }

    fn encode(&self, message: &Message<'_>) -> Result<String, SinkError> {
        Ok(match &message.content {
            Content::Inline(body) => String::from_utf8_lossy(body).into_owned(),
            Content::Claim(claim) => claim.to_string(),
        })
    }

    async fn send(&self, body: String, _: Instant) -> SinkResult {
        Ok(Receipt::new().with_provider_id(format!("{} {body}", self.0)))
    }
}

fn registry() -> Registry {
    static PLUGIN: SinkPlugin = SinkPlugin::of::<Echo>("echo", "");
    Registry::with([&PLUGIN]).unwrap()
}

fn configured(mut table: Value, services: &HostServices) -> NamedSink {
    table["kind"] = "echo".into();
    NamedSink::from_table("main", &table, &registry(), services).unwrap()
}

/// Replaces every body, and keeps the last receipt.
struct Replace(&'static str, Mutex<Option<String>>);

fn replace(body: &'static str) -> Arc<Replace> {
    Arc::new(Replace(body, Mutex::default()))
}

#[async_trait]
impl Interceptor for Replace {
    async fn deliver(
        &self,
        inner: &dyn Sink,
        hook: &Envelope,
        ctx: &DeliveryContext,
    ) -> SinkResult {
        let receipt = inner.deliver(&hook.clone().with_body(self.0), ctx).await?;
        self.1.lock().unwrap().clone_from(&receipt.provider_id);
        Ok(receipt)
    }
}

async fn delivered(routes: &TenantRoutes, tenant: &str) -> Option<String> {
    let mut receipts = routes.deliver(&hook(1, tenant)).await.unwrap();
    receipts.remove("main")?.provider_id
}

#[tokio::test]
async fn an_intercepted_sink_keeps_its_definition_through_reloads_and_swaps() {
    let services = HostServices::new();
    for (to, address) in [("fixed", "fixed"), ("to-{tenant_id}", "to-acme")] {
        let definition = json!({"to": to, "filter": {"tenant": "acme"}, "concurrency": 3});
        let build =
            |it: &Arc<Replace>| configured(definition.clone(), &services).intercept(Arc::clone(it));
        let (first, second) = (replace("first"), replace("second"));
        let sink = build(&first);
        assert_eq!(sink.options().concurrency, NonZeroUsize::new(3));
        let routes = TenantRoutes::new(table([sink.clone()]));
        assert_eq!(delivered(&routes, "globex").await, None);

        for (step, sink, drained, body) in [
            ("a reload", build(&first), 0, "first"),
            ("another interceptor", build(&second), 1, "second"),
            ("none", configured(definition.clone(), &services), 1, "{}"),
            ("back to the drained sink", sink, 1, "first"),
        ] {
            let report = routes.swap(table([sink]), Instant::now()).await;
            assert_eq!(report.drained.len(), drained, "{step}");
            let expected = format!("{address} {body}");
            assert_eq!(delivered(&routes, "acme").await, Some(expected), "{step}");
        }
    }
}

#[test]
fn a_registry_rejects_a_placeholder_that_it_would_send_as_text() {
    let built = registry().build("echo", &json!({"to": "{tenant_id}"}), &HostServices::new());
    assert!(
        built
            .unwrap_err()
            .to_string()
            .contains("NamedSink::from_table")
    );
}

#[test]
fn a_changed_body_gets_a_repeatable_id_and_keeps_the_idempotency_key() {
    let original = hook(1, "acme");
    let digest = original.sha256().to_owned();
    let [one, again, other] = ["a", "a", "b"].map(|it| original.clone().with_body(it));

    assert_eq!(one, again);
    assert!(one.id() != original.id() && one.id() != other.id());
    assert_ne!(hook(2, "acme").with_body("a").id(), one.id());
    assert_eq!(other.idempotency_key(), original.idempotency_key());
    assert_ne!(one.sha256(), digest);
    assert_eq!(original.clone().with_body("{}"), original);
}

#[tokio::test(start_paused = true)]
async fn a_message_with_a_changed_body_never_refers_to_the_original() {
    for replacement in ["short", "longer than the inline limit"] {
        let services = services().with_claim_check(Arc::new(MemoryClaimCheck::new()));
        let interceptor = replace(replacement);
        let sink = configured(json!({"to": "q"}), &services).intercept(Arc::clone(&interceptor));
        let running = start_with(
            services.clone(),
            MemoryOutbox::new(),
            settings(),
            table([sink]),
        );

        running.outbox.push(
            &hook(1, "acme").with_body("a secret of some length"),
            ["main"],
        );
        sleep(SECOND).await;

        let receipt = interceptor.1.lock().unwrap().take().unwrap();
        let sent = receipt.strip_prefix("q ").unwrap();
        let body = match sent.parse() {
            Ok(claim) => services.claim_check().unwrap().fetch(&claim).await.unwrap(),
            Err(_) => sent.to_owned().into(),
        };
        assert_eq!(body, replacement);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_body_does_not_overtake_a_changed_one_that_is_being_stored() {
    struct EnlargeFirst;

    #[async_trait]
    impl Interceptor for EnlargeFirst {
        async fn deliver(
            &self,
            inner: &dyn Sink,
            hook: &Envelope,
            ctx: &DeliveryContext,
        ) -> SinkResult {
            match hook.received_at() {
                1 => {
                    inner
                        .deliver(&hook.clone().with_body("x".repeat(200)), ctx)
                        .await
                }
                _ => inner.deliver(hook, ctx).await,
            }
        }
    }

    #[derive(Debug)]
    struct SlowStore(MemoryClaimCheck);

    #[async_trait]
    impl ClaimCheck for SlowStore {
        async fn check_in(&self, hook: &Envelope) -> Result<ClaimRef, SinkError> {
            sleep(SECOND).await;
            self.0.check_in(hook).await
        }

        async fn fetch(&self, claim: &ClaimRef) -> Result<Bytes, ClaimError> {
            self.0.fetch(claim).await
        }
    }

    static ORDERED: LazyLock<Arc<Scripted>> =
        LazyLock::new(|| Scripted::self_limited(Ordering::PerKey, |_| (SECOND / 10, stored())));
    static PLUGIN: SinkPlugin = SinkPlugin::new(
        "ordered",
        "",
        || json!({}),
        |_, _| Ok(Arc::<Scripted>::clone(&ORDERED)),
    );
    let services = services().with_claim_check(Arc::new(SlowStore(MemoryClaimCheck::new())));
    let built = Registry::with([&PLUGIN])
        .unwrap()
        .build("ordered", &json!({}), &services);
    let sink = NamedSink::new("main", built.unwrap()).intercept(Arc::new(EnlargeFirst));

    let _running = start_with(
        services,
        outbox(1..=3, "acme", "main"),
        settings(),
        table([sink]),
    );
    sleep(5 * SECOND).await;

    assert_eq!(ORDERED.numbers(), [1, 2, 3]);
}

/// Delivers to two sinks, whose guarantees it has read once.
#[derive(Debug)]
struct Both([Arc<dyn Sink>; 2], Guarantees);

#[async_trait]
impl Sink for Both {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        self.0[0].deliver(hook, ctx).await?;
        self.0[1].deliver(hook, ctx).await
    }

    fn guarantees(&self) -> Guarantees {
        self.1.clone()
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        let first = self.0[0].drain(deadline).await;
        first.and(self.0[1].drain(deadline).await)
    }
}

#[tokio::test]
async fn removing_a_wrapper_closes_no_sink_that_another_tenant_uses() {
    for shared in [0, 1] {
        let inner = [(); 2].map(|()| BuiltSink::new(Arc::new(RecordingSink::new())));
        let sinks = inner.clone().map(|it| it.sink);
        let guarantees = sinks[0].guarantees().and(sinks[1].guarantees());
        let wrapper = NamedSink::new("both", BuiltSink::new(Arc::new(Both(sinks, guarantees))));
        let routes = table([NamedSink::new("main", inner[shared].clone())]);
        let routes = TenantRoutes::new(routes.with_tenant("acme", [wrapper]));

        routes.swap_tenant("acme", None, Instant::now()).await;

        routes.deliver(&hook(1, "globex")).await.unwrap();
    }
}

#[test]
fn two_sinks_promise_what_both_do_within_the_limits_of_each() {
    let limit = |it| NonZeroUsize::new(it).unwrap();
    let fifo = Guarantees::new(true)
        .with_ordering(Ordering::PerKey)
        .with_dedup_window(SECOND)
        .with_attribute_support(true)
        .with_group_support(true)
        .with_max_message_bytes(100)
        .with_inline_max_bytes(limit(10))
        .with_capacity(Capacity::Own);
    let volatile = Guarantees::new(false)
        .with_attribute_support(true)
        .with_max_message_bytes(50)
        .with_default_concurrency(limit(3));
    let expected = volatile.clone().with_inline_max_bytes(limit(10));

    assert_eq!(fifo.clone().and(fifo.clone()), fifo);
    assert_eq!(fifo.clone().and(volatile.clone()), expected);
    assert_eq!(volatile.and(fifo), expected);

    let usual = Guarantees::new(true);
    for (own, expected) in [(2, 2), (64, 8)] {
        let both = usual
            .clone()
            .with_default_concurrency(limit(own))
            .with_timeout(SECOND)
            .and(usual.clone());
        assert_eq!(
            both,
            usual.clone().with_default_concurrency(limit(expected))
        );
    }
}

#[tokio::test]
async fn a_rejected_change_says_so_before_it_is_drained() {
    let sink = NamedSink::new("main", BuiltSink::new(Arc::new(RecordingSink::new())));
    let routes = TenantRoutes::new(table([sink.clone()]));
    let removed = routes.apply(&RouteChange::replace_all(RouteTable::new()));
    assert!(removed.rejected().is_empty());
    removed.drain(Instant::now()).await;

    let restored = routes.apply(&RouteChange::set(table([sink])));

    assert_eq!(Vec::from_iter(restored.rejected().keys()), ["main"]);
}
