//! The task that finds overdue and neglected sends.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::time::{Instant, sleep};

use super::{Job, Kind, Runtime, State, Watchdog, Watched, lock};

/// A neglected send blocks others for five or six ticks. With a shorter tick, a caller that is
/// merely busy would be mistaken for one that has stopped polling.
const TICK: Duration = Duration::from_millis(30);
/// A probe ends when callers have stopped responding to it, or after this many ticks.
const MAX_PROBE_TICKS: usize = 20;
/// A runtime is idle if it has not ticked for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The table of sends does not shrink below this.
const MIN_CAPACITY: usize = 256;

/// The task that checks the sends from one runtime, for as long as there are any.
pub(super) struct Watcher<D> {
    pub(super) watchdog: Arc<Watchdog<D>>,
    /// `None` once the runtime has been removed from the state.
    pub(super) runtime: Option<Id>,
}

impl<D: Send + 'static> Watcher<D> {
    pub(super) async fn run(mut self) {
        while self.tick().await {
            if !self.check() {
                continue;
            }

            // A stream can poll some of its sends just before it is left, so one response does not
            // show that a caller is waiting.
            if let Some(first) = self.probe().await
                && let Some(second) = self.probe().await
            {
                self.unblock(first, second);
            }
        }
    }

    /// Waits for the next tick, and returns whether there are still sends to watch.
    async fn tick(&mut self) -> bool {
        sleep(TICK).await;

        let mut state = lock(&self.watchdog.state);
        // The table would otherwise keep the memory of the largest burst.
        let needed = MIN_CAPACITY.max(4 * state.sends.len());
        state.sends.shrink_to(needed);

        if state.sends.is_empty() {
            state.remove_runtime(self.runtime.take());
        }
        let mut runtimes = state.runtimes.iter_mut();
        let Some(own) = runtimes.find(|it| Some(it.handle.id()) == self.runtime) else {
            return false;
        };
        own.ticked_at = Instant::now();
        true
    }

    /// Takes over the overdue sends that do not need their callers. Returns whether the others
    /// must be probed.
    fn check(&self) -> bool {
        let state = &mut *lock(&self.watchdog.state);
        if std::mem::replace(&mut state.is_quiet, true) && state.runtimes.len() == 1 {
            state.is_urgent = false;
            return false;
        }

        let now = Instant::now();
        let (mut has_overdue, mut has_waiter) = (false, false);
        for send in state.sends.values_mut() {
            state.is_quiet &= send.waker.is_some();
            let runtime = running(&state.runtimes, send.runtime, now);
            if runtime.is_none() && send.job.kind == Kind::Attempt {
                continue;
            }

            let is_overdue = match send.waker {
                None => now - *send.unpolled_since.get_or_insert(now) >= TICK,
                // An idle runtime wakes nothing, because it drives neither timers nor sockets.
                Some(_) => runtime.is_none(),
            };

            if !is_overdue {
                has_waiter = has_waiter || send.blocks_its_caller() || send.is_blocked_in_demand();
            } else if let Some(runtime) = runtime.filter(|_| !send.job.needs_caller()) {
                send.start_stand_in(runtime);
            } else {
                state.is_urgent |= runtime.is_some() && send.is_running_out_of_time(now);
                has_waiter = has_waiter || send.is_in_demand();
                has_overdue = true;
            }
        }

        state.is_urgent &= has_overdue;
        state.is_urgent || (has_overdue && has_waiter)
    }

    /// Wakes all callers, and waits for their responses. Returns the time of the probe if any send
    /// has ignored it.
    async fn probe(&mut self) -> Option<Instant> {
        let (now, mut wakers) = (Instant::now(), Vec::new());
        for send in lock(&self.watchdog.state).sends.values_mut() {
            send.unpolled_since.get_or_insert(now);
            let caller = send.stand_in.as_mut().and_then(|it| it.caller.take());
            let both = [send.waker.take(), caller].into_iter().flatten();
            wakers.extend(both.map(|it| (send.job.number, it)));
        }
        // Evicted sends start again in the order in which they were woken.
        wakers.sort_unstable_by_key(|(number, _)| *number);
        wakers.into_iter().for_each(|(_, waker)| waker.wake());

        // A caller with many sends needs time to poll them all. A send that ends does not count as
        // a response, or a slow reader of results would prolong the probe.
        let mut previous = None;
        for _ in 0..MAX_PROBE_TICKS {
            if !self.tick().await || self.count(|it| it.has_ignored(now)) == 0 {
                return None;
            }
            let responses = self.count(|it| it.has_responded(now));
            if previous.replace(responses) >= Some(responses) {
                break;
            }
        }
        Some(now)
    }

    fn count(&self, is_counted: impl Fn(&Watched<D>) -> bool) -> usize {
        let state = lock(&self.watchdog.state);
        state.sends.values().filter(|it| is_counted(it)).count()
    }

    /// Takes over the neglected sends, if they are in the way of another.
    fn unblock(&self, probed_at: Instant, probed_again_at: Instant) {
        let mut state = lock(&self.watchdog.state);
        let is_urgent = std::mem::take(&mut state.is_urgent);
        let State {
            sends, runtimes, ..
        } = &mut *state;
        let is_waiting = |it: &Watched<D>| {
            it.job.began <= probed_at && !it.has_ignored(probed_again_at) && it.blocks_its_caller()
        };
        let takes_all = is_urgent
            || sends
                .values()
                .any(|it| is_waiting(it) || it.is_blocked_in_demand());
        let is_taken =
            |it: &Watched<D>| it.has_ignored(probed_at) && (takes_all || it.is_in_demand());

        let (now, mut stranded) = (Instant::now(), Vec::new());
        for send in sends.values_mut().filter(|it| is_taken(it)) {
            match running(runtimes, send.runtime, now) {
                Some(runtime) => send.start_stand_in(runtime),
                // An eviction can duplicate a message, and a waiter outside has its own timeout.
                None if !takes_all || send.job.kind == Kind::Attempt => {}
                None => stranded.push(Arc::clone(&send.job)),
            }
        }
        drop(state);

        // The newest go first, so that none of them is sent without its predecessors.
        stranded.sort_unstable_by_key(|job| job.number);
        for job in stranded.iter().rev() {
            self.evict(job, probed_at);
        }
    }

    /// Cancels a send, unless its caller has just returned.
    fn evict(&self, job: &Job<D>, probed_at: Instant) {
        let Ok(mut future) = job.future.try_lock() else {
            return;
        };
        let state = lock(&self.watchdog.state);
        let send = state.sends.get(&job.number);
        if send.is_some_and(|send| send.has_ignored(probed_at)) {
            drop(state);
            job.end(&mut future, None);
        }
    }
}

/// Tokio signals the shutdown of a runtime only by dropping its tasks.
impl<D> Drop for Watcher<D> {
    fn drop(&mut self) {
        lock(&self.watchdog.state).remove_runtime(self.runtime);
    }
}

impl<D> State<D> {
    fn remove_runtime(&mut self, runtime: Option<Id>) {
        self.is_quiet = false;
        self.runtimes.retain(|it| Some(it.handle.id()) != runtime);
    }
}

pub(super) fn find(runtimes: &[Runtime], id: Id) -> Option<&Runtime> {
    runtimes.iter().find(|it| it.handle.id() == id)
}

/// Returns the handle of a runtime, unless the runtime is idle or has shut down.
fn running(runtimes: &[Runtime], id: Id, now: Instant) -> Option<&Handle> {
    let runtime = find(runtimes, id)?;
    (now - runtime.ticked_at < IDLE_TIMEOUT).then_some(&runtime.handle)
}
