//! Test helpers, including a client for the JSON protocol. The client does not sign requests.
//! Signatures are tested in `src/sqs/signature.rs`, in `development.rs` and with real clients.

use reqwest::header::HeaderMap;
use serde_json::{Value, json};
use sink_testkit::sqs::{SqsServer, SqsServerBuilder};

#[derive(Clone)]
pub(crate) struct Client {
    http: reqwest::Client,
    endpoint: String,
}

impl Client {
    pub(crate) fn of(server: &SqsServer) -> Self {
        Self::with_headers(server, HeaderMap::new())
    }

    pub(crate) fn with_headers(server: &SqsServer, headers: HeaderMap) -> Self {
        let http = reqwest::Client::builder()
            .no_proxy()
            .default_headers(headers);
        let http = http.redirect(reqwest::redirect::Policy::none());
        Self {
            http: http.build().unwrap(),
            endpoint: server.endpoint(),
        }
    }

    /// Posts an arbitrary body to an arbitrary path.
    pub(crate) async fn post(
        &self,
        path: &str,
        operation: &str,
        body: String,
    ) -> Result<Reply, reqwest::Error> {
        let request = self
            .http
            .post(format!("{}{path}", self.endpoint))
            .header("content-type", "application/x-amz-json-1.0")
            .header("x-amz-target", format!("AmazonSQS.{operation}"))
            .body(body);
        let response = request.send().await?;
        Ok(Reply {
            status: response.status().as_u16(),
            headers: response.headers().clone(),
            body: response.bytes().await?.to_vec(),
        })
    }

    pub(crate) async fn call(&self, operation: &str, body: Value) -> Reply {
        self.post("/", operation, body.to_string()).await.unwrap()
    }

    /// Calls an operation on a queue, which is identified by its bare name.
    pub(crate) async fn on(&self, queue: &str, operation: &str, mut body: Value) -> Reply {
        body["QueueUrl"] = queue.into();
        self.call(operation, body).await
    }

    /// Sends a message to a standard queue.
    pub(crate) async fn put(&self, queue: &str, body: &str) {
        let request = json!({ "MessageBody": body });
        self.on(queue, "SendMessage", request).await.ok();
    }

    /// Sends a message to a FIFO queue, with the body as its deduplication id.
    pub(crate) async fn put_fifo(&self, queue: &str, group: &str, body: &str) {
        let request = json!({
            "MessageBody": body,
            "MessageGroupId": group,
            "MessageDeduplicationId": body,
        });
        self.on(queue, "SendMessage", request).await.ok();
    }

    /// Receives up to ten messages, with their system attributes.
    pub(crate) async fn take(&self, queue: &str) -> Vec<Value> {
        self.take_some(queue, 10).await
    }

    pub(crate) async fn take_some(&self, queue: &str, maximum: u32) -> Vec<Value> {
        let request = json!({
            "MaxNumberOfMessages": maximum,
            "MessageSystemAttributeNames": ["All"],
        });
        let answer = self.on(queue, "ReceiveMessage", request).await.ok();
        answer["Messages"].as_array().cloned().unwrap_or_default()
    }

    /// Sets one attribute of a queue.
    pub(crate) async fn set(&self, queue: &str, name: &str, value: &str) -> Reply {
        let request = json!({ "Attributes": { name: value } });
        self.on(queue, "SetQueueAttributes", request).await
    }

    pub(crate) async fn delete(&self, queue: &str, message: &Value) -> Reply {
        let request = json!({ "ReceiptHandle": message["ReceiptHandle"] });
        self.on(queue, "DeleteMessage", request).await
    }

    pub(crate) async fn hide(&self, queue: &str, message: &Value, seconds: i64) -> Reply {
        let request = json!({
            "ReceiptHandle": message["ReceiptHandle"],
            "VisibilityTimeout": seconds,
        });
        self.on(queue, "ChangeMessageVisibility", request).await
    }
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    /// Asserts that the response is successful, and returns its body. An empty body becomes null.
    #[track_caller]
    pub(crate) fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", String::from_utf8_lossy(&self.body));
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        value.map_or("", |value| value.to_str().unwrap())
    }

    /// Returns the status, and the part of the error's `__type` after the `#`.
    pub(crate) fn error(&self) -> (u16, String) {
        let body: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let name = body["__type"].as_str().unwrap_or_default();
        let name = name.rsplit('#').next().unwrap_or_default();
        (self.status, name.to_owned())
    }

    #[track_caller]
    pub(crate) fn assert_error(&self, status: u16, name: &str) {
        assert_eq!(self.error(), (status, name.to_owned()));
    }

    #[track_caller]
    pub(crate) fn assert_invalid_parameter(&self) {
        self.assert_error(400, "InvalidParameterValueException");
    }
}

/// Returns a builder for a server that does not verify signatures.
pub(crate) fn server() -> SqsServerBuilder {
    SqsServer::builder().verify_signatures(false)
}

/// A server with a standard queue `q`, and a client for it.
pub(crate) async fn standard() -> (SqsServer, Client) {
    let server = server().start().await.unwrap();
    server.create_queue("q", []).await.unwrap();
    let client = Client::of(&server);
    (server, client)
}

/// A server with a FIFO queue `q.fifo`, and a client for it.
pub(crate) async fn fifo() -> (SqsServer, Client) {
    let server = server().start().await.unwrap();
    let fifo = [("FifoQueue", "true")];
    server.create_queue("q.fifo", fifo).await.unwrap();
    let client = Client::of(&server);
    (server, client)
}

pub(crate) fn bodies(messages: &[Value]) -> Vec<&str> {
    let bodies = messages.iter();
    bodies
        .map(|message| message["Body"].as_str().unwrap())
        .collect()
}

/// Returns the bodies of all messages in a queue.
pub(crate) fn stored(server: &SqsServer, queue: &str) -> Vec<String> {
    let messages = server.messages(queue).unwrap();
    messages.into_iter().map(|message| message.body).collect()
}
