//! The rules of SQS for attributes and for text.

use std::fmt;

use dispatch_api::message::Format;
use dispatch_api::plugin::Problems;

/// The maximum number of attributes per message.
pub(crate) const MAX_ATTRIBUTES: usize = 10;

/// The number of attributes that the message format may need, on a replay of a hook with a tenant
/// and an event id.
const OF_MESSAGE_FORMAT: usize = 8;

/// The attributes without which a consumer cannot attribute a tenant's raw message.
pub(crate) const OF_RAW_FORMAT: [&str; 2] = ["ankusa_tenant_id", "ankusa_idempotency_key"];

/// The option `attributes`. `Debug` omits the values, because one may be a token.
#[derive(Clone, Default)]
pub(crate) struct FixedAttributes(pub(crate) Vec<(String, String)>);

impl fmt::Debug for FixedAttributes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.0.iter().map(|(name, _)| name))
            .finish()
    }
}

/// Validates the option `attributes`.
pub(crate) fn check_fixed(fixed: &[(String, String)], format: Format, problems: &mut Problems) {
    let (name, reserved) = match format {
        Format::Raw => ("raw", OF_RAW_FORMAT.len()),
        _ => ("message", OF_MESSAGE_FORMAT),
    };
    let max = MAX_ATTRIBUTES - reserved;
    if fixed.len() > max {
        let text = format!(
            "expected at most {max}: SQS allows {MAX_ATTRIBUTES} attributes, and the format \
             \"{name}\" needs up to {reserved} of them"
        );
        problems.add("attributes", text);
    }
    for (name, value) in fixed {
        problems.ok_at(format!("attributes.{name}"), check_attribute(name, value));
    }
}

/// Applies the rules that SQS has in addition to those of every destination.
pub(crate) fn check_attribute(name: &str, value: &str) -> Result<(), String> {
    let mut parts = name.split('.');
    let is_aws = |first: &str| {
        ["aws", "amazon"]
            .iter()
            .any(|it| first.eq_ignore_ascii_case(it))
    };
    if name.split_once('.').is_some_and(|(first, _)| is_aws(first)) {
        Err("SQS reserves the names that start with `AWS.` or `Amazon.`".to_owned())
    } else if parts.any(str::is_empty) {
        Err("SQS allows a period in a name only between other characters".to_owned())
    } else if value.is_empty() {
        Err("SQS rejects an empty value".to_owned())
    } else {
        check_characters(value).map_err(|cause| format!("the value {cause}"))
    }
}

/// Returns the rest of a sentence whose subject is the text, if SQS rejects one of its characters.
pub(crate) fn check_characters(text: &str) -> Result<(), String> {
    match first_rejected(text) {
        None => Ok(()),
        Some(rejected) => Err(format!(
            "contains U+{:04X}; SQS allows only tab, line feed, carriage return and characters \
             from U+0020, except U+FFFE and U+FFFF",
            u32::from(rejected)
        )),
    }
}

/// Returns the first character that SQS rejects in a body or an attribute value.
pub(crate) fn first_rejected(text: &str) -> Option<char> {
    // The scan is branchless so that it can be vectorized. U+FFFE and U+FFFF start with 0xEF.
    let is_suspicious = |byte: u8| {
        let is_space = (byte == b'\t') | (byte == b'\n') | (byte == b'\r');
        u8::from(((byte < 0x20) & !is_space) | (byte == 0xef))
    };
    if text
        .bytes()
        .fold(0, |found, byte| found | is_suspicious(byte))
        == 0
    {
        return None;
    }

    text.chars().find(|c| {
        !matches!(c,
            '\t' | '\n' | '\r' | '\u{20}'..='\u{d7ff}' | '\u{e000}'..='\u{fffd}' | '\u{10000}'..)
    })
}
