//! The attributes, delay, group and deduplication id that a caller adds to a delivery.

use std::fmt;
use std::time::Duration;

use super::redelivery::Redelivery;
use crate::contract::error::SinkError;

/// The longest attribute name that SQS accepts.
const MAX_NAME_BYTES: usize = 256;
/// The longest group or deduplication id that SQS accepts.
const MAX_ID_BYTES: usize = 128;

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Additions {
    /// Each name occurs once.
    pub(crate) attributes: Vec<(String, String)>,
    pub(crate) delay: Option<Duration>,
    pub(crate) group: Option<String>,
    pub(crate) deduplication_id: Option<String>,
}

impl Additions {
    pub(crate) fn set_attribute(&mut self, name: String, value: String) {
        match self.attributes.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = value,
            None => self.attributes.push((name, value)),
        }
    }

    /// Applies the rules that hold at every destination, so that swapping a sink does not change
    /// which additions are valid. Only the reserved names depend on the sink.
    pub(crate) fn validate(&self, allows_reserved: bool) -> Result<(), SinkError> {
        let check_name = match allows_reserved {
            true => check_name_syntax,
            false => check_attribute_name,
        };
        for (name, _) in &self.attributes {
            check_name(name).map_err(|cause| invalid_attribute(name, &cause))?;
        }

        for (code, subject, id) in [
            ("InvalidGroupId", "group", &self.group),
            (
                "InvalidDeduplicationId",
                "deduplication id",
                &self.deduplication_id,
            ),
        ] {
            if id.as_deref().is_some_and(|id| !is_valid_id(id)) {
                let text = format!(
                    "invalid {subject}: expected 1 to {MAX_ID_BYTES} ASCII letters, digits and \
                     punctuation marks, without a space"
                );
                return Err(SinkError::permanent(code, text));
            }
        }
        Ok(())
    }
}

/// Omits the values, which may come from payloads.
impl fmt::Debug for Additions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.attributes.iter().map(|(name, _)| &**name).collect();
        f.debug_struct("Additions")
            .field("attributes", &names)
            .field("delay", &self.delay)
            .finish_non_exhaustive()
    }
}

pub(crate) fn is_valid_id(id: &str) -> bool {
    (1..=MAX_ID_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
}

fn check_name_syntax(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(format!(
            "expected a name of 1 to {MAX_NAME_BYTES} ASCII letters, digits, `_`, `-` and `.`"
        ));
    }
    Ok(())
}

pub(crate) fn check_attribute_name(name: &str) -> Result<(), String> {
    check_name_syntax(name)?;

    let has_prefix = |prefix: &str| {
        let start = name.get(..prefix.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
    };
    let is_reserved = ["ankusa_", "x-ankusa-"].into_iter().any(has_prefix)
        || ["content_type", Redelivery::ATTRIBUTE]
            .iter()
            .any(|reserved| name.eq_ignore_ascii_case(reserved));
    match is_reserved {
        true => Err("the name is reserved for the sink's own metadata".to_owned()),
        false => Ok(()),
    }
}

pub(crate) fn invalid_attribute(name: &str, cause: &str) -> SinkError {
    let name: String = name.chars().take(64).collect();
    let text = format!("invalid attribute {name:?}: {cause}");
    SinkError::permanent("InvalidAttribute", text)
}
