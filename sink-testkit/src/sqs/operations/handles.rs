//! DeleteMessage, ChangeMessageVisibility, and their batches.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::batch::{Batch, execute_entries};
use super::{Call, Output, Request};
use crate::sqs::answer::{ServiceError, missing_parameter};
use crate::sqs::limits::{VISIBILITY, in_range};
use crate::sqs::queue::bad_handle;
use crate::sqs::realism::Treatment;
use crate::sqs::state::State;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Handle {
    receipt_handle: Option<String>,
    visibility_timeout: Option<i64>,
}

/// An action on the message that a receipt handle refers to.
type Work = fn(&mut State, Call<'_>, &str, &Handle) -> Result<(), ServiceError>;

pub(super) fn delete(state: &mut State, call: Call<'_>, request: Request) -> Output {
    one(state, call, request, delete_message)
}

pub(super) fn delete_batch(state: &mut State, call: Call<'_>, request: Request) -> Output {
    batch(state, call, request, delete_message)
}

pub(super) fn change_visibility(state: &mut State, call: Call<'_>, request: Request) -> Output {
    one(state, call, request, change_message_visibility)
}

pub(super) fn change_visibility_batch(
    state: &mut State,
    call: Call<'_>,
    request: Request,
) -> Output {
    batch(state, call, request, change_entry_visibility)
}

fn one(state: &mut State, call: Call<'_>, request: Request, work: Work) -> Output {
    let (queue, handle): (String, Handle) = call.read(state, request)?;
    handle.text()?;
    work(state, call, &queue, &handle)?;
    Ok(Value::Null)
}

fn batch(state: &mut State, call: Call<'_>, request: Request, work: Work) -> Output {
    let (queue, batch): (String, Batch<Handle>) = call.read(state, request)?;
    let entries = batch.check()?;
    for (_, handle) in &entries {
        handle.text()?;
    }
    execute_entries(entries, |handle| {
        work(state, call, &queue, &handle)?;
        Ok(Map::new())
    })
}

impl Handle {
    fn text(&self) -> Result<&str, ServiceError> {
        let text = self.receipt_handle.as_deref();
        text.filter(|text| !text.is_empty())
            .ok_or_else(|| missing_parameter("ReceiptHandle"))
    }
}

fn delete_message(
    state: &mut State,
    call: Call<'_>,
    queue: &str,
    handle: &Handle,
) -> Result<(), ServiceError> {
    let handle = state.handle(queue, handle.text()?)?;
    state.queue(queue, call.now)?.delete(handle, call.now)
}

/// SQS reports a deleted message with a different code in a batch than in a single request.
fn change_entry_visibility(
    state: &mut State,
    call: Call<'_>,
    queue: &str,
    handle: &Handle,
) -> Result<(), ServiceError> {
    let changed = change_message_visibility(state, call, queue, handle);
    if changed.is_err()
        && call.treatment == Treatment::Realistic
        && state.message_body(queue, handle.text()?).is_none()
    {
        return Err(bad_handle());
    }
    changed
}

fn change_message_visibility(
    state: &mut State,
    call: Call<'_>,
    queue: &str,
    handle: &Handle,
) -> Result<(), ServiceError> {
    const NAME: &str = "VisibilityTimeout";
    let seconds = handle.visibility_timeout;
    let seconds = seconds.ok_or_else(|| missing_parameter(NAME))?;
    let handle = state.handle(queue, handle.text()?)?;
    let seconds = in_range(NAME, Some(seconds), VISIBILITY)?.unwrap_or_default();
    let visibility = Duration::from_secs(seconds);
    let queue = state.queue(queue, call.now)?;
    queue.change_visibility(handle, visibility, call.now)
}
