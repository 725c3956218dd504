//! Selects and validates the attributes of a message.

use std::borrow::Cow;

use dispatch_api::SinkError;
use dispatch_api::message::{Format, Message};

use crate::options::attributes::{MAX_ATTRIBUTES, check_attribute, check_characters};

pub(super) type Attributes<'a> = Vec<(&'a str, Cow<'a, str>)>;

/// The attributes that yield to the caller's in the message format. In the raw format, all do.
const OPTIONAL: [&str; 2] = ["ankusa_ordering_key", "ankusa_event_type"];

/// Returns as many of the standard attributes as fit, followed by the message's own and the sink's
/// `fixed` ones.
///
/// # Errors
///
/// Returns `Permanent` with code `InvalidAttribute`, `TooManyAttributes` or `InvalidCharacters`.
pub(super) fn select<'a>(
    message: &'a Message<'_>,
    fixed: &'a [(String, String)],
) -> Result<Attributes<'a>, SinkError> {
    let own = message.own_attributes();
    for (name, value) in own {
        check_attribute(name, value).map_err(|cause| {
            let text = format!("invalid attribute {name:?}: {cause}");
            SinkError::permanent("InvalidAttribute", text)
        })?;
    }
    let is_replaced = |name| own.iter().any(|(own, _)| own == name);
    let fixed = fixed.iter().filter(|(name, _)| !is_replaced(name));
    let added = own.iter().chain(fixed);
    let count = added.clone().count();

    let mut attributes: Attributes<'a> = message.attributes();
    attributes.retain(|(name, value)| {
        // SQS rejects an empty value.
        !value.is_empty()
            && (!Message::may_omit(name) || check_characters(value).is_ok())
            && added.clone().all(|(added, _)| added != name)
    });
    let is_required = |name: &str| message.format == Format::Message && !OPTIONAL.contains(&name);
    let required = attributes.iter().filter(|(name, _)| is_required(name));
    let required = required.count();
    if required + count > MAX_ATTRIBUTES {
        return Err(too_many(count, required));
    }
    attributes.truncate(MAX_ATTRIBUTES - count);
    for (name, value) in &attributes {
        check_characters(value).map_err(|cause| {
            SinkError::permanent("InvalidCharacters", format!("{name} {cause}"))
        })?;
    }
    attributes.extend(added.map(|(name, value)| (&**name, Cow::Borrowed(&**value))));
    Ok(attributes)
}

fn too_many(count: usize, required: usize) -> SinkError {
    let mut text = format!("the message has {count} attributes, but SQS allows {MAX_ATTRIBUTES}");
    if required > 0 {
        text += &format!(", of which the message format uses {required}: use the raw format");
    }
    SinkError::permanent("TooManyAttributes", text)
}
