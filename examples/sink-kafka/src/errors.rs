//! Maps errors of librdkafka and the brokers to error classes.

use std::time::Duration;

use dispatch_api::{ErrorClass, Outcome, SinkError};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};

/// librdkafka retries `NotEnoughReplicas` until the record expires, so that too ends as a timeout.
const TIMED_OUT: &str = "the request timed out: check the brokers and their advertised.listeners, \
                         the network, and that enough replicas are in sync for min.insync.replicas";

/// Returns the error class, the error code and the advice for a librdkafka error.
fn classify(code: Code) -> (ErrorClass, &'static str, &'static str) {
    use ErrorClass::{Config, Permanent, Transient};
    // None of these errors includes a retry delay.
    const LATER: ErrorClass = ErrorClass::RetryAfter(Duration::ZERO);
    match code {
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidMessageSize => (
            Permanent,
            "MessageTooLarge",
            "the record exceeds the topic's max.message.bytes: raise that limit; a sink can also \
             lower inline_max_bytes to send large bodies through the claim check",
        ),
        // The writer resends the record by itself, so one that was rejected for its batch is stored.
        Code::InvalidRecord | Code::InvalidDifferentRecord => (
            Permanent,
            "InvalidRecord",
            "the broker rejected the record, as a compacted topic does if the key is missing",
        ),
        Code::InvalidTimestamp => (
            Permanent,
            "InvalidTimestamp",
            "the broker rejected the record's timestamp: check this machine's clock",
        ),
        Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::UnknownPartition => (
            Config,
            "UnknownTopic",
            "the topic does not exist or is not visible to this client: create it, or correct \
             its name",
        ),
        Code::InvalidTopic => (Config, "InvalidTopic", "the topic name is invalid"),
        Code::TopicAuthorizationFailed => (
            Config,
            "TopicAuthorizationFailed",
            "access denied: grant Describe, and Write or Read, on the topic",
        ),
        Code::GroupAuthorizationFailed => (
            Config,
            "GroupAuthorizationFailed",
            "access denied: grant Read on the consumer group",
        ),
        Code::ClusterAuthorizationFailed | Code::TransactionalIdAuthorizationFailed => (
            Config,
            "ClusterAuthorizationFailed",
            "access denied: grant Write on the topic and, before Kafka 2.8, IdempotentWrite on the \
             cluster",
        ),
        Code::Authentication
        | Code::SaslAuthenticationFailed
        | Code::UnsupportedSASLMechanism
        | Code::IllegalSASLState => (
            Config,
            "AuthenticationFailed",
            "authentication failed: check the properties security.protocol and sasl.*",
        ),
        Code::SSL => (
            Transient,
            "ConnectFailed",
            "the TLS handshake failed: check ssl.ca.location, the broker's certificate and the \
             client certificate",
        ),
        Code::PolicyViolation => (
            Config,
            "PolicyViolation",
            "the request violates a broker policy",
        ),
        Code::UnsupportedForMessageFormat | Code::UnsupportedVersion | Code::UnsupportedFeature => {
            (
                Config,
                "UnsupportedVersion",
                "the brokers are too old for idempotent writes or for headers",
            )
        }
        Code::QueueFull => (LATER, "QueueFull", "the producer queue is full"),
        Code::ThrottlingQuotaExceeded => (LATER, "Throttled", "a quota is exhausted"),
        Code::NotEnoughReplicas | Code::ISRInsufficient | Code::NotEnoughReplicasAfterAppend => (
            Transient,
            "NotEnoughReplicas",
            "fewer replicas are in sync than min.insync.replicas requires",
        ),
        Code::MessageTimedOut
        | Code::RequestTimedOut
        | Code::OperationTimedOut
        | Code::TimedOutQueue
        | Code::WaitingForCoordinator
        | Code::WaitCache => (Transient, "Timeout", TIMED_OUT),
        Code::BrokerTransportFailure
        | Code::AllBrokersDown
        | Code::NetworkException
        | Code::BrokerDestroy
        | Code::DestroyBroker => (Transient, "ConnectionLost", "a broker's connection failed"),
        Code::Fatal
        | Code::OutOfOrderSequenceNumber
        | Code::InvalidProducerEpoch
        | Code::UnknownProducerId
        | Code::ProducerFenced
        | Code::Fenced
        | Code::GaplessGuarantee
        | Code::PurgeQueue
        | Code::PurgeInflight => (
            Transient,
            "ProducerReplaced",
            "the producer lost its sequence state and is being replaced",
        ),
        Code::PollExceeded => (
            Transient,
            "PollExceeded",
            "the consumer exceeded max.poll.interval.ms and lost its partitions; it is rejoining \
             the group",
        ),
        Code::IllegalGeneration
        | Code::UnknownMemberId
        | Code::RebalanceInProgress
        | Code::FencedInstanceId
        | Code::FencedMemberEpoch
        | Code::StaleMemberEpoch
        | Code::UnreleasedInstanceId
        | Code::AssignmentLost => (
            Transient,
            "NotAssigned",
            "the partition was assigned to another member of the group",
        ),
        Code::NotImplemented => (
            Transient,
            "BrokerError",
            "this build cannot read a batch of records: gzip and zstd compression need the cargo \
             feature sink-kafka/full",
        ),
        _ => (Transient, "BrokerError", "the broker returned an error"),
    }
}

/// Converts a librdkafka error about `topic` to a [`SinkError`].
///
/// `was_submitted` is true if the client had accepted the request. In that case a transient error
/// has an unknown outcome, unless it shows that the brokers rejected the request.
pub(crate) fn failed(code: Code, topic: &str, was_submitted: bool) -> SinkError {
    let (class, name, advice) = classify(code);
    let is_rejection = matches!(code, Code::NotEnoughReplicas | Code::ISRInsufficient);
    let outcome = match was_submitted && !is_rejection && class == ErrorClass::Transient {
        true => Outcome::Unknown,
        false => Outcome::NotStored,
    };
    let advice = match name {
        "Timeout" => timeout_advice(),
        _ => advice,
    };
    let text = format!("topic `{topic}`: {advice}");
    let error = match class {
        ErrorClass::Permanent => SinkError::permanent(name, text),
        // The brokers learn of a new topic at different times.
        ErrorClass::Config if name == "UnknownTopic" => {
            SinkError::config(name, text).with_grace_period()
        }
        ErrorClass::Config => SinkError::config(name, text),
        ErrorClass::RetryAfter(delay) => SinkError::retry_after(delay, outcome, name, text),
        ErrorClass::Transient => SinkError::transient(outcome, name, text),
    };
    // The source holds only librdkafka's error name and number, and no message content.
    error.with_source(KafkaError::Global(code))
}

/// Whether the error is a configuration error, which an operator must fix.
pub(crate) fn is_config(code: Code) -> bool {
    classify(code).0 == ErrorClass::Config
}

/// Whether the error shows that no broker has responded.
pub(crate) fn is_unanswered(code: Code) -> bool {
    let name = classify(code).1;
    matches!(name, "Timeout" | "ConnectionLost" | "ConnectFailed") || code == Code::Resolve
}

/// Returns the error for unreachable brokers. Nothing was sent.
pub(crate) fn not_connected(source: Option<KafkaError>) -> SinkError {
    let text = "no broker is reachable: check `brokers`, their advertised.listeners, the network \
                and security.protocol";
    let error = SinkError::transient(Outcome::NotStored, "ConnectFailed", text);
    match source {
        Some(source) => error.with_source(source),
        None => error,
    }
    .or_out_of_files()
}

/// Returns the error for a record whose batch failed, and which librdkafka does not send again
/// because a later batch has succeeded.
pub(crate) fn unconfirmed(topic: &str) -> SinkError {
    let text = format!(
        "topic `{topic}`: the broker confirmed a later record but not this one, as can happen while \
         a topic is new or a leader changes: send it again"
    );
    SinkError::transient(Outcome::Unknown, "BrokerError", text)
}

/// Returns the error for a record that waited too long to enter a working producer.
pub(crate) fn overloaded(topic: &str) -> SinkError {
    let cause = "the producer is busy with the records of this and other topics: raise timeout_ms, \
                 or send to fewer partitions at once";
    not_admitted(topic, cause)
}

/// Returns the error for a record that waited too long for those in another producer.
pub(crate) fn held_back(topic: &str) -> SinkError {
    let cause = "earlier records of a replaced sink or producer are still unconfirmed, and go first: \
                 this ends when they time out";
    not_admitted(topic, cause)
}

fn not_admitted(topic: &str, cause: &str) -> SinkError {
    // The topic keeps its position in the line, so a growing backoff would only waste its turn.
    let (delay, text) = (Duration::from_secs(1), format!("topic `{topic}`: {cause}"));
    SinkError::retry_after(delay, Outcome::NotStored, "QueueFull", text)
}

/// Returns the error for properties from which librdkafka cannot create a client. Nothing was sent.
pub(crate) fn invalid_configuration(_: KafkaError) -> SinkError {
    // librdkafka's message is discarded, because it may quote a secret value.
    SinkError::config(
        "InvalidConfiguration",
        "librdkafka cannot create a client from the properties: check that certificates and keys \
         are readable, that sasl.mechanism is supported and has its credentials, that \
         max.in.flight is at most 5, and that session.timeout.ms does not exceed \
         max.poll.interval.ms",
    )
    .or_out_of_files()
}

/// Returns the error for a request that had no response by its deadline.
pub(crate) fn timeout() -> SinkError {
    SinkError::transient(Outcome::Unknown, "Timeout", timeout_advice())
}

/// librdkafka does not report that it could not open a connection. The record may have been sent
/// on another one, so the error stays a timeout with an unknown outcome.
fn timeout_advice() -> &'static str {
    match is_out_of_files() {
        true => {
            "the request timed out while this process has too many open files: raise its limit, \
             with `ulimit -n` or systemd's LimitNOFILE"
        }
        false => TIMED_OUT,
    }
}

/// Whether a new connection would fail for lack of a file.
fn is_out_of_files() -> bool {
    let unsent = SinkError::transient(Outcome::NotStored, "ConnectFailed", "");
    unsent.or_out_of_files().code() == "TooManyOpenFiles"
}

/// Returns the error of a check that found the topic, but could not reach one of its leaders.
pub(crate) fn leader_unreachable(topic: &str) -> SinkError {
    let text = format!(
        "topic `{topic}`: a partition's leader does not respond: check that this machine can reach \
         the addresses in the brokers' advertised.listeners"
    );
    SinkError::transient(Outcome::NotStored, "ConnectFailed", text).or_out_of_files()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_topic_has_a_grace_period() {
        for (code, expected) in [
            (Code::UnknownTopicOrPartition, true),
            (Code::UnknownTopic, true),
            (Code::UnknownPartition, true),
            (Code::InvalidTopic, false),
            (Code::TopicAuthorizationFailed, false),
        ] {
            assert_eq!(failed(code, "t", true).has_grace_period(), expected);
        }
    }

    #[test]
    fn a_submitted_record_may_be_stored_unless_the_brokers_reject_it() {
        use Outcome::{NotStored, Unknown};
        for (code, class, outcome) in [
            (Code::MessageBatchTooLarge, "permanent", NotStored),
            (Code::InvalidDifferentRecord, "permanent", NotStored),
            (Code::UnknownPartition, "config", NotStored),
            (Code::QueueFull, "retry_after", NotStored),
            (Code::NotEnoughReplicas, "transient", NotStored),
            (Code::NotEnoughReplicasAfterAppend, "transient", Unknown),
            (Code::Unknown, "transient", Unknown),
        ] {
            let error = failed(code, "hooks", true);
            let found = (error.class().as_str(), error.outcome());
            assert_eq!(found, (class, outcome), "{code:?}");
            assert_eq!(failed(code, "hooks", false).outcome(), NotStored);
        }
    }
}
