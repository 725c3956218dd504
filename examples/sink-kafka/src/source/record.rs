//! Turns a Kafka record into a received message.

use std::fmt;
use std::num::NonZeroU32;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use dispatch_api::consume::{Lease, Received};
use dispatch_api::message::Redelivery;
use rdkafka::message::{
    BorrowedHeaders, BorrowedMessage, Header, Headers as _, Message as _, Timestamp,
};

use crate::producer::Record;

/// An owned copy of a record that was read from the topic.
#[derive(Clone, Default)]
pub(super) struct StoredRecord {
    pub(super) id: String,
    pub(super) key: Option<Bytes>,
    /// `None` is a tombstone.
    payload: Option<Bytes>,
    /// The headers, except for the redelivery header.
    headers: Vec<(String, Option<Bytes>)>,
    /// The time at which the broker appended the record, if the topic uses `LogAppendTime`.
    sent_at: Option<SystemTime>,
    /// The parsed redelivery header, which marks the record as a retry copy.
    pub(super) redelivery: Option<Redelivery>,
    /// Whether the record is retried in place, after a delay that a batch run would not wait for.
    pub(super) is_postponed: bool,
    /// An estimate of the record's memory, in bytes.
    pub(super) size: usize,
}

impl StoredRecord {
    pub(super) fn new(message: &BorrowedMessage<'_>) -> Self {
        let (topic, partition, offset) = (message.topic(), message.partition(), message.offset());
        let mut redelivery = None;
        let mut headers = Vec::new();
        for header in message.headers().into_iter().flat_map(readable) {
            if header.key == Redelivery::ATTRIBUTE {
                let text = std::str::from_utf8(header.value.unwrap_or_default()).ok();
                redelivery = text.and_then(Redelivery::from_attribute);
                continue;
            }
            headers.push((
                header.key.to_owned(),
                header.value.map(Bytes::copy_from_slice),
            ));
        }

        let sent_at = match message.timestamp() {
            Timestamp::LogAppendTime(millis) => u64::try_from(millis).ok(),
            Timestamp::CreateTime(_) | Timestamp::NotAvailable => None,
        };

        let header_bytes = headers
            .iter()
            .map(|(name, value)| 64 + name.len() + value.as_ref().map_or(0, Bytes::len));
        Self {
            size: size_of::<Self>()
                + message.key_len()
                + message.payload_len()
                + header_bytes.sum::<usize>(),
            id: format!("{topic}/{partition}/{offset}"),
            key: message.key().map(Bytes::copy_from_slice),
            payload: message.payload().map(Bytes::copy_from_slice),
            headers,
            sent_at: sent_at
                .and_then(|millis| UNIX_EPOCH.checked_add(Duration::from_millis(millis))),
            redelivery,
            is_postponed: false,
        }
    }

    /// Returns the message that is passed to a handler.
    pub(super) fn received(&self, lease: Lease) -> Received {
        let key = self.key.as_deref();
        Received::new(&*self.id, self.body(), lease)
            .with_attributes(self.attributes())
            .with_group(key.map(|key| String::from_utf8_lossy(key).into_owned()))
            .with_redelivery_count(Some(self.count().get()))
            .with_sent_at(self.sent_at)
    }

    pub(super) fn body(&self) -> Bytes {
        self.payload.clone().unwrap_or_default()
    }

    pub(super) fn attributes(&self) -> Vec<(String, Bytes)> {
        let headers = self.headers.iter().cloned();
        headers
            .map(|(name, value)| (name, value.unwrap_or_default()))
            .collect()
    }

    /// Returns a record with the same key, payload and headers, optionally marked as a retry. Its
    /// timestamp is the time of sending, so its retention period starts again.
    pub(super) fn to_copy(&self, redelivery: Option<&Redelivery>) -> Record {
        let mark = redelivery.map(Redelivery::to_attribute);
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| (&**name, value.as_deref()))
            .chain(
                mark.iter()
                    .map(|mark| (Redelivery::ATTRIBUTE, Some(mark.as_bytes()))),
            );
        Record::new(self.key.clone(), self.payload.clone(), headers)
    }

    /// Returns the delivery count: 1 for an original, and one more for each successive copy.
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
