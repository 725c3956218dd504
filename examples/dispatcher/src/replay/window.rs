//! Limits how many replayed deliveries are ahead of a live hook.
//!
//! All replays together keep as many deliveries queued at a sink as it has finished during the last
//! `max_lag_ms`, and at least one. By Little's law, each then spends about that long in the queue,
//! and so does a live hook behind them. The same limit applies to each lane, so that a slow or
//! failing tenant gets only what it can take.
//!
//! A delivery leaves the window when its first attempt ends. After three times `max_lag_ms` it
//! counts only against its own lane, so a paused tenant or an open circuit breaker delays no other
//! tenant. After five consecutive failures, a lane gets one delivery per minute until one finishes.
//! `scripts/scenarios.sh replay` measures the effect on live hooks.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::{Lane, Replay, Result, SinkId};
use crate::store::Backend;

/// After this many times `max_lag_ms`, a delivery is taken to wait for its own lane: for a pause, an
/// open circuit breaker or a failing hook with its ordering key. It then takes no room from others.
const OVERDUE_FACTOR: u32 = 3;
/// After this many failures in a row, a lane gets one delivery in each interval until one finishes.
/// The circuit breakers would say the same, but they are spread over the nodes.
const MAX_FAILURES: usize = 5;
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Window {
    /// The replayed deliveries whose first attempt has not ended.
    queued: Vec<Queued>,
    /// Oldest first.
    finished: VecDeque<Finished>,
    failing: HashMap<Lane, Failures>,
}

/// The consecutive deliveries of a lane that are in backoff.
struct Failures {
    count: usize,
    last_hook: i64,
    last_at: Instant,
}

struct Queued {
    lane: Lane,
    hook: i64,
    at: Instant,
}

struct Finished {
    lane: Lane,
    count: usize,
    at: Instant,
}

#[derive(Clone, Copy, Default)]
struct Load {
    queued: usize,
    finished: usize,
}

impl Load {
    fn room(self) -> usize {
        self.finished.max(1).saturating_sub(self.queued)
    }
}

/// The window as one replay sees it.
#[derive(Clone, Default)]
pub(super) struct Room {
    sinks: HashMap<SinkId, Load>,
    lanes: HashMap<Lane, Load>,
    /// The lanes with a delivery that is overdue.
    overdue: HashSet<Lane>,
    failing: HashSet<Lane>,
}

impl Room {
    /// How many more deliveries the lane takes.
    pub(super) fn at(&self, lane: &Lane) -> usize {
        if self.failing.contains(lane) {
            return 0;
        }
        let loads = [self.sinks.get(&lane.sink), self.lanes.get(lane)];
        let [sink, lane] = loads.map(|load| load.copied().unwrap_or_default().room());
        sink.min(lane)
    }

    pub(super) fn take(&mut self, lane: &Lane, count: usize) {
        self.sinks.entry(lane.sink.clone()).or_default().queued += count;
        self.lanes.entry(lane.clone()).or_default().queued += count;
    }

    pub(super) fn is_stuck(&self, lane: &Lane) -> bool {
        self.overdue.contains(lane) || self.failing.contains(lane)
    }
}

fn max_lag(replay: &Replay) -> Duration {
    Duration::from_millis(replay.max_lag_ms.unsigned_abs())
}

impl Window {
    pub(super) fn add(&mut self, lane: Lane, hook: i64) {
        let at = Instant::now();
        self.queued.push(Queued { lane, hook, at });
    }

    /// Finds out which deliveries have left the queue.
    pub(super) async fn update(&mut self, store: &dyn Backend, running: &[Replay]) -> Result<()> {
        let Some(longest) = running.iter().map(max_lag).max() else {
            *self = Self::default();
            return Ok(());
        };
        let failed = self.failing.values().map(|failures| failures.last_hook);
        let hooks = Vec::from_iter(self.queued.iter().map(|queued| queued.hook).chain(failed));
        let pending = store.pending_attempts(&hooks).await?;
        self.record(&pending, longest);
        Ok(())
    }

    fn record(&mut self, pending: &HashMap<(i64, SinkId), i64>, keep: Duration) {
        let (mut finished, at) = (HashMap::<Lane, usize>::new(), Instant::now());
        self.failing
            .retain(|lane, it| pending.contains_key(&(it.last_hook, lane.sink.clone())));

        self.queued.retain(|Queued { lane, hook, .. }| {
            match pending.get(&(*hook, lane.sink.clone())) {
                Some(0) => return true,
                Some(_) => {
                    let count = self.failing.get(lane).map_or(0, |it| it.count) + 1;
                    self.failing.insert(
                        lane.clone(),
                        Failures {
                            count,
                            last_hook: *hook,
                            last_at: at,
                        },
                    );
                }
                None => *finished.entry(lane.clone()).or_default() += 1,
            }
            false
        });

        self.failing.retain(|lane, _| !finished.contains_key(lane));
        let finished = finished.into_iter();
        self.finished
            .extend(finished.map(|(lane, count)| Finished { lane, count, at }));

        let expired = self.finished.partition_point(|it| at - it.at > keep);
        self.finished.drain(..expired);
    }

    pub(super) fn room(&self, replay: &Replay) -> Room {
        self.room_within(max_lag(replay))
    }

    fn room_within(&self, max_lag: Duration) -> Room {
        let (mut room, now) = (Room::default(), Instant::now());
        let recent = self.finished.iter().rev();
        for Finished { lane, count, .. } in recent.take_while(|it| now - it.at <= max_lag) {
            room.sinks.entry(lane.sink.clone()).or_default().finished += count;
            room.lanes.entry(lane.clone()).or_default().finished += count;
        }

        for Queued { lane, at, .. } in &self.queued {
            if now - *at <= max_lag * OVERDUE_FACTOR {
                room.take(lane, 1);
            } else {
                room.lanes.entry(lane.clone()).or_default().queued += 1;
                room.overdue.insert(lane.clone());
            }
        }

        let failing = self
            .failing
            .iter()
            .filter(|(_, it)| it.count >= MAX_FAILURES && now - it.last_at < PROBE_INTERVAL);
        room.failing = failing.map(|(lane, _)| lane.clone()).collect();
        room
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::replay::pace::STEP;

    const MAX_LAG: Duration = Duration::from_secs(2);

    fn lane(tenant: &str) -> Lane {
        Lane::new(&"main".into(), &tenant.into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_sink_stays_busy_with_a_queue_of_about_the_longest_lag() {
        for (rate, tenants) in [(1, 1), (5, 1), (5, 100), (100, 1), (100, 100)] {
            let (mut window, mut queue) = (Window::default(), VecDeque::new());
            let (mut hooks, mut credit, mut sent) = (0, 0.0, 0);
            for _ in 0..200 {
                let mut room = window.room_within(MAX_LAG);
                for _ in 0..51 {
                    let lane = lane(&(hooks % tenants).to_string());
                    hooks += 1;
                    if room.at(&lane) > 0 {
                        room.take(&lane, 1);
                        queue.push_back((hooks, lane.sink.clone()));
                        window.add(lane, hooks);
                    }
                }
                assert!(
                    queue.len() as i64 <= 2 * rate + rate / 10 + 1,
                    "{rate}/s: {}",
                    queue.len()
                );
                advance(STEP).await;
                credit += rate as f64 * STEP.as_secs_f64();
                let count = queue.len().min(credit as usize);
                (credit, sent) = (credit.fract(), sent + count as i64);
                queue.drain(..count);
                window.record(&queue.iter().map(|id| (id.clone(), 0)).collect(), MAX_LAG);
            }
            assert!(sent >= 9 * rate, "{rate}/s: {sent}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_delivery_that_is_stuck_or_in_backoff_leaves_the_sink_to_other_tenants() {
        let rooms = |window: &Window| {
            ["stuck", "other"].map(|tenant| window.room_within(MAX_LAG).at(&lane(tenant)))
        };
        let mut window = Window::default();
        window.add(lane("stuck"), 1);
        assert_eq!(rooms(&window), [0, 0]);
        advance(4 * MAX_LAG).await;
        assert_eq!(rooms(&window), [0, 1]);
        window.record(&HashMap::from([((1, "main".into()), 1)]), MAX_LAG);
        assert_eq!(rooms(&window), [1, 1]);

        let in_backoff =
            |last| HashMap::from_iter((1..=last).map(|hook| ((hook, "main".into()), 1)));
        for hook in 2..=5 {
            window.add(lane("stuck"), hook);
            window.record(&in_backoff(hook), MAX_LAG);
        }
        assert_eq!(rooms(&window), [0, 1]);
        window.record(&in_backoff(4), MAX_LAG);
        assert_eq!(rooms(&window), [1, 1]);
    }
}
