//! Shortens a destination's response, and removes the credentials that it echoes.

use std::collections::HashSet;

const MAX_BYTES: usize = 1_024;
/// Any run of this many bytes of a secret is hidden, so that escaping or truncation does not reveal
/// the secret.
const PIECE_BYTES: usize = 8;
/// Shorter secrets are not hidden, because they would match by chance.
const MIN_SECRET_BYTES: usize = 4;

pub(super) fn excerpt<'a>(body: &[u8], secrets: impl IntoIterator<Item = &'a str>) -> String {
    let body = &body[..body.len().min(MAX_BYTES + PIECE_BYTES)];
    let mut is_hidden = vec![false; body.len()];
    for secret in secrets
        .into_iter()
        .filter(|secret| secret.len() >= MIN_SECRET_BYTES)
    {
        let length = secret.len().min(PIECE_BYTES);
        let pieces: HashSet<_> = secret.as_bytes().windows(length).collect();
        for (start, window) in body.windows(length).enumerate() {
            if pieces.contains(window) {
                is_hidden[start..start + length].fill(true);
            }
        }
    }

    let mut shown = Vec::new();
    for (index, byte) in body.iter().enumerate().take(MAX_BYTES) {
        if !is_hidden[index] {
            shown.push(*byte);
        } else if index == 0 || !is_hidden[index - 1] {
            shown.extend(b"[REDACTED]");
        }
    }

    // Databases reject NUL in text.
    let mut text = String::from_utf8_lossy(&shown).replace('\0', "\u{fffd}");
    while text.len() > MAX_BYTES {
        text.pop();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::error::{ErrorChain, SinkError};

    const SECRET: &str = "sk_live_9f8e/7d6c5b4a";

    #[test]
    fn secrets_are_hidden_even_if_escaped_or_cut() {
        let padding = "x".repeat(MAX_BYTES - 3);
        for (body, expected) in [
            (
                format!("bad key {SECRET}."),
                "bad key [REDACTED].".to_owned(),
            ),
            (
                SECRET.replace('/', "%2F"),
                "[REDACTED]%2F[REDACTED]".to_owned(),
            ),
            (format!("{padding}{SECRET}"), format!("{padding}[RE")),
            (
                "pin 1234 in eu".to_owned(),
                "pin [REDACTED] in eu".to_owned(),
            ),
            ("€".repeat(400), "€".repeat(341)),
            ("a\0".to_owned(), "a\u{fffd}".to_owned()),
        ] {
            assert_eq!(excerpt(body.as_bytes(), [SECRET, "1234", "eu"]), expected);
        }
    }

    #[test]
    fn an_error_never_prints_its_response() {
        let error = SinkError::permanent("Rejected", "").with_response(b"customer 4711", []);
        assert_eq!(error.response(), Some("customer 4711"));
        assert!(!format!("{error} {error:?} {}", ErrorChain(&error)).contains("4711"));
    }
}
