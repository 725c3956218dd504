//! A stored SQS message, as a test can inspect it.

use std::collections::BTreeMap;
use std::time::SystemTime;

use super::clock::Timestamp;
use super::message_attributes::{AttributeValue, Attributes};
use super::queue_url::{Caller, Site};

/// The name of the one system attribute that a sender may set.
pub(crate) const TRACE_HEADER: &str = "AWSTraceHeader";

#[derive(Clone, Debug)]
pub(crate) struct StoredMessage {
    pub(crate) id: String,
    pub(crate) body: String,
    pub(crate) attributes: Attributes,
    pub(crate) trace_header: Option<String>,
    pub(crate) group_id: Option<String>,
    pub(crate) deduplication_id: Option<String>,
    pub(crate) sequence_number: Option<String>,
    pub(crate) sent_at: Timestamp,
    /// The start of the message's retention period.
    pub(crate) retained_from: Timestamp,
    pub(crate) visible_at: Timestamp,
    pub(crate) receive_count: u32,
    pub(crate) first_received_at: Option<Timestamp>,
    /// The name of the queue from which the message was dead-lettered.
    pub(crate) source_queue: Option<String>,
    /// The latest receive from the message's current queue.
    pub(crate) receipt: Option<Receipt>,
}

/// One receive of one message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Receipt {
    pub(crate) number: u64,
    /// The message's new position in the order of delivery.
    pub(crate) position: u64,
    pub(crate) received_at: Timestamp,
    /// Whether the visibility timeout was changed after this receive.
    pub(crate) changed: bool,
}

impl StoredMessage {
    /// Returns the message's position in the delivery order, which is its arrival number until it
    /// is first received.
    pub(crate) fn position(&self, arrival: u64) -> u64 {
        self.receipt.map_or(arrival, |receipt| receipt.position)
    }

    pub(crate) fn visibility(&self, now: Timestamp) -> Visibility {
        if self.visible_at <= now {
            Visibility::Visible
        } else if self.receipt.is_some() {
            Visibility::InFlight
        } else {
            Visibility::Delayed
        }
    }

    /// Returns all system attributes that a receive can request.
    pub(crate) fn system_attributes(
        &self,
        site: &Site,
        caller: Caller<'_>,
    ) -> BTreeMap<String, String> {
        let first_received_at = self.first_received_at.map(|at| at.millis().to_string());
        let source_queue = self.source_queue.as_deref();
        let source_arn = source_queue.map(|name| site.queue_arn(name, caller));
        let all = [
            ("SenderId", Some(site.account.clone())),
            ("SentTimestamp", Some(self.sent_at.millis().to_string())),
            (
                "ApproximateReceiveCount",
                Some(self.receive_count.to_string()),
            ),
            ("ApproximateFirstReceiveTimestamp", first_received_at),
            ("SequenceNumber", self.sequence_number.clone()),
            ("MessageDeduplicationId", self.deduplication_id.clone()),
            ("MessageGroupId", self.group_id.clone()),
            (TRACE_HEADER, self.trace_header.clone()),
            ("DeadLetterQueueSourceArn", source_arn),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect()
    }

    pub(crate) fn peek(&self, now: Timestamp, site: &Site) -> PeekedMessage {
        PeekedMessage {
            message_id: self.id.clone(),
            body: self.body.clone(),
            attributes: self.attributes.clone(),
            system_attributes: self.system_attributes(site, Caller::default()),
            group_id: self.group_id.clone(),
            deduplication_id: self.deduplication_id.clone(),
            sequence_number: self.sequence_number.clone(),
            receive_count: self.receive_count,
            visibility: self.visibility(now),
            visible_at: self.visible_at.to_system(),
            sent_at: self.sent_at.to_system(),
        }
    }
}

/// A snapshot of a stored message, read directly from the server without changing it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct PeekedMessage {
    /// The id that the send returned.
    pub message_id: String,
    /// The text as it was sent.
    pub body: String,
    /// The message attributes as they are stored. Numbers are trimmed.
    pub attributes: BTreeMap<String, AttributeValue>,
    /// All system attributes that a receive would return now.
    pub system_attributes: BTreeMap<String, String>,
    /// The message group id.
    pub group_id: Option<String>,
    /// The deduplication id, either supplied or derived from the content.
    pub deduplication_id: Option<String>,
    /// The sequence number, 20 digits; FIFO queues only.
    pub sequence_number: Option<String>,
    /// The number of times that the message was received, including in the queues that it came
    /// from.
    pub receive_count: u32,
    /// Whether the message can be received.
    pub visibility: Visibility,
    /// When the message becomes or became visible.
    pub visible_at: SystemTime,
    /// When it was sent.
    pub sent_at: SystemTime,
}

/// Whether a message can be received.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Visibility {
    /// The message was sent with a delay that has not elapsed.
    Delayed,
    /// The message was received, and is hidden from other receives.
    InFlight,
    /// The message can be received, unless its group on a FIFO queue is locked.
    Visible,
}
