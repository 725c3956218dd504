//! Begins the lookups of topics, and applies their results.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::{ErrorClass, SinkError};
use tokio::time::Instant;

use super::State;
use super::topic::Check;
use crate::producer::client::{Found, ProducerClient};
use crate::producer::topic_key::TopicKey;
use crate::producer::window::Turn;

/// librdkafka makes a request of its own for a topic that it did not know.
const REQUESTS_PER_LOOKUP: u64 = 2;

/// A lookup that has its turn.
pub(in crate::producer) struct Lookup<C> {
    pub(in crate::producer) client: Arc<C>,
    pub(in crate::producer) name: Arc<str>,
    topic: TopicKey,
    turn: Turn,
    /// Orders the lookup's start among the records.
    number: u64,
    checks: Vec<Check>,
}

impl<C: ProducerClient> State<C> {
    /// Requests a lookup, and returns the number of the request.
    pub(in crate::producer) fn request_lookup(&mut self, key: TopicKey, check: Check) -> u64 {
        let checks = &mut self.topic(key).checks;
        if checks.len() == checks.capacity() {
            checks.retain(|check| !check.is_closed());
        }
        checks.push(check);

        self.join_line(key);
        self.next_number()
    }

    pub(super) fn begin_lookup(
        &mut self,
        key: TopicKey,
        client: Arc<C>,
        now: Instant,
    ) -> Lookup<C> {
        let (turn, number) = (
            self.window.begin(REQUESTS_PER_LOOKUP, now),
            self.next_number(),
        );
        let topic = self.topic(key);
        topic.is_being_looked_up = true;
        // Otherwise repeated checks would keep the topic at the front of the line.
        if topic.waiting.is_empty() {
            topic.rank = None;
        }

        let (name, checks) = (Arc::clone(&topic.name), take(&mut topic.checks));
        self.wear.record_lookup(&name);
        self.join_line(key);

        Lookup {
            client,
            name,
            topic: key,
            turn,
            number,
            checks,
        }
    }

    pub(in crate::producer) fn finish_lookup(
        &mut self,
        lookup: Lookup<C>,
        found: Result<Found, SinkError>,
        latency: Duration,
        now: Instant,
    ) {
        self.window.finish(lookup.turn);
        let is_response = |error: &SinkError| error.class() == ErrorClass::Config;
        if found.as_ref().err().is_none_or(is_response) {
            self.window.record_response(latency, now);
        }

        if self.is_current(&lookup.client) && self.topics.contains_key(&lookup.topic) {
            self.learn(&lookup, &found);
        }
        for check in lookup.checks {
            let _ = check.send(found.clone().map(drop));
        }
    }

    /// Applies the result of a lookup to its topic.
    fn learn(&mut self, lookup: &Lookup<C>, found: &Result<Found, SinkError>) {
        let key = lookup.topic;
        if !found.as_ref().is_ok_and(|found| found.has_leaders) {
            self.wear.forget_timeouts(key);
        }
        if let Ok(found) = found {
            self.window.set_brokers(found.brokers);
            self.responded_after = self.last_number;
        }

        let topic = self.topic(key);
        topic.is_being_looked_up = false;
        topic.found = found.as_ref().ok().copied();
        if let Err(error) = found {
            // A missing topic must not stay at the front of the line.
            topic.rank = None;
            // If all records arrived during the lookup, the cause may have ended since.
            if topic.waiting.range(..lookup.number).next().is_some() {
                topic.fail_waiting(error);
            }
        }
        self.join_line(key);
    }
}
