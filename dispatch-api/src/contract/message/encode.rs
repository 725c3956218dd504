//! Encodes a message as JSON in one pass.

use std::fmt::Write as _;

use super::{Content, Message};
use crate::support::encoding::push_base64;

macro_rules! literal {
    ($plain:expr, $escaped:expr) => {
        Literal {
            plain: $plain,
            escaped: $escaped,
        }
    };
}

/// The literal for an object key that is not the first: a comma, the quoted name and a colon.
macro_rules! key {
    ($name:literal) => {
        literal!(
            concat!(",\"", $name, "\":"),
            concat!(",\\\"", $name, "\\\":")
        )
    };
}

impl Message<'_> {
    /// Encodes the message as JSON, with the keys in a fixed order.
    ///
    /// The result is valid as the body of an SQS message: U+FFFE and U+FFFF are escaped, in
    /// addition to the characters that JSON requires. The unused body form is omitted, and so are
    /// `sha256`, `traceparent`, `tracestate`, `event_type` and `ordering_key` if they are absent.
    /// Every other absent field is `null`.
    ///
    /// The version is always written as 1, even if the message was decoded from another version.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = String::with_capacity(self.encoded_capacity());
        self.write(&mut text);
        text
    }

    /// Appends the output of [`Message::encode`] to `text`, and the same output as a quoted JSON
    /// string to `quoted`, in one pass.
    ///
    /// Use it for a destination whose requests are JSON and contain messages as strings.
    pub fn encode_quoted_into(&self, text: &mut String, quoted: &mut String) {
        /// Room for the backslashes before the quotes of the keys and strings.
        const ESCAPES: usize = 192;
        let capacity = self.encoded_capacity();
        text.reserve(capacity);
        quoted.reserve(capacity + ESCAPES);
        quoted.push('"');
        self.write(&mut Twice { text, quoted });
        quoted.push('"');
    }

    fn write(&self, out: &mut impl Out) {
        const { assert!(super::MESSAGE_VERSION == 1) };

        out.literal(literal!(r#"{"v":1,"id":"#, r#"{\"v\":1,\"id\":"#));
        out.string(&self.id);
        out.literal(key!("source_id"));
        out.string(&self.source_id);
        nullable(out, key!("tenant_id"), self.tenant_id.as_deref());
        out.literal(key!("received_at"));
        out.number(self.received_at);
        nullable(out, key!("content_type"), self.content_type.as_deref());
        out.literal(key!("size"));
        out.number(self.size);
        nullable(out, key!("dedupe_key"), self.dedupe_key.as_deref());
        nullable(out, key!("replay_id"), self.replay_id.as_deref());
        nullable(
            out,
            key!("idempotency_key"),
            self.shipped_idempotency_key.as_deref(),
        );

        out.literal(literal!(r#","headers":{"#, r#",\"headers\":{"#));
        for (index, (name, value)) in self.headers.iter().enumerate() {
            if index > 0 {
                out.literal(same(","));
            }
            out.string(name);
            out.literal(same(":"));
            out.string(value);
        }
        out.literal(same("}"));

        optional(out, key!("sha256"), self.sha256.as_deref());
        match &self.content {
            Content::Inline(body) => {
                out.literal(key!("body_base64"));
                out.base64(body);
            }
            Content::Claim(claim) => {
                out.literal(key!("claim"));
                out.string(&claim.to_string());
            }
        }

        out.literal(key!("verification"));
        match &self.verification {
            None => out.literal(same("null")),
            Some(verification) => {
                out.literal(literal!(r#"{"status":"#, r#"{\"status\":"#));
                out.string(&verification.status);
                out.literal(key!("flagged"));
                out.literal(same(match verification.flagged {
                    true => "true}",
                    false => "false}",
                }));
            }
        }

        optional(out, key!("traceparent"), self.traceparent.as_deref());
        optional(out, key!("tracestate"), self.tracestate.as_deref());
        nullable(out, key!("instance"), self.instance.as_deref());
        nullable(out, key!("region"), self.region.as_deref());
        optional(out, key!("event_type"), self.event_type.as_deref());
        optional(out, key!("ordering_key"), self.ordering_key.as_deref());
        out.literal(same("}"));
    }

    /// Returns a capacity that suffices for a message without escapes, so that the text is
    /// allocated once.
    fn encoded_capacity(&self) -> usize {
        const KEYS_AND_FIXED_FIELDS: usize = 512;

        let optional = [
            &self.tenant_id,
            &self.content_type,
            &self.dedupe_key,
            &self.replay_id,
            &self.shipped_idempotency_key,
            &self.traceparent,
            &self.tracestate,
            &self.instance,
            &self.region,
            &self.event_type,
            &self.ordering_key,
        ];
        let strings: usize = optional
            .into_iter()
            .flatten()
            .map(|text| text.len())
            .sum::<usize>()
            + self.source_id.len();
        let headers: usize = self
            .headers
            .iter()
            .map(|(name, value)| name.len() + value.len() + 6)
            .sum();
        let body = match &self.content {
            Content::Inline(body) => body.len().div_ceil(3) * 4,
            Content::Claim(_) => 192,
        };

        KEYS_AND_FIXED_FIELDS + strings + headers + body
    }
}

/// A fixed piece of the message's syntax, both as plain text and escaped for use inside a JSON
/// string.
#[derive(Clone, Copy)]
struct Literal {
    plain: &'static str,
    escaped: &'static str,
}

/// Returns a literal that needs no escaping.
const fn same(text: &'static str) -> Literal {
    Literal {
        plain: text,
        escaped: text,
    }
}

/// The output of the encoder.
trait Out {
    fn literal(&mut self, literal: Literal);
    fn string(&mut self, text: &str);
    fn number(&mut self, number: impl std::fmt::Display);
    fn base64(&mut self, bytes: &[u8]);
}

impl Out for String {
    fn literal(&mut self, literal: Literal) {
        self.push_str(literal.plain);
    }

    fn string(&mut self, text: &str) {
        push_json_string(self, text);
    }

    fn number(&mut self, number: impl std::fmt::Display) {
        let _ = write!(self, "{number}");
    }

    fn base64(&mut self, bytes: &[u8]) {
        self.push('"');
        push_base64(self, bytes);
        self.push('"');
    }
}

/// Writes a message twice: as it is to `text`, and as the content of a JSON string to `quoted`.
struct Twice<'a> {
    text: &'a mut String,
    quoted: &'a mut String,
}

impl Twice<'_> {
    /// Copies the JSON string at `text[from..]`, including its quotes, to `quoted` and escapes it.
    /// `is_clean` means that nothing between the quotes needs escaping.
    fn push_quoted(&mut self, from: usize, is_clean: bool) {
        let written = &self.text[from + 1..self.text.len() - 1];
        self.quoted.push_str("\\\"");
        match is_clean {
            true => self.quoted.push_str(written),
            false => push_escaped(self.quoted, written),
        }
        self.quoted.push_str("\\\"");
    }
}

impl Out for Twice<'_> {
    fn literal(&mut self, literal: Literal) {
        self.text.push_str(literal.plain);
        self.quoted.push_str(literal.escaped);
    }

    fn string(&mut self, text: &str) {
        let from = self.text.len();
        push_json_string(self.text, text);
        // Every escape lengthens the text, so there was none if only the two quotes were added.
        let is_clean = self.text.len() - from == text.len() + 2;
        self.push_quoted(from, is_clean);
    }

    fn number(&mut self, number: impl std::fmt::Display) {
        let from = self.text.len();
        self.text.number(number);
        self.quoted.push_str(&self.text[from..]);
    }

    fn base64(&mut self, bytes: &[u8]) {
        let from = self.text.len();
        self.text.base64(bytes);
        self.push_quoted(from, true);
    }
}

fn nullable(out: &mut impl Out, key: Literal, value: Option<&str>) {
    out.literal(key);
    match value {
        None => out.literal(same("null")),
        Some(value) => out.string(value),
    }
}

fn optional(out: &mut impl Out, key: Literal, value: Option<&str>) {
    if let Some(value) = value {
        out.literal(key);
        out.string(value);
    }
}

/// Appends `text` to `out` as a JSON string, quotes included.
///
/// Escapes the characters that JSON requires to be escaped, and U+FFFE and U+FFFF, which JSON
/// allows but SQS rejects. All other characters are written unchanged.
pub fn push_json_string(out: &mut String, text: &str) {
    out.push('"');
    push_escaped(out, text);
    out.push('"');
}

/// Like [`push_json_string`], but without the surrounding quotes.
fn push_escaped(out: &mut String, text: &str) {
    let bytes = text.as_bytes();
    if is_clean(bytes) {
        out.push_str(text);
        return;
    }

    let mut clean_from = 0;
    let mut at = 0;
    while let Some(next) = next_candidate(bytes, at) {
        at = next;
        // A raw JSON payload has a quote every few bytes. Write only the backslash, and copy the
        // quote with the next run of unescaped bytes.
        if bytes[at] == b'"' {
            push_prefix(out, &text[clean_from..], at - clean_from);
            out.push('\\');
            (clean_from, at) = (at, at + 1);
            continue;
        }

        let (length, escape) = match bytes[at] {
            b'\\' => (1, Escape::Short("\\\\")),
            b'\n' => (1, Escape::Short("\\n")),
            b'\r' => (1, Escape::Short("\\r")),
            b'\t' => (1, Escape::Short("\\t")),
            byte @ 0..=0x1f => (1, Escape::Control(byte)),
            // The UTF-8 of U+FFFE and U+FFFF.
            0xef if bytes[at..].starts_with(b"\xef\xbf\xbe") => (3, Escape::Short("\\ufffe")),
            0xef if bytes[at..].starts_with(b"\xef\xbf\xbf") => (3, Escape::Short("\\uffff")),
            _ => {
                at += 1;
                continue;
            }
        };

        out.push_str(&text[clean_from..at]);
        match escape {
            Escape::Short(escape) => out.push_str(escape),
            Escape::Control(byte) => {
                let _ = write!(out, "\\u{byte:04x}");
            }
        }
        at += length;
        clean_from = at;
    }

    out.push_str(&text[clean_from..]);
}

/// Whether no byte of the text can need an escape, which is the common case.
fn is_clean(bytes: &[u8]) -> bool {
    let has_candidate = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(false, |found, byte| found | is_candidate(*byte))
    };
    let Some(last) = bytes.last_chunk::<WORD>() else {
        return !has_candidate(bytes);
    };
    let (steps, rest) = bytes.as_chunks::<STEP>();
    let (words, _) = rest.as_chunks::<WORD>();
    let is_candidate_in = |word: &[u8; WORD]| candidate_in(u64::from_le_bytes(*word)).is_some();
    // The last word covers the remaining bytes, and may overlap those already checked.
    !(steps.iter().any(|step| has_candidate(step))
        || words.iter().any(is_candidate_in)
        || is_candidate_in(last))
}

/// Appends the first `length` bytes of `text`. A copy of constant size needs no call of `memcpy`.
fn push_prefix(out: &mut String, text: &str, length: usize) {
    let end = out.len() + length;
    match text.get(..STEP) {
        Some(step) if length <= STEP => out.push_str(step),
        _ => return out.push_str(&text[..length]),
    }
    out.truncate(end);
}

const WORD: usize = size_of::<u64>();
/// The number of bytes that a CPU can compare in a few vector instructions.
const STEP: usize = 32;

/// Returns the index of the first candidate for an escape at or after `from`.
fn next_candidate(bytes: &[u8], from: usize) -> Option<usize> {
    let mut at = from;
    // Quotes are usually close together, so search the first few words one by one.
    for _ in 0..STEP / WORD {
        let Some(word) = bytes[at..].first_chunk::<WORD>() else {
            break;
        };
        if let Some(offset) = candidate_in(u64::from_le_bytes(*word)) {
            return Some(at + offset);
        }
        at += WORD;
    }

    // A longer run is usually base64. The fold has no branch, so the bytes of a step are compared
    // in parallel.
    while let Some(step) = bytes[at..].first_chunk::<STEP>() {
        if step
            .iter()
            .fold(false, |found, byte| found | is_candidate(*byte))
        {
            break;
        }
        at += STEP;
    }

    while let Some(word) = bytes[at..].first_chunk::<WORD>() {
        if let Some(offset) = candidate_in(u64::from_le_bytes(*word)) {
            return Some(at + offset);
        }
        at += WORD;
    }

    let rest = bytes[at..].iter().position(|byte| is_candidate(*byte))?;
    Some(at + rest)
}

/// Whether a byte is a *candidate*: it needs an escape, or may begin U+FFFE or U+FFFF.
const fn is_candidate(byte: u8) -> bool {
    (byte < 0x20) | (byte == b'"') | (byte == b'\\') | (byte == 0xef)
}

/// Returns the index of the first candidate among the eight bytes of a little-endian word.
fn candidate_in(word: u64) -> Option<usize> {
    const ONES: u64 = u64::MAX / 0xff;
    const HIGH: u64 = ONES << 7;
    // `less` sets the high bit of each byte that is less than `than`. A borrow from such a byte can
    // also mark higher bytes, but never lower ones, and only the lowest mark is used.
    let less = |word: u64, than: u64| word.wrapping_sub(ONES * than) & !word & HIGH;
    let equal = |byte: u8| less(word ^ (ONES * u64::from(byte)), 1);
    let found = less(word, 0x20) | equal(b'"') | equal(b'\\') | equal(0xef);
    (found != 0).then_some((found.trailing_zeros() / 8) as usize)
}

enum Escape {
    Short(&'static str),
    Control(u8),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::envelope::{Envelope, HeaderField, Verification};
    use crate::contract::message::context::DeliveryContext;

    fn quoted(text: &str) -> String {
        let mut out = String::new();
        push_json_string(&mut out, text);
        out
    }

    #[test]
    fn only_characters_that_json_or_sqs_rejects_are_escaped() {
        for (text, expected) in [
            ("", r#""""#),
            ("a\"b\\c\n\r\t\u{8}\u{0}", r#""a\"b\\c\n\r\t\u0008\u0000""#),
            ("x\u{fffe}y\u{ffff}\u{ffff}", r#""x\ufffey\uffff\uffff""#),
            (
                "\u{fffd}\u{7f}\u{1fffe}🌊é",
                "\"\u{fffd}\u{7f}\u{1fffe}🌊é\"",
            ),
        ] {
            assert_eq!(quoted(text), expected);
            assert_eq!(serde_json::from_str::<String>(expected).unwrap(), text);
        }
    }

    #[test]
    fn an_escape_is_found_at_every_offset() {
        let escaped = [
            ("\"", "\\\""),
            ("\\", "\\\\"),
            ("\u{0}", "\\u0000"),
            ("\u{1f}", "\\u001f"),
            ("\u{ffff}", "\\uffff"),
        ];
        for (raw, written) in escaped {
            for before in 0..100 {
                for after in 0..40 {
                    // These characters are close in byte value to those that are escaped.
                    let head: String = " !#[]~\u{7f}é\u{fffd}"
                        .chars()
                        .cycle()
                        .take(before)
                        .collect();
                    let tail = "a".repeat(after);
                    assert_eq!(
                        quoted(&format!("{head}{raw}{tail}")),
                        format!("\"{head}{written}{tail}\"")
                    );
                }
            }
        }
    }

    #[test]
    fn a_quoted_message_reads_back_as_the_message() {
        let odd = "a\"b\\c\n\u{0}\u{fffe}é🌊";
        let id = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901".parse().unwrap();
        let bare = Envelope::new(id, "harbor", 5, "");
        let full = Envelope::new(id, odd, -5, vec![0xff; 1_000])
            .with_tenant("t".repeat(100))
            .with_content_type("")
            .with_dedupe_key(odd)
            .with_headers([HeaderField::new("a", odd), HeaderField::new("B", "c")])
            .with_verification(Verification::new(odd, true))
            .with_trace("t", Some(odd.to_owned()));
        let ctx = DeliveryContext::direct();
        let replayed = DeliveryContext::direct().with_replay_id(odd);
        for (envelope, ctx) in [(&bare, &ctx), (&full, &ctx), (&full, &replayed)] {
            let message = Message::for_delivery(
                envelope,
                ctx,
                crate::contract::message::DEFAULT_INLINE_MAX_BYTES,
            );
            let (mut text, mut written) = (String::new(), String::new());
            message.encode_quoted_into(&mut text, &mut written);
            assert_eq!(text, message.encode());
            assert_eq!(written, quoted(&text));
        }
    }
}
