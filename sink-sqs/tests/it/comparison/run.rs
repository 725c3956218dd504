//! Runs one program in one situation, on its own runtime and server.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::outcome::Outcome;
use super::situation::{Consumers, Restart, Role, Situation};
use super::world::{Worker, World};
use super::{library, plain};
use crate::clock::runtime_that_skips_idle_time;

/// The simulated time after which a stalled run ends.
const TIME_LIMIT: Duration = Duration::from_secs(150);

#[derive(Clone, Copy)]
pub(super) enum Program {
    Library,
    Plain,
}

pub(super) fn run(row: Situation, program: Program) -> Outcome {
    // The server's message ids and all jitter derive from this thread's generator.
    fastrand::seed(1);

    runtime_that_skips_idle_time().block_on(async {
        let world = Arc::new(World::new(row).await);
        let work = async {
            match (row.role, program) {
                (Role::Send, Program::Library) => library::send(&world).await,
                (Role::Send, Program::Plain) => plain::send(&world).await,
                (Role::Consume(settings), _) => consume_all(&world, settings, program).await,
            }
        };

        // The outcome reports a stall, so that the other rows still run.
        let _ = timeout(TIME_LIMIT, work).await;
        world.outcome()
    })
}

async fn consume_all(world: &Arc<World>, settings: Consumers, program: Program) {
    for index in 0..settings.count {
        let world = Arc::clone(world);
        let worker = Worker {
            world,
            settings,
            index,
        };
        tokio::spawn(run_worker(worker, program));
    }

    world.fill_queue().await;
    while !world.is_consumed() {
        sleep(Duration::from_millis(250)).await;
    }
}

async fn run_worker(worker: Worker, program: Program) {
    let start = |lifetime| {
        let stop_at = Instant::now() + lifetime;
        match program {
            Program::Library => tokio::spawn(library::consume(worker.clone(), stop_at)),
            Program::Plain => tokio::spawn(plain::consume(worker.clone(), stop_at)),
        }
    };

    match worker.settings.restart {
        None => {}
        Some(Restart::Graceful { at }) => {
            start(at);
            sleep(at).await;
        }
        Some(Restart::Dropped { at }) => {
            let consumer = start(TIME_LIMIT);
            sleep(at).await;
            consumer.abort();
        }
    }
    start(TIME_LIMIT);
}
