//! Runs one program in one situation, on its own runtime and server.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::outcome::Outcome;
use super::situation::{Consumers, Restart, Role, Situation};
use super::world::{Worker, World};
use super::{bounds, library, plain};
use crate::clock::runtime_that_skips_idle_time;

/// The simulated time after which a stalled run ends.
const TIME_LIMIT: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug)]
pub(super) enum Program {
    Library,
    /// Like `Library`, but sends as the README's host does.
    Routed,
    Plain,
}

pub(super) fn run(row: Situation, program: Program, seed: u64) -> Outcome {
    // The server's message ids and all jitter derive from this thread's generator.
    fastrand::seed(seed);

    runtime_that_skips_idle_time().block_on(async {
        let world = Arc::new(World::new(row, seed).await);
        let work = async {
            match row.role {
                Role::Send { senders } => send_all(&world, senders, program).await,
                Role::Consume(settings) => consume_all(&world, settings, program).await,
            }
        };

        // The outcome reports a stall, so that the other rows still run.
        let _ = timeout(TIME_LIMIT + bounds::holding_time(&row), work).await;
        world.outcome()
    })
}

async fn send_all(world: &Arc<World>, senders: u32, program: Program) {
    let send = async |index| {
        let is_own = |number: &u32| world.row.key_of(*number) % senders == index;
        let messages = (0..world.row.messages).filter(is_own).collect();
        match program {
            Program::Library => {
                library::send(world, library::queue(world).sender(), messages).await;
            }
            Program::Routed => library::send(world, library::routed(world), messages).await,
            Program::Plain => plain::send(world, senders, messages).await,
        }
    };
    join_all((0..senders).map(send)).await;
}

async fn consume_all(world: &Arc<World>, settings: Consumers, program: Program) {
    let workers = (0..settings.count).map(|index| Worker {
        world: Arc::clone(world),
        settings,
        index,
    });
    let consumed = async {
        world.fill_queue().await;
        while !world.is_consumed() {
            sleep(Duration::from_millis(250)).await;
        }
    };

    tokio::select! {
        biased;
        _ = join_all(workers.map(|worker| run_worker(worker, program))) => {}
        () = consumed => {}
    }
}

/// Runs a consumer and its replacement. A panic in either fails the test.
async fn run_worker(worker: Worker, program: Program) {
    const FOREVER: Duration = Duration::from_secs(24 * 60 * 60);

    let mut consumers = JoinSet::new();
    let mut start = |lifetime| {
        let stop_at = Instant::now() + lifetime;
        match program {
            Program::Library | Program::Routed => {
                consumers.spawn(library::consume(worker.clone(), stop_at))
            }
            Program::Plain => consumers.spawn(plain::consume(worker.clone(), stop_at)),
        }
    };

    match worker.settings.restart {
        None => {}
        Some(Restart::Graceful { at }) => {
            start(at);
            sleep(at).await;
        }
        Some(Restart::Dropped { at }) => {
            let consumer = start(FOREVER);
            sleep(at).await;
            consumer.abort();
        }
    }
    start(FOREVER);

    while let Some(ended) = consumers.join_next().await {
        assert!(!ended.is_err_and(|error| error.is_panic()));
    }
}
