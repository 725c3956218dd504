//! The steps generated from a seed. Handle indexes are taken modulo the number of handles.

use fastrand::Rng;

use super::runtimes::RUNTIMES;

pub(super) const TENANTS: [&str; 3] = ["acme", "globex", "initech"];

#[derive(Debug)]
pub(super) struct Step {
    pub(super) runtime: usize,
    pub(super) action: Action,
}

#[derive(Debug)]
pub(super) enum Action {
    Send(SendAction),
    Consume(ConsumeAction),
    Pull(Pull),
    ReplaceRuntime,
}

#[derive(Debug)]
pub(super) enum SendAction {
    Build(Spec),
    /// Builds a sink with the longest linger time, and never uses it.
    DryRun(Spec),
    /// Puts a wrapper around a handle's sink, and keeps both.
    Wrap(usize),
    CloneHandle(usize),
    DropHandle(usize),
    /// Starts the deliveries in order, and then runs the swap concurrently with them.
    Deliver {
        hooks: Vec<Hook>,
        swap: Option<Swap>,
    },
    /// Like `Deliver`, through the `Sender`, while this many requests lose their responses.
    Retry {
        hooks: Vec<Hook>,
        swap: Option<Swap>,
        faults: u64,
    },
    /// Delivers while AWS denies every session, also a new one, and again afterwards.
    Revoke(Vec<Hook>),
    /// Starts deliveries in a task, and leaves the runtime idle after `turns` polls.
    Spawn {
        hooks: Vec<Hook>,
        turns: usize,
    },
    /// Delivers on several threads, each with a short-lived runtime.
    Threads(Vec<Vec<Hook>>),
    /// Makes more batched deliveries than the sink's concurrency allows at once.
    Burst {
        tenant: &'static str,
    },
    /// Aborts one dispatcher for each poll count in `aborts`, and then lets a final one finish.
    Dispatch {
        hooks: Vec<Hook>,
        aborts: Vec<usize>,
        stops: bool,
    },
}

#[derive(Debug)]
pub(super) enum ConsumeAction {
    /// Cancels receives on an empty queue, and then receives new messages under short timeouts.
    Receive {
        cancelled: usize,
        messages: usize,
        max: usize,
    },
    /// Cancels a receive, and leaves its poll open. A `Receive` follows.
    AbandonPoll,
    Settle(Settle),
    DropSubscription {
        closes: bool,
    },
    Run(Run),
}

/// Sends messages through an `SqsQueue`, and receives a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pull {
    pub(super) messages: usize,
    pub(super) max: usize,
    /// The first receive is dropped after this many polls.
    pub(super) polls: Option<usize>,
    pub(super) end: BatchEnd,
    pub(super) first: Call,
    /// Receives what the first call has left.
    pub(super) later: Call,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Receive,
    ReceiveOnce,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum BatchEnd {
    Ack,
    Retry,
    /// Acknowledges this many messages, and retries the rest.
    Settle(usize),
    /// Acknowledges this many deliveries, and drops the rest unsettled.
    TakeApart(usize),
    Forget,
}

/// A run of a `Consumer` on a new queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) messages: usize,
    pub(super) concurrency: usize,
    pub(super) batches: bool,
    /// So many of each ten messages fail their first attempt.
    pub(super) failing_tenths: usize,
    pub(super) breaker_limit_ms: u64,
    /// The burst of the rate limit, or 0 for no limit.
    pub(super) burst: u32,
    /// The handler of this message requests a stop and hangs. Otherwise the queue is emptied.
    pub(super) stop_at: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Settle {
    Ack,
    Drop,
    Retry,
    /// Drops the delivery unsettled.
    Forget,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Spec {
    pub(super) builder: Builder,
    pub(super) queue: &'static str,
    /// The index of a claim check.
    pub(super) store: Option<usize>,
    pub(super) batches: bool,
    pub(super) is_raw: bool,
    /// Whether it signs with the application's temporary credentials instead of its own keys.
    pub(super) has_session: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Builder {
    Table,
    Template,
    Registry,
    Hand,
    /// Built by a registry, and then replaced in its `BuiltSink`.
    Overwritten,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Hook {
    pub(super) tenant: &'static str,
    pub(super) via: Via,
    pub(super) is_large: bool,
    /// The future is dropped after this many polls.
    pub(super) polls: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Via {
    Direct,
    Batched,
    Sender,
}

#[derive(Debug)]
pub(super) struct Swap {
    pub(super) tenant: &'static str,
    pub(super) target: Target,
    pub(super) polls: Option<usize>,
    /// These start right after the swap's first poll.
    pub(super) later: Vec<Hook>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Target {
    Shared,
    Handle(usize),
    /// The handle that was added last.
    Newest,
    /// The tenant's current sink, built again with new services.
    Reloaded,
}

pub(super) const QUEUES: [&str; 3] = ["a.fifo", "b.fifo", "c"];

pub(super) fn draw(seed: u64) -> Vec<Step> {
    let rng = &mut Rng::with_seed(seed);
    let mut steps = Vec::new();
    for _ in 0..50 {
        let action = match rng.u8(..20) {
            0 => Action::ReplaceRuntime,
            1..5 => Action::Consume(consume(rng)),
            _ => Action::Send(send(rng)),
        };
        if matches!(action, Action::Consume(ConsumeAction::Receive { .. })) && rng.bool() {
            let runtime = rng.usize(..RUNTIMES);
            let abandon = Some(Action::Consume(ConsumeAction::AbandonPoll));
            let replace = (rng.u8(..3) == 0).then_some(Action::ReplaceRuntime);
            let before = [abandon, replace].into_iter().flatten();
            steps.extend(before.map(|action| Step { runtime, action }));
        }
        let runtime = rng.usize(..RUNTIMES);
        steps.push(Step { runtime, action });
    }

    for _ in 0..6 {
        let (runtime, action) = (rng.usize(..RUNTIMES), Action::Pull(pull(rng)));
        steps.insert(rng.usize(..steps.len()), Step { runtime, action });
    }
    steps
}

fn pull(rng: &mut Rng) -> Pull {
    use BatchEnd::{Ack, Forget, Retry, Settle, TakeApart};
    let acks = rng.usize(1..5);
    let calls = [Call::Receive, Call::Receive, Call::ReceiveOnce];
    Pull {
        messages: rng.usize(1..45),
        max: rng.usize(1..80),
        polls: rng.bool().then(|| rng.usize(..6)),
        end: rng
            .choice([Ack, Retry, Settle(acks), TakeApart(acks), Forget])
            .unwrap(),
        first: rng.choice(calls).unwrap(),
        later: rng.choice(calls).unwrap(),
    }
}

fn send(rng: &mut Rng) -> SendAction {
    match rng.u8(..39) {
        0..5 => SendAction::Build(spec(rng)),
        5 => SendAction::DryRun(spec(rng)),
        6 => SendAction::CloneHandle(rng.usize(..100)),
        7 => SendAction::DropHandle(rng.usize(..100)),
        8 => SendAction::Spawn {
            hooks: hooks(rng),
            turns: rng.usize(1..6),
        },
        9 => SendAction::Threads((0..3).map(|_| hooks(rng)).collect()),
        10 => SendAction::Burst {
            tenant: tenant(rng),
        },
        11..14 => SendAction::Dispatch {
            hooks: hooks(rng),
            aborts: (0..rng.u8(..3)).map(|_| rng.usize(..4)).collect(),
            stops: rng.bool(),
        },
        14..18 => SendAction::Wrap(rng.usize(..100)),
        18 => SendAction::Revoke(hooks(rng)),
        36.. => SendAction::Retry {
            hooks: hooks(rng),
            swap: rng.bool().then(|| swap(rng)),
            faults: rng.u64(1..4),
        },
        choice => SendAction::Deliver {
            hooks: hooks(rng),
            swap: (choice >= 22).then(|| swap(rng)),
        },
    }
}

fn swap(rng: &mut Rng) -> Swap {
    Swap {
        tenant: tenant(rng),
        target: match rng.u8(..8) {
            0 => Target::Shared,
            1..3 => Target::Reloaded,
            3..5 => Target::Newest,
            _ => Target::Handle(rng.usize(..100)),
        },
        polls: polls(rng),
        later: hooks(rng),
    }
}

fn consume(rng: &mut Rng) -> ConsumeAction {
    let settlements = [Settle::Ack, Settle::Drop, Settle::Retry, Settle::Forget];
    match rng.u8(..9) {
        8 => ConsumeAction::Run(run(rng)),
        0 => ConsumeAction::DropSubscription { closes: rng.bool() },
        1..4 => ConsumeAction::Settle(rng.choice(settlements).unwrap()),
        _ => ConsumeAction::Receive {
            cancelled: rng.usize(..4),
            messages: rng.usize(1..5),
            max: rng.usize(1..=10),
        },
    }
}

fn run(rng: &mut Rng) -> Run {
    let messages = rng.usize(1..80);
    Run {
        messages,
        concurrency: rng.choice([1, 8, 25, 200]).unwrap(),
        batches: rng.bool(),
        failing_tenths: rng.choice([0, 1, 7, 10]).unwrap(),
        breaker_limit_ms: rng.choice([0, 300]).unwrap(),
        burst: rng.choice([0, 0, 3, 50]).unwrap(),
        stop_at: rng.bool().then(|| rng.usize(..messages)),
    }
}

fn spec(rng: &mut Rng) -> Spec {
    use Builder::{Hand, Overwritten, Registry, Table, Template};
    Spec {
        builder: rng
            .choice([Table, Template, Registry, Hand, Overwritten])
            .unwrap(),
        // Equal options are the difficult case.
        queue: QUEUES[rng.choice([0, 0, 1, 2]).unwrap()],
        store: rng.choice([None, Some(0), Some(1)]).unwrap(),
        batches: rng.u8(..6) > 0,
        is_raw: rng.u8(..3) == 0,
        has_session: rng.bool(),
    }
}

fn hooks(rng: &mut Rng) -> Vec<Hook> {
    let count = rng.usize(1..10);
    let hook = |_| Hook {
        tenant: tenant(rng),
        via: rng
            .choice([Via::Direct, Via::Batched, Via::Sender])
            .unwrap(),
        is_large: rng.u8(..4) == 0,
        polls: polls(rng),
    };
    (0..count).map(hook).collect()
}

fn tenant(rng: &mut Rng) -> &'static str {
    rng.choice(TENANTS).unwrap()
}

fn polls(rng: &mut Rng) -> Option<usize> {
    (rng.u8(..8) == 0).then(|| rng.usize(..4))
}
