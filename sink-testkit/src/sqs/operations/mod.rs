//! Executes SQS operations. Each takes the JSON of a request and returns the JSON of the response.
//! Null stands for an empty response body.

mod batch;
mod handles;
mod queues;
mod receive;
mod send;
mod tags;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::answer::{ErrorCode, ServiceError, queue_does_not_exist};
use super::clock::Timestamp;
use super::queue_url::Caller;
use super::realism::Treatment;
use super::record::Operation;
use super::shared::Shared;
use super::state::State;

pub(crate) use queues::create_queue;

/// The members of a request.
pub(crate) type Request = Map<String, Value>;

/// The input of an operation that takes only a queue URL.
#[derive(Deserialize)]
struct NoMembers {}

/// The response body of an operation, or its error.
type Output = Result<Value, ServiceError>;

/// The context of a request, apart from its body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    pub(crate) now: Timestamp,
    pub(crate) caller: Caller<'a>,
    /// The request's `X-Amzn-Trace-Id`.
    pub(crate) trace_id: Option<&'a str>,
    /// The queue that the request's path names, or `None` if the path is `/`.
    pub(crate) path_queue: Option<&'a str>,
    pub(crate) treatment: Treatment,
}

pub(crate) async fn run(
    shared: &Shared,
    operation: Operation,
    call: Call<'_>,
    request: Request,
) -> Output {
    let url = request.get("QueueUrl").and_then(Value::as_str);
    let url = url.filter(|_| call.treatment == Treatment::Realistic);
    let name = url.and_then(|url| shared.site.name_in_url(url, call.caller.host).ok());
    let Some(name) = name.map(str::to_owned) else {
        return execute(shared, operation, call, request).await;
    };

    if let Ok(queue) = shared.state().queue(&name, call.now) {
        queue.admit(operation, call.now)?;
    }
    let mut output = execute(shared, operation, call, request).await?;

    for list in ["Successful", "Failed"] {
        if let Some(Value::Array(results)) = output.get_mut(list)
            && let Some(queue) = shared.state().queues.get_mut(&name)
        {
            queue.realism.shuffle(results);
        }
    }
    Ok(output)
}

async fn execute(
    shared: &Shared,
    operation: Operation,
    call: Call<'_>,
    request: Request,
) -> Output {
    if operation == Operation::ReceiveMessage {
        return receive::receive(shared, call, request).await;
    }

    let output = {
        let state = &mut *shared.state();
        match operation {
            Operation::ChangeMessageVisibility => handles::change_visibility(state, call, request),
            Operation::ChangeMessageVisibilityBatch => {
                handles::change_visibility_batch(state, call, request)
            }
            Operation::CreateQueue => queues::create(state, call, request),
            Operation::DeleteMessage => handles::delete(state, call, request),
            Operation::DeleteMessageBatch => handles::delete_batch(state, call, request),
            Operation::DeleteQueue => queues::delete(state, call, request),
            Operation::GetQueueAttributes => queues::get_attributes(state, call, request),
            Operation::GetQueueUrl => queues::get_url(state, call, request),
            Operation::ListQueueTags => tags::list(state, call, request),
            Operation::ListQueues => queues::list(state, call, request),
            Operation::PurgeQueue => queues::purge(state, call, request),
            Operation::ReceiveMessage => Ok(Value::Null),
            Operation::SendMessage => send::send(state, call, request),
            Operation::SendMessageBatch => send::send_batch(state, call, request),
            Operation::SetQueueAttributes => queues::set_attributes(state, call, request),
            Operation::TagQueue => tags::tag(state, call, request),
            Operation::UntagQueue => tags::untag(state, call, request),
        }
    };

    // Wake the long polls, because the operation may have made a message available.
    shared.changes.send_replace(());
    output
}

impl Call<'_> {
    /// Parses a request for an existing queue. Returns the queue's name and the operation's input.
    fn read<T: DeserializeOwned>(
        self,
        state: &State,
        mut request: Request,
    ) -> Result<(String, T), ServiceError> {
        let url = request.remove("QueueUrl").unwrap_or_default();
        let url = parse::<Option<String>>(url)?.unwrap_or_default();
        let input = parse(Value::Object(request))?;
        let name = state.site.name_in_url(&url, self.caller.host)?;
        let posted_elsewhere = self.path_queue.is_some_and(|posted_to| posted_to != name);
        if posted_elsewhere || !state.queues.contains_key(name) {
            return Err(queue_does_not_exist());
        }
        Ok((name.to_owned(), input))
    }
}

/// Reads a request body.
pub(crate) fn parse_body(body: &[u8]) -> Result<Request, ServiceError> {
    serde_json::from_slice(body).map_err(malformed)
}

/// Parses an operation's input. Unknown members are ignored.
fn parse<T: DeserializeOwned>(value: Value) -> Result<T, ServiceError> {
    T::deserialize(value).map_err(malformed)
}

fn malformed(error: serde_json::Error) -> ServiceError {
    let message = format!("the body is not the JSON object of a request: {error}");
    ServiceError::new(ErrorCode::Serialization, message)
}
