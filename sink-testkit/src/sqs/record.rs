//! The supported operations, and the log of received requests.

use std::collections::VecDeque;
use std::fmt;
use std::time::SystemTime;

use bytes::Bytes;
use http::HeaderMap;
use serde_json::Value;

macro_rules! operations {
    ($($name:ident = $discriminant:literal,)*) => {
        /// An SQS operation, as the `x-amz-target` header names it.
        #[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
        #[non_exhaustive]
        pub enum Operation {
            $(#[doc = concat!("`", stringify!($name), "`.")] $name = $discriminant,)*
        }

        impl Operation {
            /// All operations, sorted by name.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the operation's name in SQS.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }
        }
    };
}

// The rows are sorted by name. Discriminants are public, so a new row takes the next unused number.
operations! {
    ChangeMessageVisibility = 0,
    ChangeMessageVisibilityBatch = 1,
    CreateQueue = 2,
    DeleteMessage = 3,
    DeleteMessageBatch = 4,
    DeleteQueue = 5,
    GetQueueAttributes = 6,
    GetQueueUrl = 7,
    ListQueueTags = 14,
    ListQueues = 8,
    PurgeQueue = 9,
    ReceiveMessage = 10,
    SendMessage = 11,
    SendMessageBatch = 12,
    SetQueueAttributes = 13,
    TagQueue = 15,
    UntagQueue = 16,
}

impl Operation {
    /// Reads the value of `x-amz-target`.
    pub(crate) fn from_target(target: &str) -> Option<Self> {
        let name = target.strip_prefix("AmazonSQS.")?;
        Self::ALL.iter().copied().find(|known| known.name() == name)
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A request that the server received.
#[derive(Clone)]
#[non_exhaustive]
pub struct RecordedRequest {
    /// The requested operation, or `None` if the server does not support it.
    pub operation: Option<Operation>,
    /// The method and path, such as `POST /`.
    pub line: String,
    /// All headers, including the signature and any session token.
    pub headers: HeaderMap,
    /// The body, byte for byte.
    pub body: Bytes,
    /// The response status, or `None` if there is no response yet or a fault suppressed it.
    pub status: Option<u16>,
    /// Whether the operation was executed, regardless of the response.
    pub carried_out: bool,
    /// Whether a fault was injected.
    pub faulted: bool,
    /// The number of the connection. Connections are numbered from 1 in the order in which they
    /// were opened.
    pub connection: u64,
    /// The time on the server's clock when the request had been received completely.
    pub at: SystemTime,
}

impl RecordedRequest {
    /// Returns the body as JSON, or null if it is not valid JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// Returns the value of a header as text.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Omits the headers and the body, because both can contain secrets.
impl fmt::Debug for RecordedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordedRequest")
            .field("operation", &self.operation)
            .field("line", &self.line)
            .field("status", &self.status)
            .field("carried_out", &self.carried_out)
            .field("faulted", &self.faulted)
            .field("connection", &self.connection)
            .finish_non_exhaustive()
    }
}

/// The limits on the requests that a server records.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct RecordLimit {
    /// The maximum number of requests.
    pub requests: usize,
    /// The maximum total size of request bodies in bytes.
    pub body_bytes: usize,
}

impl RecordLimit {
    /// Creates a limit on the number of requests and the total size of their bodies. A limit of
    /// zero requests disables recording.
    #[must_use]
    pub const fn new(requests: usize, body_bytes: usize) -> Self {
        Self {
            requests,
            body_bytes,
        }
    }
}

impl Default for RecordLimit {
    /// Returns a limit of 100,000 requests and 512 MiB, which is enough for any test.
    fn default() -> Self {
        Self::new(100_000, 512 * 1_048_576)
    }
}

/// The latest requests, up to the limit.
#[derive(Debug)]
pub(crate) struct RequestLog {
    limit: RecordLimit,
    bytes: usize,
    requests: VecDeque<RecordedRequest>,
    /// The number of the oldest stored request.
    first: usize,
}

impl RequestLog {
    pub(crate) const fn new(limit: RecordLimit) -> Self {
        Self {
            limit,
            bytes: 0,
            requests: VecDeque::new(),
            first: 0,
        }
    }

    /// Stores a request and returns its number.
    pub(crate) fn push(&mut self, request: RecordedRequest) -> usize {
        let number = self.first + self.requests.len();
        self.bytes += request.body.len();
        self.requests.push_back(request);
        while self.requests.len() > self.limit.requests || self.bytes > self.limit.body_bytes {
            let Some(oldest) = self.requests.pop_front() else {
                break;
            };
            self.bytes -= oldest.body.len();
            self.first += 1;
        }
        number
    }

    /// Returns the request with this number, unless it has been evicted.
    pub(crate) fn get_mut(&mut self, number: usize) -> Option<&mut RecordedRequest> {
        self.requests.get_mut(number.checked_sub(self.first)?)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &RecordedRequest> {
        self.requests.iter()
    }

    pub(crate) fn clear(&mut self) {
        self.first += self.requests.len();
        self.requests.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn the_oldest_requests_are_evicted_at_either_limit_and_the_others_keep_their_numbers() {
        let mut log = RequestLog::new(RecordLimit::new(2, 10));
        let mut push = |body: &'static str| {
            log.push(RecordedRequest {
                operation: None,
                line: String::new(),
                headers: HeaderMap::new(),
                body: Bytes::from_static(body.as_bytes()),
                status: None,
                carried_out: false,
                faulted: false,
                connection: 1,
                at: UNIX_EPOCH,
            })
        };
        let numbers = ["aaaa", "bbbb", "cccc", "dddddddd"].map(&mut push);
        assert_eq!(numbers, [0, 1, 2, 3]);
        let mut body = |number| log.get_mut(number).map(|request| request.body.clone());
        assert_eq!(body(2), None);
        assert_eq!(body(3).as_deref(), Some("dddddddd".as_bytes()));
    }
}
