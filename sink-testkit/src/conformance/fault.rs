//! The faults that conformance cases inject, and the rules that select the affected requests.

use std::sync::Arc;

use dispatch_api::message::EnvelopeId;

use super::stored::Destination;
use crate::sqs::Gate;

/// The purpose of a plugin's request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Operation {
    /// A sink stores messages.
    #[default]
    Send,
    /// A source requests messages.
    Receive,
    /// A source acknowledges messages, which consumes them permanently.
    Ack,
    /// A source releases messages for immediate or delayed redelivery.
    Nack,
    /// A source extends the leases of messages.
    Extend,
}

impl Operation {
    /// The operations of a source.
    pub const OF_SOURCES: [Self; 4] = [Self::Receive, Self::Ack, Self::Nack, Self::Extend];
}

/// A fault that is injected into a request.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Fault {
    /// The request waits at the gate of a [`Hold`](super::Hold) before anything is stored.
    HoldRequest(Arc<Gate>),
    /// The request is executed, and the response waits at the gate.
    HoldReply(Arc<Gate>),
    /// The connection closes before anything is stored.
    LoseRequest,
    /// The request is executed, and the connection closes without a response.
    LoseReply,
    /// Nothing is stored, and no response is ever sent.
    Silence,
    /// Nothing is stored, and the response is the error with this name in the profile's error
    /// table.
    Row(String),
    /// Nothing is stored, and the response is an error with an unknown code and this status, or its
    /// equivalent: 400 for a client error, 500 for a server error.
    UnknownError(u16),
    /// Nothing is stored, and the response is a throttle with this retry hint, in the format of the
    /// destination's protocol.
    Throttle(Option<String>),
    /// The request is executed, and the response indicates success but is malformed.
    Garbage(Garbage),
    /// Nothing is stored, and the response is an error from an intermediary, such as a proxy's
    /// error page.
    ForeignError(u16, String),
    /// Nothing is stored, and the response redirects to another host.
    Redirect,
    /// The request is executed, and the response has a wrong digest for each body.
    WrongBodyDigest,
    /// The request is executed, and the response has a wrong digest for the attributes.
    WrongAttributesDigest,
    /// The request is executed, and the response has no digests.
    MissingDigests,
    /// These messages in a request each get their own fault. The others are processed normally.
    Entries(Vec<(EnvelopeId, EntryFault)>),
    /// The request is executed, and its results are in reverse order, with failures first.
    ReversedResults,
    /// The request is executed, and the response has a result for an entry that was not sent.
    ForeignResult,
    /// Nothing is changed, and the response says that another consumer now has the message.
    Gone,
}

/// A kind of malformed success response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Garbage {
    /// An empty response.
    Empty,
    /// A web page.
    Html,
    /// Valid syntax with wrong types.
    WrongTypes,
    /// A response without the id of the stored message.
    NoMessageId,
    /// Half of the correct response.
    Truncated,
}

/// A fault that affects one message in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EntryFault {
    /// The message is not processed, and fails with the error of this name in the profile's error
    /// table.
    Row(String),
    /// The message is stored, but omitted from the response.
    Unmentioned,
    /// The message is stored, and reported as both stored and failed.
    InBothLists,
    /// The message is stored, and reported twice.
    Twice,
    /// The message is stored, and reported with a wrong body digest.
    WrongBodyDigest,
}

/// The kinds of [`Fault`], for [`Profile::faults`](super::Profile::faults).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum FaultKind {
    /// [`Fault::HoldRequest`].
    HoldRequest,
    /// [`Fault::HoldReply`].
    HoldReply,
    /// [`Fault::LoseRequest`].
    LoseRequest,
    /// [`Fault::LoseReply`].
    LoseReply,
    /// [`Fault::Silence`].
    Silence,
    /// [`Fault::Row`].
    Row,
    /// [`Fault::UnknownError`].
    UnknownError,
    /// [`Fault::Throttle`] without a hint.
    Throttle,
    /// [`Fault::Throttle`] with a hint in seconds or as a date, in HTTP's format.
    ThrottleHint,
    /// [`Fault::Garbage`].
    Garbage,
    /// [`Fault::ForeignError`].
    ForeignError,
    /// [`Fault::Redirect`].
    Redirect,
    /// [`Fault::WrongBodyDigest`], [`Fault::WrongAttributesDigest`] and
    /// [`Fault::MissingDigests`].
    Digest,
    /// [`Fault::Entries`], and for sinks [`Fault::ReversedResults`] and [`Fault::ForeignResult`].
    Entries,
    /// [`Fault::Gone`].
    Gone,
    /// The fixture records requests: [`FaultScript::requests`].
    Requests,
}

impl FaultKind {
    /// All kinds of fault.
    pub const ALL: [Self; 16] = [
        Self::HoldRequest,
        Self::HoldReply,
        Self::LoseRequest,
        Self::LoseReply,
        Self::Silence,
        Self::Row,
        Self::UnknownError,
        Self::Throttle,
        Self::ThrottleHint,
        Self::Garbage,
        Self::ForeignError,
        Self::Redirect,
        Self::Digest,
        Self::Entries,
        Self::Gone,
        Self::Requests,
    ];
}

/// A fault, and the requests into which it is injected.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Rule {
    /// The operation of the affected requests.
    pub operation: Operation,
    /// The fault.
    pub fault: Fault,
    /// The number of matching requests that pass before the first injection.
    pub after: u64,
    /// The number of requests that get the fault, or `None` for all until the rules are cleared.
    pub times: Option<u64>,
}

impl Rule {
    /// Creates a rule that injects the fault once, into the next request of this operation.
    #[must_use]
    pub const fn new(operation: Operation, fault: Fault) -> Self {
        Self {
            operation,
            fault,
            after: 0,
            times: Some(1),
        }
    }

    /// Injects the fault into every matching request until the rules are cleared.
    #[must_use]
    pub const fn always(mut self) -> Self {
        self.times = None;
        self
    }

    /// Injects the fault into this number of requests.
    #[must_use]
    pub const fn times(mut self, requests: u64) -> Self {
        self.times = Some(requests);
        self
    }

    /// Lets this number of matching requests pass first.
    #[must_use]
    pub const fn after(mut self, requests: u64) -> Self {
        self.after = requests;
        self
    }
}

/// A transport that injects faults between a plugin and its broker, and records the requests.
pub trait FaultScript: Send + Sync {
    /// Adds a rule for requests to this destination.
    ///
    /// Rules are tried in the order in which they were added, and at most one applies to a request.
    /// A rule with [`Fault::Entries`] applies only to a request that contains one of its messages.
    fn add(&self, destination: &Destination, rule: Rule);

    /// Removes all rules. Requests and responses that are already held are not affected.
    fn clear(&self);

    /// Returns the number of faults injected so far.
    fn played(&self) -> u64;

    /// Returns the requests of this operation so far, including those that a fault discarded.
    fn requests(&self, destination: &Destination, operation: Operation) -> Vec<SeenRequest>;

    /// Returns the number of requests that reached the host to which [`Fault::Redirect`] points.
    fn strayed(&self) -> usize {
        0
    }
}

/// A request as it was sent. For a source's requests, the cases do not read any of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeenRequest {
    /// The envelope ids of its messages, in order.
    pub envelopes: Vec<String>,
    /// The ids of its batch entries, in order. Empty if the protocol sends one message per request.
    pub entry_ids: Vec<String>,
    /// Its size, as the destination counts it.
    pub bytes: usize,
    /// The name of the credentials that signed it.
    pub signed_by: Option<String>,
    /// The deduplication ids of its messages, in order.
    pub dedup_ids: Vec<Option<String>>,
    /// The keys of its messages, in order.
    pub keys: Vec<Option<String>>,
}

impl SeenRequest {
    /// Creates a request with no messages and a size of zero.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}
