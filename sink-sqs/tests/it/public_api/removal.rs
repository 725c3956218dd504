//! Takes a tenant's own sink away while the tenant's messages wait at it.

use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{DispatchSettings, Dispatcher, End, MemoryOutbox, Stop};
use dispatch_api::plugin::HostServices;
use dispatch_api::routes::{DeliverError, RouteChange, RouteTable, TenantRoutes};
use dispatch_api::{Envelope, Sender};
use fastrand::Rng;
use futures_util::future::join_all;
use sink_testkit::sqs::Fault;
use tokio::time::{Instant, sleep};

use super::count;
use super::rescue::{QUEUES, Queue, TROUBLES, Trouble};
use crate::clock::runtime_that_skips_idle_time;

const TENANT: &str = "acme";
const MESSAGES: usize = 30;
/// Longer than any backoff that begins before the change.
const SETTLING_TIME: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
struct Removal {
    engine: Engine,
    change: Change,
    /// The name of the tenant's sink. The source's sink is `main`.
    own_name: &'static str,
    queue: Queue,
    trouble: Trouble,
    after: Duration,
}

#[derive(Clone, Copy, Debug)]
enum Engine {
    Sender,
    Dispatcher,
    /// The caller retries with `deliver_remaining`.
    Direct,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Remove,
    Omit,
    /// A deliberate move to the source's sink, which takes the waiting messages along.
    Share,
}

const ENGINES: [Engine; 3] = [Engine::Sender, Engine::Dispatcher, Engine::Direct];
const CHANGES: [Change; 3] = [Change::Remove, Change::Omit, Change::Share];
const NAMES: [&str; 2] = ["own", "main"];

pub(super) fn run_drawn(seed: u64, trace: &mut Vec<String>) {
    let mut rng = Rng::with_seed(seed);
    let removal = Removal {
        engine: rng.choice(ENGINES).unwrap(),
        change: rng.choice(CHANGES).unwrap(),
        own_name: rng.choice(NAMES).unwrap(),
        queue: rng.choice(QUEUES).unwrap(),
        trouble: rng.choice(TROUBLES).unwrap(),
        after: Duration::from_millis(rng.u64(100..7_000)),
    };

    trace.push(format!("  {removal:?}"));
    assert_eq!(removal.run(seed), Ok(()));
    count("checked: removal");
}

#[test]
fn only_a_deliberate_move_takes_waiting_messages_to_the_shared_sink() {
    let mut faults = Vec::new();
    for engine in ENGINES {
        for (change, own_name) in CHANGES.into_iter().flat_map(|it| NAMES.map(|n| (it, n))) {
            let removal = Removal {
                engine,
                change,
                own_name,
                queue: Queue::Standard,
                trouble: Trouble::Refusing,
                after: Duration::from_secs(1),
            };
            faults.extend(removal.run(1).err().map(|it| format!("{removal:?}: {it}")));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

impl Removal {
    fn run(self, seed: u64) -> Result<(), String> {
        fastrand::seed(seed);
        runtime_that_skips_idle_time().block_on(self.change_in_trouble(seed))
    }

    async fn change_in_trouble(self, seed: u64) -> Result<(), String> {
        let services = HostServices::new()
            .with_seed(seed)
            .with_environment(|_| None);
        let start = |name, fault| self.queue.start(name, fault, &services);
        let (_own, own_sink) = start(self.own_name, self.trouble.fault()).await;
        let latency = Fault::delay_before_storing(Duration::from_millis(20));
        let (shared, shared_sink) = start("main", latency).await;
        let stored = || shared.messages(&self.queue.name("main")).unwrap().len();

        let table = RouteTable::new().with_source("shop", [shared_sink], Default::default());
        let with_tenant = table.clone().with_tenant(TENANT, [own_sink]);
        let routes = Arc::new(TenantRoutes::new(with_tenant));
        let change = match self.change {
            Change::Remove => RouteChange::set(RouteTable::new()).without_tenant(TENANT),
            Change::Omit => RouteChange::replace_all(table),
            Change::Share => RouteChange::set(RouteTable::new().with_shared_tenant(TENANT)),
        };
        let apply = async {
            sleep(self.after).await;
            let retired = routes.apply(&change);
            retired.drain(Instant::now() + SETTLING_TIME).await
        };

        let hook = |number| {
            let envelope = services.new_envelope("shop", format!("message {number}"));
            envelope.with_tenant(TENANT)
        };
        let hooks = Vec::from_iter((0..MESSAGES).map(hook));
        let (failures, _) = tokio::join!(self.send_all(hooks, &routes, &services), apply);

        let moved = if self.change == Change::Share {
            MESSAGES
        } else {
            0
        };
        if stored() != moved {
            return Err(format!("the shared queue has {} messages", stored()));
        }
        if failures != vec!["TenantRemoved"; MESSAGES - moved] {
            return Err(format!("the failures are {failures:?}"));
        }

        self.send_all(vec![hook(MESSAGES)], &routes, &services)
            .await;
        match stored() == moved + 1 {
            true => Ok(()),
            false => Err("a new message did not reach the shared queue".to_owned()),
        }
    }

    /// Returns the error code of each hook that was not delivered.
    async fn send_all(
        self,
        hooks: Vec<Envelope>,
        routes: &Arc<TenantRoutes>,
        services: &HostServices,
    ) -> Vec<String> {
        match self.engine {
            Engine::Sender => {
                let sender = Sender::for_routes(Arc::clone(routes), "shop");
                let results = join_all(hooks.into_iter().map(|hook| sender.send(hook))).await;
                let errors = results.into_iter().filter_map(Result::err);
                errors.map(|error| error.code().to_owned()).collect()
            }
            Engine::Direct => {
                let results = join_all(hooks.iter().map(|hook| deliver(routes, hook))).await;
                let errors = results.into_iter().flat_map(|result| match result {
                    Err(DeliverError::Failed { errors, .. }) => errors,
                    _ => Default::default(),
                });
                errors.map(|(_, error)| error.code().to_owned()).collect()
            }
            Engine::Dispatcher => {
                let outbox = Arc::new(MemoryOutbox::new());
                for hook in &hooks {
                    outbox.push(hook, routes.route(hook).unwrap().sinks);
                }

                let (routes, settings) = (Arc::clone(routes), DispatchSettings::default());
                let dispatcher =
                    Dispatcher::new(Arc::clone(&outbox), routes, services.clone(), settings);
                tokio::spawn(async move { dispatcher.run(Stop::new()).await });
                sleep(self.after + SETTLING_TIME).await;

                let code = |end| match end {
                    End::Dead(error) => error.code().to_owned(),
                    other => format!("{other:?}"),
                };
                let dead = outbox.take_dead().into_iter();
                dead.map(|it| code(it.end)).collect()
            }
        }
    }
}

async fn deliver(routes: &TenantRoutes, hook: &Envelope) -> Result<(), DeliverError> {
    let mut result = routes.deliver_batched(hook).await;
    loop {
        match result {
            Err(failed) if failed.is_retryable() => {
                sleep(Duration::from_secs(1)).await;
                result = routes.deliver_remaining(hook, failed).await;
            }
            result => return result.map(drop),
        }
    }
}
