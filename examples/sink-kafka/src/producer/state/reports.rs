//! Applies the results that the client reports for its records.

use std::sync::Arc;

use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::time::Instant;

use super::State;
use crate::errors;
use crate::producer::client::{NativeResult, ProducerClient, Report};
use crate::producer::topic_key::TopicKey;
use crate::producer::window::Admission;

impl<C: ProducerClient> State<C> {
    /// Accounts for a record that `client` has reported, and returns the result for its caller.
    pub(in crate::producer) fn conclude(
        &mut self,
        key: TopicKey,
        client: &Arc<C>,
        admission: Option<Admission>,
        result: NativeResult,
        now: Instant,
    ) -> Report {
        self.unreported -= 1;
        if let Some(admission) = admission {
            self.leave_turn(key, admission, &result, now);
        }

        match result {
            NativeResult::Stored(delivery) => {
                self.handshake_errors.clear();
                self.responded_after = self.last_number;
                self.wear.record_success(key, delivery.partition);
                Ok(delivery)
            }
            NativeResult::Unconfirmed => Err(errors::unconfirmed(self.name(key))),
            NativeResult::Failed { code, partition } => {
                let code = self.account_for_failure(key, client, code, partition, now);
                Err(errors::failed(code, self.name(key), true))
            }
        }
    }

    /// Returns the topic's name, or nothing if its last sink has gone.
    fn name(&self, key: TopicKey) -> &str {
        self.topics.get(&key).map_or("", |topic| &topic.name)
    }

    fn leave_turn(
        &mut self,
        key: TopicKey,
        admission: Admission,
        result: &NativeResult,
        now: Instant,
    ) {
        self.close_turn(key, admission);
        let was_waiting_until = self.window.stalls_at();
        if let NativeResult::Stored(_) = result {
            self.window.record_stored(now - admission.at, now);
        }

        let is_sooner = self.window.stalls_at() < was_waiting_until;
        self.needs_task |= !self.line.is_empty() && (self.has_room() || is_sooner);
    }

    /// Draws the consequences of a failed record, and returns the code that explains the failure.
    fn account_for_failure(
        &mut self,
        key: TopicKey,
        client: &Arc<C>,
        code: Code,
        partition: i32,
        now: Instant,
    ) -> Code {
        if let Some(fatal) = client.fatal() {
            match self.is_current(client) {
                true => self.purge(),
                false => client.purge(),
            }
            return Some(fatal)
                .filter(|it| errors::is_config(*it))
                .unwrap_or(code);
        }
        if !self.is_current(client) {
            return code;
        }

        self.wear.record_failure();
        // librdkafka reports a missing topic as a timeout.
        if (code == Code::MessageTimedOut || errors::is_config(code))
            && let Some(topic) = self.topics.get_mut(&key)
        {
            topic.found = None;
            if code == Code::MessageTimedOut {
                self.wear.record_timeout(key, partition, now);
            }
        }
        self.replace_worn_client();
        code
    }
}
