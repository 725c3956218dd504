//! What the fault proxy has to know of records on their way, and how brokers refuse them.
//!
//! The client sends a batch again until its time is over, and so one lost request or reply is
//! no fault that a delivery sees: a batch has an identity.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::{Arc, Mutex};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use rdkafka::types::RDKafkaRespErr as Error;
use sink_testkit::conformance::{
    Fault, FrameOrder, FrameReader, Garbage, ProxyRequest, SeenRequest, StoredMessage, Wire,
};

use crate::wire::{self, PRODUCE, Session, put_text, read_frame, reply, take, text};

/// Who may connect, with what password.
pub(crate) const HARBOR: (&str, &str) = ("harbor", "harbor-s3cret-41c09be77d2f4a");
pub(crate) const DEPOT: (&str, &str) = ("depot", "depot-s3cret-9d07ac15e3b862");
/// May connect, and store nothing.
pub(crate) const STRANGER: (&str, &str) = ("stranger", "stranger-s3cret-5be0c7");

/// The refusals of the profile's rows.
const ROWS: [(&str, Error); 3] = [
    ("TOPIC_AUTHORIZATION_FAILED", FORBIDDEN),
    (
        "POLICY_VIOLATION",
        Error::RD_KAFKA_RESP_ERR_POLICY_VIOLATION,
    ),
    ("UNKNOWN", Error::RD_KAFKA_RESP_ERR_UNKNOWN),
];

const FORBIDDEN: Error = Error::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED;

/// A connection of the sink.
#[derive(Clone)]
pub(crate) struct Producing {
    pub(crate) session: Session,
    /// The most bytes of a batch, by topic.
    pub(crate) limits: Arc<Mutex<HashMap<String, usize>>>,
    /// The identities of batches that were stored. The mock cluster recognises repeats in
    /// transactions alone.
    stored: Arc<Mutex<HashSet<String>>>,
    /// The batches of this connection, by what their replies are known.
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
    /// A broker takes the requests of a connection in turns.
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
                row.expect("the suite plays rows of the profile").1
            }
            // Of those that no request to store something is answered with.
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

/// What a request stores: one batch, in one partition of one topic.
struct Batch {
    topic: String,
    partition: i32,
    bytes: Bytes,
}

impl Batch {
    fn read(request: &Bytes) -> Option<Self> {
        let mut rest = wire::content(request);
        // The transaction, acks and the time limit, and that there is one topic.
        text(&mut rest)?;
        take(&mut rest, 2 + 4 + 4)?;
        let topic = text(&mut rest)?;
        // One partition.
        take(&mut rest, 4)?;
        let partition = rest.try_get_i32().ok()?;
        let size = rest.try_get_i32().ok()?;
        Some(Self {
            topic,
            partition,
            bytes: take(&mut rest, usize::try_from(size).ok()?)?,
        })
    }

    /// By what brokers recognise it when it is sent again: the producer, its epoch and sequence.
    fn identity(&self) -> String {
        format!("{} {:?}", self.topic, self.bytes.slice(43..57))
    }

    /// Its records, which are not compressed.
    fn seen(&self) -> Option<SeenRequest> {
        let mut seen = SeenRequest::new();
        let mut rest = self.bytes.slice(57..);
        for _ in 0..rest.try_get_i32().ok()? {
            let size = varint(&mut rest)?;
            let mut record = take(&mut rest, usize::try_from(size).ok()?)?;
            // Its attributes, and what its time and offset add to the batch's.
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

/// A reply that refuses what a request stores.
fn refusal(request: &Bytes, error: Error) -> Bytes {
    let batch = Batch::read(request).expect("the client writes what the proxy reads");
    let mut content = BytesMut::new();
    content.put_i32(1);
    put_text(&mut content, &batch.topic);
    content.put_i32(1);
    content.put_i32(batch.partition);
    content.put_i16(error as i16);
    // No offset and no times; no throttling.
    for _ in 0..3 {
        content.put_i64(-1);
    }
    content.put_i32(0);
    reply(wire::correlation(request), &content)
}

/// Where the offset is in a reply to a request that stored something, behind the error.
fn offset_at(reply: &Bytes) -> usize {
    let name = reply.slice(8 + 4..).get_i16();
    8 + 4 + 2 + usize::try_from(name).unwrap() + 4 + 4 + 2
}

/// A reply to a request that stored something, not to be understood.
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
