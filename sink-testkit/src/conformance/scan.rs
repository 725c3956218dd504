//! Finds secrets and payloads in text, plain or encoded.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};

use super::failure::{Checked, Failure};

/// Finds a value in text: verbatim, reversed, cut to its first half, in hex, with every byte
/// percent-encoded, or in base64 at any alignment.
#[derive(Clone, Debug)]
struct Scanner {
    /// Pairs of a form's name, for the failure message, and the text to search for.
    forms: Vec<(&'static str, String)>,
}

/// The minimum length of a value to search for, so that it does not occur by accident.
pub(super) const MIN_SECRET_BYTES: usize = 12;

impl Scanner {
    /// Creates a scanner for this value. Fails if the value has fewer than `MIN_SECRET_BYTES` bytes.
    fn new(value: &str) -> Result<Self, String> {
        if value.len() < MIN_SECRET_BYTES {
            let found = value.len();
            return Err(format!(
                "the fixture's secrets have {MIN_SECRET_BYTES} bytes or more each, this one has {found}"
            ));
        }

        let mut forms = vec![
            ("in plain text", value.to_owned()),
            ("in reverse", value.chars().rev().collect()),
            ("in hex", hex::encode(value)),
            ("in upper-case hex", hex::encode_upper(value)),
            ("percent-encoded", percent_encoded(value)),
            (
                "its first half",
                value[..floor(value, value.len() / 2)].to_owned(),
            ),
        ];

        for (shift, name) in [
            (0, "in base64"),
            (1, "in base64, shifted"),
            (2, "in base64, shifted twice"),
        ] {
            // Base64 encodes 3 bytes as 4 characters, and the value may start `shift` bytes into
            // such a group. Drop the groups that it shares with the unknown bytes around it.
            for engine in [&STANDARD_NO_PAD, &URL_SAFE_NO_PAD] {
                let mut bytes = vec![0; shift];
                bytes.extend_from_slice(value.as_bytes());
                bytes.truncate(bytes.len() / 3 * 3);
                let encoded = engine.encode(&bytes);
                forms.push((name, encoded[if shift == 0 { 0 } else { 4 }..].to_owned()));
            }
        }

        forms.retain(|(_, form)| form.len() >= MIN_SECRET_BYTES / 2);
        Ok(Self { forms })
    }

    /// Returns the name of the encoding in which `text` contains the value. It never returns the
    /// value itself.
    fn find(&self, text: &str) -> Option<&'static str> {
        let mut forms = self.forms.iter();
        let found = forms.find(|(_, form)| text.contains(form.as_str()));
        found.map(|(name, _)| *name)
    }
}

/// Fails if `text` contains one of the values, plain or encoded. The failure names `place`.
pub(super) fn absent(place: &str, values: &[String], text: &str) -> Checked {
    for value in values {
        let scanner = Scanner::new(value).map_err(|text| Failure::of_kit("secrets", text))?;
        if let Some(form) = scanner.find(text) {
            let observed = format!("one, {form}");
            return Err(Failure::new(place, "no secret and no payload", observed));
        }
    }
    Ok(())
}

fn percent_encoded(value: &str) -> String {
    let mut encoded = String::new();
    for byte in value.bytes() {
        let _ = write!(encoded, "%{byte:02X}");
    }
    encoded
}

/// Rounds `index` down to a character boundary.
fn floor(text: &str, mut index: usize) -> usize {
    while !text.is_char_boundary(index) {
        index -= 1;
    }
    index
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::engine::general_purpose::STANDARD;

    const CANARY: &str = "harbor-s3cret-7f2c9d41aa";

    #[test]
    fn a_canary_is_found_in_every_form() {
        let scanner = Scanner::new(CANARY).unwrap_or_else(|error| unreachable!("{error}"));
        for text in [
            format!("Debug {{ secret: \"{CANARY}\" }}"),
            hex::encode(CANARY),
            STANDARD.encode(CANARY),
            STANDARD.encode(format!("key:{CANARY}")),
            STANDARD.encode(format!("keys:{CANARY}@host")),
            STANDARD.encode(format!("other:{CANARY}")),
            CANARY.chars().rev().collect(),
            format!("starts with {}...", &CANARY[..13]),
        ] {
            assert!(scanner.find(&text).is_some(), "not found in {text}");
        }
        assert_eq!(scanner.find("harbor-depot, and nothing else"), None);
    }
}
