//! The names, ranges and defaults of queue attributes ("CreateQueue", "SetQueueAttributes"), and
//! the two redrive policies.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Map, Value, json};

use super::answer::{ErrorCode, ServiceError, invalid_parameter};
use super::limits::{DELAY, VISIBILITY, WAIT};

/// The numeric attributes, each with its range and default.
const NUMBERS: [(&str, RangeInclusive<u64>, u64); 6] = [
    ("DelaySeconds", DELAY, 0),
    (KMS_REUSE, 60..=86_400, 300),
    ("MaximumMessageSize", 1_024..=1_048_576, 1_048_576),
    ("MessageRetentionPeriod", 60..=1_209_600, 345_600),
    ("ReceiveMessageWaitTimeSeconds", WAIT, 0),
    ("VisibilityTimeout", VISIBILITY, 30),
];

/// The attributes with a fixed set of values. The first value is the default.
const CHOICES: [(&str, &[&str]); 1] = [(MANAGED_SSE, &["true", "false"])];

/// The attributes with a fixed set of values that only FIFO queues have.
const FIFO_CHOICES: [(&str, &[&str]); 4] = [
    ("ContentBasedDeduplication", &["false", "true"]),
    ("DeduplicationScope", &["queue", "messageGroup"]),
    ("FifoQueue", &["true"]),
    ("FifoThroughputLimit", &["perQueue", "perMessageGroupId"]),
];

/// The free-text attributes. An empty value clears the attribute.
const TEXTS: [&str; 4] = [KMS_KEY, "Policy", "RedriveAllowPolicy", "RedrivePolicy"];

const READ_ONLY: [&str; 6] = [
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesDelayed",
    "ApproximateNumberOfMessagesNotVisible",
    "CreatedTimestamp",
    "LastModifiedTimestamp",
    "QueueArn",
];

const MANAGED_SSE: &str = "SqsManagedSseEnabled";
const KMS_KEY: &str = "KmsMasterKeyId";
const KMS_REUSE: &str = "KmsDataKeyReusePeriodSeconds";

/// Returns whether `name` is a valid attribute name in a request.
pub(crate) fn is_known(name: &str) -> bool {
    let words = CHOICES.iter().chain(&FIFO_CHOICES).map(|(known, _)| *known);
    let mut known = NUMBERS.iter().map(|(known, ..)| *known).chain(words);
    name == "All" || READ_ONLY.contains(&name) || TEXTS.contains(&name) || known.any(|k| k == name)
}

/// The writable attributes of a queue, in the form in which they are returned.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct QueueAttributes(BTreeMap<String, String>);

impl QueueAttributes {
    pub(crate) fn new(is_fifo: bool) -> Self {
        let fifo = FIFO_CHOICES.iter().filter(|_| is_fifo);
        let words = CHOICES.iter().chain(fifo);
        let words = words.map(|(name, words)| ((*name).to_owned(), words[0].to_owned()));
        let numbers = NUMBERS.iter();
        let numbers = numbers.map(|(name, _, number)| ((*name).to_owned(), number.to_string()));
        Self(numbers.chain(words).collect())
    }

    /// Returns a copy with `changes` applied, or the first validation error.
    pub(crate) fn with(&self, changes: &BTreeMap<String, String>) -> Result<Self, ServiceError> {
        let mut changed = self.clone();
        for (name, value) in changes {
            changed.set(name, value)?;
        }
        changed.select_encryption(changes)?;
        if changed.is("FifoThroughputLimit", "perMessageGroupId")
            && changed.is("DeduplicationScope", "queue")
        {
            return Err(bad_value(
                "FifoThroughputLimit",
                "perMessageGroupId goes with the DeduplicationScope messageGroup only",
            ));
        }
        Ok(changed)
    }

    /// A queue has at most one kind of encryption: enabling one disables the other.
    fn select_encryption(
        &mut self,
        changes: &BTreeMap<String, String>,
    ) -> Result<(), ServiceError> {
        if !self.0.contains_key(KMS_KEY) || self.is(MANAGED_SSE, "false") {
            return Ok(());
        }
        match (
            changes.contains_key(KMS_KEY),
            changes.contains_key(MANAGED_SSE),
        ) {
            (true, true) => Err(ServiceError::new(
                ErrorCode::InvalidAttributeName,
                format!("{KMS_KEY} cannot be combined with {MANAGED_SSE}"),
            )),
            (true, false) => self.set(MANAGED_SSE, "false"),
            (false, _) => self.set(KMS_KEY, ""),
        }
    }

    fn set(&mut self, name: &str, mut value: &str) -> Result<(), ServiceError> {
        if TEXTS.contains(&name) {
            if value.is_empty() {
                self.0.remove(name);
                return Ok(());
            }
            match name {
                "RedrivePolicy" => drop(RedrivePolicy::parse(value)?),
                "RedriveAllowPolicy" => drop(allowed_sources(value)?),
                "Policy" if serde_json::from_str::<Map<String, Value>>(value).is_err() => {
                    return Err(bad_value(name, "it must be a JSON object"));
                }
                _ => {}
            }
        } else if let Some((_, range, _)) = NUMBERS.iter().find(|(known, ..)| *known == name) {
            // Rust parses a leading plus sign, but SQS rejects it.
            let number = value.parse().ok().filter(|_| !value.starts_with('+'));
            if !number.is_some_and(|number| range.contains(&number)) {
                let (start, end) = (range.start(), range.end());
                return Err(bad_value(
                    name,
                    &format!("it must be between {start} and {end}"),
                ));
            }
        } else {
            // FIFO attributes are unknown names on a standard queue.
            let mut words = CHOICES.iter().chain(&FIFO_CHOICES);
            let words = words.find(|(known, _)| *known == name && self.0.contains_key(name));
            let (_, words) = words.ok_or_else(|| bad_name(name))?;
            let mut booleans = ["true", "false"].into_iter();
            value = booleans
                .find(|word| word.eq_ignore_ascii_case(value))
                .unwrap_or(value);
            if !words.contains(&value) {
                return Err(bad_value(
                    name,
                    &format!("it must be {}", words.join(" or ")),
                ));
            }
        }

        self.0.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Returns the attributes that GetQueueAttributes includes.
    pub(crate) fn shown(&self) -> BTreeMap<String, String> {
        let mut shown = self.0.clone();
        if !shown.contains_key(KMS_KEY) {
            shown.remove(KMS_REUSE);
        }
        shown
    }

    /// Returns a copy whose redrive policy has a numeric `maxReceiveCount`, as SQS stores it.
    pub(crate) fn normalized(&self) -> Self {
        let mut normalized = self.clone();
        if let Some(policy) = self.redrive() {
            let policy = json!({
                "deadLetterTargetArn": policy.target_arn,
                "maxReceiveCount": policy.max_receive_count,
            });
            normalized
                .0
                .insert("RedrivePolicy".to_owned(), policy.to_string());
        }
        normalized
    }

    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.0.get(name).is_some_and(|set| set == value)
    }

    pub(crate) fn is_fifo(&self) -> bool {
        self.is("FifoQueue", "true")
    }

    pub(crate) fn number(&self, name: &str) -> u64 {
        let number = self.0.get(name).and_then(|number| number.parse().ok());
        number.expect("every queue has all numbers")
    }

    pub(crate) fn seconds(&self, name: &str) -> Duration {
        Duration::from_secs(self.number(name))
    }

    pub(crate) fn redrive(&self) -> Option<RedrivePolicy> {
        RedrivePolicy::parse(self.0.get("RedrivePolicy")?).ok()
    }

    /// Returns whether the queue accepts dead letters from a source queue. `is_source` identifies
    /// the ARNs of that queue.
    pub(crate) fn allows_source(&self, is_source: impl Fn(&str) -> bool) -> bool {
        let sources = self.0.get("RedriveAllowPolicy");
        let sources = sources.and_then(|policy| allowed_sources(policy).ok()?);
        sources.is_none_or(|sources| sources.iter().any(|arn| is_source(arn)))
    }
}

/// The attribute `RedrivePolicy`.
pub(crate) struct RedrivePolicy {
    pub(crate) target_arn: String,
    pub(crate) max_receive_count: u64,
}

impl RedrivePolicy {
    fn parse(text: &str) -> Result<Self, ServiceError> {
        let policy: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
        let target_arn = policy.get("deadLetterTargetArn").and_then(Value::as_str);
        let max_receive_count = match policy.get("maxReceiveCount") {
            Some(Value::String(text)) => text.parse().ok(),
            Some(number) => number.as_u64(),
            None => None,
        };
        match (target_arn, max_receive_count) {
            (Some(target_arn), Some(max_receive_count @ 1..=1_000)) => Ok(Self {
                target_arn: target_arn.to_owned(),
                max_receive_count,
            }),
            _ => Err(invalid_parameter(
                "RedrivePolicy must be a JSON object of a deadLetterTargetArn and a maxReceiveCount \
                 between 1 and 1000",
            )),
        }
    }
}

/// Parses a `RedriveAllowPolicy`. Returns the ARNs of the allowed queues, or `None` if all queues
/// are allowed.
fn allowed_sources(text: &str) -> Result<Option<Vec<String>>, ServiceError> {
    let policy: Map<String, Value> = serde_json::from_str(text).unwrap_or_default();
    let permission = policy.get("redrivePermission").and_then(Value::as_str);
    let arns = policy.get("sourceQueueArns").cloned();
    let arns = arns.map(serde_json::from_value::<Vec<String>>);
    match (permission, arns) {
        (Some("allowAll"), None) => Ok(None),
        (Some("denyAll"), None) => Ok(Some(Vec::new())),
        (Some("byQueue"), Some(Ok(arns))) if (1..=10).contains(&arns.len()) => Ok(Some(arns)),
        _ => Err(invalid_parameter(
            "RedriveAllowPolicy must be a JSON object of the redrivePermission allowAll, denyAll, or byQueue \
             with 1 to 10 sourceQueueArns",
        )),
    }
}

pub(crate) fn bad_name(name: &str) -> ServiceError {
    ServiceError::new(
        ErrorCode::InvalidAttributeName,
        format!("unknown attribute {name}"),
    )
}

fn bad_value(name: &str, problem: &str) -> ServiceError {
    ServiceError::new(
        ErrorCode::InvalidAttributeValue,
        format!("invalid value for the attribute {name}: {problem}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(attributes: &QueueAttributes, changes: &[(&str, &str)]) -> Result<(), ErrorCode> {
        let changes = changes.iter();
        let changes = changes.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let changed = attributes.with(&changes.collect());
        changed.map(drop).map_err(|error| error.code())
    }

    #[test]
    fn numbers_are_accepted_at_both_ends_of_their_range_and_not_beyond() {
        let queue = QueueAttributes::new(false);
        for (name, low, high) in [
            ("VisibilityTimeout", 0, 43_200),
            ("DelaySeconds", 0, 900),
            ("ReceiveMessageWaitTimeSeconds", 0, 20),
            ("MessageRetentionPeriod", 60, 1_209_600),
            ("MaximumMessageSize", 1_024, 1_048_576),
            ("KmsDataKeyReusePeriodSeconds", 60, 86_400),
        ] {
            for good in [low, high] {
                assert_eq!(set(&queue, &[(name, &good.to_string())]), Ok(()), "{name}");
            }
            let (low, high) = ((low - 1).to_string(), (high + 1).to_string());
            for bad in [&*low, &*high, "x", "", "+60"] {
                let rejected = Err(ErrorCode::InvalidAttributeValue);
                assert_eq!(set(&queue, &[(name, bad)]), rejected, "{name} {bad}");
            }
        }
    }

    #[test]
    fn valid_names_depend_on_the_queue_type_and_valid_values_on_the_name() {
        let (queue, fifo) = (QueueAttributes::new(false), QueueAttributes::new(true));
        let (bad_name, bad_value) = (
            Err(ErrorCode::InvalidAttributeName),
            Err(ErrorCode::InvalidAttributeValue),
        );
        for (attributes, changes, expected) in [
            (&queue, &[("FifoQueue", "true")][..], bad_name),
            (&queue, &[("QueueArn", "arn")], bad_name),
            (&queue, &[("All", "1")], bad_name),
            (&queue, &[("visibilityTimeout", "1")], bad_name),
            (&queue, &[("SqsManagedSseEnabled", "yes")], bad_value),
            (&queue, &[("Policy", "[]")], bad_value),
            (&fifo, &[("FifoQueue", "true")], Ok(())),
            (&fifo, &[("FifoQueue", "false")], bad_value),
            (
                &fifo,
                &[("FifoThroughputLimit", "perMessageGroupId")],
                bad_value,
            ),
            (
                &fifo,
                &[
                    ("DeduplicationScope", "messageGroup"),
                    ("FifoThroughputLimit", "perMessageGroupId"),
                ],
                Ok(()),
            ),
        ] {
            assert_eq!(set(attributes, changes), expected, "{changes:?}");
        }
    }

    #[test]
    fn redrive_policies_with_missing_or_invalid_members_are_rejected() {
        let queue = QueueAttributes::new(false);
        let is_good = |name: &str, policy: String| set(&queue, &[(name, &policy)]).is_ok();
        for (count, good) in [
            ("1", true),
            ("\"1000\"", true),
            ("0", false),
            ("1001", false),
            ("1.5", false),
            ("\"x\"", false),
            ("null", false),
        ] {
            let policy = format!(r#"{{"deadLetterTargetArn":"arn","maxReceiveCount":{count}}}"#);
            assert_eq!(is_good("RedrivePolicy", policy), good, "{count}");
        }
        for bad in [r#"{"maxReceiveCount":3}"#, r#"["arn",3]"#, "not json"] {
            assert!(!is_good("RedrivePolicy", bad.to_owned()), "{bad}");
        }
        for (permission, sources, good) in [
            ("allowAll", None, true),
            ("denyAll", None, true),
            ("byQueue", Some(10), true),
            ("byQueue", Some(11), false),
            ("byQueue", None, false),
            ("denyAll", Some(1), false),
            ("some", None, false),
        ] {
            let mut policy = serde_json::json!({ "redrivePermission": permission });
            if let Some(count) = sources {
                policy["sourceQueueArns"] = vec!["arn"; count].into();
            }
            let is_good = is_good("RedriveAllowPolicy", policy.to_string());
            assert_eq!(is_good, good, "{policy}");
        }
    }
}
