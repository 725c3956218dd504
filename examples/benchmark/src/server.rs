//! A server that answers as cheaply as it can. Of sends it takes the digests that the answer
//! has to show, and forgets the messages; receives get messages that lie ready, always the
//! same, and deletes take nothing away.
//!
//! It checks neither signatures nor limits. That is the testkit's server's part.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use md5::{Digest as _, Md5};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

use crate::Failure;
use crate::stored::{AttributesDigest, Stored};
use crate::tls::acceptor;

struct State {
    stored: Stored,
    /// The delay of every response.
    latency: Duration,
    /// The number of messages that clients have sent.
    received: AtomicU64,
}

impl State {
    fn new(latency: Duration) -> Arc<Self> {
        Arc::new(Self {
            stored: Stored::new(),
            latency,
            received: AtomicU64::new(0),
        })
    }
}

/// The server on a thread of this process. It stops when dropped.
pub(crate) struct Queue {
    pub(crate) addr: SocketAddr,
    state: Arc<State>,
    _stop: oneshot::Sender<()>,
}

impl Queue {
    pub(crate) fn start(latency: Duration) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", 0)))?;
        let addr = listener.local_addr()?;
        let state = State::new(latency);
        let (stop, stopped) = oneshot::channel();
        let serving = accept(listener, None, Arc::clone(&state));
        std::thread::spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    Err(error) = serving => eprintln!("the queue server failed: {error}"),
                    _ = stopped => {}
                }
            });
        });
        Ok(Self {
            addr,
            state,
            _stop: stop,
        })
    }

    pub(crate) fn received(&self) -> u64 {
        self.state.received.load(Ordering::Relaxed)
    }
}

/// Serves on a free port, whose address is the first line printed, until the standard
/// input ends: the parent is gone then.
pub(crate) async fn serve(tls: Option<&Path>) -> Result<(), Failure> {
    let acceptor = tls.map(acceptor).transpose()?;
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    let mut output = std::io::stdout();
    writeln!(output, "{}", listener.local_addr()?)?;
    output.flush()?;
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(0);
    });
    accept(listener, acceptor, State::new(Duration::ZERO)).await
}

async fn accept(
    listener: TcpListener,
    acceptor: Option<TlsAcceptor>,
    state: Arc<State>,
) -> Result<(), Failure> {
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let (acceptor, state) = (acceptor.clone(), Arc::clone(&state));
        tokio::spawn(async move {
            match acceptor {
                None => connection(stream, &state).await,
                Some(acceptor) => match acceptor.accept(stream).await {
                    Ok(stream) => connection(stream, &state).await,
                    Err(error) => eprintln!("server: no TLS: {error}"),
                },
            }
        });
    }
}

async fn connection(stream: impl AsyncRead + AsyncWrite + Unpin, state: &State) {
    let served = http1::Builder::new()
        .serve_connection(
            TokioIo::new(stream),
            service_fn(|request| answer(state, request)),
        )
        .await;
    // A client that goes away is no fault.
    drop(served);
}

async fn answer(
    state: &State,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let target = head.headers.get("x-amz-target");
    let operation = target
        .and_then(|target| target.to_str().ok()?.strip_prefix("AmazonSQS."))
        .unwrap_or_default();
    let reply = match body.collect().await {
        Ok(body) => reply(state, operation, &body.to_bytes()),
        Err(_) => None,
    };
    if !state.latency.is_zero() {
        tokio::time::sleep(state.latency).await;
    }
    let (status, reply) = match reply {
        Some(reply) => (StatusCode::OK, reply),
        None => (
            StatusCode::BAD_REQUEST,
            Bytes::from_static(b"{\"__type\":\"com.amazonaws.sqs#InvalidParameterValue\"}"),
        ),
    };
    let mut response = Response::new(Full::new(reply));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        HeaderValue::from_static("application/x-amz-json-1.0"),
    );
    headers.insert(
        "x-amzn-requestid",
        HeaderValue::from_static("5ad1f5a3-3d2c-5b1e-9d10-6f2a7c55e901"),
    );
    Ok(response)
}

#[derive(Deserialize)]
struct BatchRequest<'a> {
    #[serde(rename = "Entries", borrow)]
    entries: Vec<BatchEntry<'a>>,
}

#[derive(Deserialize)]
struct BatchEntry<'a> {
    #[serde(rename = "Id", borrow)]
    id: Cow<'a, str>,
    #[serde(rename = "MessageBody", borrow)]
    body: Cow<'a, str>,
    #[serde(rename = "MessageAttributes", borrow, default)]
    attributes: Attributes<'a>,
}

#[derive(Deserialize)]
struct SingleRequest<'a> {
    #[serde(rename = "MessageBody", borrow)]
    body: Cow<'a, str>,
    #[serde(rename = "MessageAttributes", borrow, default)]
    attributes: Attributes<'a>,
}

#[derive(Deserialize)]
struct ChangeRequest<'a> {
    #[serde(rename = "Entries", borrow)]
    entries: Vec<ChangeEntry<'a>>,
}

#[derive(Deserialize)]
struct ChangeEntry<'a> {
    #[serde(rename = "Id", borrow)]
    id: Cow<'a, str>,
}

/// By name, which is the order of their digest. Names never need an escape.
type Attributes<'a> = BTreeMap<&'a str, Attribute<'a>>;

#[derive(Deserialize)]
struct Attribute<'a> {
    #[serde(rename = "DataType", borrow)]
    data_type: Cow<'a, str>,
    #[serde(rename = "StringValue", borrow)]
    value: Cow<'a, str>,
}

fn reply(state: &State, operation: &str, body: &[u8]) -> Option<Bytes> {
    match operation {
        "SendMessage" => sent(state, body),
        "SendMessageBatch" => batch_sent(state, body),
        "ReceiveMessage" => state.stored.answer(body),
        "DeleteMessage" | "ChangeMessageVisibility" => Some(Bytes::from_static(b"{}")),
        "DeleteMessageBatch" | "ChangeMessageVisibilityBatch" => batch_changed(body),
        "GetQueueAttributes" => Some(Bytes::from_static(
            b"{\"Attributes\":{\"QueueArn\":\"arn:aws:sqs:us-east-1:000000000000:hooks\",\
              \"VisibilityTimeout\":\"30\"}}",
        )),
        _ => None,
    }
}

fn sent(state: &State, body: &[u8]) -> Option<Bytes> {
    let request: SingleRequest<'_> = serde_json::from_slice(body).ok()?;
    let mut out = String::with_capacity(256);
    out.push('{');
    push_stored(state, &mut out, &request.body, &request.attributes);
    out.push('}');
    Some(out.into())
}

fn batch_sent(state: &State, body: &[u8]) -> Option<Bytes> {
    let request: BatchRequest<'_> = serde_json::from_slice(body).ok()?;
    let mut out = String::with_capacity(2_048);
    out.push_str("{\"Successful\":[");
    for (index, entry) in request.entries.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        let _ = write!(out, "{{\"Id\":\"{}\",", entry.id);
        push_stored(state, &mut out, &entry.body, &entry.attributes);
        out.push('}');
    }
    out.push_str("]}");
    Some(out.into())
}

/// Whatever is changed about messages, it is done.
fn batch_changed(body: &[u8]) -> Option<Bytes> {
    let request: ChangeRequest<'_> = serde_json::from_slice(body).ok()?;
    let mut out = String::with_capacity(256);
    out.push_str("{\"Successful\":[");
    for (index, entry) in request.entries.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        let _ = write!(out, "{{\"Id\":\"{}\"}}", entry.id);
    }
    out.push_str("]}");
    Some(out.into())
}

fn push_stored(state: &State, out: &mut String, body: &str, attributes: &Attributes<'_>) {
    let number = state.received.fetch_add(1, Ordering::Relaxed);
    let _ = write!(
        out,
        "\"MessageId\":\"b81f4f5c-0000-4000-8000-{number:012x}\",\"MD5OfMessageBody\":\"{}\"",
        hex::encode(Md5::digest(body))
    );
    if attributes.is_empty() {
        return;
    }
    let mut digest = AttributesDigest::default();
    for (name, attribute) in attributes {
        digest.update(name, &attribute.data_type, &attribute.value);
    }
    let _ = write!(out, ",\"MD5OfMessageAttributes\":\"{}\"", digest.finish());
}
