//! Handles one SQS request: fault, signature, operation, reply.

use std::fmt::Write as _;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use serde_json::{Map, Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::answer::{Answer, ErrorCode, ServiceError};
use super::fault::{Delivery, EntryFault, Fault};
use super::limits::MAX_REQUEST_BYTES;
use super::operations::{self, Call};
use super::query_protocol;
use super::queue_url::Caller;
use super::record::{Operation, RecordedRequest};
use super::shared::{Shared, lock};
use super::signature::{self, Verifier};
use super::state::random_id;

/// A way to end a connection instead of responding normally. It is returned as the HTTP service's
/// error.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Ending {
    /// The connection is reset.
    #[error("the connection is reset")]
    Reset,
    /// The connection stays open, and no response is sent.
    #[error("no answer is given")]
    Silence,
    /// These bytes are written, and then the connection is closed gracefully.
    #[error("the connection is closed")]
    Write(Bytes),
}

impl Ending {
    /// Writes a response with this `Content-Length` and this body, and then closes the connection
    /// without a `Connection: close` header.
    pub(crate) fn after(answer: &Answer, length: usize, body: &[u8]) -> Self {
        let mut head = format!(
            "HTTP/1.1 {}\r\n{CONTENT_LENGTH}: {length}\r\n",
            answer.status
        );
        let mut headers = answer.headers.clone();
        headers.remove(CONNECTION);
        headers.remove(CONTENT_LENGTH);
        for (name, value) in &headers {
            let value = String::from_utf8_lossy(value.as_bytes());
            // Writing to a `String` cannot fail.
            let _ = write!(head, "{name}: {value}\r\n");
        }
        Self::Write([head.as_bytes(), b"\r\n", body].concat().into())
    }

    pub(crate) async fn execute(self, mut stream: TcpStream) -> io::Result<()> {
        match self {
            // With a linger time of zero, closing the socket sends a reset.
            Self::Reset | Self::Silence => stream.set_zero_linger(),
            Self::Write(bytes) => {
                stream.write_all(&bytes).await?;
                stream.shutdown().await
            }
        }
    }
}

/// Returns the response to a request, or the way to end its connection instead.
pub(crate) async fn respond(
    shared: &Arc<Shared>,
    connection: u64,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Ending> {
    let (head, body) = request.into_parts();
    let body = read(body).await?;
    let exchange = Exchange::new(Arc::clone(shared), connection, head, body);

    let delivered = if exchange.operation() == Some(Operation::ReceiveMessage) {
        // A receive is cancelled with its connection, so that it takes no messages from other
        // clients.
        exchange.run().await
    } else {
        // Any other request is executed even if its client disconnects.
        let stopping = Arc::clone(shared);
        let task = tokio::spawn(async move {
            tokio::select! {
                delivered = exchange.run() => delivered,
                () = stopping.stopped() => Err(Ending::Reset),
            }
        });
        task.await.unwrap_or(Err(Ending::Reset))
    };

    match delivered {
        // The connection stays open too.
        Err(Ending::Silence) => std::future::pending().await,
        delivered => delivered,
    }
}

/// Reads a whole request body. An oversized body is drained, up to twice the limit, so that the
/// client can read the error response.
async fn read(mut body: Incoming) -> Result<Result<Bytes, ServiceError>, Ending> {
    let mut bytes = BytesMut::new();
    let mut excess_bytes = 0;
    while let Some(frame) = body.frame().await {
        // The client disconnected in the middle of its request.
        let frame = frame.map_err(|_| Ending::Reset)?;
        let data = frame.into_data().unwrap_or_default();
        if bytes.len() + data.len() <= MAX_REQUEST_BYTES {
            bytes.extend_from_slice(&data);
        } else {
            excess_bytes += data.len();
        }
        if excess_bytes > MAX_REQUEST_BYTES {
            break;
        }
    }

    if excess_bytes == 0 {
        return Ok(Ok(bytes.freeze()));
    }
    Ok(Err(ServiceError::new(
        ErrorCode::RequestEntityTooLarge,
        format!("a request body is at most {MAX_REQUEST_BYTES} bytes long"),
    )))
}

/// A completely received request, and the fault to inject into it.
struct Exchange {
    shared: Arc<Shared>,
    connection: u64,
    head: Parts,
    body: Result<Bytes, ServiceError>,
    /// The operation and the queue in the path, or the response that rejects the request.
    route: Result<(Operation, Option<String>), Box<Answer>>,
    fault: Fault,
    faulted: bool,
    /// The fault for each entry of a batch.
    entry_faults: Vec<Option<EntryFault>>,
    /// The request's number in the request log.
    number: usize,
}

impl Exchange {
    fn new(
        shared: Arc<Shared>,
        connection: u64,
        head: Parts,
        body: Result<Bytes, ServiceError>,
    ) -> Self {
        let route = route(&shared, &head);
        let operation = route.as_ref().ok().map(|(operation, _)| *operation);
        let bytes = body.clone().unwrap_or_default();
        let selected = operation.and_then(|operation| next_fault(&shared, operation, &bytes));
        let faulted = selected.is_some();
        let (fault, entry_faults) = selected.unwrap_or((Fault::normal(), Vec::new()));

        let number = lock(&shared.records).push(RecordedRequest {
            operation,
            line: format!("{} {}", head.method, head.uri),
            headers: head.headers.clone(),
            body: bytes,
            status: None,
            carried_out: false,
            faulted,
            connection,
            at: shared.clock.now(),
        });

        Self {
            shared,
            connection,
            head,
            body,
            route,
            fault,
            faulted,
            entry_faults,
            number,
        }
    }

    fn operation(&self) -> Option<Operation> {
        self.route.as_ref().ok().map(|(operation, _)| *operation)
    }

    async fn run(self) -> Result<Response<Full<Bytes>>, Ending> {
        if let Some(pause) = &self.fault.before {
            pause.pass().await;
        }

        let result = match self.fault.stores {
            true => self.execute().await,
            // The client never sees this response, because the fault replaces or suppresses it.
            false => Err(Answer::new(StatusCode::NOT_FOUND)),
        };
        self.record(|request| request.carried_out = result.is_ok());
        if let Some(pause) = &self.fault.after {
            pause.pass().await;
        }

        let mut answer = result.unwrap_or_else(|answer| answer);
        if let Delivery::Replaced(replacement) = &self.fault.delivery {
            answer = replacement.clone();
        }
        self.add_standard_headers(&mut answer);

        let (length, half) = (answer.body.len(), answer.body.len() / 2);
        let delivered = match self.fault.delivery {
            Delivery::Reset => Err(Ending::Reset),
            Delivery::Silence => Err(Ending::Silence),
            // The declared length has a minimum, so that an empty body is also truncated.
            Delivery::Cut => Err(Ending::after(&answer, length.max(64), &answer.body[..half])),
            Delivery::CloseAfter => Err(Ending::after(&answer, length, &answer.body)),
            Delivery::Normal | Delivery::Replaced(_) => {
                let mut response = Response::new(Full::new(answer.body));
                *response.status_mut() = answer.status;
                *response.headers_mut() = answer.headers;
                Ok(response)
            }
        };

        let is_answered = !matches!(delivered, Err(Ending::Reset | Ending::Silence));
        let status = is_answered.then_some(answer.status.as_u16());
        self.record(|request| request.status = status);
        tracing::debug!(
            operation = self.operation().map(Operation::name),
            status,
            connection = self.connection,
            faulted = self.faulted,
            "request"
        );
        delivered
    }

    fn record(&self, change: impl FnOnce(&mut RecordedRequest)) {
        if let Some(request) = lock(&self.shared.records).get_mut(self.number) {
            change(request);
        }
    }

    /// Executes the operation. Returns the response as `Err` if the operation was not executed.
    async fn execute(&self) -> Result<Answer, Answer> {
        let (operation, path_queue) = self.route.as_ref().map_err(|answer| (**answer).clone())?;
        let output = self.call(*operation, path_queue.as_deref()).await;
        output
            .map(|output| Answer::from(&output))
            .map_err(|error| Answer::from(&error))
    }

    async fn call(
        &self,
        operation: Operation,
        path_queue: Option<&str>,
    ) -> Result<Value, ServiceError> {
        let shared = &self.shared;
        let body = self.body.as_ref().map_err(ServiceError::clone)?;
        let caller = Caller {
            host: text(&self.head.headers, "host"),
            region: signature::region(&self.head),
        };
        if shared.verify_signatures {
            let verifier = Verifier {
                known: &lock(&shared.credentials),
                region: shared.site.region_for(caller),
                mode: shared.site.mode,
            };
            verifier.verify(&self.head, body, shared.now())?;
        }

        let mut request = operations::parse_body(body)?;
        let entry_faults = self.remove_faulted_entries(&mut request);
        let call = Call {
            now: shared.now(),
            caller,
            trace_id: text(&self.head.headers, "x-amzn-trace-id"),
            path_queue,
            treatment: shared.treatment,
        };
        // If the faults removed every entry, skip the operation, which would reject an empty batch.
        let is_empty = request
            .get("Entries")
            .is_some_and(|left| *left == json!([]));
        let mut output = if is_empty && !entry_faults.is_empty() {
            json!({})
        } else {
            operations::run(shared, operation, call, request).await?
        };

        if let Value::Object(answer) = &mut output {
            for (id, fault) in entry_faults {
                fault.change(&id, answer);
            }
            self.fault.change(answer);
        }
        Ok(output)
    }

    /// Removes the batch entries that a fault prevents from being executed. Returns every entry
    /// fault with the id of its entry.
    fn remove_faulted_entries(
        &self,
        request: &mut Map<String, Value>,
    ) -> Vec<(String, EntryFault)> {
        let mut faults_by_id = Vec::new();
        let mut faults = self.entry_faults.iter();
        if let Some(Value::Array(entries)) = request.get_mut("Entries") {
            entries.retain(|entry| {
                let Some(Some(fault)) = faults.next() else {
                    return true;
                };
                let id = entry["Id"].as_str().unwrap_or_default();
                faults_by_id.push((id.to_owned(), fault.clone()));
                fault.stores()
            });
        }
        faults_by_id
    }

    /// Adds the standard response headers, unless the test has set them.
    fn add_standard_headers(&self, answer: &mut Answer) {
        let id = answer.has_request_id.then(random_id);
        for (name, value) in [
            (DATE, self.shared.date()),
            (HeaderName::from_static("x-amzn-requestid"), id),
        ] {
            if let Some(Ok(value)) = value.map(HeaderValue::try_from) {
                answer.headers.entry(name).or_insert(value);
            }
        }
    }
}

/// Returns the next fault for a request, and the fault for each entry of its batch.
fn next_fault(
    shared: &Shared,
    operation: Operation,
    body: &[u8],
) -> Option<(Fault, Vec<Option<EntryFault>>)> {
    if lock(&shared.faults).is_empty() {
        return None;
    }

    let request: Value = serde_json::from_slice(body).unwrap_or_default();
    let queue = request["QueueUrl"].as_str().unwrap_or_default();
    let queue = queue.rsplit('/').next().unwrap_or_default();
    let is_batch_of_one = operation == Operation::ChangeMessageVisibility;
    let entries = match is_batch_of_one {
        true => std::slice::from_ref(&request),
        false => request["Entries"].as_array().map_or(&[][..], Vec::as_slice),
    };
    let bodies: Vec<String> = entries
        .iter()
        .map(|entry| match entry["ReceiptHandle"].as_str() {
            Some(handle) => shared.state().message_body(queue, handle),
            None => entry["MessageBody"].as_str().map(str::to_owned),
        })
        .map(Option::unwrap_or_default)
        .collect();

    let fault = lock(&shared.faults).next(operation, &request, &bodies)?;
    let entry_faults = fault.entry_faults(&bodies);
    Some(match (is_batch_of_one, &*entry_faults) {
        (false, _) => (fault, entry_faults),
        (true, [Some(EntryFault::Failed(code, is_sender_fault))]) => {
            let status = match is_sender_fault {
                true => StatusCode::BAD_REQUEST,
                false => StatusCode::INTERNAL_SERVER_ERROR,
            };
            (Fault::answer(Answer::error_named(code, status)), Vec::new())
        }
        (true, _) => (fault, Vec::new()),
    })
}

/// Returns a request's operation and, unless it was posted to `/`, the queue that its path names.
fn route(shared: &Shared, head: &Parts) -> Result<(Operation, Option<String>), Box<Answer>> {
    let content_type = text(&head.headers, CONTENT_TYPE.as_str()).unwrap_or_default();
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if query_protocol::is_used_by(head, media_type) {
        return Err(query_protocol::rejection().into());
    }

    let path = head.uri.path();
    // An SDK appends a slash to its endpoint, which may be a queue's URL.
    let path_queue = match path.split('/').collect::<Vec<_>>()[..] {
        ["", owner, name] | ["", owner, name, ""] if shared.site.is_owner(owner) => Some(name),
        _ => None,
    };
    let path_queue = path_queue.filter(|name| shared.state().queues.contains_key(*name));
    let is_found = path == "/" || path_queue.is_some();
    if !is_found || head.method != Method::POST || head.uri.query().is_some() {
        let mut answer = Answer::new(StatusCode::NOT_FOUND);
        answer.has_request_id = true;
        return Err(answer.into());
    }

    text(&head.headers, "x-amz-target")
        .and_then(Operation::from_target)
        .filter(|_| media_type.eq_ignore_ascii_case("application/x-amz-json-1.0"))
        .map(|operation| (operation, path_queue.map(str::to_owned)))
        .ok_or_else(|| {
            let problem = "x-amz-target names no operation that this test server implements, or \
                           the content type is not application/x-amz-json-1.0";
            let error = ServiceError::new(ErrorCode::UnknownOperation, problem);
            Box::new(Answer::from(&error))
        })
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
