//! Selects and validates the attributes of a message.

use std::borrow::Cow;

use dispatch_api::message::{Format, Message};
use dispatch_api::{Envelope, SinkError};

use crate::options::SinkConfig;
use crate::options::attributes::{
    MAX_ATTRIBUTES, OF_RAW_FORMAT, check_attribute, check_characters,
};
use crate::wire::TRACE_HEADER;

pub(super) type Attributes<'a> = Vec<(&'a str, Cow<'a, str>)>;

/// The data type of every attribute that this sink sends.
pub(super) const DATA_TYPE: &str = "String";

/// The attributes that yield to the caller's in the message format.
const OPTIONAL: [&str; 2] = ["ankusa_ordering_key", EVENT_TYPE];
const EVENT_TYPE: &str = "ankusa_event_type";
const TENANT: &str = "ankusa_tenant_id";

/// The attributes that yield last. Consumers route by the event type, and need
/// the id to tell a raw payload from a message that it resembles.
const PREFERRED: [&str; 2] = ["ankusa_id", EVENT_TYPE];

const MAX_TRACE_HEADER_BYTES: usize = 256;

/// Returns as many of the library's `standard` attributes as fit beside `body`, followed by the
/// message's `own` and the sink's fixed ones.
///
/// # Errors
///
/// Returns `Permanent` with code `InvalidAttribute`, `TooManyAttributes` or `InvalidCharacters`.
pub(super) fn select<'a>(
    config: &'a SinkConfig,
    body: &str,
    mut standard: Attributes<'a>,
    own: &'a [(String, String)],
) -> Result<Attributes<'a>, SinkError> {
    for (name, value) in own {
        check_attribute(name, value).map_err(|cause| {
            let text = format!("invalid attribute {name:?}: {cause}");
            SinkError::permanent("InvalidAttribute", text)
        })?;
    }

    let exceeds_limit = || {
        let bytes = added(config, own).map(|(name, value)| size(name, value));
        bytes.clone().count() > MAX_ATTRIBUTES
            || body.len() + bytes.sum::<usize>() > config.max_message_bytes
    };
    let omits_header = trace_header(config, own).is_some() && exceeds_limit();
    let added = added(config, own).filter(|(name, _)| !(omits_header && name == TRACE_HEADER));
    let count = added.clone().count();

    standard.retain(|(name, value)| {
        // SQS rejects an empty value.
        !value.is_empty()
            && (!Message::may_omit(name) || check_characters(value).is_ok())
            && added.clone().all(|(added, _)| added != name)
    });

    let is_raw = config.format == Format::Raw;
    let has_tenant = standard.iter().any(|(name, _)| *name == TENANT);
    let is_required = |name: &str| match is_raw {
        true => has_tenant && OF_RAW_FORMAT.contains(&name),
        false => !OPTIONAL.contains(&name),
    };
    let required = standard.iter().filter(|(name, _)| is_required(name));
    let required = required.count();
    if required + count > MAX_ATTRIBUTES {
        return Err(too_many(count, required, is_raw));
    }

    let taken: usize = added.clone().map(|(name, value)| size(name, value)).sum();
    let room = config.max_message_bytes.saturating_sub(body.len() + taken);
    let room = if is_raw { room } else { usize::MAX };
    make_fit(&mut standard, MAX_ATTRIBUTES - count, room, is_required);

    for (name, value) in &standard {
        check_characters(value).map_err(|cause| {
            SinkError::permanent("InvalidCharacters", format!("{name} {cause}"))
        })?;
    }

    standard.extend(added.map(|(name, value)| (&**name, Cow::Borrowed(&**value))));
    Ok(standard)
}

/// Omits attributes that are not required, until at most `slots` remain and fit into `room` bytes.
fn make_fit(
    standard: &mut Attributes<'_>,
    slots: usize,
    room: usize,
    is_required: impl Fn(&str) -> bool,
) {
    let is_kept_longest = |name: &str| is_required(name) || PREFERRED.contains(&name);
    let exceeds = |kept: &Attributes<'_>| kept.len() > slots || total_size(kept) > room;
    if !exceeds(standard) {
        return;
    }

    // An event type that cannot fit must not displace the others first.
    let kept_longest = standard.iter().filter(|(name, _)| is_kept_longest(name));
    let kept_bytes: usize = kept_longest.map(|(name, value)| size(name, value)).sum();
    if kept_bytes > room {
        standard.retain(|(name, _)| *name != EVENT_TYPE);
    }

    while exceeds(standard) {
        let ordinary = standard
            .iter()
            .rposition(|(name, _)| !is_kept_longest(name));
        let preferred = || standard.iter().rposition(|(name, _)| !is_required(name));
        let Some(last) = ordinary.or_else(preferred) else {
            return;
        };
        standard.remove(last);
    }
}

/// Returns the message's `own` attributes, and the sink's fixed ones that they do not replace.
fn added<'a>(
    config: &'a SinkConfig,
    own: &'a [(String, String)],
) -> impl Iterator<Item = &'a (String, String)> + Clone {
    let fixed = config.attributes.0.iter();
    own.iter()
        .chain(fixed.filter(|(name, _)| own.iter().all(|(own, _)| own != name)))
}

/// Returns the attribute of a plain message that is also sent as the system's trace header.
pub(super) fn trace_header<'a>(
    config: &'a SinkConfig,
    own: &'a [(String, String)],
) -> Option<&'a str> {
    let (_, header) = added(config, own).find(|(name, _)| name == TRACE_HEADER)?;
    (config.is_plain && is_trace_header(header)).then_some(header)
}

/// SQS rejects a message with a malformed X-Ray header, so a doubtful one stays an ordinary attribute.
fn is_trace_header(header: &str) -> bool {
    let is_hex =
        |text: &str, digits| text.len() == digits && text.bytes().all(|it| it.is_ascii_hexdigit());
    let is_field = |field: &str| match field.split_once('=') {
        Some(("Root", id)) => {
            let parts = id.strip_prefix("1-").and_then(|it| it.split_once('-'));
            parts.is_some_and(|(time, random)| is_hex(time, 8) && is_hex(random, 24))
        }
        Some(("Parent", id)) => is_hex(id, 16),
        Some(("Sampled", decision)) => matches!(decision, "0" | "1" | "?"),
        other => other.is_some() && field.bytes().all(|it| it.is_ascii_graphic()),
    };

    let mut fields = header.split_terminator(';');
    header.len() <= MAX_TRACE_HEADER_BYTES
        && fields.clone().any(|it| it.starts_with("Root="))
        && fields.all(is_field)
}

/// Returns the only standard attributes of a plain message: the envelope's trace context, unless
/// the caller has set its `own`.
pub(super) fn trace_context<'a>(
    envelope: &'a Envelope,
    own: &[(String, String)],
) -> Attributes<'a> {
    const NAMES: [&str; 2] = ["traceparent", "tracestate"];
    if own.iter().any(|(name, _)| NAMES.contains(&&**name)) {
        return Vec::new();
    }

    // A state means nothing without its parent.
    NAMES
        .into_iter()
        .zip([envelope.traceparent(), envelope.tracestate()])
        .map_while(|(name, value)| Some((name, Cow::Borrowed(value?))))
        .take_while(|(name, value)| check_attribute(name, value).is_ok())
        .collect()
}

/// Returns the bytes that SQS counts for these attributes, which exclude the request's escapes.
pub(super) fn total_size(attributes: &Attributes<'_>) -> usize {
    attributes
        .iter()
        .map(|(name, value)| size(name, value))
        .sum()
}

fn size(name: &str, value: &str) -> usize {
    name.len() + DATA_TYPE.len() + value.len()
}

fn too_many(count: usize, required: usize, is_raw: bool) -> SinkError {
    let mut text = format!("the message has {count} attributes, but SQS allows {MAX_ATTRIBUTES}");
    if required > 0 {
        text += &match is_raw {
            true => format!(", of which a tenant's message needs {required} to identify itself"),
            false => format!(", of which the message format uses {required}: use the raw format"),
        };
    }
    SinkError::permanent("TooManyAttributes", text)
}
