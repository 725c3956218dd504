//! Parses produce requests for the fault proxy, and builds the brokers' error responses to them.
//!
//! The client resends a batch until its timeout expires, so a delivery would not notice a single
//! lost request or response. Each batch therefore has an identity, by which the proxy injects the
//! same fault when the batch is resent.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::{Arc, Mutex};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use rdkafka::types::RDKafkaRespErr as Error;
use sink_testkit::conformance::{
    Fault, FrameOrder, FrameReader, Garbage, ProxyRequest, SeenRequest, StoredMessage, Wire,
};

use crate::wire::{self, PRODUCE, Session, put_text, read_frame, reply, take, text};

/// The name and password of a user who may connect.
pub(crate) const HARBOR: (&str, &str) = ("harbor", "harbor-s3cret-41c09be77d2f4a");
pub(crate) const DEPOT: (&str, &str) = ("depot", "depot-s3cret-9d07ac15e3b862");
/// A user who may connect but may not produce records.
pub(crate) const STRANGER: (&str, &str) = ("stranger", "stranger-s3cret-5be0c7");

/// The Kafka error for each row of the profile's error table.
const ROWS: [(&str, Error); 3] = [
    ("TOPIC_AUTHORIZATION_FAILED", FORBIDDEN),
    (
        "POLICY_VIOLATION",
        Error::RD_KAFKA_RESP_ERR_POLICY_VIOLATION,
    ),
    ("UNKNOWN", Error::RD_KAFKA_RESP_ERR_UNKNOWN),
];

const FORBIDDEN: Error = Error::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;

/// The fault proxy's state for one connection of the sink.
#[derive(Clone)]
pub(crate) struct Producing {
    pub(crate) session: Session,
    /// The maximum size of a batch in bytes, by topic.
    pub(crate) limits: Arc<Mutex<HashMap<String, usize>>>,
    /// The identities of the stored batches. The proxy detects duplicates itself, because the mock
    /// cluster does so only within transactions.
    stored: Arc<Mutex<HashSet<String>>>,
    /// The identities of the batches sent on this connection, by correlation id.
    sent: HashMap<i32, String>,
}

impl Producing {
    pub(crate) fn new(broker: &str) -> Self {
        Self {
            session: Session::new(broker, &[HARBOR, DEPOT, STRANGER]),
            limits: Arc::default(),
            stored: Arc::default(),
            sent: HashMap::new(),
        }
    }
}

impl Wire for Producing {
    /// A broker handles the requests of a connection one at a time.
    const ORDER: FrameOrder = FrameOrder::Both;

    async fn read(from: &mut FrameReader) -> io::Result<Option<Bytes>> {
        read_frame(from).await
    }

    fn request(&mut self, frame: &Bytes) -> Option<ProxyRequest> {
        if self.session.sent(frame) != PRODUCE {
            return None;
        }
        let batch = Batch::read(frame).expect("the client writes what the proxy reads");
        let correlation = wire::correlation(frame);
        self.sent.insert(correlation, batch.identity());
        let mut request = ProxyRequest::default();
        request.key = correlation.to_string();
        request.identity = batch.identity();
        request.seen = batch.seen().expect("the client compresses nothing");
        request.seen.signed_by = self.session.user.clone();
        request.destination = batch.topic;
        Some(request)
    }

    fn own_answer(&mut self, frame: &Bytes) -> Option<Bytes> {
        if wire::api(frame) != PRODUCE {
            return self.session.login(frame);
        }
        let batch = Batch::read(frame)?;
        let limits = self.limits.lock().unwrap();
        let limit = limits.get(&batch.topic);
        let error = if self.session.user.as_deref() == Some(STRANGER.0) {
            FORBIDDEN
        } else if limit.is_some_and(|limit| batch.bytes.len() > *limit) {
            Error::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE
        } else if self.stored.lock().unwrap().contains(&batch.identity()) {
            Error::RD_KAFKA_RESP_ERR_DUPLICATE_SEQUENCE_NUMBER
        } else {
            return None;
        };
        Some(refusal(frame, error))
    }

    fn relayed(&mut self, frame: Bytes) -> Bytes {
        let (asked, correlation) = self.session.answered(&frame);
        if asked == Some(PRODUCE)
            && frame.slice(offset_at(&frame) - 2..).get_i16() == 0
            && let Some(batch) = self.sent.remove(&correlation)
        {
            self.stored.lock().unwrap().insert(batch);
        }
        self.session.relayed(frame)
    }

    fn answered(&mut self, frame: &Bytes) -> String {
        self.session.answered(frame).1.to_string()
    }

    fn answer(&mut self, fault: &Fault, request: &Bytes, reply: Option<&Bytes>) -> Bytes {
        let error = match (fault, reply) {
            (Fault::Row(name), _) => {
                let row = ROWS.iter().find(|(known, _)| known == name);
                row.expect("the suite injects only errors that the profile lists")
                    .1
            }
            // Brokers never return these two errors for a produce request.
            (Fault::UnknownError(400..500), _) => Error::RD_KAFKA_RESP_ERR_NON_EMPTY_GROUP,
            (Fault::UnknownError(_), _) => Error::RD_KAFKA_RESP_ERR_LISTENER_NOT_FOUND,
            (Fault::Throttle(None), _) => Error::RD_KAFKA_RESP_ERR_THROTTLING_QUOTA_EXCEEDED,
            (Fault::ForeignError(status, body), _) => {
                let length = body.len();
                let head = format!("HTTP/1.1 {status} Other\r\ncontent-length: {length}\r\n\r\n");
                return [head, body.clone()].concat().into();
            }
            (Fault::Garbage(garbage), Some(reply)) => return garbled(*garbage, reply),
            other => panic!("the profile does not declare {other:?}"),
        };
        refusal(request, error)
    }
}

/// The content of a produce request: one batch for one partition of one topic.
struct Batch {
    topic: String,
    partition: i32,
    bytes: Bytes,
}

impl Batch {
    fn read(request: &Bytes) -> Option<Self> {
        let mut rest = wire::content(request);
        // Skip the transactional id, acks, timeout and topic count, which is 1.
        text(&mut rest)?;
        take(&mut rest, 2 + 4 + 4)?;
        let topic = text(&mut rest)?;
        // Skip the partition count, which is 1.
        take(&mut rest, 4)?;
        let partition = rest.try_get_i32().ok()?;
        let size = rest.try_get_i32().ok()?;
        Some(Self {
            topic,
            partition,
            bytes: take(&mut rest, usize::try_from(size).ok()?)?,
        })
    }

    /// Returns the fields by which brokers recognise a resent batch: the topic, producer id,
    /// producer epoch and sequence number.
    fn identity(&self) -> String {
        format!("{} {:?}", self.topic, self.bytes.slice(43..57))
    }

    /// Describes the batch's records for the suite. The records must be uncompressed.
    fn seen(&self) -> Option<SeenRequest> {
        let mut seen = SeenRequest::new();
        let mut rest = self.bytes.slice(57..);
        for _ in 0..rest.try_get_i32().ok()? {
            let size = varint(&mut rest)?;
            let mut record = take(&mut rest, usize::try_from(size).ok()?)?;
            // Skip the record's attributes, timestamp delta and offset delta.
            take(&mut record, 1)?;
            varint(&mut record)?;
            varint(&mut record)?;
            let key = varint(&mut record)?;
            let key = take(&mut record, usize::try_from(key).ok()?)?;
            let value = varint(&mut record)?;
            let value = take(&mut record, usize::try_from(value).ok()?)?;
            seen.bytes += key.len() + value.len();
            seen.envelopes.push(StoredMessage::new(value).envelope_id());
            seen.keys
                .push(Some(String::from_utf8_lossy(&key).into_owned()));
            seen.dedup_ids.push(None);
        }
        Some(seen)
    }
}

fn varint(from: &mut Bytes) -> Option<i64> {
    let mut raw = 0;
    for shift in (0..64).step_by(7) {
        let byte = from.try_get_u8().ok()?;
        raw |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            let magnitude = i64::try_from(raw >> 1).ok()?;
            return Some(magnitude ^ -i64::from(raw & 1 == 1));
        }
    }
    None
}

/// Builds a response that rejects a produce request with `error`.
fn refusal(request: &Bytes, error: Error) -> Bytes {
    let batch = Batch::read(request).expect("the client writes what the proxy reads");
    let mut content = BytesMut::new();
    content.put_i32(1);
    put_text(&mut content, &batch.topic);
    content.put_i32(1);
    content.put_i32(batch.partition);
    content.put_i16(error as i16);
    // The base offset, append time and log start offset are unset, and the throttle time is zero.
    for _ in 0..3 {
        content.put_i64(-1);
    }
    content.put_i32(0);
    reply(wire::correlation(request), &content)
}

/// Returns the position of the base offset in a produce response. It follows the error code.
fn offset_at(reply: &Bytes) -> usize {
    let name = reply.slice(8 + 4..).get_i16();
    8 + 4 + 2 + usize::try_from(name).unwrap() + 4 + 4 + 2
}

/// Corrupts the response to a successful produce request.
fn garbled(garbage: Garbage, frame: &Bytes) -> Bytes {
    let mut content = frame[8..].to_vec();
    match garbage {
        Garbage::Empty => content.clear(),
        Garbage::Html => content = b"<html><body>It works!</body></html>".to_vec(),
        Garbage::WrongTypes => content.fill(0xff),
        Garbage::NoMessageId => {
            let offset = offset_at(frame) - 8;
            content[offset..offset + 8].fill(0xff);
        }
        _ => content.truncate(content.len() / 2),
    }
    reply(frame.slice(4..).get_i32(), &content)
}
