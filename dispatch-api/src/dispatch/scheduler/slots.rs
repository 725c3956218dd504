//! Divides the request slots of a destination among its lanes.
//!
//! A request cannot be preempted, so the lanes that may hold a slot for long get only some of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

/// The shortest time over which the load of the fast lanes is averaged.
const MIN_LOAD_TIME: Duration = Duration::from_secs(2);
/// What each request of a fast lane counts as, so that these lanes are served round-robin.
const FAST_COST: Duration = Duration::from_millis(1);
/// How many requests a fast lane that has had less than its share may send before the others.
const CREDIT_REQUESTS: u32 = 4;

/// What a lane's next request is expected to cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::dispatch) enum Class {
    /// Nothing is known against the lane.
    #[default]
    Fast,
    /// It keeps failing, is throttled, is much slower than the best lane, has an overdue request,
    /// or has hung recently.
    Slow,
    /// Its last request failed after a long time.
    Hanging,
}

/// A lane's place in the queue of its class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    pub(super) class: Class,
    /// The slot time that the lane will have had after its next request.
    service_after: Duration,
    number: u64,
    service_before: Duration,
}

#[derive(Default)]
struct Queue {
    lanes: BTreeMap<Turn, Arc<str>>,
    /// The slot time that a lane had before the last turn.
    service: Duration,
    running: usize,
    started_at: Option<Instant>,
}

pub(super) struct Slots {
    fast: Queue,
    slow: Queue,
    hanging: Queue,
    next_number: u64,
    /// Whether a fast lane started the last request.
    was_fast_last: bool,
    /// When the running requests of fast lanes started, oldest first.
    fast_since: VecDeque<Instant>,
    /// How many slots the timely requests of fast lanes have used lately.
    fast_load: f64,
    fast_load_at: Instant,
}

impl Slots {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            fast: Queue::default(),
            slow: Queue::default(),
            hanging: Queue::default(),
            next_number: 0,
            was_fast_last: false,
            fast_since: VecDeque::new(),
            fast_load: 0.0,
            fast_load_at: now,
        }
    }

    fn queue(&mut self, class: Class) -> &mut Queue {
        match class {
            Class::Fast => &mut self.fast,
            Class::Slow => &mut self.slow,
            Class::Hanging => &mut self.hanging,
        }
    }

    /// Queues a lane behind its `last` turn, so that the lanes of a class get equal service.
    ///
    /// A fast lane that `has_credit` keeps some of the service that it did not use. Its next few
    /// hooks therefore do not wait for a round of all the lanes that have a backlog.
    pub(super) fn enqueue(
        &mut self,
        tenant: Arc<str>,
        class: Class,
        latency: Duration,
        has_credit: bool,
        last: Option<Turn>,
    ) -> Turn {
        self.next_number += 1;
        let number = self.next_number;
        let queue = self.queue(class);
        let (cost, credit) = match class {
            Class::Fast => (FAST_COST, FAST_COST * CREDIT_REQUESTS),
            Class::Slow | Class::Hanging => (latency, Duration::ZERO),
        };
        if queue.lanes.is_empty() {
            // What a lane used while no other was waiting does not count against it.
            queue.service += credit;
        }
        let earliest = match has_credit {
            true => queue.service.saturating_sub(credit),
            false => queue.service,
        };
        let last = last.filter(|last| last.class == class);
        let service_before = last.map_or(earliest, |last| last.service_after.max(earliest));
        let turn = Turn {
            class,
            service_after: service_before + cost,
            number,
            service_before,
        };
        queue.lanes.insert(turn, tenant);
        turn
    }

    pub(super) fn dequeue(&mut self, turn: Turn) {
        self.queue(turn.class).lanes.remove(&turn);
    }

    /// The next lane of a class, behind `turn` if there is one.
    pub(super) fn next(&mut self, class: Class, turn: Option<Turn>) -> Option<(Turn, Arc<str>)> {
        let lanes = &self.queue(class).lanes;
        let (turn, tenant) = match turn {
            Some(turn) => lanes.range(turn..).find(|(next, _)| **next != turn)?,
            None => lanes.first_key_value()?,
        };
        Some((*turn, Arc::clone(tenant)))
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = &Arc<str>> {
        [&self.fast, &self.slow, &self.hanging]
            .into_iter()
            .flat_map(|queue| queue.lanes.values())
    }

    pub(super) fn hanging(&self) -> impl Iterator<Item = &Arc<str>> {
        self.hanging.lanes.values()
    }

    pub(super) fn running(&self) -> usize {
        self.fast.running + self.slow.running + self.hanging.running
    }

    /// The requests that slow and hanging lanes have started.
    pub(super) fn running_slow(&self) -> usize {
        self.slow.running + self.hanging.running
    }

    /// The order in which the classes are offered a free slot.
    ///
    /// Fast lanes go first unless their timely requests fill half of the slots. So while many
    /// untried lanes turn out to hang, no slot goes to a lane that is already known to. A lane that
    /// `is_cheap` keeps its place in the round-robin. Fast lanes get at least every other turn.
    pub(super) fn order(
        &self,
        is_cheap: impl Fn(&str) -> bool,
        limit: usize,
        overdue: Duration,
        now: Instant,
    ) -> [Class; 3] {
        let (first, second) = match self.slow.started_at <= self.hanging.started_at {
            true => (Class::Slow, Class::Hanging),
            false => (Class::Hanging, Class::Slow),
        };
        let first_fast = self.fast.lanes.keys().next().map(|turn| turn.number);
        let goes_first = |class| {
            let queue = if class == Class::Slow {
                &self.slow
            } else {
                &self.hanging
            };
            let has_turn = match queue.lanes.first_key_value() {
                Some((turn, tenant)) if is_cheap(tenant) => Some(turn.number) < first_fast,
                Some(_) => self.fast_load(overdue, now) * 2.0 >= limit as f64,
                None => false,
            };
            has_turn && self.was_fast_last
        };
        match (goes_first(first), goes_first(second)) {
            (true, true) => [first, second, Class::Fast],
            (true, false) => [first, Class::Fast, second],
            (false, true) => [second, Class::Fast, first],
            (false, false) => [Class::Fast, first, second],
        }
    }

    /// Whether a class may have another slot.
    ///
    /// Hanging lanes get a quarter. Together with slow lanes and overdue requests, they leave a
    /// quarter to the fast lanes, or twice what those have used lately. Each class may have one,
    /// even beside overdue requests: a single error must not make a lane wait for their timeout.
    pub(super) fn admits(
        &self,
        class: Class,
        limit: usize,
        overdue: Duration,
        now: Instant,
    ) -> bool {
        let quarter = (limit / 4).max(1);
        let overdue_fast = self.fast_since.partition_point(|at| now - *at > overdue);
        let held = self.running_slow() + overdue_fast;
        let share = limit.saturating_sub(quarter).max(1);
        let has_room_for = |queue: &Queue| match queue.running {
            0 => self.running_slow() < share,
            _ => held < share,
        };
        match class {
            Class::Fast => true,
            Class::Hanging => has_room_for(&self.hanging) && self.hanging.running < quarter,
            Class::Slow => {
                let reserve = (self.fast_load(overdue, now) * 2.0).round() as usize + 1;
                has_room_for(&self.slow) && (self.slow.running < quarter || held + reserve < limit)
            }
        }
    }

    pub(super) fn started(&mut self, turn: Turn, now: Instant) {
        if turn.class == Class::Fast {
            self.fast_since.push_back(now);
        }
        self.was_fast_last = turn.class == Class::Fast;
        let queue = self.queue(turn.class);
        queue.running += 1;
        queue.started_at = Some(now);
        if turn.class == Class::Fast {
            // Otherwise a stream of new lanes, each with its credit, would keep out all others.
            queue.service += FAST_COST / (queue.lanes.len() as u32 + 1);
        }
        queue.service = queue.service.max(turn.service_before);
    }

    pub(super) fn finished(
        &mut self,
        class: Class,
        started: Instant,
        overdue: Duration,
        now: Instant,
    ) {
        self.queue(class).running -= 1;
        if class != Class::Fast {
            return;
        }
        let index = self.fast_since.partition_point(|at| *at < started);
        self.fast_since.remove(index);
        if now - started <= overdue {
            let share = (now - started).div_duration_f64(overdue.max(MIN_LOAD_TIME));
            self.fast_load = self.fast_load(overdue, now) + share;
            self.fast_load_at = now;
        }
    }

    fn fast_load(&self, overdue: Duration, now: Instant) -> f64 {
        let age = (now - self.fast_load_at).div_duration_f64(overdue.max(MIN_LOAD_TIME));
        self.fast_load * (-age).exp()
    }
}
