//! The sending side of the service, and the model of its routes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use dispatch_api::dispatch::{DispatchSettings, Dispatcher, MemoryOutbox, Stop};
use dispatch_api::routes::{DeliverError, RouteTable, TenantRoutes};
use dispatch_api::{DeliveryContext, Outcome, Outgoing, Sender};
use futures_util::FutureExt as _;
use futures_util::future::{join, join_all, maybe_done};
use http::StatusCode;
use serde_json::json;
use sink_testkit::sqs::{Answer, Fault, Hold, Operation, SqsServer};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::count;
use super::ledger::{self, Entry, Fate};
use super::runtimes::{Runtimes, STALL_TIMEOUT, TICK, cancelled, current_thread, ending};
use super::sinks::{CONCURRENCY, Factory, Handle, INLINE_MAX_BYTES, Model, WRAPPED};
use super::steps::{Builder, Hook, QUEUES, SendAction, Spec, Swap, Target, Via};

pub(super) struct Sending<'a> {
    server: &'a SqsServer,
    factory: Factory<'a>,
    handles: Vec<Handle>,
    dry_runs: Vec<Handle>,
    shared: Handle,
    routes: Arc<TenantRoutes>,
    sender: Sender,
    /// The tenants' own sinks.
    own: HashMap<&'static str, Model>,
    /// The numbers of the sinks that have been on a route.
    ever_routed: HashSet<usize>,
    has_unfinished_drain: bool,
    /// The sinks at which a send has met a fault. Their latest request may have failed.
    disturbed: Vec<Spec>,
    spawned: Vec<Spawned>,
    ledger: Vec<Vec<Entry>>,
}

struct Spawned {
    /// The entries to record if the task's runtime shuts down.
    unknown: Vec<Entry>,
    task: JoinHandle<Vec<Entry>>,
}

/// Whether a runtime that carries a delivery's request may stop before the response.
#[derive(Clone, Copy, PartialEq)]
enum Carrier {
    KeepsRunning,
    MayStop,
}

fn table_of(shared: &Handle) -> RouteTable {
    RouteTable::new().with_source("shop", [shared.named()], Default::default())
}

impl<'a> Sending<'a> {
    pub(super) async fn new(server: &'a SqsServer, seed: u64) -> Self {
        for queue in ledger::all_queues() {
            let fifo = queue.ends_with(".fifo").then_some(("FifoQueue", "true"));
            server.create_queue(&queue, fifo).await.unwrap();
        }
        let mut factory = Factory::new(server, seed);
        let spec = Spec {
            builder: Builder::Table,
            queue: QUEUES[0],
            store: None,
            batches: true,
            is_raw: false,
            has_session: seed.is_multiple_of(3),
        };
        let shared = factory.build(spec, 1);
        let routes = Arc::new(TenantRoutes::new(table_of(&shared)));
        Self {
            server,
            factory,
            handles: vec![shared.clone()],
            dry_runs: Vec::new(),
            sender: Sender::for_routes(Arc::clone(&routes), "shop"),
            routes,
            own: HashMap::new(),
            ever_routed: HashSet::from([shared.model.number]),
            shared,
            has_unfinished_drain: false,
            disturbed: Vec::new(),
            spawned: Vec::new(),
            ledger: Vec::new(),
        }
    }

    pub(super) fn act(&mut self, action: SendAction, runtimes: &Runtimes, runtime: usize) {
        // A send on an idle runtime keeps its place, so later ones may wait until that runtime runs
        // or ends.
        let mut stranded = self.spawned.iter().flat_map(|it| &it.unknown);
        if stranded.any(|entry| entry.is_sent) {
            self.join_spawned(runtimes);
        }

        // Later requests overtake this one, unless the sink prevents it.
        self.server.clear_faults();
        self.server
            .fault(None, Fault::delay_before_storing(4 * TICK));
        match action {
            SendAction::Build(spec) => self.handles.push(self.factory.build(spec, 1)),
            SendAction::DryRun(spec) => self.dry_runs.push(self.factory.build(spec, 60_000)),
            SendAction::Wrap(index) => match self.handle(index) {
                inner if inner.model.spec.builder == Builder::Template => {
                    count("skipped: a wrapper around a template, which declares no order");
                }
                inner => self.handles.push(self.factory.wrap(inner)),
            },
            SendAction::CloneHandle(index) => self.handles.push(self.handle(index)),
            SendAction::DropHandle(index) => {
                let index = index % self.handles.len();
                self.handles[index] = self.shared.clone();
            }
            SendAction::Deliver { hooks, swap } => {
                if swap.is_some() {
                    // Otherwise the drain would wait for the spawned deliveries until its deadline.
                    self.join_spawned(runtimes);
                }
                runtimes.block_on(runtime, self.deliver_and_swap(hooks, swap));
            }
            SendAction::Retry {
                hooks,
                swap,
                faults,
            } => {
                self.join_spawned(runtimes);
                runtimes.block_on(runtime, self.retry(hooks, swap, faults));
            }
            SendAction::Revoke(hooks) => {
                self.join_spawned(runtimes);
                runtimes.block_on(runtime, self.revoke(hooks));
            }
            SendAction::Spawn { hooks, turns } => {
                runtimes.block_on(runtime, self.spawn(hooks, turns));
            }
            SendAction::Threads(threads) => self.deliver_on_threads(threads),
            SendAction::Burst { tenant } => runtimes.block_on(runtime, self.burst(tenant)),
            SendAction::Dispatch {
                hooks,
                aborts,
                stops,
            } => {
                if stops {
                    self.join_spawned(runtimes);
                }
                runtimes.block_on(runtime, self.dispatch(&hooks, &aborts, stops));
            }
        }
    }

    pub(super) fn finish(mut self, runtimes: &Runtimes) {
        self.join_spawned(runtimes);
        ledger::check(&self.ledger, self.server, &self.factory.stores);
    }

    fn handle(&self, index: usize) -> Handle {
        self.handles[index % self.handles.len()].clone()
    }

    fn sink_of(&self, tenant: &str) -> Model {
        *self.own.get(tenant).unwrap_or(&self.shared.model)
    }

    fn entries(&self, hooks: &[Hook]) -> Vec<Entry> {
        let entry = |hook: &Hook| {
            let body = vec![b'x'; INLINE_MAX_BYTES + usize::from(hook.is_large)];
            Entry {
                hook: self
                    .factory
                    .services
                    .new_envelope("shop", body)
                    .with_tenant(hook.tenant),
                sink: self.sink_of(hook.tenant),
                fate: Fate::Unknown,
                is_sent: hook.via == Via::Sender,
                retried_at: None,
            }
        };
        hooks.iter().map(entry).collect()
    }

    /// Returns the indexes of the sends that start behind another send of their group, at a sink
    /// that has only one message of a group in flight.
    fn waiting_for_their_turn(&self, hooks: &[Hook]) -> Vec<usize> {
        let (mut busy, mut waiting) = (HashSet::new(), Vec::new());
        for (index, hook) in hooks.iter().enumerate() {
            let sink = self.sink_of(hook.tenant);
            if hook.via != Via::Sender || !sink.is_fifo() || sink.spec.batches {
                continue;
            }

            if busy.contains(hook.tenant) {
                waiting.push(index);
            } else if hook.polls.is_none_or(|polls| polls > 1) {
                busy.insert(hook.tenant);
            }
        }
        waiting
    }

    /// Starts all deliveries in its first poll, in order.
    fn deliver(
        &self,
        entries: Vec<Entry>,
        hooks: Vec<Hook>,
        carrier: Carrier,
    ) -> impl Future<Output = Vec<Entry>> + use<> {
        let each = entries.into_iter().zip(hooks);
        join_all(each.map(|(entry, hook)| match hook.via {
            Via::Sender => send(self.sender.clone(), entry, hook, carrier).left_future(),
            _ => deliver(Arc::clone(&self.routes), entry, hook, carrier).right_future(),
        }))
    }

    /// Lets a send succeed at the tenant's sink, if its latest request may have failed. A swap moves
    /// the pending sends of a failing sink, which `rescue` checks. Here, they must stay.
    async fn recover(&mut self, tenant: &'static str) {
        if !self.disturbed.contains(&self.sink_of(tenant).spec) {
            return;
        }

        let hooks = vec![Hook {
            tenant,
            via: Via::Sender,
            is_large: false,
            polls: None,
        }];
        let delivering = self.deliver(self.entries(&hooks), hooks, Carrier::KeepsRunning);
        self.ledger.push(delivering.await);
    }

    async fn deliver_and_swap(&mut self, hooks: Vec<Hook>, swap: Option<Swap>) {
        if let Some(swap) = &swap {
            self.recover(swap.tenant).await;
        }

        // No response may give a waiting send its turn before the routes have changed.
        let (first, others) = (Hold::new(), Hold::new());
        let held = |hold: &Hold| Fault::wait_before_storing(hold.gate());
        self.server.clear_faults();
        self.server.fault(None, held(&first));
        self.server.fault(None, held(&others).always());

        // Later requests overtake the first one, unless the sink prevents it.
        let releasing = async {
            others.release();
            first.arrived().await;
            sleep(4 * TICK).await;
            first.release();
            std::future::pending().await
        };

        let waiting = self.waiting_for_their_turn(&hooks);
        let delivering = self.deliver(self.entries(&hooks), hooks, Carrier::KeepsRunning);
        let (mut earlier, later) = tokio::select! {
            biased;
            entries = join(delivering, self.swap(swap)) => entries,
            never = releasing => never,
        };

        // A send reads the routes when its turn comes.
        for index in waiting {
            let entry = &mut earlier[index];
            entry.sink = self.sink_of(entry.hook.tenant_id().unwrap());
            count("checked: sink of a send that waited for its turn");
        }
        self.ledger.push([earlier, later].concat());
    }

    /// Returns the entries of the deliveries that follow the swap.
    async fn swap(&mut self, swap: Option<Swap>) -> Vec<Entry> {
        let Some(swap) = swap.filter(|it| it.polls != Some(0)) else {
            return Vec::new();
        };
        let handle = match swap.target {
            Target::Shared => None,
            Target::Handle(index) => Some(self.handle(index)),
            Target::Newest => self.handles.last().cloned(),
            Target::Reloaded => {
                count("checked: reload");
                self.factory.reload();
                Some(self.factory.build(self.sink_of(swap.tenant).spec, 1))
            }
        };
        let (routes, sinks) = (
            Arc::clone(&self.routes),
            handle.as_ref().map(|it| vec![it.named()]),
        );
        let swapping = routes.swap_tenant(swap.tenant, sinks, Instant::now() + STALL_TIMEOUT);
        let mut swapping = Box::pin(maybe_done(swapping));
        // The first poll changes the routes, or returns the rejection.
        (&mut swapping).now_or_never();
        let report = swapping.as_mut().output_mut();
        let is_rejected = report.is_some_and(|it| !it.rejected.is_empty());
        let new = handle.as_ref().map(|it| it.model);
        count(handle.map_or("checked: swap", |it| self.check_swap(&it, is_rejected)));
        if !is_rejected {
            self.own.remove(swap.tenant);
            self.own.extend(new.map(|sink| (swap.tenant, sink)));
            self.ever_routed.extend(new.map(|sink| sink.number));
        }
        let later = self.deliver(self.entries(&swap.later), swap.later, Carrier::KeepsRunning);
        let polls = swap.polls.map(|polls| polls - 1);
        let (entries, finished) = join(later, cancelled(polls, swapping)).await;
        self.has_unfinished_drain |= finished.is_none();
        entries
    }

    /// Checks whether a swap to this sink may be rejected, and returns the event to count.
    fn check_swap(&self, handle: &Handle, is_rejected: bool) -> &'static str {
        let new = handle.model;
        let was_routed = self.ever_routed.contains(&new.number);
        let mut routed = self.own.values().chain([&self.shared.model]);
        let is_retired = was_routed && routed.all(|it| it.number != new.number);
        if was_routed && new.is_wrapped && !new.is_hand_built() && is_rejected {
            // The model does not know which instance of a sink from the registry is running.
            if self.is_drained(handle) {
                return "checked: rejected wrapper of a drained sink";
            }
            assert!(self.has_unfinished_drain, "rejected although open: {new:?}");
            return "allowed: rejected wrapper after a cancelled drain";
        }
        assert_eq!(is_rejected, is_retired && new.is_hand_built(), "{new:?}");
        match () {
            () if is_rejected => "checked: rejected swap",
            () if new.is_wrapped => "checked: swap to a wrapper",
            () if is_retired => "checked: swap back",
            () => "checked: swap",
        }
    }

    /// Sends nothing, because the deadline has passed.
    fn is_drained(&self, handle: &Handle) -> bool {
        let hook = self.factory.services.new_envelope("shop", "{}");
        let ctx = DeliveryContext::direct().with_deadline(Instant::now());
        let result = handle.named().deliver(&hook, &ctx).now_or_never();
        result.unwrap().unwrap_err().code() == "SinkClosed"
    }

    async fn retry(&mut self, mut hooks: Vec<Hook>, mut swap: Option<Swap>, faults: u64) {
        let later = swap.iter_mut().flat_map(|swap| &mut swap.later);
        hooks
            .iter_mut()
            .chain(later)
            .for_each(|hook| hook.via = Via::Sender);
        self.server.clear_faults();
        self.server
            .fault(None, Fault::reset().after_storing().times(faults));
        let delivering = self.deliver(self.entries(&hooks), hooks, Carrier::KeepsRunning);
        let (earlier, later) = join(delivering, self.swap(swap)).await;
        // Cancelled sends can leave faults unused, which would duplicate another step's messages.
        self.server.clear_faults();

        let mut entries = [earlier, later].concat();
        for entry in &mut entries {
            let last = self.sink_of(entry.hook.tenant_id().unwrap());
            entry.retried_at = Some(last);
            self.disturbed.extend([entry.sink.spec, last.spec]);
        }
        self.ledger.push(entries);
    }

    async fn revoke(&mut self, mut hooks: Vec<Hook>) {
        hooks.retain(|hook| self.sink_of(hook.tenant).spec.has_session);
        if hooks.is_empty() {
            return count("skipped: a revocation without a session");
        }
        let message = "not authorized, with an explicit deny in an identity-based policy";
        let body = json!({"__type": "AccessDenied", "message": message});
        let denial = Fault::answer(Answer::json(StatusCode::FORBIDDEN, &body));
        self.server.clear_faults();
        self.server.fault(None, denial.always());
        let entries = self.entries(&hooks);
        let denied = entries
            .iter()
            .map(|it| self.routes.deliver_batched(&it.hook));
        for result in join_all(denied).await {
            let error = result.unwrap_err();
            assert!(error.is_retryable(), "{error}");
            count("checked: revoked session");
        }
        self.server.clear_faults();
        hooks.iter_mut().for_each(|hook| hook.polls = None);
        let entries = self.deliver(entries, hooks, Carrier::KeepsRunning).await;
        self.ledger.push(entries);
    }

    async fn spawn(&mut self, mut hooks: Vec<Hook>, turns: usize) {
        for hook in hooks.iter_mut().filter(|hook| hook.is_large) {
            // An upload on an idle runtime would block its ordering key for a full timeout. A unit
            // test covers that case.
            hook.is_large = false;
            count("skipped: an upload on an idle runtime");
        }
        let mut unknown = self.entries(&hooks);
        for entry in unknown.iter_mut().filter(|entry| entry.is_sent) {
            entry.retried_at = Some(entry.sink);
        }
        let delivering = self.deliver(unknown.clone(), hooks, Carrier::MayStop);
        let (started, has_started) = oneshot::channel();
        let task =
            tokio::spawn(join(delivering, async { started.send(()) }).map(|(entries, _)| entries));
        has_started.await.unwrap();
        cancelled(Some(turns), std::future::pending::<()>()).await;
        self.spawned.push(Spawned { unknown, task });
    }

    fn join_spawned(&mut self, runtimes: &Runtimes) {
        for Spawned { unknown, task } in self.spawned.drain(..) {
            runtimes.run_until("a spawned delivery", || task.is_finished());
            self.ledger.push(match task.now_or_never().unwrap() {
                Err(error) if error.is_cancelled() => unknown,
                ended => ended.unwrap(),
            });
        }
    }

    fn deliver_on_threads(&mut self, threads: Vec<Vec<Hook>>) {
        // A cancelled caller's runtime may end during a request that it shares with others.
        let leaves_batch = |hook: &Hook| hook.polls.is_some() && hook.via != Via::Direct;
        let carrier = match threads.iter().flatten().any(leaves_batch) {
            true => Carrier::MayStop,
            false => Carrier::KeepsRunning,
        };
        let threads = Vec::from_iter(threads.into_iter().map(|hooks| {
            let delivering = self.deliver(self.entries(&hooks), hooks, carrier);
            std::thread::spawn(|| current_thread().block_on(ending("a thread", delivering)))
        }));
        self.ledger
            .extend(threads.into_iter().map(|it| it.join().unwrap()));
    }

    async fn burst(&mut self, tenant: &'static str) {
        if !self.sink_of(tenant).spec.batches {
            return count("skipped: concurrency of a sink that declares none");
        }
        let hook = Hook {
            tenant,
            via: Via::Batched,
            is_large: false,
            polls: None,
        };
        let hooks = vec![hook; 10 * (CONCURRENCY.get() + 1)];
        let entries = self.entries(&hooks);
        let ids = Vec::from_iter(entries.iter().map(|it| it.hook.id().to_string()));
        let is_of_burst = move |request: &serde_json::Value| {
            let text = request.to_string();
            ids.iter().any(|id| text.contains(id))
        };
        let hold = Hold::new();
        let fault = Fault::wait_before_storing(hold.gate()).when(is_of_burst);
        self.server.clear_faults();
        self.server
            .fault(Operation::SendMessageBatch, fault.always());
        let watching = async {
            hold.arrived().await;
            let excess = cancelled(Some(10), hold.arrivals(CONCURRENCY.get() + 1)).await;
            assert!(excess.is_none(), "more requests in flight than declared");
            count("checked: concurrency");
            hold.release();
        };
        let (entries, ()) = join(
            self.deliver(entries, hooks, Carrier::KeepsRunning),
            watching,
        )
        .await;
        self.ledger.push(entries);
    }

    async fn dispatch(&mut self, hooks: &[Hook], aborts: &[usize], stops: bool) {
        let (outbox, mut entries) = (Arc::new(MemoryOutbox::new()), self.entries(hooks));
        for entry in &mut entries {
            outbox.push(&entry.hook, self.routes.route(&entry.hook).unwrap().sinks);
            (entry.fate, entry.is_sent) = (Fate::Dispatched, false);
        }
        let dispatcher = || {
            let (routes, services) = (Arc::clone(&self.routes), self.factory.services.clone());
            Dispatcher::new(
                Arc::clone(&outbox),
                routes,
                services,
                DispatchSettings::default(),
            )
        };
        for &polls in aborts {
            cancelled(Some(polls), dispatcher().run(Stop::new())).await;
        }
        let (last, stop) = (dispatcher(), Stop::new());
        let emptied = async {
            while !outbox.is_empty() {
                sleep(TICK).await;
            }
            if stops {
                stop.by(Instant::now() + STALL_TIMEOUT);
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            _ = last.run(stop.clone()) => {}
            () = emptied => {}
        }
        assert_eq!(outbox.take_dead().len(), 0, "dead letters");
        self.ledger.push(entries);
        if stops {
            self.own.clear();
            let report = self
                .routes
                .swap(table_of(&self.shared), Instant::now())
                .await;
            assert!(report.rejected.is_empty(), "{report:?}");
        }
    }
}

async fn send(sender: Sender, entry: Entry, hook: Hook, carrier: Carrier) -> Entry {
    let message = Outgoing::from(entry.hook.clone()).attribute("owner", hook.tenant);
    let fate = match cancelled(hook.polls, sender.send(message)).await {
        Some(Ok(_)) => Fate::Stored,
        Some(Err(error)) => panic!("a send failed: {error}: {entry:?}"),
        None if hook.polls == Some(0) => Fate::NotStored,
        None => Fate::Unknown,
    };
    Entry {
        fate,
        retried_at: (carrier == Carrier::MayStop).then_some(entry.sink),
        ..entry
    }
}

async fn deliver(routes: Arc<TenantRoutes>, entry: Entry, hook: Hook, carrier: Carrier) -> Entry {
    let result = match hook.via == Via::Direct {
        true => cancelled(hook.polls, routes.deliver(&entry.hook)).await,
        false => cancelled(hook.polls, routes.deliver_batched(&entry.hook)).await,
    };
    let fate = match result {
        Some(Ok(receipts)) => {
            let is_wrapped = receipts
                .values()
                .all(|it| it.provider_id.as_deref() == Some(WRAPPED));
            assert_eq!(is_wrapped, entry.sink.is_wrapped, "{entry:?}");
            Fate::Stored
        }
        None if hook.polls == Some(0) => Fate::NotStored,
        None => Fate::Unknown,
        Some(Err(ref error @ DeliverError::Failed { ref errors, .. }))
            if carrier == Carrier::MayStop && error.is_retryable() =>
        {
            count("allowed: a transient error after a runtime stopped");
            match errors.values().all(|it| it.outcome() == Outcome::NotStored) {
                true => Fate::NotStored,
                false => Fate::Unknown,
            }
        }
        Some(Err(error)) => panic!("a delivery failed: {error}: {entry:?}"),
    };
    Entry { fate, ..entry }
}
