//! `max_attempts` and `dead_letter`: where spent messages go.
//!
//! JetStream's own `max_deliver` stops delivering a message and leaves it where it is, so the
//! source moves it itself: it publishes a copy, and takes the message out once a stream has
//! confirmed that.

use async_nats::HeaderMap;
use dispatch_api::consume::{SourceError, SubscriptionPlan};
use tokio::time::Instant;

use super::api::ConsumerApi;
use crate::sink::MESSAGE_ID;
use crate::subject::{check_plain, takes};

/// A declared policy.
#[derive(Clone, Debug)]
pub(super) struct DeadLetter {
    /// 1 and more.
    pub(super) max_attempts: u32,
    pub(super) subject: String,
}

impl DeadLetter {
    /// What a plan declares; `None` where it says nothing of spent messages.
    ///
    /// # Errors
    ///
    /// `Config`: what can be said against it without asking the server.
    pub(super) fn declared(plan: &SubscriptionPlan) -> Result<Option<Self>, SourceError> {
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
        check_plain(subject).map_err(|problem| {
            SourceError::config("InvalidDeadLetter", format!("dead_letter {problem}"))
        })?;
        Ok(Some(Self {
            max_attempts,
            subject: subject.to_owned(),
        }))
    }

    /// Checks that a stream takes the subject, and that the consumer does not deliver it again.
    /// `filters` are the consumer's; none: it delivers every subject.
    ///
    /// # Errors
    ///
    /// `Config` where that is not so; or why the server could not be asked.
    pub(super) async fn check(
        &self,
        api: &ConsumerApi,
        filters: &[String],
        deadline: Instant,
    ) -> Result<(), SourceError> {
        let subject = &self.subject;
        let streams = api.streams_of(subject, deadline).await?;
        if streams.is_empty() {
            return Err(SourceError::config(
                "DeadLetterMissing",
                format!(
                    "no stream matches the dead-letter subject `{subject}`: create one, or \
                     correct dead_letter; the source never creates one"
                ),
            ));
        }
        let is_delivered =
            filters.is_empty() || filters.iter().any(|filter| takes(filter, subject));
        if streams.contains(&api.settings.stream) && is_delivered {
            return Err(SourceError::config(
                "DeadLetterIsSource",
                format!(
                    "this consumer also reads the dead-letter subject `{subject}`: choose \
                     another, or set filter_subject"
                ),
            ));
        }
        Ok(())
    }
}

/// The headers of a copy: those of the message but for what is meant for a stream's eyes, which
/// could refuse the copy or take it for a repeat of the message, and an id of the copy's own,
/// so that moving it twice stores it once.
pub(super) fn headers_of_copy(headers: &HeaderMap, id: &str) -> HeaderMap {
    let mut copy = HeaderMap::new();
    for (name, values) in headers.iter() {
        let shown: &str = name.as_ref();
        let is_reserved = shown
            .get(..5)
            .is_some_and(|start| start.eq_ignore_ascii_case("nats-"));
        if is_reserved {
            continue;
        }
        for value in values {
            copy.append(name.clone(), value.clone());
        }
    }
    copy.insert(MESSAGE_ID, id);
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_keeps_its_headers_but_for_those_that_a_stream_obeys() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("X-Tag", "a"),
            ("X-Tag", "b"),
            ("Nats-Msg-Id", "m-1"),
            ("nats-rollup", "all"),
        ] {
            headers.append(name, value);
        }
        let copy = headers_of_copy(&headers, "HOOKS/7@1");
        let tags = copy.get_all("X-Tag").map(|value| value.as_str());
        assert_eq!(tags.collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(copy.get("Nats-Msg-Id").unwrap().as_str(), "HOOKS/7@1");
        assert_eq!(copy.len(), 2);
    }
}
