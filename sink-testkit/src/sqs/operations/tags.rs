//! TagQueue, UntagQueue and ListQueueTags.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Call, NoMembers, Output, Request};
use crate::sqs::answer::{invalid_parameter, missing_parameter};
use crate::sqs::state::State;
use crate::sqs::tags::WireTags;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tag {
    tags: Option<WireTags>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Untag {
    tag_keys: Option<Vec<String>>,
}

pub(super) fn tag(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, input): (String, Tag) = call.read(state, request)?;
    let added = input.tags.filter(|tags| !tags.is_empty());
    let added = added.ok_or_else(|| missing_parameter("Tags"))?;
    let queue = state.queue(&name, call.now)?;
    queue.tags = queue.tags.with(added)?;
    Ok(Value::Null)
}

pub(super) fn untag(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, input): (String, Untag) = call.read(state, request)?;
    let keys = input.tag_keys.filter(|keys| !keys.is_empty());
    let keys = keys.ok_or_else(|| invalid_parameter("TagKeys must contain at least one key"))?;
    let queue = state.queue(&name, call.now)?;
    queue.tags = queue.tags.without(&keys)?;
    Ok(Value::Null)
}

pub(super) fn list(state: &mut State, call: Call<'_>, request: Request) -> Output {
    let (name, NoMembers {}) = call.read(state, request)?;
    let tags = &state.queue(&name, call.now)?.tags;
    Ok(match tags.is_empty() {
        true => json!({}),
        false => json!({ "Tags": tags }),
    })
}
