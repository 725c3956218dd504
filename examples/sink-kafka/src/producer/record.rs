//! `Record`: a message in the form that the producer accepts.

use std::fmt;
use std::num::NonZeroU32;

use bytes::Bytes;

use super::headers::Headers;

/// An encoded record, ready for the producer.
#[derive(Clone)]
pub struct Record {
    /// The total size of the key, headers and payload, in bytes.
    pub(crate) size: usize,
    pub(super) key: Option<Bytes>,
    /// `None` is a tombstone.
    pub(super) payload: Option<Bytes>,
    pub(super) headers: Headers,
    /// In Unix milliseconds. With `None`, librdkafka uses the current time.
    pub(crate) timestamp: Option<i64>,
}

impl Record {
    pub(crate) fn new<'a>(
        key: Option<Bytes>,
        payload: Option<Bytes>,
        headers: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>)>,
    ) -> Self {
        let mut size = key.iter().chain(&payload).map(Bytes::len).sum();
        let mut all = Headers::new();
        for (name, value) in headers {
            size += name.len() + value.map_or(0, <[u8]>::len);
            all.push(name, value);
        }

        Self {
            size,
            key,
            payload,
            headers: all,
            timestamp: None,
        }
    }

    pub(super) fn payload_len(&self) -> usize {
        self.payload.as_ref().map_or(0, Bytes::len)
    }

    /// Returns the partition that librdkafka's default partitioner selects. It serves only to count
    /// requests, and another hash of the key leads to about as many.
    pub(super) fn likely_partition(&self, partitions: NonZeroU32) -> u32 {
        crc32fast::hash(self.key.as_deref().unwrap_or_default()) % partitions
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("size", &self.size)
            .finish_non_exhaustive()
    }
}
