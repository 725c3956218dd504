//! The jobs of a lane that have not started, and the order in which they may start.
//!
//! The jobs of an ordering key start in [waves](Wave). A failure that may be retried closes the
//! key's gate, which recalls the later jobs that the sink has not sent. The key then *rewinds*: all
//! its jobs return to the outbox, where the failed one holds back the others (Order). Other keys
//! continue (Containment).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::time::Instant;

use super::reading::End;
use super::{Job, Sequence};
use crate::contract::departure::{Gate, KeyPlace};

/// The jobs of one ordering key that may run at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dispatch) enum Wave {
    /// One job.
    Single,
    /// The jobs that start at the same instant. A job that followed later could be stored after
    /// they have timed out, and so overtake their retries.
    Simultaneous,
    /// Any number, because the sink's own queue sends one request of a key at a time.
    Endless,
}

pub(super) struct Queued<T> {
    pub(super) job: Job<T>,
    /// The end of the backlog from which the job was claimed.
    pub(super) end: End,
}

pub(super) struct JobQueue<T> {
    /// The jobs that wait only for the destination. Each ordering key has at most one here.
    ready: VecDeque<Queued<T>>,
    keys: BTreeMap<Arc<str>, Key<T>>,
    /// The number of jobs in `Key::waiting`.
    waiting: usize,
    /// The keys that have returned all their jobs, and wait for the outbox to settle them.
    rewound: Vec<Arc<str>>,
}

struct Key<T> {
    /// Whether the key has a job in `JobQueue::ready`.
    next: Next,
    /// The jobs behind that one.
    waiting: VecDeque<Queued<T>>,
    running: usize,
    /// The gate, and the number of the job that started last.
    last: KeyPlace,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    None,
    Ready,
    /// The job may start only at this instant, to join the wave that started then.
    Joining(Instant),
}

impl<T> Key<T> {
    fn new() -> Self {
        Self {
            next: Next::None,
            waiting: VecDeque::new(),
            running: 0,
            last: KeyPlace {
                gate: Gate::default(),
                number: 0,
            },
        }
    }

    fn is_unused(&self) -> bool {
        self.running == 0 && self.next == Next::None
    }
}

impl<T> JobQueue<T> {
    pub(super) fn new() -> Self {
        Self {
            ready: VecDeque::new(),
            keys: BTreeMap::new(),
            waiting: 0,
            rewound: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, queued: Queued<T>, released: &mut Vec<T>) {
        let Sequence::Keyed(name, wave) = &queued.job.sequence else {
            return self.ready.push_back(queued);
        };

        let key = self.keys.entry(Arc::clone(name)).or_insert_with(Key::new);
        let is_closed = key.last.gate.is_closed();
        let may_start = key.running == 0 || (*wave == Wave::Endless && !is_closed);
        if is_closed && key.running == 0 {
            // The claim has read this job before the outbox knew of the failure.
            released.push(queued.job.payload);
        } else if may_start && key.next == Next::None && key.waiting.is_empty() {
            key.next = Next::Ready;
            self.ready.push_back(queued);
        } else {
            key.waiting.push_back(queued);
            self.waiting += 1;
        }
    }

    /// Removes the first job that may start now.
    fn pop_ready(&mut self, now: Instant) -> Option<Queued<T>> {
        loop {
            let queued = self.ready.pop_front()?;
            let Sequence::Keyed(name, _) = &queued.job.sequence else {
                return Some(queued);
            };
            let key = self.keys.get_mut(name)?;
            if !matches!(key.next, Next::Joining(wave) if wave != now) {
                return Some(queued);
            }

            // The job has missed its wave, and belongs to the next one.
            if key.running == 0 {
                key.next = Next::Ready;
                self.ready.push_back(queued);
            } else {
                key.next = Next::None;
                key.waiting.push_front(queued);
                self.waiting += 1;
            }
        }
    }

    /// Starts the next job.
    pub(super) fn start(&mut self, now: Instant) -> Option<Starting<T>> {
        let queued = self.pop_ready(now)?;
        let Sequence::Keyed(name, wave) = &queued.job.sequence else {
            return Some(Starting { queued, key: None });
        };

        let key = self.keys.get_mut(name)?;
        key.running += 1;
        key.last.number += 1;
        key.next = Next::None;
        if let Some(next) = key.waiting.pop_front_if(|_| *wave != Wave::Single) {
            self.waiting -= 1;
            if *wave == Wave::Simultaneous {
                key.next = Next::Joining(now);
                self.ready.push_front(next);
            } else {
                key.next = Next::Ready;
                self.ready.push_back(next);
            }
        }

        let key = Some(key.last.clone());
        Some(Starting { queued, key })
    }

    /// Ends a running job of this key.
    pub(super) fn finish(&mut self, name: &Arc<str>, released: &mut Vec<T>) {
        let Some(key) = self.keys.get_mut(name) else {
            return;
        };
        key.running -= 1;

        if key.last.gate.is_closed() {
            if std::mem::replace(&mut key.next, Next::None) != Next::None {
                let is_own = |it: &Queued<T>| it.job.sequence.key() == Some(name);
                let own = self.ready.iter().position(is_own);
                let own = own.and_then(|index| self.ready.remove(index));
                released.extend(own.map(|it| it.job.payload));
            }
            self.waiting -= key.waiting.len();
            released.extend(key.waiting.drain(..).map(|it| it.job.payload));
            self.rewound
                .extend(key.is_unused().then(|| Arc::clone(name)));
        } else if key.is_unused() {
            match key.waiting.pop_front() {
                Some(next) => {
                    key.next = Next::Ready;
                    self.waiting -= 1;
                    self.ready.push_back(next);
                }
                None => _ = self.keys.remove(name),
            }
        }
    }

    /// Releases all jobs.
    pub(super) fn release(&mut self, released: &mut Vec<T>) {
        released.extend(self.ready.drain(..).map(|it| it.job.payload));
        self.waiting = 0;
        self.keys.retain(|_, key| {
            key.next = Next::None;
            released.extend(key.waiting.drain(..).map(|it| it.job.payload));
            key.running > 0
        });
    }

    /// Lets the rewound keys have jobs again. The outbox must settle their old jobs first.
    pub(super) fn end_rewinds(&mut self) {
        for name in self.rewound.drain(..) {
            self.keys.remove(&name);
        }
    }

    pub(super) fn has_rewound_keys(&self) -> bool {
        !self.rewound.is_empty()
    }

    /// Whether a failure has made this key return its jobs.
    pub(super) fn is_rewinding(&self, name: &str) -> bool {
        let key = self.keys.get(name);
        key.is_some_and(|key| key.last.gate.is_closed())
    }

    /// Whether this key has a job, which is waiting or running.
    pub(super) fn has_key(&self, name: &str) -> bool {
        self.keys.contains_key(name)
    }

    pub(super) fn ready(&self) -> usize {
        self.ready.len()
    }

    pub(super) fn len(&self) -> usize {
        self.ready.len() + self.waiting
    }
}

/// A job that has left the queue.
pub(super) struct Starting<T> {
    pub(super) queued: Queued<T>,
    pub(super) key: Option<KeyPlace>,
}
