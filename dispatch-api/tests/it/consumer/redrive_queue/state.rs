//! The messages of a simulated queue: which one is delivered next, and how each one has ended.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::Kind;

/// The broker's limits. By default, none applies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The age at which a message is deleted. A log keeps the messages that its source has read.
    pub(crate) retention: Duration,
    /// No new message is delivered while this many have been delivered and have not ended.
    pub(crate) unacknowledged: usize,
    /// A log pauses when its source has read this many messages that have not ended.
    pub(crate) buffer: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            retention: Duration::MAX,
            unacknowledged: usize::MAX,
            buffer: usize::MAX,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Message {
    pub(super) number: usize,
    pub(super) arrival: Instant,
    pub(super) attempts: u32,
    /// The lowest visible one is delivered first.
    position: usize,
    /// `None` while the message is in flight.
    visible_at: Option<Instant>,
}

/// How a delivery ends.
pub(super) enum End {
    Acked,
    Dropped,
    Dead,
    RetryAfter(Duration),
    /// Released without using an attempt.
    PutBack,
}

#[derive(Debug)]
pub(crate) struct State {
    kind: Kind,
    pub(crate) limits: Limits,
    messages: Vec<Message>,
    /// The messages that have not arrived, or that a paused log has not read, in order of arrival.
    unread: VecDeque<usize>,
    /// The messages of each group that is delivered in order. Only the first is hidden or visible.
    groups: BTreeMap<usize, VecDeque<usize>>,
    hidden: BTreeSet<(Instant, usize)>,
    /// Each entry has the rank of a message, and its number.
    visible: BTreeSet<((bool, usize), usize)>,
    last_position: usize,
    buffered: usize,
    is_paused: bool,
    unacknowledged: usize,
    in_flight: usize,

    pub(super) random: fastrand::Rng,
    pub(crate) acked_at: BTreeMap<usize, Instant>,
    pub(crate) dead: Vec<usize>,
    pub(crate) expired: Vec<usize>,
    pub(crate) max_in_flight: usize,
    pub(crate) open_receives: usize,
    /// The time that each request takes in addition to its random latency.
    pub(crate) delay: Duration,
}

impl State {
    pub(super) fn new(kind: Kind, arrivals: &[Duration], seed: u64) -> Self {
        let now = Instant::now();
        let messages = arrivals.iter().enumerate().map(|(number, after)| Message {
            number,
            arrival: now + *after,
            attempts: 0,
            position: number,
            visible_at: Some(now),
        });
        let mut unread = Vec::from_iter(0..arrivals.len());
        unread.sort_by_key(|number| arrivals[*number]);

        Self {
            kind,
            limits: Limits::default(),
            messages: messages.collect(),
            unread: unread.into(),
            groups: BTreeMap::new(),
            hidden: BTreeSet::new(),
            visible: BTreeSet::new(),
            last_position: arrivals.len(),
            buffered: 0,
            is_paused: false,
            unacknowledged: 0,
            in_flight: 0,
            random: fastrand::Rng::with_seed(seed),
            acked_at: BTreeMap::new(),
            dead: Vec::new(),
            expired: Vec::new(),
            max_in_flight: 0,
            open_receives: 0,
            delay: Duration::ZERO,
        }
    }

    /// Counts deliveries of every message to a consumer that has crashed.
    pub(crate) fn use_attempts(&mut self, attempts: u32) {
        self.messages
            .iter_mut()
            .for_each(|it| it.attempts = attempts);
        self.unacknowledged = self.messages.len() * usize::from(attempts > 0);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unread.is_empty() && self.buffered == 0
    }

    /// Takes visible messages, and lowers `wake_at` to the time at which another may become visible.
    pub(super) fn take(&mut self, max: usize, wake_at: &mut Instant) -> Vec<Message> {
        let (now, mut taken, mut followers) = (Instant::now(), Vec::new(), Vec::new());
        while taken.len() < max
            && let Some(number) = self.pop_visible(now)
        {
            if !self.kind.is_log() && self.has_expired(number, now) {
                self.expired.push(number);
                self.remove(number);
                continue;
            }

            let message = &mut self.messages[number];
            self.unacknowledged += usize::from(message.attempts == 0);
            message.attempts += 1;
            message.visible_at = None;
            taken.push(*message);

            if let Some(follower) = self.batch_follower(number, now) {
                followers.push((self.rank(follower), follower));
                self.visible.insert((self.rank(follower), follower));
            }
        }
        for follower in followers {
            self.visible.remove(&follower);
        }

        let next_unread = self.unread.front().filter(|_| !self.is_paused);
        let next_arrival = next_unread.map(|number| self.messages[*number].arrival);
        let next_visible = self.hidden.first().map(|(at, _)| *at);
        let times = [next_arrival, next_visible].into_iter().flatten();
        *wake_at = times.fold(*wake_at, Instant::min);

        self.in_flight += taken.len();
        self.max_in_flight = self.max_in_flight.max(self.in_flight);
        taken
    }

    pub(super) fn end(&mut self, number: usize, end: End) {
        let (now, message) = (Instant::now(), &mut self.messages[number]);
        self.in_flight -= 1;
        match end {
            End::Acked => drop(self.acked_at.insert(number, now)),
            End::Dropped => {}
            End::Dead => self.dead.push(number),
            End::RetryAfter(delay) => {
                message.visible_at = Some(now + delay);
                if matches!(self.kind, Kind::RetriesLast | Kind::Log { .. }) {
                    self.last_position += 1;
                    message.position = self.last_position;
                }
                return self.offer(number);
            }
            End::PutBack => {
                message.visible_at = Some(now);
                message.attempts -= 1;
                self.unacknowledged -= usize::from(message.attempts == 0);
                return self.offer(number);
            }
        }
        self.remove(number);
    }

    fn pop_visible(&mut self, now: Instant) -> Option<usize> {
        self.read(now);
        while let Some((_, number)) = self.hidden.first().copied().filter(|(at, _)| *at <= now) {
            self.hidden.pop_first();
            self.visible.insert((self.rank(number), number));
        }

        let (_, number) = *self.visible.first()?;
        let is_new = self.messages[number].attempts == 0;
        if is_new && self.unacknowledged >= self.limits.unacknowledged {
            return None;
        }
        self.visible.pop_first().map(|_| number)
    }

    fn rank(&self, number: usize) -> (bool, usize) {
        let message = &self.messages[number];
        let is_later = self.kind.redelivers_first() && message.attempts == 0;
        (is_later, message.position)
    }

    /// Adds the messages that have arrived.
    fn read(&mut self, now: Instant) {
        while let Some(number) = self.unread.front().copied()
            && self.messages[number].arrival <= now
            && !self.is_paused
        {
            self.unread.pop_front();
            if self.has_expired(number, now) {
                self.expired.push(number);
                continue;
            }

            self.buffered += 1;
            self.is_paused = self.kind.is_log() && self.buffered >= self.limits.buffer;
            if let Some(group) = self.ordered_group_of(number) {
                self.groups.entry(group).or_default().push_back(number);
            }
            self.offer(number);
        }
    }

    /// Lets a message be delivered in its time, unless it is in flight or behind another one.
    fn offer(&mut self, number: usize) {
        let group = self.ordered_group_of(number);
        let is_first = group.is_none_or(|group| self.groups[&group][0] == number);
        if let Some(at) = self.messages[number].visible_at.filter(|_| is_first) {
            self.hidden.insert((at, number));
        }
    }

    fn remove(&mut self, number: usize) {
        self.unacknowledged -= usize::from(self.messages[number].attempts > 0);
        self.buffered -= 1;
        self.is_paused &= self.buffered > self.limits.buffer / 4;

        if let Some(group) = self.ordered_group_of(number) {
            let group = self.groups.get_mut(&group).unwrap();
            let index = group.iter().position(|it| *it == number).unwrap();
            group.remove(index);
            if let Some(next) = group.front().copied().filter(|_| index == 0) {
                self.offer(next);
            }
        }
    }

    /// The next message of the group, if the same receive may take it too.
    fn batch_follower(&self, number: usize, now: Instant) -> Option<usize> {
        let Kind::FifoBatches { groups } = self.kind else {
            return None;
        };
        let group = self.groups[&(number % groups)].iter();
        let next = *group.skip_while(|it| **it != number).nth(1)?;
        (self.messages[next].visible_at? <= now).then_some(next)
    }

    fn ordered_group_of(&self, number: usize) -> Option<usize> {
        let is_ordered = !matches!(self.kind, Kind::Log { .. });
        self.kind.group_of(number).filter(|_| is_ordered)
    }

    fn has_expired(&self, number: usize, now: Instant) -> bool {
        now - self.messages[number].arrival > self.limits.retention
    }
}
