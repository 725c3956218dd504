//! Tests that an inline message over its sink's size limit is resent as a claim-check reference,
//! regardless of how the plugin rejects it.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimId, ClaimRef};
use dispatch_api::dispatch::MemoryOutbox;
use dispatch_api::message::{Content, EnvelopeId, HeaderField, Message};
use dispatch_api::plugin::{
    DrainReport, Guarantees, HostServices, InFlight, Ordering, Registry, SinkPlugin,
};
use dispatch_api::routes::{NamedSink, TenantRoutes};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Sender, Sink, SinkError};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::Arrived::{Claim, Inline};
use crate::support::{SECOND, SinkResult, services, settings, start_with, stored, table};

const LIMIT: usize = 30_000;

#[derive(Clone, Copy, Debug)]
struct Behavior {
    code: &'static str,
    declares_limit: bool,
    rejects_at_once: bool,
    ordering: Ordering,
    inline_max_bytes: NonZeroUsize,
}

const TYPICAL: Behavior = Behavior {
    code: "MessageTooLarge",
    declares_limit: true,
    rejects_at_once: true,
    ordering: Ordering::PerKey,
    inline_max_bytes: NonZeroUsize::new(20_000).unwrap(),
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Arrived {
    Inline(i64),
    Claim(i64),
}

#[derive(Debug)]
struct SizeLimitedSink {
    behavior: Behavior,
    in_flight: InFlight,
    arrived: Mutex<Vec<Arrived>>,
}

#[async_trait]
impl Sink for SizeLimitedSink {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        let _running = self.in_flight.enter()?;
        let message = Message::for_delivery(hook, ctx, self.behavior.inline_max_bytes);
        if message.encode().len() > LIMIT {
            if !self.behavior.rejects_at_once {
                sleep(SECOND).await;
            }
            return Err(SinkError::permanent(self.behavior.code, ""));
        }
        self.arrived.lock().unwrap().push(match message.content {
            Content::Inline(_) => Inline(hook.received_at()),
            Content::Claim(_) => Claim(hook.received_at()),
        });
        sleep(SECOND).await;
        stored()
    }

    fn guarantees(&self) -> Guarantees {
        let mut guarantees = Guarantees::new(true).with_ordering(self.behavior.ordering);
        guarantees.inline_max_bytes = Some(self.behavior.inline_max_bytes);
        guarantees.max_message_bytes = self.behavior.declares_limit.then_some(LIMIT);
        guarantees
    }

    async fn drain(&self, deadline: Instant) -> DrainReport {
        self.in_flight.drain(deadline).await
    }
}

/// A claim check that takes a second for each body, and fails for the tenant `unlucky`.
#[derive(Debug)]
struct SlowStore;

#[async_trait]
impl ClaimCheck for SlowStore {
    async fn check_in(&self, hook: &Envelope) -> Result<ClaimRef, SinkError> {
        sleep(SECOND).await;
        match hook.tenant_id() {
            Some("unlucky") => Err(SinkError::transient(Outcome::NotStored, "Down", "")),
            _ => Ok(ClaimRef::new("acme", ClaimId::new(1, 2, 3)).unwrap()),
        }
    }

    async fn fetch(&self, _: &ClaimRef) -> Result<Bytes, ClaimError> {
        Err(ClaimError::NotFound)
    }
}

struct Fixture {
    services: HostServices,
    inner: Arc<SizeLimitedSink>,
    sink: Arc<dyn Sink>,
    named: NamedSink,
}

fn fixture(behavior: Behavior) -> Fixture {
    static PLUGIN: SinkPlugin = SinkPlugin::new(
        "limited",
        "",
        || json!({}),
        |_, services| {
            let sink: Arc<SizeLimitedSink> = services
                .pool()
                .get_or_try_create("sink", || Err(()))
                .unwrap();
            Ok(sink)
        },
    );
    let services = services().with_claim_check(Arc::new(SlowStore));
    let create = || {
        Ok::<_, ()>(SizeLimitedSink {
            behavior,
            in_flight: InFlight::new(),
            arrived: Mutex::default(),
        })
    };
    let inner = services.pool().get_or_try_create("sink", create).unwrap();
    let registry = Registry::with([&PLUGIN]).unwrap();
    let built = registry.build("limited", &json!({}), &services).unwrap();
    Fixture {
        services,
        inner,
        sink: Arc::clone(&built.sink),
        named: NamedSink::new("main", built),
    }
}

/// Returns a hook whose inline message has exactly `size` bytes.
fn hook_of_size(number: u64, size: usize) -> Envelope {
    let id = EnvelopeId::v7(number, &[0; 10]);
    let hook = Envelope::new(id, "github", number.cast_signed(), vec![0; 900]);
    let fill = |bytes| {
        hook.clone()
            .with_headers([HeaderField::new("x", "x".repeat(bytes))])
    };
    let bare =
        Message::for_delivery(&fill(0), &DeliveryContext::direct(), NonZeroUsize::MAX).encode();
    fill(size - bare.len())
}

#[tokio::test(start_paused = true)]
async fn one_byte_over_the_limit_becomes_a_claim_and_is_not_overtaken() {
    let hooks = [
        hook_of_size(0, LIMIT),
        hook_of_size(1, LIMIT + 1),
        hook_of_size(2, 2_000),
        hook_of_size(3, 2 * LIMIT),
    ];
    let in_order = &[Inline(0), Claim(1), Inline(2)][..];
    let rejected = &[Inline(0), Inline(2)][..];
    let unforeseen = Behavior {
        declares_limit: false,
        rejects_at_once: false,
        ..TYPICAL
    };
    for (behavior, expected) in [
        (TYPICAL, in_order),
        (
            Behavior {
                code: "Oversize",
                rejects_at_once: false,
                ..TYPICAL
            },
            in_order,
        ),
        (
            Behavior {
                declares_limit: false,
                ..TYPICAL
            },
            in_order,
        ),
        (
            Behavior {
                inline_max_bytes: NonZeroUsize::MAX,
                ..TYPICAL
            },
            rejected,
        ),
        (unforeseen, rejected),
        (
            Behavior {
                ordering: Ordering::None,
                ..unforeseen
            },
            &[Inline(0), Inline(2), Claim(1)],
        ),
    ] {
        for caller in ["direct", "batched", "dispatcher"] {
            let Fixture {
                services,
                inner,
                named,
                ..
            } = fixture(behavior);
            let failures = if caller == "dispatcher" {
                let outbox = MemoryOutbox::new();
                for hook in &hooks {
                    outbox.push(hook, ["main"]);
                }
                let running = start_with(services, outbox, settings(), table([named]));
                sleep(20 * SECOND).await;
                running.outbox.take_dead().len()
            } else {
                let routes = TenantRoutes::new(table([named]));
                let results = match caller {
                    "direct" => join_all(hooks.iter().map(|it| routes.deliver(it))).await,
                    _ => join_all(hooks.iter().map(|it| routes.deliver_batched(it))).await,
                };
                results.iter().filter(|result| result.is_err()).count()
            };
            assert_eq!(
                *inner.arrived.lock().unwrap(),
                expected,
                "{caller}: {behavior:?}"
            );
            assert_eq!(
                failures,
                hooks.len() - expected.len(),
                "{caller}: {behavior:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn messages_below_the_limit_stay_pipelined() {
    let (sink, ctx, start) = (
        fixture(TYPICAL).sink,
        DeliveryContext::direct(),
        Instant::now(),
    );
    let hooks = [2_000, LIMIT - 2_000, 2_000].map(|size| hook_of_size(0, size));
    join_all(hooks.iter().map(|hook| sink.deliver(hook, &ctx))).await;
    assert_eq!(start.elapsed(), SECOND);
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_the_resent_message() {
    let (sink, hook, ctx) = (
        fixture(TYPICAL).sink,
        hook_of_size(0, LIMIT + 1),
        DeliveryContext::direct(),
    );
    let (result, report) = tokio::join!(
        sink.deliver(&hook, &ctx),
        sink.drain(Instant::now() + 9 * SECOND)
    );
    assert!(result.is_ok() && report.is_complete());
}

#[tokio::test(start_paused = true)]
async fn a_failed_store_is_retried_and_an_existing_reference_is_reused() {
    let Fixture {
        services,
        sink,
        named,
        ..
    } = fixture(TYPICAL);
    let (hook, ctx) = (
        hook_of_size(0, LIMIT + 1).with_tenant("unlucky"),
        DeliveryContext::direct(),
    );
    assert_eq!(sink.deliver(&hook, &ctx).await.unwrap_err().code(), "Down");
    let claim = ClaimRef::new("unlucky", ClaimId::new(1, 2, 3)).unwrap();
    sink.deliver(&hook, &ctx.with_claim(claim)).await.unwrap();

    let outbox = MemoryOutbox::new();
    outbox.push(&hook, ["main"]);
    let running = start_with(services, outbox, settings(), table([named]));
    sleep(20 * SECOND).await;
    assert!(running.outbox.take_dead().is_empty());
    assert_eq!(running.outbox.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_unpolled_upload_does_not_hold_its_key() {
    for (first_is_send, second_is_send) in
        [(true, true), (true, false), (false, true), (false, false)]
    {
        let Fixture { inner, named, .. } = fixture(TYPICAL);
        let routes = Arc::new(TenantRoutes::new(table([named])));
        let deliver = async |is_send, hook: Envelope| match is_send {
            true => Sender::for_routes(Arc::clone(&routes), "github")
                .send(hook)
                .await
                .is_ok(),
            false => routes.deliver(&hook).await.is_ok(),
        };

        let mut unpolled = Box::pin(deliver(first_is_send, hook_of_size(1, LIMIT + 1)));
        assert!((&mut unpolled).now_or_never().is_none());
        let began = Instant::now();
        assert!(deliver(second_is_send, hook_of_size(2, LIMIT)).await);

        assert!(began.elapsed() < 3 * SECOND, "{:?}", began.elapsed());
        assert!(unpolled.await);
        assert_eq!(*inner.arrived.lock().unwrap(), [Claim(1), Inline(2)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_names_the_step_that_the_delivery_waited_for() {
    let large = Envelope::new(EnvelopeId::v7(0, &[0; 10]), "github", 0, vec![0; LIMIT]);
    for (earlier, hook, cause) in [
        (
            hook_of_size(1, 2_000),
            large.clone(),
            "claim check did not respond",
        ),
        (large, hook_of_size(1, 2_000), "waited for an earlier one"),
        (
            hook_of_size(0, 2_000),
            hook_of_size(1, LIMIT + 1),
            "as too large",
        ),
    ] {
        let sink = fixture(TYPICAL).sink;
        let patient = DeliveryContext::direct();
        let hasty = DeliveryContext::direct().with_deadline(Instant::now() + SECOND / 2);
        let mut results = join_all([
            sink.deliver(&earlier, &patient),
            sink.deliver(&hook, &hasty),
        ])
        .await;

        let error = results.remove(1).unwrap_err();
        assert_eq!(error.code(), "Timeout");
        assert!(error.to_string().contains(cause), "{error}");
    }
}
