//! Runs a case on a dispatcher with default settings.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use dispatch_api::dispatch::{Claim, End, Ended, MemoryOutbox, Outbox, OutboxError};
use dispatch_api::message::HeaderField;
use dispatch_api::plugin::{Capacity, DrainReport, Guarantees, Ordering};
use dispatch_api::routes::{DeliveryOptions, NamedSink, OrderingKey};
use dispatch_api::{DeliveryContext, Envelope, Sink};
use tokio::time::{Instant, sleep, sleep_until};

use super::case::{Case, Order};
use super::world::{Figures, TIMEOUT, World, secs};
use crate::support::{SinkResult, built_from, default_services, hook, start_with, table};

#[derive(Clone, Debug)]
struct Client {
    world: Arc<Mutex<World>>,
    began: Instant,
    guarantees: Guarantees,
}

#[async_trait]
impl Sink for Client {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        let (number, attempt) = (hook.received_at() as usize, ctx.attempt_number().get());
        let now = self.began.elapsed().as_secs_f64();
        let (took, result) = self.world.lock().unwrap().respond(number, attempt, now);
        sleep(secs(took)).await;
        result
    }

    fn guarantees(&self) -> Guarantees {
        self.guarantees.clone()
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}

#[derive(Default)]
struct Counting {
    inner: MemoryOutbox,
    writes: AtomicUsize,
}

impl Outbox for Counting {
    type Key = <MemoryOutbox as Outbox>::Key;

    async fn claim(&self, claim: &mut Claim<Self::Key>) -> Result<(), OutboxError> {
        self.inner.claim(claim).await
    }

    async fn settle(&self, ended: &[Ended<Self::Key>]) -> Result<(), OutboxError> {
        let others = ended
            .iter()
            .filter(|it| !matches!(it.end, End::Delivered(_)));
        self.writes.fetch_add(others.count(), Relaxed);
        self.inner.settle(ended).await
    }

    async fn wait(&self) {
        self.inner.wait().await;
    }

    fn supports_strict_order(&self) -> bool {
        true
    }
}

fn sink(case: &Case, world: &Arc<Mutex<World>>) -> NamedSink {
    let mut guarantees = Guarantees::new(true).with_timeout(secs(TIMEOUT));
    if case.order == Order::PerKey {
        guarantees = guarantees.with_ordering(Ordering::PerKeyWhenAwaited);
    }
    if case.limits_itself {
        guarantees = guarantees.with_capacity(Capacity::Own);
    }
    let mut options = DeliveryOptions::default();
    options.ordering_key = (case.order != Order::None).then(|| OrderingKey::header("key"));
    options.ordered = case.order == Order::Strict;

    let client = Client {
        world: Arc::clone(world),
        began: Instant::now(),
        guarantees,
    };
    let build = move |name: &str| built_from(name, Arc::new(client.clone()));
    let sink = match case.is_template {
        true => NamedSink::per_tenant("main", build("main").key, move |name| Ok(build(name))),
        false => NamedSink::new("main", build("main")),
    };
    sink.with_options(options)
}

pub(super) async fn run(case: &Case) -> Figures {
    let (world, began) = (Arc::new(Mutex::new(World::new(case))), Instant::now());
    let routes = table([sink(case, &world)]);
    let outbox = start_with(
        default_services(),
        Counting::default(),
        case.settings(),
        routes,
    )
    .outbox;

    for (number, it) in (0..).zip(&case.hooks) {
        if began + secs(it.at) > Instant::now() {
            sleep_until(began + secs(it.at)).await;
        }
        let key = HeaderField::new("key", it.key.to_string());
        let envelope = hook(number, &it.tenant.to_string()).with_headers([key]);
        outbox.inner.push(&envelope, ["main"]);
    }

    loop {
        sleep(secs(0.1).max(began.elapsed() / 500)).await;
        let mut world = world.lock().unwrap();
        for dead in outbox.inner.take_dead() {
            world.dead_letter(dead.delivery.envelope.received_at() as usize);
        }
        if world.is_done(began.elapsed().as_secs_f64()) {
            let writes = outbox.writes.load(Relaxed);
            return Figures {
                writes,
                ..world.figures()
            };
        }
    }
}
