//! Limits the requests that a shared producer has been given, so that they end within the timeout.
//!
//! A record that times out in librdkafka pauses the whole producer, so a backlog there would feed
//! itself. librdkafka also serves its partitions in no fair order. The window therefore starts at
//! the oldest unfinished turn, and moves on only when that has finished.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// The requests that an idempotent producer has in flight for each broker.
const REQUESTS_IN_FLIGHT: u32 = 5;

/// The smallest window, for each broker. It takes about three round trips.
const MIN_TURNS_PER_BROKER: u64 = 16;

/// The shortest silence after which the unfinished turns count as stalled.
const MIN_PATIENCE: Duration = Duration::from_millis(250);

/// The right to about one request: a lookup, or the records of one partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn(u64);

/// How a record entered the producer.
#[derive(Clone, Copy)]
pub(super) struct Admission {
    pub(super) turn: Turn,
    pub(super) partition: u32,
    pub(super) at: Instant,
}

pub(super) struct Window {
    timeout: Duration,
    /// How long a record waits for its batch. That uses none of the brokers' capacity.
    linger: Duration,
    brokers: u64,
    /// The number of unfinished records or lookups in each turn.
    unfinished: BTreeMap<Turn, usize>,
    next: u64,
    /// The turns that one broker completes in an eighth of the timeout, at the last record's latency.
    quick_turns: u64,
    /// The shortest latency, which approximates the round trip.
    fastest: Duration,
    /// Twice the shortest latency, which is learned again after each stall.
    patience: Duration,
    /// When a turn last began or succeeded.
    active_at: Instant,
}

impl Window {
    pub(super) fn new(timeout: Duration, linger: Duration, now: Instant) -> Self {
        Self {
            timeout,
            linger,
            brokers: 1,
            unfinished: BTreeMap::new(),
            next: 0,
            quick_turns: 0,
            fastest: timeout,
            patience: timeout,
            active_at: now,
        }
    }

    /// Starts again for a new client. The turns of the old one can still be finished, without effect.
    pub(super) fn reset(&mut self) {
        *self = Self {
            next: self.next,
            ..Self::new(self.timeout, self.linger, self.active_at)
        };
    }

    pub(super) fn set_brokers(&mut self, brokers: usize) {
        self.brokers = brokers.max(1) as u64;
    }

    fn capacity(&self) -> u64 {
        self.quick_turns.max(MIN_TURNS_PER_BROKER * self.brokers)
    }

    fn len(&self) -> u64 {
        let oldest = self.unfinished.keys().next();
        oldest.map_or(0, |Turn(oldest)| self.next - oldest)
    }

    pub(super) fn has_room(&self) -> bool {
        self.len() < self.capacity()
    }

    /// Whether a record that enters now would probably wait behind others.
    pub(super) fn is_crowded(&self) -> bool {
        self.len() >= self.capacity() / 2
    }

    /// Begins a turn that causes this many requests.
    pub(super) fn begin(&mut self, requests: u64, now: Instant) -> Turn {
        let turn = Turn(self.next);
        self.next += requests;
        self.unfinished.insert(turn, 1);
        self.active_at = now;
        turn
    }

    /// Adds a record to a turn. Nothing waits for it if that turn has been skipped.
    pub(super) fn join(&mut self, turn: Turn) {
        if let Some(unfinished) = self.unfinished.get_mut(&turn) {
            *unfinished += 1;
        }
    }

    /// Finishes one record or lookup of a turn.
    pub(super) fn finish(&mut self, turn: Turn) {
        if let Some(unfinished) = self.unfinished.get_mut(&turn) {
            *unfinished -= 1;
            if *unfinished == 0 {
                self.unfinished.remove(&turn);
            }
        }
    }

    /// Records that the brokers have responded to a request.
    pub(super) fn record_response(&mut self, latency: Duration, now: Instant) {
        self.fastest = self.fastest.min(latency);
        self.patience = self.patience.min(MIN_PATIENCE.max(2 * latency));
        self.active_at = now;
    }

    /// Like [`Window::record_response`], for a record. A lookup says too little about the capacity.
    pub(super) fn record_stored(&mut self, latency: Duration, now: Instant) {
        self.record_response(latency, now);

        // A record that joins a batch late lingers for less.
        let at_broker = latency.saturating_sub(self.linger).max(self.fastest);
        let budget = self.timeout * REQUESTS_IN_FLIGHT / 8;
        self.quick_turns = budget.div_duration_f64(at_broker) as u64;
    }

    /// Returns the time at which the unfinished turns count as stalled.
    pub(super) fn stalls_at(&self) -> Instant {
        self.active_at + self.linger + self.patience
    }

    /// Stops waiting for the unfinished turns. The producer has been idle, so they wait for something
    /// else, such as a leader. The patience grows, in case the brokers have merely become slow.
    pub(super) fn skip_stalled(&mut self) {
        self.unfinished.clear();
        self.patience = self.timeout.min(2 * self.patience);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn fill(window: &mut Window, now: Instant) -> Vec<Turn> {
        std::iter::from_fn(|| window.has_room().then(|| window.begin(1, now))).collect()
    }

    #[test]
    fn the_capacity_follows_the_brokers_and_the_latest_latency() {
        let mut window = Window::new(TIMEOUT, Duration::ZERO, Instant::now());
        for (brokers, latency, turns) in [(1, 5, 625), (1, 100, 31), (1, 900, 16), (3, 100, 48)] {
            window.set_brokers(brokers);
            window.record_stored(ms(latency), Instant::now());

            let begun = fill(&mut window, Instant::now());
            assert_eq!(begun.len(), turns, "{brokers} brokers at {latency} ms");
            begun.into_iter().for_each(|turn| window.finish(turn));
        }
    }

    #[test]
    fn lingering_counts_neither_as_load_nor_as_a_stall() {
        for (round_trip, latency, turns) in [(5, 505, 625), (100, 600, 31), (100, 150, 31)] {
            let now = Instant::now();
            let mut window = Window::new(TIMEOUT, ms(500), now);
            window.record_response(ms(round_trip), now);
            window.record_stored(ms(latency), now);

            assert_eq!(fill(&mut window, now).len(), turns, "{latency} ms");
            assert_eq!(window.stalls_at(), now + ms(750));
        }
    }

    #[test]
    fn the_window_moves_only_when_all_records_of_its_oldest_turn_have_finished() {
        let mut window = Window::new(TIMEOUT, Duration::ZERO, Instant::now());
        let turns = fill(&mut window, Instant::now());
        window.join(turns[0]);

        turns.iter().for_each(|turn| window.finish(*turn));
        assert!(!window.has_room());
        window.finish(turns[0]);
        assert_eq!(fill(&mut window, Instant::now()).len(), turns.len());
    }

    #[test]
    fn a_stall_is_skipped_quickly_among_responses_and_ever_more_slowly_without_them() {
        let now = Instant::now();
        let mut window = Window::new(TIMEOUT, Duration::ZERO, now);
        for (latency, patience) in [
            (None, 5_000),
            (Some(200), 400),
            (Some(10), 250),
            (None, 500),
            (None, 1_000),
            (Some(700), 1_400),
            (Some(10), 250),
        ] {
            if let Some(latency) = latency {
                window.record_response(ms(latency), now);
            }
            let turns = fill(&mut window, now);
            assert_eq!(window.stalls_at(), now + ms(patience));

            window.skip_stalled();
            window.join(turns[0]);
            assert!(window.has_room() && !window.is_crowded());
        }
    }
}
