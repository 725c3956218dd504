//! Forwards the frames of one connection, and applies the script's faults to its requests.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::outstanding::Outstanding;
use super::{connect, lock};
use crate::conformance::script::{Play, ProxyRequest, Script};
use crate::conformance::{Fault, Gate};

/// The reader from which a [`Wire`] reads frames.
pub type FrameReader = BufReader<OwnedReadHalf>;

/// The parts of a protocol that a [`FaultProxy`](super::FaultProxy) needs to know.
///
/// Each connection has its own clone, which may keep state, such as the user that logged in.
///
/// A protocol with one request at a time per connection needs only `read`, `request` and `answer`.
pub trait Wire: Clone + Send + 'static {
    /// Which frames of a connection wait behind a held frame.
    const ORDER: FrameOrder = FrameOrder::Free;

    /// Reads the next frame from either side, unchanged. Returns `None` at the end of the
    /// connection.
    fn read(from: &mut FrameReader) -> impl Future<Output = io::Result<Option<Bytes>>> + Send;

    /// Parses a client frame, and returns its request if faults can be injected into it. It is
    /// called for every client frame.
    fn request(&mut self, frame: &Bytes) -> Option<ProxyRequest>;

    /// Returns the [`ProxyRequest::key`] of the request that a server frame responds to.
    fn answered(&mut self, _frame: &Bytes) -> String {
        String::new()
    }

    /// Returns the proxy's own response to a frame without a fault, such as a login that the server
    /// does not support. With `None`, the frame is forwarded to the server.
    fn own_answer(&mut self, _frame: &Bytes) -> Option<Bytes> {
        None
    }

    /// Rewrites a server frame for the client, for example to replace the server's address with the
    /// proxy's. It is called for every server frame.
    fn relayed(&mut self, frame: Bytes) -> Bytes {
        frame
    }

    /// Describes the messages that a server frame carries, for a client that prefetches. See
    /// [`Stage::Reply`](crate::conformance::Stage::Reply).
    fn brought(&mut self, _frame: &Bytes) -> Option<ProxyRequest> {
        None
    }

    /// Builds the frame that the client receives because of a fault.
    ///
    /// `reply` is the server's own response, if the request was executed. Faults such as
    /// [`Fault::Garbage`] replace it.
    fn answer(&mut self, fault: &Fault, request: &Bytes, reply: Option<&Bytes>) -> Bytes;
}

/// Which frames of a connection wait behind a held frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameOrder {
    /// No frames wait. Later ones overtake the held frame.
    Free,
    /// Requests wait behind a held request.
    Requests,
    /// Requests wait behind a held request, and responses behind a held response. A silence blocks
    /// all later requests.
    ///
    /// The proxy's own responses wait for those to earlier frames, as a protocol that matches
    /// responses by position requires. For a frame without a [`ProxyRequest::key`], which may have
    /// no response, they wait at most one second.
    Both,
}

/// The state that the two directions of a connection share.
struct Connection<W: Wire> {
    wire: Mutex<W>,
    script: Arc<Script>,
    to_server: UnboundedSender<Bytes>,
    to_client: UnboundedSender<Bytes>,
    /// The action to take on each expected response, by [`ProxyRequest::key`].
    at_reply: Mutex<HashMap<String, AtReply>>,
    /// Empty unless the order is [`FrameOrder::Both`].
    outstanding: Outstanding,
}

enum AtReply {
    /// Holds the response at the gate.
    Hold(Arc<Gate>),
    /// Queues the response behind earlier responses that are held.
    Queue(UnboundedSender<Bytes>),
    /// Closes the connection instead of forwarding the response.
    Lose,
    /// Replaces the response with the one that this fault produces for this request.
    Replace(Fault, Bytes),
}

pub(super) async fn serve<W: Wire>(
    client: TcpStream,
    server: String,
    wire: W,
    script: Arc<Script>,
) {
    let Ok(server) = connect(&server).await else {
        return;
    };

    let (from_client, client) = client.into_split();
    let (from_server, server) = server.into_split();
    let (to_server, for_server) = unbounded_channel();
    let (to_client, for_client) = unbounded_channel();
    let connection = Connection {
        wire: Mutex::new(wire),
        script,
        to_server,
        to_client,
        at_reply: Mutex::default(),
        outstanding: Outstanding::default(),
    };

    let to_server = async {
        // Keep the connection open after a failed write, because the server may have sent an error
        // that the client has yet to receive.
        let _ = write(server, for_server).await;
        std::future::pending::<()>().await;
    };

    // The connection closes as soon as one of these futures completes.
    tokio::select! {
        () = to_server => {}
        _ = write(client, for_client) => {}
        _ = connection.requests(from_client) => {}
        () = connection.replies(from_server) => {}
    }
}

/// Writes frames until it receives an empty frame, which marks the end of the connection.
async fn write(mut to: OwnedWriteHalf, mut frames: UnboundedReceiver<Bytes>) -> io::Result<()> {
    while let Some(frame) = frames.recv().await {
        if frame.is_empty() {
            break;
        }
        to.write_all(&frame).await?;
    }
    Ok(())
}

/// Queues a frame, or discards it if the connection has ended.
fn send(to: &UnboundedSender<Bytes>, frame: Bytes) {
    let _ = to.send(frame);
}

impl<W: Wire> Connection<W> {
    async fn requests(&self, from: OwnedReadHalf) -> io::Result<()> {
        let mut from = BufReader::new(from);
        while let Some(frame) = W::read(&mut from).await? {
            let request = lock(&self.wire).request(&frame);
            let key = request.as_ref().map(|request| request.key.clone());
            let key = key.unwrap_or_default();
            let met = request.and_then(|request| self.script.fault_at(request));
            let Some(fault) = met else {
                let own = lock(&self.wire).own_answer(&frame);
                match own {
                    Some(answer) => self.respond(answer).await,
                    None => self.forward(key, frame),
                }
                continue;
            };

            let at_reply = match Play::of(&fault) {
                Play::Close => return Ok(()),
                Play::Swallow if W::ORDER == FrameOrder::Both => {
                    while W::read(&mut from).await?.is_some() {}
                    return Ok(());
                }
                Play::Swallow => continue,
                Play::Answer => {
                    let answer = lock(&self.wire).answer(&fault, &frame, None);
                    self.respond(answer).await;
                    continue;
                }
                Play::HoldRequest(gate) if W::ORDER == FrameOrder::Free => {
                    let to_server = self.to_server.clone();
                    tokio::spawn(async move {
                        gate.pass().await;
                        send(&to_server, frame);
                    });
                    continue;
                }
                Play::HoldRequest(gate) => {
                    gate.pass().await;
                    self.forward(key, frame);
                    continue;
                }
                Play::HoldReply(gate) => AtReply::Hold(gate),
                Play::LoseReply => AtReply::Lose,
                Play::Replace => AtReply::Replace(fault, frame.clone()),
            };

            lock(&self.at_reply).insert(key.clone(), at_reply);
            self.forward(key, frame);
        }
        Ok(())
    }

    fn forward(&self, key: String, frame: Bytes) {
        if W::ORDER == FrameOrder::Both {
            self.outstanding.push(key);
        }
        send(&self.to_server, frame);
    }

    /// Responds in the server's place. Later requests wait meanwhile, so that their responses
    /// cannot overtake this one.
    async fn respond(&self, frame: Bytes) {
        self.outstanding.drained().await;
        send(&self.to_client, frame);
    }

    /// Processes a server frame, and returns its key and the frame to forward. If a fault applies
    /// to the messages in the frame, an error response replaces the frame.
    fn received(&self, frame: Bytes) -> (String, Bytes) {
        let mut wire = lock(&self.wire);
        let frame = wire.relayed(frame);
        let key = wire.answered(&frame);
        let brought = wire.brought(&frame);
        match brought.and_then(|brought| self.script.fault_at(brought)) {
            Some(fault) => (key, wire.answer(&fault, &frame, Some(&frame))),
            None => (key, frame),
        }
    }

    /// Forwards the server's responses. Returns, which closes the connection at once, when a
    /// response must be lost. If the server's stream ends or fails, the queued and held frames are
    /// written to the client before the connection closes.
    async fn replies(&self, from: OwnedReadHalf) {
        let mut from = BufReader::new(from);
        let mut held = Vec::new();
        while let Ok(Some(frame)) = W::read(&mut from).await {
            let (key, frame) = self.received(frame);
            let due = lock(&self.at_reply).remove(&key);
            match due {
                None => send(&self.to_client, frame),
                Some(AtReply::Hold(gate)) if W::ORDER == FrameOrder::Both => {
                    self.outstanding.hold(&gate).await;
                    send(&self.to_client, frame);
                }
                Some(AtReply::Lose) => return,
                Some(AtReply::Replace(fault, request)) => {
                    let answer = lock(&self.wire).answer(&fault, &request, Some(&frame));
                    send(&self.to_client, answer);
                }
                Some(AtReply::Hold(gate)) => {
                    let (queue, mut queued) = unbounded_channel();
                    send(&queue, frame);
                    lock(&self.at_reply).insert(key.clone(), AtReply::Queue(queue));
                    let to_client = self.to_client.clone();
                    held.push(tokio::spawn(async move {
                        gate.pass().await;
                        while let Some(frame) = queued.recv().await {
                            send(&to_client, frame);
                        }
                    }));
                }
                Some(AtReply::Queue(queue)) => {
                    send(&queue, frame);
                    lock(&self.at_reply).insert(key.clone(), AtReply::Queue(queue));
                }
            }
            self.outstanding.settle(&key);
        }

        // Each task ends when its queue is dropped and its frames are forwarded.
        lock(&self.at_reply).clear();
        join_all(held).await;
        send(&self.to_client, Bytes::new());
        std::future::pending::<()>().await;
    }
}
