//! Runs a scenario: starts and stops the nodes, sends the traffic, and injects the faults.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dispatch_api::plugin::Clock;
use fastrand::Rng;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::database::Database;
use super::destination::envelope;
use super::history::{Fault, History, Span, Stuck};
use super::model::{Entry, File, Hook, KINDS, Name, Order, Sink, Time, followed_tenant};
use super::node::Node;
use super::scenario::{Action, Scenario, Slot, Traffic};
use crate::model::{SinkId, Target};
use crate::routing::node::lock;

const SHUTDOWN_GRACE: Time = 2_000;
/// How long the nodes get to finish their work, after the patience with enqueued hooks.
const FINISH_TIMEOUT: Time = 150_000;
/// Enough for a node that oversleeps to activate the last file.
const IDLE_ROUNDS: usize = 8;
const NO_NODE: &str = "steps: no node runs in the slot";

pub(super) fn millis(time: Time) -> Duration {
    Duration::from_millis(time.max(0) as u64)
}

pub(super) async fn pause(time: Time) {
    if time > 0 {
        sleep(millis(time)).await;
    }
}

/// Everything outside the nodes.
pub(super) struct World {
    started: Instant,
    db: Mutex<Database>,
    rng: Mutex<Rng>,
    outage_end: Mutex<Time>,
    failures: Mutex<BTreeMap<u8, Failure>>,
}

#[derive(Clone, Copy)]
pub(super) struct Failure {
    until: Time,
    pub(super) is_permanent: bool,
}

impl World {
    pub(super) fn new(seed: u64, page_len: usize) -> Arc<Self> {
        Arc::new(Self {
            started: Instant::now(),
            db: Mutex::new(Database::new(page_len)),
            rng: Mutex::new(Rng::with_seed(!seed)),
            outage_end: Mutex::default(),
            failures: Mutex::default(),
        })
    }

    pub(super) fn db(&self) -> MutexGuard<'_, Database> {
        lock(&self.db)
    }

    pub(super) fn now(&self) -> Time {
        self.started.elapsed().as_millis() as Time
    }

    pub(super) fn latency(&self) -> Time {
        let mut rng = lock(&self.rng);
        match rng.u8(..100) {
            0 => rng.i64(50..400),
            1..30 => rng.i64(1..8),
            _ => 0,
        }
    }

    pub(super) fn outage_end(&self) -> Time {
        *lock(&self.outage_end)
    }

    pub(super) fn failure_of(&self, destination: u8) -> Option<Failure> {
        let failure = lock(&self.failures).get(&destination).copied();
        failure.filter(|failure| self.now() < failure.until)
    }

    /// Makes a destination fail from now on.
    pub(super) fn fail(&self, destination: u8, lasts: Time, is_permanent: bool) {
        let failure = Failure {
            until: self.fault(lasts, Some(destination)),
            is_permanent,
        };
        lock(&self.failures).insert(destination, failure);
    }

    pub(super) fn skip(&self, reason: &'static str) {
        self.db().history.skips.add(reason);
    }

    /// The secret with which a provider signs a request: the latest of the source, or the one before.
    fn sign(&self, source: Name) -> Option<usize> {
        let db = self.db();
        let secrets = db.history.secrets.iter().enumerate().rev();
        let own = secrets.filter(|(_, secret)| secret.source == source);
        let recent = Vec::from_iter(own.map(|(index, _)| index).take(2));
        lock(&self.rng).choice(recent)
    }

    /// Records a fault that begins now, and returns its end.
    fn fault(&self, lasts: Time, destination: Option<u8>) -> Time {
        let (from, until) = (self.now(), self.now() + lasts);
        let span = Span { from, until };
        self.db().history.faults.push(Fault { span, destination });
        until
    }
}

pub(super) struct PausedClock(pub(super) Arc<World>);

impl Clock for PausedClock {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + self.0.started.elapsed()
    }
}

/// A node with its tasks. Dropping it kills them.
struct Process {
    node: Arc<Node>,
    main: JoinSet<()>,
    others: JoinSet<()>,
}

impl Process {
    fn spawn<F>(&mut self, work: impl FnOnce(Arc<Node>) -> F)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let work = work(Arc::clone(&self.node));
        self.others.spawn(async move { drop(work.await) });
    }

    /// A panic in a task must fail the run.
    fn reap(&mut self) {
        for tasks in [&mut self.main, &mut self.others] {
            while let Some(ended) = tasks.try_join_next() {
                ended.expect("no task panics");
            }
        }
    }

    async fn leave(mut self) {
        self.node.stop.by(Instant::now() + millis(SHUTDOWN_GRACE));
        if self.node.db.session().loads.is_empty() {
            self.main.shutdown().await;
        }
        while let Some(ended) = self.main.join_next().await {
            ended.expect("no task panics");
        }
        // Like `serve`, it closes the store last.
        self.others.shutdown().await;
        let _ = self.node.db.leave().await;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.reap();
        }
    }
}

struct Cluster {
    world: Arc<World>,
    scenario: Scenario,
    slots: Mutex<BTreeMap<Slot, Process>>,
    /// Traffic, and the nodes that are leaving.
    tasks: Mutex<JoinSet<()>>,
}

pub(super) async fn run(scenario: &Scenario) -> History {
    let page_len = scenario.page_len.unwrap_or(crate::routing::PAGE);
    let world = World::new(scenario.seed, page_len);
    let cluster = Arc::new(Cluster {
        world: Arc::clone(&world),
        scenario: scenario.clone(),
        slots: Mutex::default(),
        tasks: Mutex::default(),
    });
    (0..scenario.nodes).for_each(|slot| cluster.start(slot, 0));
    while !(0..scenario.nodes).all(|slot| cluster.accepting(slot).is_some()) {
        pause(100).await;
    }
    let began = world.now();
    for step in &scenario.steps {
        pause(began + step.at - world.now()).await;
        if !matches!(step.action, Action::Traffic(_)) {
            world.db().log(None, format!("{:?}", step.action));
        }
        cluster.act(step.action.clone());
    }
    cluster.converge().await;
    cluster.finish().await;
    lock(&cluster.slots).clear();
    std::mem::take(&mut world.db().history)
}

impl Cluster {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        lock(&self.tasks).spawn(task);
    }

    fn accepting(&self, slot: Slot) -> Option<Arc<Node>> {
        let node = Arc::clone(&lock(&self.slots).get(&slot)?.node);
        Some(node).filter(|node| node.is_accepting())
    }

    /// Runs a task on the node in this slot. Returns false if none is running there.
    fn run_on<F>(&self, slot: Slot, work: impl FnOnce(Arc<Node>) -> F) -> bool
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let mut slots = lock(&self.slots);
        let process = slots.get_mut(&slot).filter(|it| it.node.is_accepting());
        process.map(|process| process.spawn(work)).is_some()
    }

    /// Sends an operator's request to the node in this slot.
    fn request<F>(&self, slot: Slot, work: impl FnOnce(Arc<Node>) -> F)
    where
        F: Future<Output = crate::model::Result<()>> + Send + 'static,
    {
        let world = Arc::clone(&self.world);
        let counted = |node| {
            let work = work(node);
            async move {
                if work.await.is_err() {
                    world.skip("steps: the node rejected the change, or lost the database");
                }
            }
        };
        if !self.run_on(slot, counted) {
            self.world.skip(NO_NODE);
        }
    }

    fn file(&self, number: usize) -> Arc<File> {
        Arc::clone(&self.scenario.files[number])
    }

    fn act(self: &Arc<Self>, action: Action) {
        let world = &self.world;
        match action {
            Action::Traffic(traffic) => self.spawn(Arc::clone(self).send(traffic)),
            Action::Put {
                slot,
                tenant,
                sinks,
            } => self.request(slot, |node| async move { node.put(tenant, sinks).await }),
            Action::Delete { slot, tenant } => {
                self.request(slot, |node| async move { node.delete(tenant).await });
            }
            Action::Follow { slot, source } => {
                self.request(
                    slot,
                    |node| async move { node.create_follower(source).await },
                );
            }
            Action::Rotate { slot, source } => {
                self.request(slot, |node| async move { node.rotate(source).await });
            }
            Action::ReplayDeadLetters => world.db().replay_dead_letters(),
            Action::Reload { slot, file } => {
                let file = self.file(file);
                self.request(slot, |node| async move { node.reload(&file).await });
            }
            Action::Start { slot, file } => self.start(slot, file),
            Action::FailToStart => {
                let node = Node::new(world, false);
                self.spawn(async move {
                    let _ = node.open().await;
                    let _ = node.db.leave().await;
                });
            }
            Action::Leave(slot) => match lock(&self.slots).remove(&slot) {
                Some(process) => {
                    world.fault(SHUTDOWN_GRACE, None);
                    self.spawn(process.leave());
                }
                None => world.skip(NO_NODE),
            },
            Action::Crash(slot) => match lock(&self.slots).remove(&slot) {
                Some(process) => {
                    process.node.log("crashes");
                    let now = world.fault(0, None);
                    world.db().history.crashes.insert(process.node.db.node, now);
                }
                None => world.skip(NO_NODE),
            },
            Action::Outage(lasts) => {
                let until = world.outage_end().max(world.fault(lasts, None));
                *lock(&world.outage_end) = until;
            }
            Action::Partition { slot, lasts } => match self.accepting(slot) {
                Some(node) => {
                    let until = world.fault(lasts, None);
                    node.db.session().partitioned_until = until;
                }
                None => world.skip(NO_NODE),
            },
            Action::Freeze { slot, lasts } => match self.accepting(slot) {
                Some(node) => {
                    let until = world.fault(lasts, None);
                    node.db.session().frozen_until = until;
                }
                None => world.skip(NO_NODE),
            },
            Action::SlowBuild { slot, lasts } => match self.accepting(slot) {
                Some(node) => {
                    let until = world.fault(lasts, None);
                    node.db.session().building_until = until;
                }
                None => world.skip(NO_NODE),
            },
            Action::Fail {
                destination,
                lasts,
                is_permanent,
            } => world.fail(destination, lasts, is_permanent),
        }
    }

    fn start(&self, slot: Slot, file: usize) {
        let node = Arc::new(Node::new(&self.world, slot == self.scenario.nodes));
        node.log(&format!("starts in slot {slot} with file {file}"));
        let mut process = Process {
            node: Arc::clone(&node),
            main: JoinSet::new(),
            others: JoinSet::new(),
        };
        let previous = lock(&self.slots).remove(&slot);
        let (left, has_left) = tokio::sync::oneshot::channel::<()>();
        self.spawn(async move {
            if let Some(previous) = previous {
                previous.leave().await;
            }
            drop(left);
        });
        let (file, patience) = (self.file(file), self.scenario.patience);
        process.main.spawn(async move {
            let _ = has_left.await;
            // A supervisor starts it again.
            while node.open().await.is_err() || node.join(&file).await.is_err() {
                pause(1_000).await;
            }
            tokio::select! {
                biased;
                () = node.run(Some(patience)) => {}
                () = node.db.keep_alive() => {}
                () = node.db.keep_polling() => {}
                () = node.follow(), if !node.is_embedder => {}
            }
        });
        lock(&self.slots).insert(slot, process);
    }

    async fn send(self: Arc<Self>, traffic: Traffic) {
        for _ in 0..traffic.count {
            let (hook, slot) = {
                let mut rng = lock(&self.world.rng);
                let hook = Hook {
                    source: traffic.source,
                    tenant: traffic.tenant,
                    kind: rng.u8(..KINDS),
                    key: rng.u8(..2),
                };
                (
                    hook,
                    traffic.slot.unwrap_or(rng.usize(..=self.scenario.nodes)),
                )
            };
            if !traffic.is_enqueued {
                let slot = self.accepting(slot).map_or(0, |_| slot);
                let secret = self.world.sign(hook.source);
                if !self.run_on(slot, |node| async move { node.accept(hook, secret).await }) {
                    self.world.skip("hooks: no node accepts requests");
                }
            } else if self.world.now() >= self.world.outage_end() {
                let (envelope, unrouted) = (
                    envelope(&self.world, hook, 0),
                    Target::routed(SinkId::unrouted()),
                );
                self.world.db().insert(hook, envelope, &[unrouted], None);
            } else {
                self.world.skip("hooks: enqueued during an outage");
            }
            pause(traffic.gap).await;
        }
    }

    async fn join_tasks(&self) {
        let tasks = std::mem::take(&mut *lock(&self.tasks));
        tasks.join_all().await;
    }

    /// Waits for the faults to end, and gives every node the last file.
    async fn converge(self: &Arc<Self>) {
        self.join_tasks().await;
        let (nodes, last) = (self.scenario.nodes, self.scenario.last_file);
        let ends = Vec::from_iter(
            self.world
                .db()
                .history
                .faults
                .iter()
                .map(|it| it.span.until),
        );
        pause(ends.into_iter().max().unwrap_or(0) - self.world.now()).await;
        let text = format!("all nodes get file {last}");
        self.world.db().log(None, text);
        if lock(&self.slots).contains_key(&nodes) {
            self.act(Action::Leave(nodes));
        }
        for slot in 0..nodes {
            match self.accepting(slot) {
                Some(node) if node.reload(&self.file(last)).await.is_ok() => {}
                _ => self.start(slot, last),
            }
        }
        self.join_tasks().await;
        while !(0..nodes).all(|slot| self.accepting(slot).is_some()) {
            pause(100).await;
        }
        // A tenant whose sink the file lacks would keep its hooks pending.
        let specs = self.world.db().specs.clone();
        let node = self.accepting(0).expect("all nodes run");
        for tenant in specs.into_keys() {
            if (0..nodes).any(|slot| {
                self.accepting(slot)
                    .expect("all nodes run")
                    .is_suspended(tenant)
            }) {
                node.put(tenant, None).await.expect("the database is up");
            }
        }
        self.give_sinks_to_followers(&node).await;
    }

    /// The hooks of a source whose tenant has no sinks would stay pending.
    async fn give_sinks_to_followers(&self, node: &Node) {
        let followers = self.world.db().followers.clone();
        for tenant in followers.into_keys().filter_map(followed_tenant) {
            // A deletion that is still in progress rejects the change.
            while !self.has_sinks_in_the_end(tenant) {
                let sink = Entry::Inline(Sink {
                    name: format!("{tenant}.a"),
                    destination: 0,
                    filter: None,
                    order: Order::Strict,
                });
                let _ = node.put(tenant, Some(vec![sink])).await;
                pause(500).await;
            }
        }
    }

    fn has_sinks_in_the_end(&self, tenant: &str) -> bool {
        let db = self.world.db();
        db.specs.get(tenant).is_some_and(|it| it.sinks.is_some())
            || self.file(self.scenario.last_file).overrides(tenant)
    }

    /// Waits until nothing is left to do, and records what still is.
    async fn finish(&self) {
        let deadline = self.world.now() + self.scenario.patience + FINISH_TIMEOUT;
        let mut idle_rounds = 0;
        while idle_rounds < IDLE_ROUNDS && self.world.now() < deadline {
            pause(500).await;
            let db = self.world.db();
            let is_idle = db.pending.is_empty()
                && db.transfers.is_empty()
                && db.presences.len() == self.scenario.nodes;
            idle_rounds = if is_idle { idle_rounds + 1 } else { 0 };
        }
        let db = &mut *self.world.db();
        let deliveries = db.pending.iter().map(|((hook, sink), row)| Stuck {
            hook: Some(*hook),
            text: format!("at {sink}: {row:?}"),
        });
        let transfers = db.transfers.iter().map(|open| Stuck {
            hook: None,
            text: format!("{open:?}"),
        });
        db.history.stuck = deliveries.chain(transfers).collect();
        db.history.followers = db.followers.keys().copied().collect();
        let specs = db.specs.iter();
        db.history.specs = specs.map(|(&name, it)| (name, it.sinks.clone())).collect();
    }
}
