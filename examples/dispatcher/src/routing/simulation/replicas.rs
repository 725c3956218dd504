//! Replicas of an application that embeds the store, with the default patience and without `serve`.
//!
//! One replica stores hooks for a tenant's own sink. The others learn of that tenant later or never,
//! or all of them restart without it. The hooks must reach that sink if the tenant appears in time,
//! and become dead letters otherwise. Only a deliberate move takes them to the shared sink.

use std::collections::BTreeSet;
use std::sync::Arc;

use fastrand::Rng;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::destination::envelope;
use super::history::{Accepted, History, RerouteEnd};
use super::model::{File, Hook, Name, OPEN_SOURCE, Order, Sink, Time};
use super::node::Node;
use super::world::{World, millis, pause};
use super::{on_paused_clock, seeds};
use crate::model::{SinkId, Target};
use crate::routing::PAGE;

const TENANT: Name = "acme";
/// Its sink has the name `events` too.
const NEIGHBOUR: Name = "globex";
const CLOSED_SOURCE: Name = "billing";
const SHARED: u8 = 0;
const OWN: u8 = 2;
const HOOKS: usize = 6;
const PATIENCE: Time = 300_000;
const HOUR: Time = 3_600_000;
/// Enough for the lease of a crashed replica to end, and for backoffs and breakers.
const RECOVERY: Time = 90_000;

#[derive(Clone, Copy, Debug)]
struct Trial {
    story: Story,
    replicas: usize,
    source: Name,
    entrance: Entrance,
    /// The name of the tenant's sink. The shared one is `main`.
    name: Name,
    order: Order,
    /// How long the replicas that lack the tenant take to learn of it. `None` if they never do.
    lag: Option<Time>,
    /// Whether the replica that stored the hooks is killed, instead of shutting down.
    crashes: bool,
    age: Time,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Story {
    /// The first replica adds the tenant, and stores its hooks at once.
    NewTenant,
    /// The same, but that replica leaves before it has delivered them.
    NewTenantAndExit,
    /// Like `NewTenant`, for a tenant that all replicas have declared with the shared sink.
    Upgrade,
    /// Like `NewTenantAndExit`, for such a tenant.
    UpgradeAndExit,
    /// All replicas have the tenant, and restart without it while it has a backlog.
    Restart,
    /// Hooks are enqueued before any replica has their tenant.
    EarlyEnqueue,
    /// The replicas move the tenant to the shared sink while it has a backlog.
    Share,
    /// The same, before any other replica has learned of the tenant's sink.
    ShareEarly,
    /// The replicas remove the tenant while it has a backlog.
    Remove,
}

const STORIES: [Story; 9] = [
    Story::NewTenant,
    Story::NewTenantAndExit,
    Story::Upgrade,
    Story::UpgradeAndExit,
    Story::Restart,
    Story::EarlyEnqueue,
    Story::Share,
    Story::ShareEarly,
    Story::Remove,
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Entrance {
    Keep,
    Ingest,
}

/// What a replica's table says about the tenant.
#[derive(Clone, Copy)]
enum Knowledge {
    Absent,
    Shared,
    Own,
}

#[derive(Debug, PartialEq)]
enum Fate {
    Delivered(u8),
    Dead,
}

/// The fate of every hook, and the time in which it must be decided.
struct Expected {
    fate: Fate,
    from: Time,
    until: Time,
}

impl Trial {
    fn draw(seed: u64, story: Story) -> Self {
        let mut rng = Rng::with_seed(seed * STORIES.len() as u64 + story as u64);
        let lags = [Some(100), Some(1_000), Some(20_000), Some(280_000), None];
        let orders = [Order::None, Order::PerKey, Order::Strict];
        Self {
            story,
            replicas: rng.usize(
                if matches!(story, Story::NewTenantAndExit | Story::UpgradeAndExit) {
                    2
                } else {
                    1
                }..=3,
            ),
            source: match story == Story::EarlyEnqueue || rng.bool() {
                true => CLOSED_SOURCE,
                false => OPEN_SOURCE,
            },
            entrance: rng.choice([Entrance::Keep, Entrance::Ingest]).unwrap(),
            name: rng.choice(["own", "events", "main"]).unwrap(),
            order: rng.choice(orders).unwrap(),
            lag: rng.choice(lags).unwrap(),
            crashes: rng.bool(),
            age: rng.choice([0, HOUR]).unwrap(),
        }
    }

    fn file(self, knowledge: Knowledge) -> Arc<File> {
        let sink = |name: Name, destination, order| Sink {
            name: name.to_owned(),
            destination,
            filter: None,
            order,
        };
        let own = match knowledge {
            Knowledge::Absent => None,
            Knowledge::Shared => Some((TENANT, None)),
            Knowledge::Own => Some((TENANT, Some(vec![1]))),
        };

        Arc::new(File {
            sinks: vec![
                sink("main", SHARED, self.order),
                sink(self.name, OWN, self.order),
                sink("events", 4, Order::None),
            ],
            sources: [(self.source, vec![0])].into(),
            tenants: [(NEIGHBOUR, Some(vec![2]))]
                .into_iter()
                .chain(own)
                .collect(),
            secret: 0,
        })
    }

    fn hook(self) -> Hook {
        Hook {
            source: self.source,
            tenant: TENANT,
            kind: 0,
            key: 0,
        }
    }
}

/// A running replica. Dropping it kills it.
struct Replica {
    node: Arc<Node>,
    task: JoinSet<()>,
}

impl Replica {
    async fn start(world: &Arc<World>, trial: Trial, knowledge: Knowledge) -> Self {
        let node = Arc::new(Node::new(world, true));
        node.open().await.expect("the database is up");
        let mut replica = Self {
            node: Arc::clone(&node),
            task: JoinSet::new(),
        };
        replica.learn(trial, knowledge).await;
        replica.task.spawn(async move {
            tokio::select! {
                biased;
                () = node.run(None) => {}
                () = node.db.keep_alive() => {}
                () = node.db.keep_polling() => {}
            }
        });
        replica
    }

    async fn learn(&self, trial: Trial, knowledge: Knowledge) {
        let file = trial.file(knowledge);
        match trial.entrance {
            Entrance::Keep => self.node.swap(&file),
            Entrance::Ingest => self.node.join(&file).await.expect("it reads nothing"),
        }
    }

    async fn publish(&self, trial: Trial) {
        for _ in 0..HOOKS {
            match trial.entrance {
                Entrance::Keep => self.node.keep(trial.hook(), trial.age).await.unwrap(),
                Entrance::Ingest => self.node.accept(trial.hook(), None).await,
            }
        }
    }

    async fn end(mut self, crashes: bool) {
        if !crashes {
            self.node.stop.by(Instant::now() + millis(2_000));
            self.task.join_next().await.unwrap().unwrap();
            self.node.db.leave().await.expect("the database is up");
        }
    }
}

struct Application {
    world: Arc<World>,
    trial: Trial,
    replicas: Vec<Replica>,
}

impl Application {
    async fn start(&mut self, knowledge: Knowledge) {
        for _ in 0..self.trial.replicas {
            let replica = Replica::start(&self.world, self.trial, knowledge);
            self.replicas.push(replica.await);
        }
    }

    async fn learn(&self, knowledge: Knowledge) {
        for replica in &self.replicas {
            replica.learn(self.trial, knowledge).await;
        }
    }

    /// Stores hooks through the first replica while their destination is down.
    async fn build_backlog(&self) {
        self.world.fail(OWN, 100 * HOUR, false);
        self.replicas[0].publish(self.trial).await;
        pause(1_500).await;
    }

    /// Lets the replicas learn of the tenant after the lag, if there is one.
    async fn learn_late(&self) -> Expected {
        let missed_at = self.world.now();
        self.world.fail(OWN, 0, false);
        let Some(lag) = self.trial.lag else {
            return Expected {
                fate: Fate::Dead,
                // A replica can miss the sink while the first one is still there.
                from: missed_at + PATIENCE - 5_000,
                until: missed_at + PATIENCE * 11 / 10 + RECOVERY,
            };
        };

        pause(lag).await;
        self.learn(Knowledge::Own).await;
        self.soon(Fate::Delivered(OWN))
    }

    fn soon(&self, fate: Fate) -> Expected {
        let (from, until) = (0, self.world.now() + RECOVERY);
        Expected { fate, from, until }
    }

    async fn tell_story(&mut self) -> Expected {
        let (trial, story) = (self.trial, self.trial.story);
        self.start(match story {
            Story::Upgrade | Story::UpgradeAndExit => Knowledge::Shared,
            Story::Restart | Story::Share | Story::Remove => Knowledge::Own,
            _ => Knowledge::Absent,
        })
        .await;
        // The replicas have agreed for longer than the patience, or have just started.
        pause(if trial.age == 0 {
            2_000
        } else {
            PATIENCE + 2_000
        })
        .await;

        match story {
            Story::NewTenant | Story::Upgrade => {
                self.replicas[0].learn(trial, Knowledge::Own).await;
                self.replicas[0].publish(trial).await;
                let expected = self.soon(Fate::Delivered(OWN));
                if let Some(lag) = trial.lag {
                    pause(lag.min(RECOVERY)).await;
                    self.learn(Knowledge::Own).await;
                }
                expected
            }
            Story::NewTenantAndExit | Story::UpgradeAndExit => {
                self.replicas[0].learn(trial, Knowledge::Own).await;
                self.build_backlog().await;
                self.replicas.remove(0).end(trial.crashes).await;
                self.learn_late().await
            }
            Story::Restart => {
                self.build_backlog().await;
                for replica in std::mem::take(&mut self.replicas) {
                    replica.end(trial.crashes).await;
                }
                self.start(Knowledge::Absent).await;
                self.learn_late().await
            }
            Story::EarlyEnqueue => {
                for _ in 0..HOOKS {
                    let envelope = envelope(&self.world, trial.hook(), 0);
                    let unrouted = [Target::routed(SinkId::unrouted())];
                    let mut db = self.world.db();
                    db.insert(trial.hook(), envelope, &unrouted, None);
                }
                self.learn_late().await
            }
            Story::Share | Story::ShareEarly => {
                self.replicas[0].learn(trial, Knowledge::Own).await;
                self.build_backlog().await;
                self.learn(Knowledge::Shared).await;
                self.soon(Fate::Delivered(SHARED))
            }
            Story::Remove => {
                self.build_backlog().await;
                self.learn(Knowledge::Absent).await;
                self.soon(Fate::Dead)
            }
        }
    }
}

async fn run(seed: u64, trial: Trial, violation: &mut Option<String>) -> History {
    let world = World::new(seed, PAGE);
    let mut application = Application {
        world: Arc::clone(&world),
        trial,
        replicas: Vec::new(),
    };

    let expected = application.tell_story().await;
    while !world.db().pending.is_empty() && world.now() < expected.until {
        pause(500).await;
    }
    drop(application);

    let history = std::mem::take(&mut world.db().history);
    *violation = check(&history, trial, &expected).err();
    history
}

fn check(history: &History, trial: Trial, expected: &Expected) -> Result<(), String> {
    if history.hooks.len() != HOOKS {
        return Err(format!("{} hooks were stored", history.hooks.len()));
    }

    for (number, hook) in &history.hooks {
        let fates = fates(hook);
        if fates != std::slice::from_ref(&expected.fate) {
            return Err(format!("hook {number}: {fates:?}, not {:?}", expected.fate));
        }
        if !(expected.from..=expected.until).contains(&hook.ended_at) {
            return Err(format!("hook {number} ended at {}", hook.ended_at));
        }
    }

    let arrivals = history.hooks.values();
    let arrivals = arrivals.filter_map(|hook| Some(hook.receipts.first()?.position));
    match trial.order == Order::None || arrivals.is_sorted() {
        true => Ok(()),
        false => Err("the hooks arrived out of order".to_owned()),
    }
}

fn fates(hook: &Accepted) -> Vec<Fate> {
    let destinations = BTreeSet::from_iter(hook.receipts.iter().map(|it| it.destination));
    let dead = hook.reroutes.iter();
    let dead = dead.filter(|it| matches!(it.end, RerouteEnd::Dead(_)));
    let delivered = destinations.into_iter().map(Fate::Delivered);
    delivered.chain(dead.map(|_| Fate::Dead)).collect()
}

#[test]
fn a_hook_for_a_tenants_own_sink_waits_for_the_replicas_that_lack_it() {
    let mut failures = Vec::new();
    for seed in seeds().take(crate::test_size::sized(1, 20)) {
        for story in STORIES {
            let (trial, mut violation) = (Trial::draw(seed, story), None);
            let history = on_paused_clock(run(seed, trial, &mut violation));
            if let Some(violation) = violation {
                if failures.is_empty() {
                    println!("{}", history.trace(|_| true));
                }
                failures.push(format!("SIMULATION_SEEDS={seed}: {violation}: {trial:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
