//! Moves a tenant with waiting messages away from a queue that is in trouble.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::dispatch::{DispatchSettings, Dispatcher, MemoryOutbox, Stop};
use dispatch_api::plugin::{HostServices, Registry};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Envelope, Sender};
use fastrand::Rng;
use serde_json::json;
use sink_testkit::sqs::{Answer, ErrorCode, Fault, SqsServer};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::count;
use crate::bench::config;
use crate::clock::runtime_that_skips_idle_time;

const MOVED: &str = "acme";
const MESSAGES: usize = 400;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest ordinary backoff. A swap must end the longer ones of a throttled queue.
const BACKOFF: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
struct Rescue {
    engine: Engine,
    queue: Queue,
    trouble: Trouble,
    swap_after: Duration,
    /// The number of tenants that stay at the old sink. Together they have `MESSAGES` too.
    others: usize,
    is_adaptive: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Engine {
    Sender,
    Dispatcher,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Queue {
    Standard,
    Fifo,
    Unbatched,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Trouble {
    Silent,
    Refusing,
    Throttled,
}

const ENGINES: [Engine; 2] = [Engine::Sender, Engine::Dispatcher];
pub(super) const QUEUES: [Queue; 3] = [Queue::Standard, Queue::Fifo, Queue::Unbatched];
pub(super) const TROUBLES: [Trouble; 4] = [
    Trouble::Silent,
    Trouble::Silent,
    Trouble::Refusing,
    Trouble::Throttled,
];

pub(super) fn run_drawn(seed: u64, trace: &mut Vec<String>) {
    let mut rng = Rng::with_seed(seed);
    let rescue = Rescue {
        engine: rng.choice(ENGINES).unwrap(),
        queue: rng.choice(QUEUES).unwrap(),
        trouble: rng.choice(TROUBLES).unwrap(),
        swap_after: Duration::from_millis(rng.u64(100..7_000)),
        others: rng.choice([0, 1, 40]).unwrap(),
        is_adaptive: rng.bool(),
    };

    trace.push(format!("  {rescue:?}"));
    assert_eq!(rescue.run(seed), Ok(()));
    count("checked: rescue");
}

#[test]
fn a_swap_rescues_the_messages_that_wait_at_a_silent_queue() {
    let mut faults = Vec::new();
    for engine in ENGINES {
        for (queue, is_adaptive) in QUEUES.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            let rescue = Rescue {
                engine,
                queue,
                trouble: Trouble::Silent,
                swap_after: Duration::from_secs(1),
                others: 40,
                is_adaptive,
            };
            faults.extend(rescue.run(1).err().map(|it| format!("{rescue:?}: {it}")));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn a_swap_ends_the_backoffs_that_a_throttled_queue_has_caused() {
    for is_adaptive in [false, true] {
        let rescue = Rescue {
            engine: Engine::Sender,
            queue: Queue::Standard,
            trouble: Trouble::Throttled,
            swap_after: Duration::from_secs(15),
            others: 0,
            is_adaptive,
        };
        assert_eq!(rescue.run(1), Ok(()));
    }
}

impl Rescue {
    fn run(self, seed: u64) -> Result<(), String> {
        fastrand::seed(seed);
        runtime_that_skips_idle_time().block_on(self.swap_in_trouble(seed))
    }

    async fn swap_in_trouble(self, seed: u64) -> Result<(), String> {
        let services = match self.is_adaptive {
            true => HostServices::new(),
            false => HostServices::new().with_adaptive_concurrency(false),
        };
        let services = services.with_seed(seed).with_environment(|_| None);
        let (old, old_sink) = self
            .queue
            .start("old", self.trouble.fault(), &services)
            .await;
        let latency = Fault::delay_before_storing(Duration::from_millis(20));
        let (new, new_sink) = self.queue.start("new", latency, &services).await;

        let table = RouteTable::new().with_source("shop", [old_sink], Default::default());
        let routes = Arc::new(TenantRoutes::new(table));
        let mut sends = self.send_all(&routes, services);
        sleep(self.swap_after).await;

        let deadline = Instant::now() + 2 * REQUEST_TIMEOUT + BACKOFF;
        routes
            .swap_tenant(MOVED, Some(vec![new_sink]), deadline)
            .await;
        // Requests that have already left reach the server.
        sleep(Duration::from_millis(50)).await;
        // A queue that had stored these messages without responding would duplicate them.
        let sent = String::from_iter(old.requests().iter().map(|it| it.json().to_string()));
        let was_sent = |number: &usize| sent.contains(&format!("\"{}\"", body(MOVED, *number)));
        let possible_duplicates = (0..MESSAGES).filter(was_sent).count();
        println!("{self:?}: {possible_duplicates} of {MESSAGES} were sent to both queues");
        old.clear_requests();
        sleep_until(deadline).await;

        let stored = new.messages(&self.queue.name("new")).unwrap();
        let stored = Vec::from_iter(stored.into_iter().map(|it| it.body));
        let expected = Vec::from_iter((0..MESSAGES).map(|number| body(MOVED, number)));
        let requests = old.requests();
        let late = requests
            .iter()
            .filter(|it| it.json().to_string().contains(MOVED))
            .count();
        while let Some(sent) = sends.try_join_next() {
            sent.unwrap()?;
        }

        match () {
            () if BTreeSet::from_iter(&stored) != BTreeSet::from_iter(&expected) => {
                Err(format!("the new queue has {} messages", stored.len()))
            }
            () if late > 0 => Err(format!("the old queue got {late} more requests")),
            () if !sends.is_empty() => Err(format!("{} sends have no result", sends.len())),
            () if (self.engine, self.queue) == (Engine::Sender, Queue::Fifo)
                && stored != expected =>
            {
                Err("the group is out of order".to_owned())
            }
            () => Ok(()),
        }
    }

    /// Starts the engine. Returns the sends of the tenant that will move.
    fn send_all(
        self,
        routes: &Arc<TenantRoutes>,
        services: HostServices,
    ) -> JoinSet<Result<(), String>> {
        let hook = |tenant: &str, number| {
            services
                .new_envelope("shop", body(tenant, number))
                .with_tenant(tenant)
        };
        let mut hooks: Vec<Envelope> = Vec::new();
        for number in 0..MESSAGES {
            hooks.push(hook(MOVED, number));
            let other = number.checked_rem(self.others);
            hooks.extend(other.map(|it| hook(&format!("other-{it}"), number)));
        }

        let mut sends = JoinSet::new();
        match self.engine {
            Engine::Sender => {
                let sender = Sender::for_routes(Arc::clone(routes), "shop");
                for hook in hooks {
                    let (is_moved, send) = (hook.tenant_id() == Some(MOVED), sender.send(hook));
                    let send = async { send.await.map(drop).map_err(|error| error.to_string()) };
                    match is_moved {
                        true => drop(sends.spawn(send)),
                        false => drop(tokio::spawn(send)),
                    }
                }
            }
            Engine::Dispatcher => {
                let (outbox, settings) =
                    (Arc::new(MemoryOutbox::new()), DispatchSettings::default());
                hooks.iter().for_each(|hook| outbox.push(hook, ["old"]));
                let dispatcher = Dispatcher::new(outbox, Arc::clone(routes), services, settings);
                tokio::spawn(async move { dispatcher.run(Stop::new()).await });
            }
        }
        sends
    }
}

impl Trouble {
    pub(super) fn fault(self) -> Fault {
        let error = |code| Fault::answer(Answer::error(code));
        match self {
            Self::Silent => Fault::silence(),
            Self::Refusing => error(ErrorCode::ServiceUnavailable),
            Self::Throttled => error(ErrorCode::RequestThrottled),
        }
    }
}

impl Queue {
    pub(super) fn name(self, name: &str) -> String {
        match self {
            Self::Fifo => format!("{name}.fifo"),
            Self::Standard | Self::Unbatched => name.to_owned(),
        }
    }

    pub(super) async fn start(
        self,
        name: &str,
        fault: Fault,
        services: &HostServices,
    ) -> (SqsServer, NamedSink) {
        let server = SqsServer::builder()
            .verify_signatures(false)
            .start()
            .await
            .unwrap();
        let fifo = (self == Self::Fifo).then_some(("FifoQueue", "true"));
        let url = server.create_queue(&self.name(name), fifo).await.unwrap();
        server.fault(None, fault.always());

        let mut options = json!(config(&url));
        options["format"] = "raw".into();
        options["batch"] = (self != Self::Unbatched).into();
        options["timeout_ms"] = json!(REQUEST_TIMEOUT.as_millis());
        let registry = Registry::with([&sink_sqs::PLUGIN]).unwrap();
        (
            server,
            NamedSink::new(name, registry.build("sqs", &options, services).unwrap()),
        )
    }
}

fn body(tenant: &str, number: usize) -> String {
    format!("{tenant} {number}")
}
