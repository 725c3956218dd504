//! A cluster in steps of one second, whose nodes run the machine as `Notifier` does.

use std::cell::Cell;
use std::collections::HashSet;
use std::time::Duration;

use dispatch_api::ErrorClass;
use dispatch_api::message::EnvelopeId;

use crate::notify::machine::{Attempt, Machine, Round};
use crate::notify::notice::Notice;
use crate::notify::roles::Role;
use crate::notify::unresponsive_store;
use crate::notify::watch::{Book, Context, Rules};
use crate::status::{Level, Problem};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum StoreState {
    Up,
    Down,
    /// It can be read, but not written.
    ReadOnly,
    /// Writes commit, but report an error.
    Unacknowledged,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum SinkState {
    Up,
    Down,
    /// It receives the notices, but reports an error.
    Unacknowledged,
}

pub(super) struct Node {
    pub(super) id: usize,
    machine: Machine,
    in_flight: Vec<Attempt>,
}

#[derive(Debug)]
pub(super) struct Received {
    pub(super) node: usize,
    pub(super) sink: String,
    pub(super) notice: Notice,
}

/// What was true in one second.
pub(super) struct Second {
    pub(super) rules: Rules,
    pub(super) problems: Vec<Problem>,
    pub(super) store: StoreState,
    /// Whether a leader saw the problems.
    pub(super) is_observed: bool,
}

pub(super) struct World {
    pub(super) rules: Rules,
    pub(super) problems: Vec<Problem>,
    pub(super) store: StoreState,
    /// The state of the first sink. The others always work.
    pub(super) sink: SinkState,
    /// The ids of the nodes whose requests all fail.
    pub(super) without_egress: HashSet<usize>,
    /// The first one leads.
    pub(super) nodes: Vec<Node>,
    pub(super) book: Book,
    pub(super) history: Vec<Second>,
    pub(super) received: Vec<Received>,
    /// The notices whose delivery the cluster cannot know of.
    pub(super) in_doubt: HashSet<EnvelopeId>,
    pub(super) attempts: usize,
    started_nodes: usize,
    ids: Cell<u64>,
}

impl World {
    pub(super) fn new(nodes: usize) -> Self {
        let mut world = Self {
            rules: Rules {
                sinks: vec!["ops".to_owned()],
                level: Level::Warning,
                after: Duration::from_secs(60),
            },
            problems: Vec::new(),
            store: StoreState::Up,
            sink: SinkState::Up,
            without_egress: HashSet::new(),
            nodes: Vec::new(),
            book: Book::default(),
            history: Vec::new(),
            received: Vec::new(),
            in_doubt: HashSet::new(),
            attempts: 0,
            started_nodes: 0,
            ids: Cell::new(0),
        };
        (0..nodes).for_each(|_| world.start_node());
        world
    }

    fn now(&self) -> Duration {
        Duration::from_secs(self.history.len() as u64)
    }

    pub(super) fn start_node(&mut self) {
        self.started_nodes += 1;
        self.nodes.push(Node {
            id: self.started_nodes,
            machine: Machine::default(),
            in_flight: Vec::new(),
        });
    }

    pub(super) fn stop_node(&mut self, index: usize) {
        let mut node = self.nodes.remove(index);
        self.finish_attempts(&mut node);
        match self.store {
            StoreState::Up => self.book = node.machine.with_sent(&self.book),
            _ => self.doubt_unrecorded(&node),
        }
    }

    pub(super) fn crash_node(&mut self, index: usize) {
        let mut node = self.nodes.remove(index);
        self.finish_attempts(&mut node);
        self.doubt_unrecorded(&node);
    }

    /// The leader loses its lease, and keeps running.
    pub(super) fn demote_leader(&mut self) {
        let mut node = self.nodes.remove(0);
        self.finish_attempts(&mut node);
        self.doubt_unrecorded(&node);
        self.nodes.push(node);
    }

    fn doubt_unrecorded(&mut self, node: &Node) {
        let is_received = |id| {
            let mut received = self.received.iter();
            received.any(|it| it.node == node.id && it.notice.id == id)
        };
        let unrecorded = self.book.notices().filter(|it| !it.is_sent);
        self.in_doubt
            .extend(unrecorded.map(|it| it.id).filter(|id| is_received(*id)));
    }

    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let mut nodes = std::mem::take(&mut self.nodes);
            for index in 0..nodes.len() {
                self.finish_attempts(&mut nodes[index]);
                self.run_round(&mut nodes[index], index as u32);
                // A node cannot know of a notice that another has in flight, or could not record.
                self.doubt_unrecorded(&nodes[index]);
                let in_flight = nodes.iter().flat_map(|node| &node.in_flight);
                let mut ids = HashSet::new();
                self.in_doubt.extend(
                    in_flight
                        .map(|it| it.notice.id)
                        .filter(|id| !ids.insert(*id)),
                );
            }
            self.history.push(Second {
                rules: self.rules.clone(),
                problems: self.problems.clone(),
                store: self.store,
                is_observed: !nodes.is_empty() && self.store != StoreState::Down,
            });
            self.nodes = nodes;
        }
    }

    fn run_round(&mut self, node: &mut Node, older_nodes: u32) {
        let context = Context {
            rules: &self.rules,
            now: self.now(),
            unix_ms: self.now().as_millis() as i64,
            new_id: &|| EnvelopeId::v7(self.ids.replace(self.ids.get() + 1), &[0; 10]),
            role_of: &|_| Role::Shared,
        };
        let failed = Round::StoreFailed(Box::new(unresponsive_store()));
        let round = match self.store {
            StoreState::Down => failed,
            store => {
                let stored = self.book.clone();
                let book = match older_nodes {
                    0 => node.machine.plan(&context, self.problems.clone(), &stored),
                    _ => node.machine.with_sent(&stored),
                };
                let is_unchanged = book == self.book;
                if !is_unchanged && store != StoreState::ReadOnly {
                    let json = serde_json::to_string(&book).unwrap();
                    self.book = serde_json::from_str(&json).unwrap();
                }
                match is_unchanged || store == StoreState::Up {
                    true if older_nodes == 0 => Round::Led(book),
                    true => Round::Followed {
                        book: stored,
                        older_nodes,
                    },
                    false => failed,
                }
            }
        };
        node.in_flight = node.machine.conclude(&context, round);
    }

    fn finish_attempts(&mut self, node: &mut Node) {
        for attempt in std::mem::take(&mut node.in_flight) {
            self.attempts += 1;
            let state = match &*attempt.sink {
                _ if self.without_egress.contains(&node.id) => SinkState::Down,
                "ops" => self.sink,
                _ => SinkState::Up,
            };
            let result = match state {
                SinkState::Up => Ok(()),
                _ => Err(ErrorClass::Transient),
            };
            node.machine.finish(self.now(), &attempt, result);
            if state == SinkState::Unacknowledged {
                self.in_doubt.insert(attempt.notice.id);
            }
            if state != SinkState::Down {
                self.received.push(Received {
                    node: node.id,
                    sink: attempt.sink,
                    notice: attempt.notice,
                });
            }
        }
    }
}
