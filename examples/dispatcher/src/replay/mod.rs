//! Runs replays at their set rates, without delaying live hooks.
//!
//! A replay stores a list of its entries, each under the lane that it will go to (`list`). It takes
//! entries from the lanes that have room (`run`, `window`), and queues them as ordinary deliveries.
//!
//! A replay of dead letters lists them all before it queues the first, so that each tenant's hooks
//! are queued in the order of their acceptance. Deleting a tenant or a source ends its part of a
//! replay. Discarding a replayed delivery that failed restores its earlier success, which the API
//! shows as `delivered_at`, even if the delivery has since moved to another sink.
//!
//! `replay --to` skips the hooks that are already pending at the chosen sink. It applies the filter
//! that the sink has on the hook's route, or else on another route of the tenant or of a shared
//! source. A hook that every filter had rejected still counts as filtered afterwards. A later replay
//! or resend repeats a delivery outside the hook's route only if `--sink` names its sink.

mod list;
mod pace;
mod quarantine;
mod run;
mod window;

use std::collections::HashMap;
use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use tokio::time::{Instant, sleep_until};

use self::pace::STEP;
use self::window::Window;
use crate::model::{QuarantinedRequest, Replay, ReplayKind, ReplayState};
use crate::store::{Backend, StoreError};

const IDLE_DELAY: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the entries of cancelled replays are looked for.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(30);

/// The in-memory state of a running replay, which the store can replace.
enum Run {
    Hooks(Box<run::Run>),
    Quarantine(quarantine::Run),
}

struct Scheduled {
    run: Run,
    cutoff: i64,
    due: Instant,
}

/// The replays of one node.
struct Runner<'a> {
    store: &'a dyn Backend,
    runs: HashMap<String, Scheduled>,
    window: Window,
    cleanup_due: Instant,
    errors: RateLimitedLog,
}

/// Advances the running replays while this node is the leader. Never returns.
///
/// `release` gets a quarantined request and the id of its replay. It verifies the request again and,
/// if that succeeds, calls [`Backend::release`].
pub(crate) async fn run<T, F>(
    store: &dyn Backend,
    release: impl Fn(QuarantinedRequest, String) -> F,
) where
    F: Future<Output = Result<T, StoreError>>,
{
    let mut runner = Runner {
        store,
        runs: HashMap::new(),
        window: Window::default(),
        cleanup_due: Instant::now(),
        errors: RateLimitedLog::new(),
    };
    loop {
        let next = runner.round(&release).await;
        sleep_until(next.unwrap_or_else(|error| runner.retry_after(&error))).await;
    }
}

impl Runner<'_> {
    /// Gives each replay that is due one step. Returns when the next is due.
    async fn round<T, F>(
        &mut self,
        release: impl Fn(QuarantinedRequest, String) -> F,
    ) -> Result<Instant, StoreError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let store = self.store;
        if store.cluster().is_some_and(|cluster| !cluster.is_leader()) {
            (self.runs, self.window) = Default::default();
            return Ok(Instant::now() + IDLE_DELAY);
        }

        let mut replays = store.list_replays(Some(ReplayState::Running)).await?;
        self.window.update(store, &replays).await?;
        let mut previous = std::mem::take(&mut self.runs);
        // The replay that has waited longest gets the room in the window first.
        replays.sort_by_key(|replay| previous.get(&replay.id).map(Scheduled::served_at));

        for replay in &replays {
            let known = previous.remove(&replay.id);
            let mut scheduled = known.unwrap_or_else(|| Scheduled::new(replay));
            if scheduled.cutoff != replay.cutoff {
                scheduled.extend(replay);
            }
            if scheduled.due <= Instant::now() {
                let step = match &mut scheduled.run {
                    Run::Hooks(run) => run.step(store, replay, &mut self.window).await,
                    Run::Quarantine(run) => run.step(store, replay, &release).await.map(|()| STEP),
                };
                scheduled.due = match step {
                    Ok(delay) => Instant::now() + delay,
                    Err(error) => self.retry_after(&error),
                };
            }
            self.runs.insert(replay.id.clone(), scheduled);
        }

        if self.cleanup_due <= Instant::now() {
            let has_more = store.delete_leftover_entries().await?;
            self.cleanup_due = Instant::now() + if has_more { STEP } else { CLEANUP_INTERVAL };
        }

        let due = self.runs.values().map(|scheduled| scheduled.due);
        Ok(due.fold(
            self.cleanup_due.min(Instant::now() + IDLE_DELAY),
            Instant::min,
        ))
    }

    fn retry_after(&self, error: &StoreError) -> Instant {
        // The store reports its own outages.
        if self.store.fault().is_none()
            && let Some(count) = self.errors.due()
        {
            tracing::warn!(count, %error, "a replay step failed; retrying");
        }
        Instant::now() + RETRY_DELAY
    }
}

impl Scheduled {
    fn new(replay: &Replay) -> Self {
        Self {
            run: match replay.kind {
                ReplayKind::Quarantine => Run::Quarantine(quarantine::Run::new()),
                _ => Run::Hooks(Box::new(run::Run::new())),
            },
            cutoff: replay.cutoff,
            due: Instant::now(),
        }
    }

    /// A replay that is requested again searches from the start.
    fn extend(&mut self, replay: &Replay) {
        self.cutoff = replay.cutoff;
        match &mut self.run {
            Run::Hooks(run) => run.restart_search(),
            Run::Quarantine(run) => *run = quarantine::Run::new(),
        }
    }

    fn served_at(&self) -> Option<Instant> {
        match &self.run {
            Run::Hooks(run) => run.served_at,
            Run::Quarantine(_) => None,
        }
    }
}
