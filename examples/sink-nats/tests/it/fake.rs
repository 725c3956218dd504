//! A scripted NATS server for tests that inject faults.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use serde_json::Value;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::wire::{Frame, read_frame};

#[derive(Default)]
struct Shared {
    /// The `-ERR` text that the server sends instead of acknowledging the next message.
    error: Mutex<Option<&'static str>>,
    /// The connection number and the id of each published message.
    published: Mutex<Vec<(usize, String)>>,
    connects: Mutex<Vec<Value>>,
    accepted: AtomicUsize,
    open: AtomicUsize,
    /// The number of messages that must arrive before the first is acknowledged.
    ack_threshold: Mutex<usize>,
    stalled: watch::Sender<bool>,
    /// A change to this value closes all open connections.
    closed: watch::Sender<u64>,
}

/// A server on a loopback port that acknowledges every message. If it is started with an error, it
/// sends that error instead of the first acknowledgement.
pub(crate) struct FakeServer {
    address: String,
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
}

/// The authentication challenge in the server's `INFO` greeting.
pub(crate) const NONCE: &str = "challenge";

impl FakeServer {
    pub(crate) async fn start(error: Option<&'static str>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let shared = Arc::new(Shared {
            error: Mutex::new(error),
            ..Shared::default()
        });
        let server_state = Arc::clone(&shared);
        let accepting = tokio::spawn(async move {
            for number in 0.. {
                let (socket, _) = listener.accept().await.unwrap();
                let shared = Arc::clone(&server_state);
                shared.accepted.fetch_add(1, SeqCst);
                shared.open.fetch_add(1, SeqCst);
                tokio::spawn(async move {
                    let mut closed = shared.closed.subscribe();
                    tokio::select! {
                        biased;
                        _ = closed.changed() => {}
                        _ = serve(socket, number, &shared) => {}
                    }
                    shared.open.fetch_sub(1, SeqCst);
                });
            }
        });
        Self {
            address,
            shared,
            accepting,
        }
    }

    pub(crate) fn address(&self) -> String {
        self.address.clone()
    }

    /// Returns the connection number and the id of each message, in order of arrival.
    pub(crate) fn published(&self) -> Vec<(usize, String)> {
        self.shared.published.lock().unwrap().clone()
    }

    /// Returns the options of each `CONNECT` frame, in order of arrival.
    pub(crate) fn connects(&self) -> Vec<Value> {
        self.shared.connects.lock().unwrap().clone()
    }

    /// Returns the number of connections so far, including those without a handshake.
    pub(crate) fn accepted(&self) -> usize {
        self.shared.accepted.load(SeqCst)
    }

    /// Returns the number of connections that are still open.
    pub(crate) fn open(&self) -> usize {
        self.shared.open.load(SeqCst)
    }

    /// Sends no acknowledgement until `count` messages have arrived.
    pub(crate) fn withhold_acks_until(&self, count: usize) {
        *self.shared.ack_threshold.lock().unwrap() = count;
    }

    /// Stops or resumes reading from the connections.
    pub(crate) fn stall(&self, stalled: bool) {
        self.shared.stalled.send_replace(stalled);
    }

    /// Closes all open connections.
    pub(crate) fn close_all(&self) {
        self.shared.closed.send_modify(|count| *count += 1);
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        self.accepting.abort();
        self.close_all();
    }
}

async fn serve(mut socket: TcpStream, number: usize, shared: &Shared) -> std::io::Result<()> {
    // The client begins a TLS handshake only if the greeting offers one. It never completes.
    let info = serde_json::json!({
        "server_id": "FAKE", "version": "2.9.10", "proto": 1, "headers": true,
        "max_payload": 1_048_576, "nonce": NONCE, "tls_available": true,
    });
    let greeting = format!("INFO {info}\r\n");
    socket.write_all(greeting.as_bytes()).await?;
    let mut socket = BufReader::new(socket);
    let mut inbox = String::new();
    let mut acks = String::new();
    let mut stalled = shared.stalled.subscribe();
    while let Some(bytes) = read_frame(&mut socket).await? {
        let _ = stalled.wait_for(|stalled| !stalled).await;
        let frame = Frame::parse(&bytes);
        let response = match frame.verb() {
            "CONNECT" => {
                let options = serde_json::from_slice(&bytes["CONNECT ".len()..]).unwrap();
                shared.connects.lock().unwrap().push(options);
                continue;
            }
            "PING" => "PONG\r\n".to_owned(),
            "SUB" => {
                inbox = frame.word(2).to_owned();
                continue;
            }
            "HPUB" => {
                let headers = frame.headers();
                let id = headers.iter().find(|(name, _)| name == "Nats-Msg-Id");
                let id = String::from_utf8(id.unwrap().1.to_vec()).unwrap();
                let id = id.strip_suffix(&format!(" {}", frame.word(1))).unwrap();
                shared
                    .published
                    .lock()
                    .unwrap()
                    .push((number, id.to_owned()));
                let error = shared.error.lock().unwrap().take();
                match error {
                    Some(text) => format!("-ERR '{text}'\r\n"),
                    None => {
                        let ack = r#"{"stream":"HOOKS","seq":1}"#;
                        let size = ack.len();
                        acks += &format!("MSG {} {inbox} {size}\r\n{ack}\r\n", frame.word(2));
                        let arrived = shared.published.lock().unwrap().len();
                        if arrived < *shared.ack_threshold.lock().unwrap() {
                            continue;
                        }
                        std::mem::take(&mut acks)
                    }
                }
            }
            _ => continue,
        };
        socket.get_mut().write_all(response.as_bytes()).await?;
    }
    Ok(())
}
