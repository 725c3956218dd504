//! The error codes of SQS, in all their spellings: the class and the hint of each.

use self::CodeClass::{Config, Permanent, Throttled, Transient};

/// What a caller may do about a code.
///
/// The code decides, then the HTTP status. Whose fault it is by `x-amzn-query-error` never does:
/// throttles count as the sender's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CodeClass {
    Permanent,
    Config,
    Throttled,
    Transient,
}

/// The code of an error that the table does not know. The text has the service's name for it: a
/// metric label must be one of a few.
pub(crate) const UNKNOWN_CODE: &str = "ServiceError";

/// What the table says about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CodeMeaning {
    /// The name that errors carry.
    pub(crate) code: &'static str,
    pub(crate) class: CodeClass,
    /// What it means and what to do.
    pub(crate) hint: &'static str,
}

/// Classes an error by the spellings of its code, the most trusted first, and the HTTP status: of
/// the reply, or 200 for an entry of a batch.
pub(crate) fn classify<'a>(
    spellings: impl IntoIterator<Item = &'a str>,
    status: u16,
) -> CodeMeaning {
    let known = spellings
        .into_iter()
        .find_map(|spelling| lookup(normalise(spelling)));
    let meaning = known.unwrap_or(CodeMeaning {
        code: UNKNOWN_CODE,
        class: Transient,
        hint: "SQS returned an unknown error code",
    });
    // A row that is transient for want of a better class knows less than the status.
    if meaning.class == Transient && is_throttle_status(status) {
        return CodeMeaning {
            class: Throttled,
            ..meaning
        };
    }
    meaning
}

/// Whether a status alone asks for a pause.
pub(crate) const fn is_throttle_status(status: u16) -> bool {
    matches!(status, 429 | 503)
}

/// A code without namespace, documentation link, legacy prefix and `Exception`.
pub(crate) fn normalise(spelling: &str) -> &str {
    let code = spelling
        .split_once(':')
        .map_or(spelling, |(code, _link)| code);
    let code = code
        .rsplit_once('#')
        .map_or(code, |(_namespace, code)| code);
    let code = code.trim();
    let code = code.strip_prefix("AWS.SimpleQueueService.").unwrap_or(code);
    code.strip_suffix("Exception").unwrap_or(code)
}

fn lookup(code: &str) -> Option<CodeMeaning> {
    let row = |row: &&Row| row.meaning.code == code || row.aliases.contains(&code);
    Some(TABLE.iter().find(row)?.meaning)
}

/// One code of the service.
#[derive(Debug)]
struct Row {
    meaning: CodeMeaning,
    /// Its other names, normalised.
    aliases: &'static [&'static str],
}

const fn row(
    code: &'static str,
    aliases: &'static [&'static str],
    class: CodeClass,
    hint: &'static str,
) -> Row {
    let meaning = CodeMeaning { code, class, hint };
    Row { meaning, aliases }
}

const SINKS_FAULT: &str = "the sink sent an invalid request: report this as a bug";
const OTHER_OPERATION: &str = "unexpected error for a send: check that the endpoint is SQS";

/// What is not known to be permanent, a fault of the configuration or a throttle is transient: the
/// policy bounds retries, and a lost message stays lost.
#[rustfmt::skip]
const TABLE: &[Row] = &[
    // The message itself is refused.
    row("InvalidMessageContents", &[], Permanent,
        "the body contains characters that SQS does not allow"),
    row("InvalidParameterValue", &[], Permanent,
        "SQS rejected a parameter: compare max_message_bytes with the queue's MaximumMessageSize, \
         and message_group_id with the queue's type"),
    row("MissingRequiredParameter", &["MissingParameter"], Permanent,
        "a required parameter is missing: a FIFO queue needs a URL that ends in .fifo"),
    row("InvalidAttributeName", &[], Permanent,
        "SQS rejected an attribute name"),
    row("InvalidAttributeValue", &[], Permanent,
        "SQS rejected an attribute value"),

    // The configuration or the credentials are refused.
    row("QueueDoesNotExist", &["NonExistentQueue"], Config,
        "create the queue or correct queue_url; the sink never creates one"),
    row("AccessDenied", &[], Config,
        "grant sqs:SendMessage on the queue, or correct queue_url: a missing queue can also cause \
         this error"),
    row("UnrecognizedClient", &["InvalidClientTokenId"], Config,
        "AWS does not recognize the credentials: correct access_key_id and session_token, or \
         their environment variables"),
    row("InvalidAccessKeyId", &[], Config,
        "AWS does not recognize the access key: correct access_key_id or AWS_ACCESS_KEY_ID"),
    row("InvalidSignature", &["SignatureDoesNotMatch"], Config,
        "the signature is invalid or has expired: correct secret_access_key and region, and check \
         the host's clock"),
    // The service's own word for a request without credentials, and an emulator's.
    row("IncompleteSignature", &["MissingAuthenticationToken"], Config,
        "the signature is incomplete: a proxy may be removing or changing the authorization header"),

    // The service asks for a pause.
    row("Throttling", &[
            "Throttled", "TooManyRequests", "ProvisionedThroughputExceeded",
            "TransactionInProgress", "RequestLimitExceeded", "BandwidthLimitExceeded",
            "LimitExceeded", "SlowDown", "PriorRequestNotComplete", "EC2Throttled",
        ], Throttled,
        "the request rate exceeds the SQS limit"),
    row("RequestThrottled", &["QueueThrottledError"], Throttled,
        "the request rate exceeds the SQS limit"),
    row("ServiceUnavailable", &[], Throttled,
        "SQS is temporarily unavailable"),
    row("KmsThrottled", &["KMS.Throttling", "KMS.Throttled", "KmsThrottling"], Throttled,
        "KMS is throttling requests for the queue's key"),

    // Time or an operator may heal it.
    row("ExpiredToken", &[], Transient,
        "the session token has expired: refresh the credentials"),
    row("KmsAccessDenied", &["KMS.AccessDenied"], Transient,
        "grant kms:GenerateDataKey and kms:Decrypt on the queue's key"),
    row("KmsDisabled", &["KMS.Disabled"], Transient,
        "enable the queue's encryption key"),
    row("KmsInvalidKeyUsage", &["KMS.InvalidKeyUsage"], Transient,
        "the queue's KMS key cannot be used for encryption: choose another key"),
    row("KmsInvalidState", &["KMS.InvalidState"], Transient,
        "the queue's encryption key is in a state that forbids its use"),
    row("KmsNotFound", &["KMS.NotFound"], Transient,
        "the queue's encryption key does not exist"),
    row("KmsOptInRequired", &["KMS.OptInRequired"], Transient,
        "the account is not subscribed to KMS"),
    row("OverLimit", &[], Transient,
        "the account or the queue has reached a quota"),
    row("InvalidAddress", &[], Transient,
        "the queue belongs to another region or host: compare queue_url, region and endpoint"),
    row("InvalidSecurity", &[], Transient,
        "SQS requires https: correct endpoint or queue_url"),
    row("UnsupportedOperation", &[], Transient,
        "the queue does not support this request"),
    row("InternalFailure", &["InternalError", "InternalServerError"], Transient,
        "SQS reported an internal error"),
    row("RequestTimeout", &[], Transient,
        "SQS timed out waiting for the request"),
    row("RequestExpired", &[], Transient,
        "the request has expired: check the host's clock"),
    row("RequestTimeTooSkewed", &[], Transient,
        "the request time differs too much from the server's: check the host's clock"),
    row("AuthFailure", &[], Transient,
        "AWS could not verify the credentials"),
    row("NotAuthorized", &[], Transient,
        "the request is not authorized"),
    row("OptInRequired", &[], Transient,
        "the account is not subscribed to SQS"),
    row("ValidationError", &[], Transient,
        "the request failed validation"),
    row("RequestEntityTooLarge", &[], Transient,
        "a proxy in front of the queue rejects requests of this size: lower max_message_bytes"),

    // Only a fault of this crate can cause these.
    row("UnknownOperation", &["InvalidAction"], Transient, OTHER_OPERATION),
    row("Serialization", &["MalformedInput"], Transient, SINKS_FAULT),
    row("BatchRequestTooLong", &[], Transient, SINKS_FAULT),
    row("BatchEntryIdsNotDistinct", &[], Transient, SINKS_FAULT),
    row("EmptyBatchRequest", &[], Transient, SINKS_FAULT),
    row("InvalidBatchEntryId", &[], Transient, SINKS_FAULT),
    row("TooManyEntriesInBatchRequest", &[], Transient, SINKS_FAULT),

    // Codes of other operations.
    row("InvalidIdFormat", &[], Transient, OTHER_OPERATION),
    row("ReceiptHandleIsInvalid", &[], Transient, OTHER_OPERATION),
    row("MessageNotInflight", &[], Transient, OTHER_OPERATION),
    row("QueueNameExists", &["QueueAlreadyExists"], Transient, OTHER_OPERATION),
    row("QueueDeletedRecently", &[], Transient, OTHER_OPERATION),
    row("PurgeQueueInProgress", &[], Transient, OTHER_OPERATION),
    row("ResourceNotFound", &[], Transient, OTHER_OPERATION),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_in_every_spelling_has_the_class_and_the_hint_of_its_row() {
        for row in TABLE {
            let hint = row.meaning.hint;
            assert!(!hint.is_empty() && !hint.ends_with('.'));
            for name in row.aliases.iter().chain([&row.meaning.code]) {
                for spelling in [
                    (*name).to_owned(),
                    format!("{name}Exception"),
                    format!("AWS.SimpleQueueService.{name}"),
                    format!("com.amazonaws.sqs#AWS.SimpleQueueService.{name}"),
                    format!("com.amazon.coral.availability#{name}Exception"),
                    format!("com.amazon.coral.service#{name}Exception:http://internal.example/x#y"),
                ] {
                    for status in [200, 400, 500] {
                        let meaning = classify([spelling.as_str()], status);
                        assert_eq!(meaning, row.meaning, "{spelling}");
                    }
                }
            }
        }
    }

    #[test]
    fn names_of_the_services_documentation_are_known() {
        for (name, code) in [
            (
                "AWS.SimpleQueueService.NonExistentQueue",
                "QueueDoesNotExist",
            ),
            ("InternalError", "InternalFailure"),
            ("InvalidClientTokenId", "UnrecognizedClient"),
            ("KMS.AccessDeniedException", "KmsAccessDenied"),
            ("KMS.ThrottlingException", "KmsThrottled"),
            ("MissingParameter", "MissingRequiredParameter"),
            ("ProvisionedThroughputExceededException", "Throttling"),
            ("RequestLimitExceeded", "Throttling"),
            ("SignatureDoesNotMatch", "InvalidSignature"),
            ("SlowDown", "Throttling"),
            ("TooManyRequestsException", "Throttling"),
        ] {
            assert_eq!(classify([name], 400).code, code, "{name}");
        }
    }

    #[test]
    fn the_readme_has_every_code_beside_its_class() {
        let readme = include_str!("../README.md");
        for row in TABLE {
            let code = row.meaning.code;
            let beginning = match row.meaning.class {
                Permanent => "| permanent | not stored |",
                Config => "| config | not stored |",
                Throttled => "| retry after | by status |",
                Transient if code == "InternalFailure" => "| transient | unknown |",
                Transient => "| transient | by status |",
            };
            let mut lines = readme.lines().filter(|line| line.starts_with(beginning));
            assert!(
                lines.any(|line| line.contains(&format!("`{code}`"))),
                "{code}"
            );
        }
    }

    #[test]
    fn the_first_known_spelling_decides_and_then_the_status() {
        for (spellings, status, code, class) in [
            (
                &["Sender", "NonExistentQueue"][..],
                400,
                "QueueDoesNotExist",
                Config,
            ),
            (
                &["AccessDeniedException", "InvalidAction"],
                403,
                "AccessDenied",
                Config,
            ),
            (&["AccessDenied"], 503, "AccessDenied", Config),
            (
                &["InvalidMessageContents"],
                429,
                "InvalidMessageContents",
                Permanent,
            ),
            (&["InternalFailure"], 503, "InternalFailure", Throttled),
            (&["BrandNew"], 429, UNKNOWN_CODE, Throttled),
            (&["BrandNew"], 400, UNKNOWN_CODE, Transient),
            (
                &["", "Exception", "com.amazonaws.sqs#"],
                400,
                UNKNOWN_CODE,
                Transient,
            ),
        ] {
            let meaning = classify(spellings.iter().copied(), status);
            assert_eq!(
                (meaning.code, meaning.class),
                (code, class),
                "{spellings:?}"
            );
        }
    }
}
