//! Applies the results that the client reports for its records.

use std::sync::Arc;

use rdkafka::error::RDKafkaErrorCode as Code;
use tokio::time::Instant;

use super::State;
use crate::errors;
use crate::producer::native::{NativeProducer, Report, Reported};
use crate::producer::topic_id::TopicId;
use crate::producer::window::Admission;

impl State {
    /// Accounts for a record that `client` has reported, and returns the result for its caller.
    pub(in crate::producer) fn conclude(
        &mut self,
        id: TopicId,
        client: &Arc<NativeProducer>,
        admission: Option<Admission>,
        reported: Reported,
    ) -> Report {
        self.unreported -= 1;
        if let Some(admission) = admission {
            self.leave_turn(id, admission, &reported);
        }

        match reported {
            Reported::Stored(delivery) => {
                self.handshake_errors.clear();
                self.responded_after = self.last_number;
                self.wear.record_success(id, delivery.partition);
                Ok(delivery)
            }
            Reported::Unconfirmed => Err(errors::unconfirmed(self.name(id))),
            Reported::Failed { code, partition } => {
                let code = self.account_for_failure(id, client, code, partition);
                Err(errors::failed(code, self.name(id), true))
            }
        }
    }

    /// Returns the topic's name, or nothing if its last sink has gone.
    fn name(&self, id: TopicId) -> &str {
        self.topics.get(&id).map_or("", |topic| &topic.name)
    }

    fn leave_turn(&mut self, id: TopicId, admission: Admission, reported: &Reported) {
        self.close_turn(id, admission);
        let was_waiting_until = self.window.stalls_at();
        if let Reported::Stored(_) = reported {
            let now = Instant::now();
            self.window.record_stored(now - admission.at, now);
        }

        let is_sooner = self.window.stalls_at() < was_waiting_until;
        self.needs_task |= !self.line.is_empty() && (self.has_room() || is_sooner);
    }

    /// Draws the consequences of a failed record, and returns the code that explains the failure.
    fn account_for_failure(
        &mut self,
        id: TopicId,
        client: &Arc<NativeProducer>,
        code: Code,
        partition: i32,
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
            && let Some(topic) = self.topics.get_mut(&id)
        {
            topic.found = None;
            if code == Code::MessageTimedOut {
                self.wear.record_timeout(id, partition, Instant::now());
            }
        }
        self.replace_worn_client();
        code
    }
}
