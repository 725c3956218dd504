//! The dead-letter policy for messages that have reached `max_attempts`.
//!
//! JetStream's `max_deliver` only stops delivering a message and leaves it in the stream. The
//! source therefore moves the message itself: it publishes a copy, and terminates the original once
//! a stream has acknowledged the copy.

use std::sync::{Mutex, MutexGuard, PoisonError};

use async_nats::header::NATS_MESSAGE_ID;
use bytes::Bytes;
use dispatch_api::consume::{SourceError, SubscriptionPlan};
use tokio::time::Instant;

use super::api::ConsumerApi;
use super::info::ConsumerConfig;
use crate::outgoing::Headers;
use crate::subject::check_publish_subject;

/// The dead-letter policy of a subscription.
#[derive(Debug)]
pub(super) struct DeadLetter {
    /// The number of deliveries after which a message is dead-lettered. At least 1.
    pub(super) max_attempts: u32,
    pub(super) subject: String,
    failed_at: Mutex<Option<Instant>>,
}

impl DeadLetter {
    /// The time of the latest copy, if it failed.
    pub(super) fn failed_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.failed_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the policy from a subscription plan. Returns `None` if the plan has none.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error if the plan is invalid. This does not contact the server.
    pub(super) fn from_plan(plan: &SubscriptionPlan) -> Result<Option<Self>, SourceError> {
        if plan.out_retry.is_some() {
            return Err(SourceError::config(
                "OutRetry",
                "JetStream delays retries itself and does not support out_retry: settle with \
                 retry_after",
            ));
        }

        let Some((max_attempts, subject)) = plan.redrive()? else {
            return Ok(None);
        };
        let subject = subject.trim();
        check_publish_subject(subject).map_err(|problem| {
            SourceError::config("InvalidDeadLetter", format!("dead_letter {problem}"))
        })?;
        Ok(Some(Self {
            failed_at: Mutex::default(),
            max_attempts,
            subject: subject.to_owned(),
        }))
    }

    /// Finds the streams that store the dead letters.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error if there is none. Also fails if the request to the server fails.
    pub(super) async fn destination(
        &self,
        api: &ConsumerApi,
        deadline: Instant,
    ) -> Result<Destination<'_>, SourceError> {
        let subject = &self.subject;
        let streams = api.streams_matching(subject, deadline).await?;
        if streams.is_empty() {
            return Err(SourceError::config(
                "DeadLetterMissing",
                format!(
                    "no stream matches the dead-letter subject `{subject}`: create one, or \
                     correct dead_letter; the source never creates one"
                ),
            ));
        }
        Ok(Destination { subject, streams })
    }
}

/// A dead-letter subject, and the streams that match it.
pub(super) struct Destination<'a> {
    pub(super) subject: &'a str,
    pub(super) streams: Vec<String>,
}

impl Destination<'_> {
    /// Checks that a consumer of `stream` does not receive its own dead letters.
    pub(super) fn check_unread(
        &self,
        stream: &str,
        consumer: &ConsumerConfig,
    ) -> Result<(), SourceError> {
        let subject = self.subject;
        if self.streams.iter().any(|it| it == stream) && consumer.reads(subject) {
            return Err(SourceError::config(
                "DeadLetterIsSource",
                format!(
                    "this consumer also reads the dead-letter subject `{subject}`: choose \
                     another, or set filter_subject, also on the consumer if it already exists"
                ),
            ));
        }
        Ok(())
    }
}

/// Returns the headers for the dead-letter copy of a message.
///
/// `Nats-*` headers are omitted, because they could make the stream reject the copy or treat it as
/// a duplicate of the original. `id` becomes the copy's message id, so that moving a message twice
/// stores one copy.
pub(super) fn headers_of_copy(attributes: &[(String, Bytes)], id: &str) -> Headers {
    let mut copy = Headers::default();
    for (name, value) in attributes {
        let is_reserved = name
            .get(..5)
            .is_some_and(|start| start.eq_ignore_ascii_case("nats-"));
        // The client has parsed each attribute as a header, so its name and value are valid.
        if !is_reserved && let Ok(name) = name.parse() {
            copy.push(name, &String::from_utf8_lossy(value));
        }
    }
    copy.push(NATS_MESSAGE_ID, id);
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_its_own_id_and_all_headers_except_reserved_ones() {
        let headers = [
            ("X-Tag", "a"),
            ("X-Tag", "b"),
            ("Nats-Msg-Id", "m-1"),
            ("nats-rollup", "all"),
        ]
        .map(|(name, value)| (name.to_owned(), value.into()));
        let copy = headers_of_copy(&headers, "HOOKS/7@1").to_map();
        let tags = copy.get_all("X-Tag").map(|value| value.as_str());
        assert_eq!(tags.collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(copy.get("Nats-Msg-Id").unwrap().as_str(), "HOOKS/7@1");
        assert_eq!(copy.len(), 2);
    }
}
