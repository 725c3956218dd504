//! One state with its task and its clients, as `shared` drives it.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::client::{Client, Finished};
use super::cluster::Cluster;
use super::ledger::Ledger;
use super::scenario::{Scenario, TIMEOUT};
use crate::client::HandshakeErrors;
use crate::producer::state::{Lookup, Next, State};

const OPENING_TIME: Duration = Duration::from_millis(30);

pub(super) struct Producer {
    pub(super) state: State<Client>,
    /// The clients that are still open, of which the last is the newest.
    pub(super) clients: Vec<Client>,
    /// The number of clients that it has opened.
    pub(super) openings: usize,
    start: Instant,
    task: Task,
    /// The running lookups, with the times at which they end.
    lookups: VecDeque<(Duration, Lookup<Client>)>,
}

/// The task runs only when the real one would, so that a missing wakeup stalls the producer.
#[derive(Clone, Copy)]
enum Task {
    Waiting { until: Option<Duration> },
    Woken,
    Opening { until: Duration },
}

impl Producer {
    pub(super) fn new(linger: Duration, start: Instant) -> Self {
        Self {
            state: State::new(TIMEOUT, linger, HandshakeErrors::default(), start),
            clients: Vec::new(),
            openings: 0,
            start,
            task: Task::Waiting { until: None },
            lookups: VecDeque::new(),
        }
    }

    /// Changes the state, and wakes the task if that has given it work.
    pub(super) fn change<T>(&mut self, change: impl FnOnce(&mut State<Client>) -> T) -> T {
        let output = change(&mut self.state);
        if self.state.take_needs_task() {
            self.wake();
        }
        output
    }

    fn wake(&mut self) {
        if let Task::Waiting { .. } = self.task {
            self.task = Task::Woken;
        }
    }

    /// Lets the clients work, and applies their reports.
    pub(super) fn step_clients(
        &mut self,
        now: Duration,
        scenario: &Scenario,
        cluster: &Cluster,
        ledger: &mut Ledger,
    ) {
        let clients = self.clients.iter();
        let finished = clients.flat_map(|client| client.step(now, scenario, cluster, ledger));

        let now = self.start + now;
        for Finished { id, ticket, result } in Vec::from_iter(finished) {
            ledger.left_client(id);
            drop(ticket.slot);
            let (topic, client) = (ticket.topic, &ticket.unreported.client);
            let report =
                self.change(|it| it.conclude(topic, client, ticket.admission, result, now));
            let _ = ticket.caller.send(report);
        }
        self.clients.retain(|client| !client.is_closed());
    }

    /// Ends the lookups that are due, and runs the task if anything has woken it.
    pub(super) fn step_task(&mut self, now: Duration, scenario: &Scenario, cluster: &Cluster) {
        let latency = scenario.latency;
        while let Some((_, lookup)) = self.lookups.pop_front_if(|(end, _)| *end <= now) {
            let topic = lookup.name.parse().unwrap();
            lookup.client.learn(topic, cluster);
            let found = cluster.look_up(topic);
            self.state
                .finish_lookup(lookup, found, latency, self.start + now);
            self.wake();
        }

        match self.task {
            Task::Woken => {}
            Task::Waiting { until: Some(until) } if until <= now => {}
            Task::Opening { until } if until <= now => self.finish_opening(),
            Task::Waiting { .. } | Task::Opening { .. } => return,
        }

        let mut begun = VecDeque::new();
        self.task = match self.state.advance(self.start + now, &mut begun) {
            Next::Open => {
                self.openings += 1;
                Task::Opening {
                    until: now + OPENING_TIME,
                }
            }
            Next::Wait { until } => Task::Waiting {
                until: until.map(|until| until - self.start),
            },
        };
        let begun = begun.into_iter().map(|lookup| (now + latency, lookup));
        self.lookups.extend(begun);
    }

    fn finish_opening(&mut self) {
        let client = Client::new(self.openings);
        self.clients.push(client.clone());
        self.state.finish_opening(Ok(client));
    }
}
