//! Maps `max_attempts` and `dead_letter` to the queue's redrive policy.

use dispatch_api::ErrorClass;
use dispatch_api::consume::{AttemptLimit, SourceError, SubscriptionPlan};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::api::{QueueAttributes, SqsApi};
use crate::options::queue_url::QueueRef;

/// Reads the limit from a queue's redrive policy.
pub(super) fn attempt_limit_of(attributes: &QueueAttributes) -> AttemptLimit {
    let Some(policy) = attributes.redrive_policy() else {
        return AttemptLimit::Unlimited;
    };
    let policy = serde_json::from_str::<WirePolicy>(policy).ok();
    policy
        .and_then(|policy| policy.max_attempts())
        .map_or(AttemptLimit::Unknown, AttemptLimit::Max)
}

/// The redrive policy that a subscription plan declares.
#[derive(Debug)]
pub(super) struct RedrivePolicy {
    pub(super) max_attempts: u32,
    dead_letter: DeadLetter,
}

#[derive(Debug)]
enum DeadLetter {
    Queue(QueueRef),
    /// The configured ARN, with the queue name and account parsed from it.
    Arn {
        name: String,
        account: String,
        arn: String,
    },
}

/// The queue on which the policy is set.
#[derive(Debug)]
pub(super) struct SourceQueue<'a> {
    pub(super) name: &'a str,
    pub(super) url: &'a str,
    pub(super) attributes: &'a QueueAttributes,
}

/// The dead-letter queue, as SQS reports it.
struct Target {
    arn: String,
    /// In seconds.
    retention: Option<u64>,
}

impl RedrivePolicy {
    /// Returns the policy that `plan` declares, if any.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error if the plan is invalid. Checks that need a request are left to
    /// [`Self::write`].
    pub(super) fn declared(
        queue: &str,
        plan: &SubscriptionPlan,
    ) -> Result<Option<Self>, SourceError> {
        if plan.out_retry.is_some() {
            return Err(SourceError::config(
                "OutRetry",
                format!(
                    "{queue} delays retries itself and does not support out_retry: settle with \
                     retry_after"
                ),
            ));
        }

        let incomplete = |missing| {
            Err(SourceError::config(
                "IncompleteRedrive",
                format!(
                    "{missing} is missing: max_attempts and dead_letter together are the redrive \
                     policy of {queue}, so set both, or neither"
                ),
            ))
        };
        let (max_attempts, dead_letter) = match (plan.max_attempts, &plan.dead_letter) {
            (None, None) => return Ok(None),
            (Some(max_attempts), Some(dead_letter)) => (max_attempts, dead_letter),
            (Some(_), None) => return incomplete("dead_letter"),
            (None, Some(_)) => return incomplete("max_attempts"),
        };

        if !(1..=1_000).contains(&max_attempts) {
            return Err(SourceError::config(
                "MaxAttemptsOutOfRange",
                format!("max_attempts of {queue} is {max_attempts}: expected 1 to 1000"),
            ));
        }
        let dead_letter = DeadLetter::parse(dead_letter).map_err(|why| {
            SourceError::config(
                "InvalidDeadLetter",
                format!("dead_letter of {queue} is not a queue name, URL or ARN: {why}"),
            )
        })?;

        Ok(Some(Self {
            max_attempts,
            dead_letter,
        }))
    }

    /// Validates the dead-letter queue, and sets the policy unless the queue already has it.
    ///
    /// # Errors
    ///
    /// Returns a `Config` error if the policy is invalid for this queue, or the error of a failed
    /// request.
    pub(super) async fn write(
        &self,
        api: &SqsApi,
        source: &SourceQueue<'_>,
    ) -> Result<(), SourceError> {
        let queue = source.name;
        let own = source.attributes.arn()?;
        let Target {
            arn: target,
            retention,
        } = self.target(api, source).await?;
        let (owner, dead_letter) = split_arn(&target);

        if own == target {
            return Err(SourceError::config(
                "DeadLetterIsSource",
                format!("dead_letter of {queue} is {queue} itself: name another queue"),
            ));
        }
        if split_arn(own).0 != owner {
            return Err(SourceError::config(
                "DeadLetterElsewhere",
                format!(
                    "the dead-letter queue {target} must be in the same account and region as \
                     {queue}"
                ),
            ));
        }
        let is_fifo = own.ends_with(".fifo");
        if is_fifo != target.ends_with(".fifo") {
            let expected = match is_fifo {
                true => "a FIFO",
                false => "a standard",
            };
            return Err(SourceError::config(
                "DeadLetterType",
                format!(
                    "the dead-letter queue {dead_letter} of {queue} has the wrong type: expected \
                     {expected} queue"
                ),
            ));
        }

        // A message keeps its age when it is moved, except between FIFO queues.
        if let Some((seconds, dead_letter_seconds)) = source.attributes.retention().zip(retention)
            && dead_letter_seconds < seconds
            && !is_fifo
        {
            return Err(SourceError::config(
                "DeadLetterRetention",
                format!(
                    "the dead-letter queue {dead_letter} keeps messages for {dead_letter_seconds} s \
                     and {queue} for {seconds} s, so SQS would delete an old message as soon as it \
                     is dead-lettered: raise the MessageRetentionPeriod of {dead_letter}"
                ),
            ));
        }

        let policy = source.attributes.redrive_policy();
        if policy.is_some_and(|policy| is_same_policy(policy, &target, self.max_attempts)) {
            return Ok(());
        }

        let policy = WirePolicy {
            dead_letter_target_arn: target.as_str().into(),
            max_receive_count: self.max_attempts.into(),
        };
        let policy = serde_json::to_string(&policy).expect("a policy is a text and a number");
        api.set_redrive_policy(source.url, &policy).await?;
        tracing::info!(
            queue,
            dead_letter,
            max_attempts = self.max_attempts,
            "updated the queue's redrive policy"
        );
        Ok(())
    }

    /// Looks up the dead-letter queue.
    async fn target(&self, api: &SqsApi, source: &SourceQueue<'_>) -> Result<Target, SourceError> {
        let missing = |error: SourceError| match error.class() {
            ErrorClass::Config if error.code() == "QueueDoesNotExist" => SourceError::config(
                "DeadLetterMissing",
                format!(
                    "the dead-letter queue {} of {} does not exist, or these credentials cannot \
                     see it: create it, or correct dead_letter",
                    self.dead_letter.shown(),
                    source.name
                ),
            ),
            _ => error,
        };

        let url = match &self.dead_letter {
            DeadLetter::Queue(QueueRef::Url(url)) => url.as_str().to_owned(),
            DeadLetter::Queue(QueueRef::Name(name)) => {
                let url = api.queue_url(name, None).await;
                url.map_err(|error| missing(error.into()))?
            }
            DeadLetter::Arn { arn, .. }
                if split_arn(arn).0 != split_arn(source.attributes.arn()?).0 =>
            {
                // Skip the lookup: the caller rejects a queue in another account or region.
                return Ok(Target {
                    arn: arn.clone(),
                    retention: None,
                });
            }
            DeadLetter::Arn { name, account, .. } => {
                let url = api.queue_url(name, Some(account)).await;
                url.map_err(|error| missing(error.into()))?
            }
        };

        let attributes = api.attributes(&url).await.map_err(missing)?;
        Ok(Target {
            arn: attributes.arn()?.to_owned(),
            retention: attributes.retention(),
        })
    }
}

impl DeadLetter {
    fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if !text.starts_with("arn:") {
            return QueueRef::parse(text).map(Self::Queue);
        }
        let parts: Vec<&str> = text.split(':').collect();
        match parts[..] {
            ["arn", _, "sqs", _, account, name] if !account.is_empty() && !name.is_empty() => {
                Ok(Self::Arn {
                    name: name.to_owned(),
                    account: account.to_owned(),
                    arn: text.to_owned(),
                })
            }
            _ => Err("expected the form arn:aws:sqs:us-east-1:123456789012:hooks-dead".to_owned()),
        }
    }

    fn shown(&self) -> &str {
        match self {
            Self::Queue(queue) => queue.name(),
            Self::Arn { arn, .. } => arn,
        }
    }
}

/// Splits an ARN into its prefix (partition, region and account) and the queue name.
fn split_arn(arn: &str) -> (&str, &str) {
    arn.rsplit_once(':').unwrap_or((arn, arn))
}

/// The `RedrivePolicy` attribute. SQS encodes `maxReceiveCount` as either a string or a number.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct WirePolicy {
    dead_letter_target_arn: String,
    max_receive_count: Value,
}

impl WirePolicy {
    fn max_attempts(&self) -> Option<u32> {
        match &self.max_receive_count {
            Value::Number(number) => number.as_u64()?.try_into().ok(),
            Value::String(text) => text.trim().parse().ok(),
            _ => None,
        }
    }
}

fn is_same_policy(policy: &str, target: &str, max_attempts: u32) -> bool {
    serde_json::from_str::<WirePolicy>(policy).is_ok_and(|policy| {
        policy.dead_letter_target_arn == target && policy.max_attempts() == Some(max_attempts)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARN: &str = "arn:aws:sqs:us-east-1:000000000000:dead";

    #[test]
    fn policies_are_compared_by_their_meaning() {
        let policy = |arn: &str, count: &str| {
            format!(r#"{{"maxReceiveCount": {count}, "deadLetterTargetArn":"{arn}"}}"#)
        };
        for same in [policy(ARN, "5"), policy(ARN, "\"5\"")] {
            assert!(is_same_policy(&same, ARN, 5), "{same}");
        }
        for other in [
            policy(ARN, "6"),
            policy(ARN, "\"five\""),
            policy("arn:aws:sqs:us-east-1:000000000000:other", "5"),
            "{}".to_owned(),
            "nothing".to_owned(),
        ] {
            assert!(!is_same_policy(&other, ARN, 5), "{other}");
        }
    }

    #[test]
    fn a_dead_letter_queue_is_named_in_three_ways_and_no_other() {
        for accepted in ["dead", "http://127.0.0.1:9324/000000000000/dead", ARN] {
            assert!(DeadLetter::parse(accepted).is_ok(), "{accepted}");
        }
        for refused in [
            "",
            "a b",
            "arn:aws:sns:us-east-1:000000000000:dead",
            "arn:aws:sqs",
        ] {
            assert!(DeadLetter::parse(refused).is_err(), "{refused}");
        }
    }
}
