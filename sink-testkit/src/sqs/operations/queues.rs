//! Operations on queues as a whole, and on their attributes.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Call, NoMembers, Output, Request, parse};
use crate::sqs::answer::{
    ErrorCode, ServiceError, invalid_parameter, missing_parameter, queue_does_not_exist,
};
use crate::sqs::clock::Timestamp;
use crate::sqs::limits::{COOL_DOWN, FIFO_SUFFIX, in_range, is_queue_name};
use crate::sqs::mode::Mode;
use crate::sqs::queue_attributes::{QueueAttributes, bad_name, is_known};
use crate::sqs::realism::Treatment;
use crate::sqs::state::State;
use crate::sqs::tags::{Tags, WireTags};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Create {
    queue_name: Option<String>,
    attributes: Option<BTreeMap<String, String>>,
    /// This is the only member that SQS spells in lower case.
    #[serde(rename = "tags")]
    tags: Option<WireTags>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GetUrl {
    queue_name: Option<String>,
    #[serde(rename = "QueueOwnerAWSAccountId")]
    owner: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct List {
    queue_name_prefix: Option<String>,
    max_results: Option<i64>,
    next_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GetAttributes {
    attribute_names: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SetAttributes {
    attributes: Option<BTreeMap<String, String>>,
}

pub(super) fn create(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let input: Create = parse(request.into())?;
    let name = input.queue_name.unwrap_or_default();
    let attributes = input.attributes.unwrap_or_default();
    let tags = Tags::default().with(input.tags.unwrap_or_default())?;
    create_queue(state, &name, &attributes, tags, call.now)?;
    Ok(json!({ "QueueUrl": state.site.queue_url(&name, call.caller) }))
}

/// Creates a queue, unless it already exists with these attributes and tags.
pub(crate) fn create_queue(
    state: &mut State,
    name: &str,
    attributes: &BTreeMap<String, String>,
    tags: Tags,
    now: Timestamp,
) -> Result<(), ServiceError> {
    if !is_queue_name(name) {
        return Err(invalid_parameter(
            "a queue's name is 1 to 80 letters, digits, hyphens and underscores, with .fifo behind \
             them for a FIFO queue",
        ));
    }
    let is_fifo = attributes
        .get("FifoQueue")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if is_fifo != name.ends_with(FIFO_SUFFIX) {
        return Err(invalid_parameter(
            "a FIFO queue has a name that ends in .fifo and the attribute FifoQueue, other queues have neither",
        ));
    }

    let wanted = QueueAttributes::new(is_fifo).with(attributes)?;
    if let Some(queue) = state.queues.get(name) {
        if queue.attributes.with(attributes)?.normalized() != queue.attributes.normalized() {
            return Err(ServiceError::new(
                ErrorCode::QueueNameExists,
                format!("a queue named {name} exists with other attributes"),
            ));
        }
        if state.site.mode == Mode::Strict && !tags.is_empty() && tags != queue.tags {
            return Err(ServiceError::new(
                ErrorCode::QueueNameExists,
                format!("a queue named {name} exists with other tags"),
            ));
        }
        return Ok(());
    }

    if state.was_deleted_recently(name, now) {
        return Err(ServiceError::new(
            ErrorCode::QueueDeletedRecently,
            "a queue of this name was deleted less than 60 seconds ago",
        ));
    }
    state.check_redrive(name, &wanted)?;
    state.insert_queue(name, wanted, tags, now);
    Ok(())
}

pub(super) fn get_url(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let input: GetUrl = parse(request.into())?;
    let name = input.queue_name.filter(|name| !name.is_empty());
    let name = name.ok_or_else(|| invalid_parameter("QueueName must be given"))?;
    let is_ours = input.owner.is_none_or(|owner| owner == state.site.account);
    if !is_ours || !state.queues.contains_key(&name) {
        return Err(queue_does_not_exist());
    }
    Ok(json!({ "QueueUrl": state.site.queue_url(&name, call.caller) }))
}

pub(super) fn list(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let input: List = parse(request.into())?;
    let maximum = in_range("MaxResults", input.max_results, 1..=1_000)?;
    let page = usize::try_from(maximum.unwrap_or(1_000)).unwrap_or_default();
    let prefix = input.queue_name_prefix.unwrap_or_default();
    let from = match &input.next_token {
        Some(_) if maximum.is_none() => {
            return Err(invalid_parameter("NextToken goes with MaxResults"));
        }
        Some(token) => Excluded(read_token(token)?),
        None => Unbounded,
    };

    let names = state.queues.range((from, Unbounded)).map(|(name, _)| name);
    let mut names = names.filter(|name| name.starts_with(&prefix));
    let shown: Vec<&String> = names.by_ref().take(page).collect();

    let mut answer = json!({});
    // SQS returns a token for the next page only if the request has MaxResults.
    if maximum.is_some()
        && names.next().is_some()
        && let Some(last) = shown.last()
    {
        answer["NextToken"] = STANDARD.encode(last).into();
    }
    if !shown.is_empty() {
        let urls = shown
            .into_iter()
            .map(|name| state.site.queue_url(name, call.caller));
        answer["QueueUrls"] = urls.collect();
    }
    Ok(answer)
}

fn read_token(token: &str) -> Result<String, ServiceError> {
    let name = STANDARD.decode(token).ok();
    name.and_then(|name| String::from_utf8(name).ok())
        .ok_or_else(|| invalid_parameter("NextToken is not one that a list gave"))
}

pub(super) fn purge(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, NoMembers {}) = call.read(state, request)?;
    let queue = state.queue(&name, call.now)?;
    let purged_at = queue.purged_at;
    if purged_at.is_some_and(|at| call.now.since(at) < COOL_DOWN) {
        return Err(ServiceError::new(
            ErrorCode::PurgeQueueInProgress,
            "the queue was purged less than 60 seconds ago",
        ));
    }
    queue.purge(call.now);
    Ok(Value::Null)
}

pub(super) fn delete(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, NoMembers {}) = call.read(state, request)?;
    state.remove_queue(&name, call.now);
    Ok(Value::Null)
}

pub(super) fn get_attributes(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, input): (String, GetAttributes) = call.read(state, request)?;
    let wanted = input.attribute_names.unwrap_or_default();
    if let Some(unknown) = wanted.iter().find(|name| !is_known(name)) {
        return Err(bad_name(unknown));
    }

    let arn = state.site.queue_arn(&name, call.caller);
    let queue = state.queue(&name, call.now)?;
    let counts = match call.treatment {
        Treatment::Exact => queue.counts(call.now),
        Treatment::Realistic => queue.realism.counts(),
    };
    let computed = [
        ("ApproximateNumberOfMessages", counts.visible.to_string()),
        (
            "ApproximateNumberOfMessagesDelayed",
            counts.delayed.to_string(),
        ),
        (
            "ApproximateNumberOfMessagesNotVisible",
            counts.in_flight.to_string(),
        ),
        ("CreatedTimestamp", queue.created_at.seconds().to_string()),
        (
            "LastModifiedTimestamp",
            queue.modified_at.seconds().to_string(),
        ),
        ("QueueArn", arn),
    ];

    let mut shown = match call.treatment {
        Treatment::Exact => queue.attributes.shown(),
        Treatment::Realistic => queue.attributes.normalized().shown(),
    };
    shown.extend(computed.map(|(name, value)| (name.to_owned(), value)));
    shown.retain(|name, _| {
        wanted
            .iter()
            .any(|wanted| wanted == "All" || wanted == name)
    });
    Ok(match shown.is_empty() {
        true => json!({}),
        false => json!({ "Attributes": shown }),
    })
}

pub(super) fn set_attributes(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, input): (String, SetAttributes) = call.read(state, request)?;
    let changes = input.attributes.unwrap_or_default();
    if changes.is_empty() {
        return Err(missing_parameter("Attributes"));
    }
    let changed = state.queue(&name, call.now)?.attributes.with(&changes)?;
    if changes.contains_key("RedrivePolicy") {
        state.check_redrive(&name, &changed)?;
    }
    let queue = state.queue(&name, call.now)?;
    queue.set_attributes(changed, call.now);
    Ok(Value::Null)
}
