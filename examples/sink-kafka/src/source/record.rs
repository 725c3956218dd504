//! Turns a Kafka record into a received message.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use dispatch_api::consume::{Lease, Received};
use dispatch_api::message::Redelivery;
use rdkafka::message::{
    BorrowedHeaders, BorrowedMessage, Header, Headers as _, Message as _, Timestamp,
};

use super::record_id::RecordId;
use crate::producer::Record;

/// A timestamp that is further ahead is wrong, and says nothing about the record's age.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// An owned copy of a record that was read from the topic.
#[derive(Clone, Default)]
pub(super) struct StoredRecord {
    pub(super) id: String,
    pub(super) key: Option<Bytes>,
    /// The key, the payload and the headers, in one allocation.
    bytes: Bytes,
    /// `None` is a tombstone.
    payload: Option<Range<usize>>,
    /// The headers, except for the redelivery header.
    headers: Vec<StoredHeader>,
    /// The time from which retention counts, in Unix milliseconds.
    timestamp: Option<u64>,
    /// Whether the broker has set the timestamp, instead of the producer.
    has_append_time: bool,
    /// The parsed redelivery header, which marks the record as a retry copy.
    pub(super) redelivery: Option<Redelivery>,
    /// Whether the record is retried in place, after a delay that `until_empty` would not wait for.
    pub(super) is_postponed: bool,
    /// An estimate of the record's memory, in bytes.
    pub(super) size: usize,
}

/// A record between the client and a receive.
pub(super) struct Buffered {
    pub(super) record_id: RecordId,
    pub(super) record: Arc<StoredRecord>,
}

#[derive(Clone)]
struct StoredHeader {
    name: Range<usize>,
    value: Option<Range<usize>>,
}

impl StoredRecord {
    pub(super) fn new(message: &BorrowedMessage<'_>) -> Self {
        let (topic, partition, offset) = (message.topic(), message.partition(), message.offset());
        let mut all = Vec::with_capacity(message.headers().map_or(0, |it| it.count()));
        all.extend(message.headers().into_iter().flat_map(readable));
        let mark = all
            .extract_if(.., |it| it.key == Redelivery::ATTRIBUTE)
            .last();
        let mark = mark.and_then(|it| str::from_utf8(it.value?).ok());

        let header_bytes = all
            .iter()
            .map(|it| it.key.len() + it.value.map_or(0, <[u8]>::len));
        let len = message.key_len() + message.payload_len() + header_bytes.sum::<usize>();
        let mut bytes = Vec::with_capacity(len);
        let mut append = |part: &[u8]| {
            bytes.extend_from_slice(part);
            bytes.len() - part.len()..bytes.len()
        };
        let (key, payload) = (
            message.key().map(&mut append),
            message.payload().map(&mut append),
        );
        let headers = Vec::from_iter(all.iter().map(|it| StoredHeader {
            name: append(it.key.as_bytes()),
            value: it.value.map(&mut append),
        }));
        let bytes = Bytes::from(bytes);

        let timestamp = message.timestamp();

        Self {
            size: size_of::<Self>() + len + size_of_val(&*headers),
            id: format!("{topic}/{partition}/{offset}"),
            key: key.map(|it| bytes.slice(it)),
            bytes,
            payload,
            headers,
            timestamp: timestamp.to_millis().and_then(|it| it.try_into().ok()),
            has_append_time: matches!(timestamp, Timestamp::LogAppendTime(_)),
            redelivery: mark.and_then(Redelivery::from_attribute),
            is_postponed: false,
        }
    }

    /// Returns the message that is passed to a handler at the time `unix_ms`.
    pub(super) fn received(&self, lease: Lease, unix_ms: u64) -> Received {
        let appended_at = self.timestamp.filter(|_| self.has_append_time);
        let sent_at = appended_at.and_then(|it| UNIX_EPOCH.checked_add(Duration::from_millis(it)));
        let plausible =
            (self.timestamp).filter(|it| it.saturating_sub(MAX_CLOCK_SKEW_MS) <= unix_ms);
        let age = plausible.map(|it| Duration::from_millis(unix_ms.saturating_sub(it)));

        Received::new(&*self.id, self.body(), lease)
            .with_attributes(self.attributes())
            .with_key(self.key.clone())
            .with_tombstone(self.payload.is_none())
            .with_redelivery_count(Some(self.count().get()))
            .with_sent_at(sent_at)
            .with_age(age)
    }

    pub(super) fn body(&self) -> Bytes {
        self.slice(&self.payload).unwrap_or_default()
    }

    pub(super) fn attributes(&self) -> Vec<(String, Bytes)> {
        let attribute = |it| {
            (
                self.name(it).to_owned(),
                self.slice(&it.value).unwrap_or_default(),
            )
        };
        self.headers.iter().map(attribute).collect()
    }

    fn slice(&self, range: &Option<Range<usize>>) -> Option<Bytes> {
        Some(self.bytes.slice(range.clone()?))
    }

    fn name(&self, header: &StoredHeader) -> &str {
        str::from_utf8(&self.bytes[header.name.clone()]).expect("a name is copied from text")
    }

    /// Returns a record with the same key, payload and headers. Its timestamp is the time of sending,
    /// so its retention period starts again.
    pub(super) fn to_copy(&self) -> Record {
        let headers = self
            .headers
            .iter()
            .map(|it| (self.name(it), it.value.clone().map(|it| &self.bytes[it])));
        Record::new(self.key.clone(), self.slice(&self.payload), headers)
    }

    /// Returns the delivery count: 1 for an original, and one more for each retry.
    pub(super) fn count(&self) -> NonZeroU32 {
        let redelivery = self.redelivery.as_ref();
        redelivery.map_or(NonZeroU32::MIN, |redelivery| redelivery.count)
    }
}

/// Omits the headers whose names are not UTF-8, at which the client's accessor panics.
fn readable(headers: &BorrowedHeaders) -> impl Iterator<Item = Header<'_, &[u8]>> {
    let read = |index| catch_unwind(AssertUnwindSafe(|| headers.try_get(index))).ok()?;
    (0..headers.count()).filter_map(read)
}

impl fmt::Debug for StoredRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredRecord")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}
