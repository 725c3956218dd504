//! Parses pulls and acknowledgements for the fault proxy, and builds the server's error responses.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dispatch_api::ErrorClass::{self, Config, Transient};
use sink_testkit::conformance::{
    Fault, FrameOrder, FrameReader, Operation, ProxyRequest, StoredMessage, Wire,
};

use crate::live::wire::{Frame, Session, read_frame};

/// The errors with which a server can end a pull, as name, class and status line.
pub(crate) const ENDS: &[(&str, ErrorClass, &str)] = &[
    ("NoResponders", Transient, "503"),
    ("ServerShutdown", Transient, "409 Server Shutdown"),
    ("LeadershipChange", Transient, "409 Leadership Change"),
    ("MaxWaiting", Transient, "409 Exceeded MaxWaiting"),
    (
        "MaxRequestBatch",
        Config,
        "409 Exceeded MaxRequestBatch of 1",
    ),
    ("PushConsumer", Config, "409 Consumer is push based"),
    ("ConsumerDeleted", Config, "409 Consumer Deleted"),
];

/// The fault proxy's state for one connection of the source.
#[derive(Clone, Default)]
pub(crate) struct Consuming {
    session: Session,
    /// The ids of the delivered envelopes, by acknowledgement subject. The map is shared because a
    /// message can be acknowledged on any connection.
    delivered: Arc<Mutex<HashMap<String, String>>>,
}

impl Wire for Consuming {
    /// A server processes the requests of a connection in order.
    const ORDER: FrameOrder = FrameOrder::Requests;

    async fn read(from: &mut FrameReader) -> io::Result<Option<Bytes>> {
        read_frame(from).await
    }

    fn request(&mut self, frame: &Bytes) -> Option<ProxyRequest> {
        let frame = self.session.sent(frame);
        let (stream, operation) = kind_of(&frame)?;
        let envelope = self.delivered.lock().unwrap().get(frame.word(1)).cloned();
        let mut request = ProxyRequest::of_source(stream, operation, envelope);
        request.key = self.session.key(frame.word(2));
        Some(request)
    }

    fn answered(&mut self, frame: &Bytes) -> String {
        let frame = Frame::parse(frame);
        let acknowledged_at = frame.word(3);
        if acknowledged_at.starts_with("$JS.ACK.") {
            let mut delivered = self.delivered.lock().unwrap();
            let message = StoredMessage::new(frame.payload.clone());
            delivered.insert(acknowledged_at.to_owned(), message.envelope_id());
        }
        self.session.key_of_reply(&frame)
    }

    fn answer(&mut self, fault: &Fault, request: &Bytes, _: Option<&Bytes>) -> Bytes {
        let status = match fault {
            Fault::Row(name) => {
                let row = ENDS.iter().find(|(known, ..)| known == name);
                row.expect("the suite injects only errors that the profile lists")
                    .2
            }
            // A server responds with this status while the consumer has no responders.
            _ => "503",
        };
        let request = Frame::parse(request);
        self.session.reply(&request, Some(status), b"")
    }
}

/// Returns the stream and the operation of a request, or `None` if the frame is neither a pull nor
/// an acknowledgement.
fn kind_of(frame: &Frame) -> Option<(&str, Operation)> {
    let subject = match frame.verb() {
        "PUB" | "HPUB" => frame.word(1),
        _ => return None,
    };
    if let Some(consumer) = subject.strip_prefix("$JS.API.CONSUMER.MSG.NEXT.") {
        let (stream, _) = consumer.split_once('.')?;
        return Some((stream, Operation::Receive));
    }
    let tokens: Vec<&str> = subject.strip_prefix("$JS.ACK.")?.split('.').collect();
    // The longer form has a domain and an account before the stream.
    let stream = match tokens.len() {
        7 => tokens[0],
        _ => tokens.get(2)?,
    };
    let operation = match frame.payload.split(|byte| *byte == b' ').next()? {
        b"+ACK" | b"+TERM" => Operation::Ack,
        b"-NAK" => Operation::Nack,
        b"+WPI" => Operation::Extend,
        _ => return None,
    };
    Some((stream, operation))
}
