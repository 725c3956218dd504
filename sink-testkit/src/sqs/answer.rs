//! The server's responses: service errors, and responses that a test scripts.

use std::fmt;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde_json::{Map, Value, json};

/// Generates [`ErrorCode`] from a table. Each row has the variant, its HTTP status, its `__type`,
/// and the legacy code for the `x-amzn-query-error` header.
macro_rules! error_codes {
    ($($(#[$doc:meta])* $code:ident $status:literal $type_name:literal $legacy:literal)*) => {
        /// An SQS error code. The description of each variant ends with its HTTP status.
        #[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $($(#[$doc])* $code,)*
        }

        impl ErrorCode {
            const fn row(self) -> (u16, &'static str, &'static str) {
                match self {
                    $(Self::$code => ($status, $type_name, $legacy),)*
                }
            }
        }
    };
}

error_codes! {
    /// Credentials are missing, or a policy denies the request: 403.
    AccessDenied 403 "com.amazon.coral.service#AccessDeniedException" "AccessDenied"
    /// Two entries of a batch share an `Id`: 400.
    BatchEntryIdsNotDistinct 400 "com.amazonaws.sqs#BatchEntryIdsNotDistinct"
        "AWS.SimpleQueueService.BatchEntryIdsNotDistinct"
    /// The total size of a batch's entries is too large: 400.
    BatchRequestTooLong 400 "com.amazonaws.sqs#BatchRequestTooLong"
        "AWS.SimpleQueueService.BatchRequestTooLong"
    /// A batch without entries: 400.
    EmptyBatchRequest 400 "com.amazonaws.sqs#EmptyBatchRequest"
        "AWS.SimpleQueueService.EmptyBatchRequest"
    /// The session token has expired: 403.
    ExpiredToken 403 "com.amazon.coral.service#ExpiredTokenException" "ExpiredToken"
    /// The `authorization` header is malformed: 400.
    IncompleteSignature 400 "com.amazon.coral.service#IncompleteSignatureException"
        "IncompleteSignature"
    /// An internal error in the service: 500.
    InternalFailure 500 "com.amazon.coral.service#InternalFailure" "InternalFailure"
    /// The queue URL does not belong to this endpoint: 404.
    InvalidAddress 404 "com.amazonaws.sqs#InvalidAddress" "InvalidAddress"
    /// An attribute that does not exist or cannot be set: 400.
    InvalidAttributeName 400 "com.amazonaws.sqs#InvalidAttributeName" "InvalidAttributeName"
    /// A queue attribute's value out of its range: 400.
    InvalidAttributeValue 400 "com.amazonaws.sqs#InvalidAttributeValue" "InvalidAttributeValue"
    /// An `Id` of a batch entry outside the allowed characters or length: 400.
    InvalidBatchEntryId 400 "com.amazonaws.sqs#InvalidBatchEntryId"
        "AWS.SimpleQueueService.InvalidBatchEntryId"
    /// The old name for a bad receipt handle: 400.
    InvalidIdFormat 400 "com.amazonaws.sqs#InvalidIdFormat" "InvalidIdFormat"
    /// The body contains a character that SQS does not allow: 400.
    InvalidMessageContents 400 "com.amazonaws.sqs#InvalidMessageContents" "InvalidMessageContents"
    /// A parameter out of its range or not allowed here: 400.
    InvalidParameterValue 400 "com.amazon.coral.service#InvalidParameterValueException"
        "InvalidParameterValue"
    /// A request that is not secure enough: 403.
    InvalidSecurity 403 "com.amazonaws.sqs#InvalidSecurity" "InvalidSecurity"
    /// The signature does not match, has expired or is dated in the future: 403.
    InvalidSignature 403 "com.amazon.coral.service#InvalidSignatureException"
        "SignatureDoesNotMatch"
    /// The caller may not use the queue's key: 400.
    KmsAccessDenied 400 "com.amazonaws.sqs#KmsAccessDenied" "KMS.AccessDeniedException"
    /// The queue's key is disabled: 400.
    KmsDisabled 400 "com.amazonaws.sqs#KmsDisabled" "KMS.DisabledException"
    /// The queue's key does not support this usage: 400.
    KmsInvalidKeyUsage 400 "com.amazonaws.sqs#KmsInvalidKeyUsage" "KMS.InvalidKeyUsageException"
    /// The state of the queue's key does not allow the request: 400.
    KmsInvalidState 400 "com.amazonaws.sqs#KmsInvalidState" "KMS.InvalidStateException"
    /// The queue's key does not exist: 400.
    KmsNotFound 400 "com.amazonaws.sqs#KmsNotFound" "KMS.NotFoundException"
    /// The account has not signed up for the key service: 403.
    KmsOptInRequired 403 "com.amazonaws.sqs#KmsOptInRequired" "KMS.OptInRequired"
    /// The key service throttles: 400.
    KmsThrottled 400 "com.amazonaws.sqs#KmsThrottled" "KMS.ThrottlingException"
    /// The message is not in flight: 400.
    MessageNotInflight 400 "com.amazonaws.sqs#MessageNotInflight"
        "AWS.SimpleQueueService.MessageNotInflight"
    /// A required parameter is missing or empty: 400.
    MissingRequiredParameter 400 "com.amazon.coral.service#MissingRequiredParameterException"
        "MissingParameter"
    /// Too many messages in flight: 403.
    OverLimit 403 "com.amazonaws.sqs#OverLimit" "OverLimit"
    /// The queue was purged less than a minute ago: 403.
    PurgeQueueInProgress 403 "com.amazonaws.sqs#PurgeQueueInProgress"
        "AWS.SimpleQueueService.PurgeQueueInProgress"
    /// A queue of this name was deleted less than a minute ago: 400.
    QueueDeletedRecently 400 "com.amazonaws.sqs#QueueDeletedRecently"
        "AWS.SimpleQueueService.QueueDeletedRecently"
    /// There is no such queue: 400.
    QueueDoesNotExist 400 "com.amazonaws.sqs#QueueDoesNotExist"
        "AWS.SimpleQueueService.NonExistentQueue"
    /// A queue of this name exists with other attributes: 400.
    QueueNameExists 400 "com.amazonaws.sqs#QueueNameExists" "QueueAlreadyExists"
    /// The receipt handle was not issued by this queue: 404.
    ReceiptHandleIsInvalid 404 "com.amazonaws.sqs#ReceiptHandleIsInvalid" "ReceiptHandleIsInvalid"
    /// The request body exceeds the service's limit: 413.
    RequestEntityTooLarge 413 "com.amazon.coral.service#RequestEntityTooLargeException"
        "RequestEntityTooLarge"
    /// Too many requests, as SQS itself reports it: 403.
    RequestThrottled 403 "com.amazonaws.sqs#RequestThrottled" "RequestThrottled"
    /// The source of a message move does not exist: 404.
    ResourceNotFound 404 "com.amazonaws.sqs#ResourceNotFoundException" "ResourceNotFoundException"
    /// The body is not JSON, not an object, or has a member of a wrong type: 400.
    Serialization 400 "com.amazon.coral.service#SerializationException" "MalformedInput"
    /// The service is not available: 503.
    ServiceUnavailable 503 "com.amazon.coral.service#ServiceUnavailable" "ServiceUnavailable"
    /// Too many requests, as the AWS service framework reports it: 400.
    Throttling 400 "com.amazon.coral.availability#ThrottlingException" "ThrottlingException"
    /// More than ten entries in a batch: 400.
    TooManyEntriesInBatchRequest 400 "com.amazonaws.sqs#TooManyEntriesInBatchRequest"
        "AWS.SimpleQueueService.TooManyEntriesInBatchRequest"
    /// An unknown operation: 400.
    UnknownOperation 400 "com.amazon.coral.service#UnknownOperationException" "InvalidAction"
    /// The access key or session token is unknown: 403.
    UnrecognizedClient 403 "com.amazon.coral.service#UnrecognizedClientException"
        "InvalidClientTokenId"
    /// The service's model defines the action, but the service does not support it: 400.
    UnsupportedOperation 400 "com.amazonaws.sqs#UnsupportedOperation"
        "AWS.SimpleQueueService.UnsupportedOperation"
}

/// An error response from the service.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ServiceError {
    code: ErrorCode,
    message: String,
}

impl ServiceError {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// The code to match on.
    #[must_use]
    pub const fn code(&self) -> ErrorCode {
        self.code
    }

    /// The human-readable message. Its wording is not stable, either here or in SQS.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the part of `__type` after the `#`, such as `InvalidParameterValueException`.
    fn name(&self) -> &'static str {
        let (_, type_name, _) = self.code.row();
        type_name
            .split_once('#')
            .map_or(type_name, |(_, name)| name)
    }

    /// Converts the error to a `Failed` entry of a batch, whose code has neither the namespace nor
    /// the suffix `Exception`.
    pub(crate) fn to_entry(&self) -> Map<String, Value> {
        let name = self.name();
        let code = name.strip_suffix("Exception").unwrap_or(name);
        failed_entry(code, true, &self.message)
    }
}

impl fmt::Display for ServiceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name(), self.message)
    }
}

impl std::error::Error for ServiceError {}

pub(crate) fn invalid_parameter(message: impl Into<String>) -> ServiceError {
    ServiceError::new(ErrorCode::InvalidParameterValue, message)
}

pub(crate) fn missing_parameter(name: &str) -> ServiceError {
    ServiceError::new(
        ErrorCode::MissingRequiredParameter,
        format!("the request must contain the parameter {name}"),
    )
}

pub(crate) fn queue_does_not_exist() -> ServiceError {
    ServiceError::new(
        ErrorCode::QueueDoesNotExist,
        "the specified queue does not exist",
    )
}

/// Builds a `Failed` entry of a batch response, without its `Id`.
pub(crate) fn failed_entry(code: &str, sender_fault: bool, message: &str) -> Map<String, Value> {
    Map::from_iter([
        ("Code".to_owned(), code.into()),
        ("SenderFault".to_owned(), sender_fault.into()),
        ("Message".to_owned(), message.into()),
    ])
}

/// An HTTP response that a fault sends instead of the service's own.
#[derive(Clone, Debug)]
pub struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// Whether the response comes from the service, and therefore gets a request id.
    pub(crate) has_request_id: bool,
}

/// The message of every scripted error.
pub(crate) const SCRIPTED_MESSAGE: &str = "scripted by a test";

impl Answer {
    /// Creates a response without a body.
    #[must_use]
    pub fn new(status: StatusCode) -> Self {
        Self {
            status,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            has_request_id: false,
        }
    }

    /// Creates a service response with a JSON body and a request id.
    #[must_use]
    pub fn json(status: StatusCode, body: &Value) -> Self {
        Self::from_service(status).with_body(body.to_string())
    }

    /// Creates an error response in the format of SQS.
    #[must_use]
    pub fn error(code: ErrorCode) -> Self {
        Self::from(&ServiceError::new(code, SCRIPTED_MESSAGE))
    }

    /// Creates an error response with any text in `__type`. Use it for codes that [`ErrorCode`]
    /// does not list, and for the spellings that emulators use.
    #[must_use]
    pub fn error_named(name: &str, status: StatusCode) -> Self {
        Self::json(
            status,
            &json!({ "__type": name, "message": SCRIPTED_MESSAGE }),
        )
    }

    /// Creates an HTML error page, such as a proxy sends.
    #[must_use]
    pub fn html(status: StatusCode) -> Self {
        Self::new(status)
            .with_header(CONTENT_TYPE, HeaderValue::from_static("text/html"))
            .with_body(format!("<html><body><h1>{status}</h1></body></html>"))
    }

    /// Sets a header.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.insert(name, value);
        self
    }

    /// Replaces the body.
    #[must_use]
    pub fn with_body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    fn from_service(status: StatusCode) -> Self {
        let json = HeaderValue::from_static("application/x-amz-json-1.0");
        let mut answer = Self::new(status).with_header(CONTENT_TYPE, json);
        answer.has_request_id = true;
        answer
    }
}

/// Converts an operation's output to a response. Null becomes an empty body.
impl From<&Value> for Answer {
    fn from(output: &Value) -> Self {
        match output {
            Value::Null => Self::from_service(StatusCode::OK),
            output => Self::json(StatusCode::OK, output),
        }
    }
}

impl From<&ServiceError> for Answer {
    fn from(error: &ServiceError) -> Self {
        let (status, type_name, legacy) = error.code.row();
        let status = StatusCode::from_u16(status).expect("the table holds statuses of HTTP");
        // Throttling errors have the type `Sender`, like every other modelled error.
        let side = if status.is_server_error() {
            "Receiver"
        } else {
            "Sender"
        };
        let legacy = HeaderValue::from_str(&format!("{legacy};{side}"));
        let body = json!({ "__type": type_name, "message": error.message });
        Self::json(status, &body).with_header(
            HeaderName::from_static("x-amzn-query-error"),
            legacy.expect("the table holds ASCII"),
        )
    }
}
