//! Searches bodies for a text.

use std::collections::{BTreeSet, HashMap};
use std::io::Read as _;
use std::ops::Range;

use flate2::read::MultiGzDecoder;

use super::excerpt::{excerpt, is_whole};
use crate::database::{Database, Statement, body, list};
use crate::model::{Excerpt, Result, StoreError};

const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
/// A compressed body is searched up to this multiple of its size, and up to this size.
const MAX_INFLATION: u64 = 100;
const MAX_INFLATED_BYTES: u64 = 32 << 20;

/// JSON allows white space around these.
const PUNCTUATION: [char; 6] = [':', ',', '{', '}', '[', ']'];

/// The best match in each of these hooks whose body contains the text, ignoring ASCII case.
pub(super) async fn search<D: Database>(
    db: &D,
    hooks: Vec<i64>,
    text: &str,
) -> Result<HashMap<i64, Excerpt>> {
    if hooks.is_empty() {
        return Ok(HashMap::new());
    }

    let sql = format!(
        "SELECT seq, {} FROM hooks WHERE seq IN ({})",
        D::BODY,
        list(hooks)
    );
    let rows = db.read(Statement::new(sql, Vec::new())).await?;

    let spellings = spellings(text);
    let searching = tokio::task::spawn_blocking(move || {
        let mut matches = HashMap::new();
        for row in &rows {
            if let Some(excerpt) = find(body::read(row).unwrap_or_default(), &spellings) {
                matches.insert(row.get("seq")?, excerpt);
            }
        }
        Ok(matches)
    });
    searching
        .await
        .map_err(|_| StoreError::Unavailable("the search was aborted".into()))?
}

/// One way to write the text, in lower case.
struct Spelling {
    first: String,
    /// Each of these may follow after white space.
    rest: Vec<String>,
}

impl Spelling {
    fn new(text: &str) -> Self {
        // Without a quote the text is not taken for JSON, so that `12:30` matches only itself.
        let mut tokens = match text.contains('"') {
            true => json_tokens(text),
            false => vec![text],
        }
        .into_iter();
        Self {
            first: tokens.next().unwrap_or_default().to_owned(),
            rest: tokens.map(str::to_owned).collect(),
        }
    }

    fn matches(&self, body: &str) -> impl Iterator<Item = Range<usize>> {
        body.match_indices(&self.first)
            .filter_map(|(start, first)| {
                let mut unread = &body[start + first.len()..];
                for token in &self.rest {
                    unread = unread.trim_ascii_start().strip_prefix(token)?;
                }
                Some(start..body.len() - unread.len())
            })
    }
}

/// The punctuation marks, and the trimmed texts between them.
fn json_tokens(text: &str) -> Vec<&str> {
    let (mut tokens, mut start) = (Vec::new(), 0);
    for (index, mark) in text.match_indices(PUNCTUATION) {
        tokens.extend([text[start..index].trim_ascii(), mark]);
        start = index + mark.len();
    }
    tokens.push(text[start..].trim_ascii());
    tokens.retain(|token| !token.is_empty());
    tokens
}

/// The text as it is, in a form, and as JSON encoders may escape it.
fn spellings(text: &str) -> Vec<Spelling> {
    let mut escaped = String::new();
    for unit in text.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => escaped.push(byte.into()),
            _ => escaped += &format!("\\u{unit:04x}"),
        }
    }
    let form: String = form_urlencoded::byte_serialize(text.as_bytes()).collect();
    let texts = [text, &form, &escaped, &escaped.replace('/', "\\/")];
    let distinct = BTreeSet::from(texts.map(str::to_ascii_lowercase));
    distinct.iter().map(|text| Spelling::new(text)).collect()
}

/// A match that is a whole value, or else any match.
fn find(mut body: Vec<u8>, spellings: &[Spelling]) -> Option<Excerpt> {
    if body.starts_with(GZIP_MAGIC) {
        let limit = (body.len() as u64 * MAX_INFLATION).min(MAX_INFLATED_BYTES);
        let mut inflated = Vec::new();
        // A corrupt stream is searched as far as it can be read.
        let _ = MultiGzDecoder::new(&*body)
            .take(limit)
            .read_to_end(&mut inflated);
        body = inflated;
    }

    let body = String::from_utf8_lossy(&body);
    let lowered = body.to_ascii_lowercase();
    // Most bodies do not match, and `contains` is much faster than a search for positions.
    let candidates = spellings.iter().filter(|it| lowered.contains(&it.first));

    let mut partial = None;
    for found in candidates.flat_map(|text| text.matches(&lowered)) {
        if is_whole(&body, &found) {
            return Some(excerpt(&body, &found));
        }
        partial.get_or_insert(found);
    }
    partial.map(|found| excerpt(&body, &found))
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::read::GzEncoder;

    use super::*;

    /// A whole value is marked `«so»`, and a part of one `‹so›`.
    fn marked(body: &[u8], text: &str) -> Option<String> {
        let found = find(body.to_vec(), &spellings(text))?;
        let (open, close) = if found.whole {
            ('«', '»')
        } else {
            ('‹', '›')
        };
        let (before, text, after) = (found.before, found.text, found.after);
        Some(format!("{before}{open}{text}{close}{after}"))
    }

    #[test]
    fn a_text_is_found_however_the_sender_encoded_it() {
        let mut gzip = Vec::new();
        GzEncoder::new(&b"order 4711"[..], Compression::fast())
            .read_to_end(&mut gzip)
            .unwrap();
        let escaped = format!(r"M\u{:04X}ller\/7", u32::from('ü'));
        let escaped_match = format!("«{escaped}»");
        for (body, text, expected) in [
            (
                &b"\xff\0 Order 4711"[..],
                "oRDER 4711",
                Some("\u{fffd}\0 «Order 4711»"),
            ),
            (&gzip, "4711", Some("order «4711»")),
            (escaped.as_bytes(), "Müller/7", Some(&escaped_match)),
            (b"to=a%40b.com", "a@b.com", Some("to=«a%40b.com»")),
            (b"order 4711", "47%1", None),
            (br#"{"n": 47}"#, r#""n":47"#, Some(r#"{«"n": 47»}"#)),
            (br#"{"n":47}"#, r#""n" : 47"#, Some(r#"{«"n":47»}"#)),
            (b"{\n\t\"n\":\n\t[ 1", r#"{"n":[1"#, Some(r#"«{ "n": [ 1»"#)),
            (br#"{"n": 471}"#, r#""n":47"#, Some(r#"{‹"n": 47›1}"#)),
            (br#"{"n": 1, "m": 47}"#, r#""n":47"#, None),
            (b"12: 30", "12:30", None),
        ] {
            assert_eq!(marked(body, text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn a_whole_value_is_preferred_to_a_part_of_one() {
        for expected in [
            r#"{"id":"a4711b","order":«4711»}"#,
            "‹4711›0 and 14711",
            "0199-‹4711›-7b2e",
            "12.‹4711›",
            "evt_‹4711›",
            "é‹4711›",
            "Order #«4711».",
            "„«4711»“",
            r"Order:\n«4711»",
            "note=Order%20«4711»&n=1",
        ] {
            let body = expected.replace(['«', '»', '‹', '›'], "");
            assert_eq!(marked(body.as_bytes(), "4711").unwrap(), expected);
        }
    }

    #[test]
    fn an_excerpt_is_short_and_splits_no_character() {
        for filler in ["x", "é", "€", "😀"] {
            let (long, short) = (filler.repeat(500), filler.repeat(39));
            let body = format!("{long} 4711 {long}");
            let expected = format!("…{short} «4711» {short}…");
            assert_eq!(marked(body.as_bytes(), "4711").unwrap(), expected);
        }
    }
}
