//! The SQS error codes and their aliases, each with a class and a hint.

use self::CodeClass::{Config, Permanent, Throttled, Transient};

/// Determines whether and when a request is retried.
///
/// It follows from the code, and then from the HTTP status. The fault in `x-amzn-query-error` is
/// ignored, because throttling counts as the sender's fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CodeClass {
    Permanent,
    Config,
    Throttled,
    Transient,
}

/// Replaces a code that is not in the table, to keep metric labels bounded. The error's text has
/// the original code.
pub(crate) const UNKNOWN_CODE: &str = "ServiceError";

/// The classification of an error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CodeMeaning {
    /// The canonical name.
    pub(crate) code: &'static str,
    pub(crate) class: CodeClass,
    /// The cause or the remedy, for the operator.
    pub(crate) hint: &'static str,
}

/// Classifies an error by its codes, in order of precedence, and its HTTP status. The status of a
/// batch entry is 200.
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

    // `Transient` is the default class, so a throttling status overrides it.
    if meaning.class == Transient && is_throttle_status(status) {
        return CodeMeaning {
            class: Throttled,
            ..meaning
        };
    }
    meaning
}

/// Whether the status indicates throttling.
pub(crate) const fn is_throttle_status(status: u16) -> bool {
    matches!(status, 429 | 503)
}

/// Removes the namespace, documentation link, legacy prefix and `Exception` suffix from a code.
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

/// A doubtful code is transient: needless retries are bounded by the retry policy, whereas a wrong
/// permanent error ends the delivery.
#[rustfmt::skip]
const TABLE: &[Row] = &[
    // The message is invalid.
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

    // The configuration or the credentials are invalid.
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
    // SQS and emulators use different codes for an unsigned request.
    row("IncompleteSignature", &["MissingAuthenticationToken"], Config,
        "the signature is incomplete: a proxy may be removing or changing the authorization header"),

    // Throttling.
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

    // These may end by themselves, or after an operator's action.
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

    // Only a bug in this crate can cause these.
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
    fn the_documentation_has_every_code_beside_its_class() {
        let tables = include_str!("errors.md");
        for row in TABLE {
            let code = row.meaning.code;
            let beginning = match row.meaning.class {
                Permanent => "| permanent | not stored |",
                Config => "| config | not stored |",
                Throttled => "| retry after | by status |",
                Transient if code == "InternalFailure" => "| transient | unknown |",
                Transient => "| transient | by status |",
            };
            let mut lines = tables.lines().filter(|line| line.starts_with(beginning));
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
