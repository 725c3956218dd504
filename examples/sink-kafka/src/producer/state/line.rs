//! Serves the topics that wait for a turn, in the order of their ranks.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::SinkError;
use tokio::time::Instant;

use super::topic::{Need, Topic};
use super::{Lookup, State};
use crate::errors;
use crate::producer::client::ProducerClient;
use crate::producer::topic_key::TopicKey;

/// The turns that a topic at the front of the line gets even if they exceed the window. A topic with
/// more busy partitions must not make its neighbors wait for all of them.
const TURNS_PER_VISIT: usize = 8;

/// The interval at which a topic checks whether its records in another producer have ended.
const HELD_INTERVAL: Duration = Duration::from_millis(10);

/// What the producer's task must do next.
pub(in crate::producer) enum Next {
    Open,
    Wait { until: Option<Instant> },
}

impl<C: ProducerClient> State<C> {
    /// Serves the line as far as the window allows, and appends the lookups to run to `lookups`.
    pub(in crate::producer) fn advance(
        &mut self,
        now: Instant,
        lookups: &mut VecDeque<Lookup<C>>,
    ) -> Next {
        for key in take(&mut self.held) {
            self.join_line(key);
        }

        let mut until = None;
        while let Some((&rank, &key)) = self.line.first_key_value() {
            let Some(need) = self.topics.get(&key).and_then(Topic::need) else {
                self.line.remove(&rank);
                continue;
            };
            let Some(client) = self.client.clone() else {
                return Next::Open;
            };
            if !self.has_room() {
                if now < self.window.stalls_at() {
                    until = Some(self.window.stalls_at());
                    break;
                }
                self.window.skip_stalled();
            }

            self.line.remove(&rank);
            match need {
                Need::Lookup => lookups.push_back(self.begin_lookup(key, client, now)),
                Need::Entry if self.topic(key).is_held_back(&client) => drop(self.held.insert(key)),
                Need::Entry => self.serve(key, &client, now),
            }
        }

        self.needs_task = false;
        if !self.held.is_empty() {
            until = Some(now + HELD_INTERVAL);
        }
        Next::Wait { until }
    }

    /// Puts the topic in the line, if it needs a turn.
    pub(super) fn join_line(&mut self, key: TopicKey) {
        let new_rank = self.next_number();
        let Some(topic) = self.topics.get_mut(&key).filter(|it| it.need().is_some()) else {
            return;
        };

        self.line.insert(*topic.rank.get_or_insert(new_rank), key);
        // Behind a full window, the task only needs to start its timer.
        self.needs_task |= self.line.len() == 1 || self.has_room();
    }

    /// Lets the records of the topic at the front of the line enter the client. Those of its further
    /// partitions go to the back of the line.
    fn serve(&mut self, key: TopicKey, client: &Arc<C>, now: Instant) {
        if self.is_shared() && self.window.is_crowded() {
            self.fail_if_late(key, now);
        }

        let max_turns = self.topic(key).turns.len() + TURNS_PER_VISIT;
        let mut deferred = BTreeMap::new();
        while self.topic(key).found.is_some()
            && let Some((number, waiting)) = self.topic(key).waiting.pop_first()
        {
            let topic = &self.topics[&key];
            if now >= waiting.deadline {
                // The caller may be on an idle runtime, where its timer does not run.
                waiting.fail(self.still_waiting(key, number));
            } else if self.has_room()
                || topic.turns.len() < max_turns
                || topic.has_turn_for(&waiting.record)
            {
                self.topic(key).rank = None;
                self.enter_waiting(key, client, number, waiting, now);
            } else {
                deferred.insert(number, waiting);
            }
        }

        self.topic(key).waiting.append(&mut deferred);
        self.join_line(key);
    }

    /// Fails the topic's records if the oldest has used up half of the timeout.
    pub(super) fn fail_if_late(&mut self, key: TopicKey, now: Instant) {
        if let Some((&number, oldest)) = self.topics[&key].waiting.first_key_value()
            && now - oldest.since >= self.timeout / 2
        {
            let error = self.still_waiting(key, number);
            self.topic(key).fail_waiting(&error);
        }
    }

    /// Returns the error for a record or a check that could not be served in time.
    pub(in crate::producer) fn still_waiting(&self, key: TopicKey, number: u64) -> SinkError {
        let name = &self.topics[&key].name;
        if self.held.contains(&key) {
            errors::held_back(name)
        } else if self.responded_after >= number {
            errors::overloaded(name)
        } else {
            self.handshake_errors.no_response(name, None)
        }
    }
}
