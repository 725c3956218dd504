//! A server that answers as cheaply as it can. Of sends it takes the digests that the answer
//! has to show, and forgets the messages.
//!
//! It checks neither signatures nor limits. That is the testkit's server's part.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use md5::{Digest as _, Md5};
use serde::Deserialize;
use tokio::net::TcpListener;

use crate::Failure;
use crate::listener::{self, Handler};
use crate::tls::acceptor;

/// The response to `GetQueueAttributes`.
pub(crate) const QUEUE_ATTRIBUTES: &[u8] =
    br#"{"Attributes":{"QueueArn":"arn:aws:sqs:us-east-1:000000000000:hooks","VisibilityTimeout":"30"}}"#;

pub(crate) struct Queue {
    /// The number of messages that clients have sent.
    received: AtomicU64,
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
    listener::serve(listener, acceptor, Queue::new()).await
}

impl Queue {
    pub(crate) fn new() -> Self {
        Self {
            received: AtomicU64::new(0),
        }
    }

    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    pub(crate) fn respond(&self, request: &Request<Bytes>) -> Response<Bytes> {
        response(match operation(request) {
            "SendMessage" => sent(self, request.body()),
            "SendMessageBatch" => batch_sent(self, request.body()),
            "GetQueueAttributes" => Some(Bytes::from_static(QUEUE_ATTRIBUTES)),
            _ => None,
        })
    }
}

/// Returns the name of the requested SQS operation, or an empty string.
pub(crate) fn operation(request: &Request<Bytes>) -> &str {
    let target = request.headers().get("x-amz-target");
    target
        .and_then(|target| target.to_str().ok()?.strip_prefix("AmazonSQS."))
        .unwrap_or_default()
}

/// Creates a successful response with this body, or an error if there is none.
pub(crate) fn response(body: Option<Bytes>) -> Response<Bytes> {
    let (status, body) = match body {
        Some(body) => (StatusCode::OK, body),
        None => (
            StatusCode::BAD_REQUEST,
            Bytes::from_static(b"{\"__type\":\"com.amazonaws.sqs#InvalidParameterValue\"}"),
        ),
    };
    let mut response = Response::new(body);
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
    response
}

impl Handler for Queue {
    async fn handle(&self, request: Request<Bytes>) -> Response<Bytes> {
        self.respond(&request)
    }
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

fn sent(queue: &Queue, body: &[u8]) -> Option<Bytes> {
    let request: SingleRequest<'_> = serde_json::from_slice(body).ok()?;
    let mut out = String::with_capacity(256);
    out.push('{');
    push_stored(queue, &mut out, &request.body, &request.attributes);
    out.push('}');
    Some(out.into())
}

fn batch_sent(queue: &Queue, body: &[u8]) -> Option<Bytes> {
    let request: BatchRequest<'_> = serde_json::from_slice(body).ok()?;
    let mut out = String::with_capacity(2_048);
    out.push_str("{\"Successful\":[");
    for (index, entry) in request.entries.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        let _ = write!(out, "{{\"Id\":\"{}\",", entry.id);
        push_stored(queue, &mut out, &entry.body, &entry.attributes);
        out.push('}');
    }
    out.push_str("]}");
    Some(out.into())
}

/// Whatever is changed about messages, it is done.
pub(crate) fn batch_changed(body: &[u8]) -> Option<Bytes> {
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

fn push_stored(queue: &Queue, out: &mut String, body: &str, attributes: &Attributes<'_>) {
    let number = queue.received.fetch_add(1, Ordering::Relaxed);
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

/// The digest of attributes, which are given in the order of their names.
#[derive(Default)]
pub(crate) struct AttributesDigest(Md5);

impl AttributesDigest {
    /// Takes one attribute of a type of text.
    pub(crate) fn update(&mut self, name: &str, data_type: &str, value: &str) {
        self.update_with_length(name);
        self.update_with_length(data_type);
        self.0.update([1]);
        self.update_with_length(value);
    }

    fn update_with_length(&mut self, text: &str) {
        let length = u32::try_from(text.len()).unwrap_or(u32::MAX);
        self.0.update(length.to_be_bytes());
        self.0.update(text);
    }

    /// The digest as hex.
    pub(crate) fn finish(self) -> String {
        hex::encode(self.0.finalize())
    }
}
