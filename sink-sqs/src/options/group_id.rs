//! Derivation and validation of message group ids.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use dispatch_api::Envelope;
use dispatch_api::plugin::{Piece, Template};

/// The maximum length of a group id or deduplication id.
const ID_MAX_CHARS: usize = 128;

/// Computes the group id of each message.
#[derive(Clone)]
pub(crate) struct MessageGroup {
    id_of: Arc<dyn Fn(&Envelope) -> String + Send + Sync>,
}

impl MessageGroup {
    pub(crate) fn new(group: impl Fn(&Envelope) -> String + Send + Sync + 'static) -> Self {
        Self {
            id_of: Arc::new(group),
        }
    }

    /// Parses the `message_group_id` template and validates its literal parts.
    ///
    /// # Errors
    ///
    /// Returns the reason if the template is malformed or can never produce a valid id.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let template = Template::parse(text)?;

        let mut length = 0;
        for piece in template.pieces() {
            if let Piece::Literal(literal) = piece {
                check_id(literal).map_err(|problem| problem.to_string())?;
                length += literal.len();
            }
        }
        if length > ID_MAX_CHARS {
            return Err(InvalidId::Long(length).to_string());
        }

        let id_of = Arc::new(move |envelope: &Envelope| {
            let (tenant, source) = (envelope.tenant_id(), envelope.source_id());
            template.expand(tenant, source, String::push_str)
        });
        Ok(Self { id_of })
    }

    pub(crate) fn id_of(&self, envelope: &Envelope) -> String {
        (self.id_of)(envelope)
    }
}

impl fmt::Debug for MessageGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MessageGroup").finish_non_exhaustive()
    }
}

/// Returns the group id for an ordering key: the key itself, or its digest if SQS would reject it.
pub(crate) fn id_of_key(key: &str) -> String {
    match check_id(key) {
        Ok(()) => key.to_owned(),
        Err(_) => format!("sha256:{}", hex::encode(digest(&SHA256, key.as_bytes()))),
    }
}

/// The reason why SQS would reject a group id or deduplication id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvalidId {
    Empty,
    Long(usize),
    Character(char),
}

/// Validates a group id or deduplication id. SQS applies the same rules to both.
pub(crate) fn check_id(id: &str) -> Result<(), InvalidId> {
    if id.is_empty() {
        return Err(InvalidId::Empty);
    }
    if let Some(refused) = id.chars().find(|c| !c.is_ascii_graphic()) {
        return Err(InvalidId::Character(refused));
    }
    match id.len() {
        1..=ID_MAX_CHARS => Ok(()),
        length => Err(InvalidId::Long(length)),
    }
}

impl fmt::Display for InvalidId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Empty => f.write_str("it is empty")?,
            Self::Long(length) => write!(f, "it has {length} characters")?,
            Self::Character(c) => write!(f, "it contains U+{:04X}", u32::from(c))?,
        }
        f.write_str(
            "; expected 1 to 128 letters, digits and ASCII punctuation marks, without a space",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_is_held_to_the_rules_of_ids() {
        MessageGroup::parse(&"g".repeat(128)).unwrap();
        for (template, expected) in [
            (&*"g".repeat(129), "129 characters"),
            ("two words", "U+0020"),
            ("é{source_id}", "U+00E9"),
        ] {
            let problem = MessageGroup::parse(template).unwrap_err();
            assert!(problem.contains(expected), "{problem}");
        }
    }

    #[test]
    fn an_id_has_1_to_128_printable_ascii_characters_and_no_space() {
        for byte in 0..=0x7f_u8 {
            let is_accepted = check_id(&char::from(byte).to_string()).is_ok();
            assert_eq!(is_accepted, (0x21..=0x7e).contains(&byte), "{byte:#x}");
        }
        assert_eq!(check_id(""), Err(InvalidId::Empty));
        assert_eq!(check_id(&"i".repeat(128)), Ok(()));
        assert_eq!(check_id(&"i".repeat(129)), Err(InvalidId::Long(129)));
    }
}
