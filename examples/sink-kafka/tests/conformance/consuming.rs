//! Parses fetches and commits for the fault proxy, and builds the brokers' error responses to them.
//!
//! The client prefetches records, so a fetch is always in flight. The proxy injects an error in
//! place of records, so that the error reaches the receive that would have returned those records.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use dispatch_api::ErrorClass;
use sink_testkit::conformance::{
    Fault, FrameOrder, FrameReader, Operation, ProxyRequest, Stage, Wire,
};

use crate::wire::{
    self, FETCH, JOIN_GROUP, OFFSET_COMMIT, Session, put_text, read_frame, reply, take, text,
};

/// The errors that a broker can return for a fetch, as name, class and error code. The client
/// handles all other errors internally, by looking up the leader or by starting over.
pub(crate) const ROWS: &[(&str, ErrorClass, i16)] = &[
    ("UNKNOWN_SERVER_ERROR", ErrorClass::Transient, -1),
    ("CORRUPT_MESSAGE", ErrorClass::Transient, 2),
    ("UNSUPPORTED_VERSION", ErrorClass::Config, 35),
    // This row must be last: after this error, the client looks for another broker for longer than
    // a receive waits.
    ("TOPIC_AUTHORIZATION_FAILED", ErrorClass::Config, 29),
];

const UNKNOWN_SERVER_ERROR: i16 = -1;

/// The fault proxy's state for one connection of the source.
#[derive(Clone)]
pub(crate) struct Consuming(pub(crate) Session);

impl Wire for Consuming {
    /// A broker handles the requests of a connection one at a time.
    const ORDER: FrameOrder = FrameOrder::Both;

    async fn read(from: &mut FrameReader) -> io::Result<Option<Bytes>> {
        read_frame(from).await
    }

    fn request(&mut self, frame: &Bytes) -> Option<ProxyRequest> {
        let (operation, stage) = match self.0.sent(frame) {
            FETCH => (Operation::Receive, Stage::Ahead),
            OFFSET_COMMIT => (Operation::Ack, Stage::Request),
            // A request to join the group counts as the start of a receive, so that a fault which
            // silences all receives silences these requests too.
            JOIN_GROUP => (Operation::Receive, Stage::Before),
            _ => return None,
        };
        let topics = asked(frame).expect("the client writes what the proxy reads");
        let mut request = ProxyRequest::of_source(&*topics.first()?.name, operation, None);
        request.key = wire::correlation(frame).to_string();
        request.stage = stage;
        Some(request)
    }

    fn relayed(&mut self, frame: Bytes) -> Bytes {
        self.0.relayed(frame)
    }

    fn answered(&mut self, frame: &Bytes) -> String {
        self.0.answered(frame).1.to_string()
    }

    fn brought(&mut self, frame: &Bytes) -> Option<ProxyRequest> {
        let is_fetch = self.0.answered(frame).0 == Some(FETCH);
        let topics = is_fetch.then(|| fetched(frame)).flatten()?;
        let brings = |topic: &&Topic| topic.partitions.iter().any(|(_, bytes)| *bytes > 0);
        let topic = topics.iter().find(brings)?;
        let mut request = ProxyRequest::of_source(&*topic.name, Operation::Receive, None);
        request.stage = Stage::Reply;
        Some(request)
    }

    fn answer(&mut self, fault: &Fault, request: &Bytes, reply: Option<&Bytes>) -> Bytes {
        let error = match fault {
            Fault::Row(name) => {
                let row = ROWS.iter().find(|(known, ..)| known == name);
                row.expect("the suite injects only errors that the profile lists")
                    .2
            }
            _ => UNKNOWN_SERVER_ERROR,
        };
        match reply {
            Some(fetched) => fetch_failed(fetched, error),
            None => commit_failed(request, error),
        }
    }
}

/// A topic in a request or a response, with the number and the record bytes of each partition.
struct Topic {
    name: String,
    partitions: Vec<(i32, usize)>,
}

/// Returns the topics named in a fetch, a commit or a request to join a group.
fn asked(frame: &Bytes) -> Option<Vec<Topic>> {
    let mut rest = wire::content(frame);
    match wire::api(frame) {
        FETCH => {
            // Skip the replica id, wait time, size limits, isolation level and session.
            take(&mut rest, 4 + 4 + 4 + 4 + 1 + 4 + 4)?;
            topics(&mut rest, |rest| {
                let number = rest.try_get_i32().ok()?;
                // Skip the leader epoch, fetch offset, log start offset and size limit.
                take(rest, 4 + 8 + 8 + 4)?;
                Some((number, 0))
            })
        }
        OFFSET_COMMIT => {
            // Skip the group id, generation, member id and instance id.
            text(&mut rest)?;
            take(&mut rest, 4)?;
            text(&mut rest)?;
            text(&mut rest)?;
            topics(&mut rest, |rest| {
                let number = rest.try_get_i32().ok()?;
                // Skip the offset, leader epoch and metadata.
                take(rest, 8 + 4)?;
                text(rest)?;
                Some((number, 0))
            })
        }
        _ => {
            // Skip the group id, timeouts, member id, instance id and protocol type.
            text(&mut rest)?;
            take(&mut rest, 4 + 4)?;
            for _ in 0..3 {
                text(&mut rest)?;
            }
            // Every assignment strategy lists the same topics, so read only the first.
            take(&mut rest, 4)?;
            text(&mut rest)?;
            take(&mut rest, 4 + 2)?;
            let count = rest.try_get_i32().ok()?;
            let topic = |_| {
                let name = text(&mut rest)?;
                let partitions = Vec::new();
                Some(Topic { name, partitions })
            };
            (0..count).map(topic).collect()
        }
    }
}

/// Returns the topics in the response to a fetch.
fn fetched(frame: &Bytes) -> Option<Vec<Topic>> {
    let mut rest = frame.slice(8..);
    // Skip the throttle time, error code and session id.
    take(&mut rest, 4 + 2 + 4)?;
    topics(&mut rest, |rest| {
        let number = rest.try_get_i32().ok()?;
        // Skip the error code and three offsets.
        take(rest, 2 + 8 + 8 + 8)?;
        for _ in 0..rest.try_get_i32().ok()? {
            take(rest, 8 + 8)?;
        }
        take(rest, 4)?;
        let bytes = usize::try_from(rest.try_get_i32().ok()?).unwrap_or(0);
        take(rest, bytes)?;
        Some((number, bytes))
    })
}

/// Rewrites a fetch response so that the first partition with records has `error` instead, and all
/// other partitions are empty.
fn fetch_failed(frame: &Bytes, error: i16) -> Bytes {
    let topics = fetched(frame).expect("brokers write what the proxy reads");
    let mut content = BytesMut::new();
    // Write zeros for the throttle time, top-level error code and session id.
    content.put_bytes(0, 4 + 2 + 4);
    let mut is_told = false;
    put_topics(&mut content, &topics, |content, bytes| {
        let is_here = bytes > 0 && !is_told;
        is_told |= is_here;
        content.put_i16(match is_here {
            true => error,
            false => 0,
        });
        for _ in 0..3 {
            content.put_i64(-1);
        }
        // There are no aborted transactions, no preferred read replica and no records.
        content.put_i32(0);
        content.put_i32(-1);
        content.put_i32(0);
    });
    reply(frame.slice(4..).get_i32(), &content)
}

/// Builds a response that rejects every offset in a commit request.
fn commit_failed(request: &Bytes, error: i16) -> Bytes {
    let topics = asked(request).expect("the client writes what the proxy reads");
    let mut content = BytesMut::new();
    content.put_i32(0);
    put_topics(&mut content, &topics, |content, _| content.put_i16(error));
    reply(wire::correlation(request), &content)
}

fn topics(
    from: &mut Bytes,
    mut partition: impl FnMut(&mut Bytes) -> Option<(i32, usize)>,
) -> Option<Vec<Topic>> {
    let mut topics = Vec::new();
    for _ in 0..from.try_get_i32().ok()? {
        let name = text(from)?;
        let count = from.try_get_i32().ok()?;
        let partitions = (0..count).map(|_| partition(from)).collect::<Option<_>>()?;
        topics.push(Topic { name, partitions });
    }
    Some(topics)
}

fn put_topics(content: &mut BytesMut, topics: &[Topic], mut put: impl FnMut(&mut BytesMut, usize)) {
    let count = |all: usize| i32::try_from(all).expect("requests are small");
    content.put_i32(count(topics.len()));
    for topic in topics {
        put_text(content, &topic.name);
        content.put_i32(count(topic.partitions.len()));
        for (number, bytes) in &topic.partitions {
            content.put_i32(*number);
            put(content, *bytes);
        }
    }
}
