//! Decodes a body for reading: gzip, a byte order mark, then JSON or a form.

use std::borrow::Cow;
use std::convert::Infallible;
use std::io::Read as _;

use flate2::bufread::GzDecoder;
use futures_util::{FutureExt as _, stream};

use super::json::{self, Decode};
use super::{FieldValue, media_type, path};

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The limit on concatenated gzip streams. Each costs a new decoder, even if it is empty.
const MAX_GZIP_MEMBERS: usize = 1_024;
const FORM: &str = "application/x-www-form-urlencoded";
const MULTIPART: &str = "multipart/form-data";
/// The form field in which GitHub and Slack send JSON.
const PAYLOAD: &str = "payload";

/// Why no field can be read from a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BodyError {
    /// The body is neither JSON in UTF-8 nor a form.
    #[error("the body is neither valid JSON nor a form")]
    Malformed,
    /// The body starts like gzip, but cannot be decompressed.
    #[error("the gzip body is corrupt")]
    CorruptGzip,
    /// The decompressed body exceeds the limit.
    #[error("the decompressed body is too large")]
    TooLarge,
}

/// Decompresses a gzip body, and returns any other body as it is.
///
/// Gzip is recognized by its magic bytes, since not every hook has its original headers.
///
/// # Errors
///
/// The data is corrupt, or expands to more than `limit` bytes. Decompression stops at the limit.
pub fn inflate(body: &[u8], limit: usize) -> Result<Cow<'_, [u8]>, BodyError> {
    if !body.starts_with(GZIP_MAGIC) {
        return Ok(Cow::Borrowed(body));
    }

    let mut rest = body;
    let mut inflated = Vec::new();
    for _ in 0..MAX_GZIP_MEMBERS {
        let room = (limit - inflated.len()) as u64;
        // One extra byte distinguishes a body at the limit from a body over it.
        GzDecoder::new(&mut rest)
            .take(room.saturating_add(1))
            .read_to_end(&mut inflated)
            .map_err(|_| BodyError::CorruptGzip)?;
        if inflated.len() > limit {
            break;
        }
        if rest.is_empty() {
            return Ok(Cow::Owned(inflated));
        }
    }
    Err(BodyError::TooLarge)
}

pub(super) struct Body<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) content_type: Option<&'a str>,
    pub(super) inflate_limit: usize,
}

impl Body<'_> {
    /// Returns one value for each path, in the same order.
    pub(super) fn read(&self, paths: &[String]) -> Vec<FieldValue<'static>> {
        self.try_read(paths, json::decode)
            .unwrap_or_else(|error| vec![FieldValue::Unreadable(error); paths.len()])
    }

    /// Names the type at a path whose value is [`FieldValue::Other`].
    pub(super) fn type_of_other(&self, path: &str) -> Option<String> {
        let names = self.try_read(&[path.to_owned()], json::type_of_other);
        names.ok()?.pop()?.into_key()
    }

    fn try_read(
        &self,
        paths: &[String],
        decode: Decode,
    ) -> Result<Vec<FieldValue<'static>>, BodyError> {
        let bytes = inflate(self.bytes, self.inflate_limit)?;
        if let Some(parts) = self.content_type.and_then(|it| text_parts(it, &bytes)) {
            return Ok(read_form(parts, paths, decode));
        }

        let text = std::str::from_utf8(&bytes).map_err(|_| BodyError::Malformed)?;
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let is_form = self
            .content_type
            .is_some_and(|declared| media_type(declared).eq_ignore_ascii_case(FORM));
        // Clients such as `curl -d` label any body as a form.
        if is_form && text.contains('=') && !is_document(text) {
            Ok(read_form(
                form_urlencoded::parse(text.trim_end().as_bytes()),
                paths,
                decode,
            ))
        } else {
            json::read(text, paths, decode).ok_or(BodyError::Malformed)
        }
    }
}

/// Whether the text starts like JSON or XML.
fn is_document(text: &str) -> bool {
    text.trim_start().starts_with(['{', '[', '<'])
}

/// The name and the text of a form field.
type FormField<'a> = (Cow<'a, str>, Cow<'a, str>);

/// The parts of a `multipart/form-data` body that are not files. `None` for any other body.
fn text_parts(content_type: &str, body: &[u8]) -> Option<Vec<FormField<'static>>> {
    if !media_type(content_type).eq_ignore_ascii_case(MULTIPART) {
        return None;
    }

    let boundary = multer::parse_boundary(content_type).ok();
    // Some senders do not quote a boundary that contains `=`.
    let boundary = boundary.or_else(|| {
        let (_, rest) = content_type.split_once("boundary=")?;
        Some(rest.split(';').next()?.trim().trim_matches('"').to_owned())
    })?;

    let chunks = stream::iter([Ok::<_, Infallible>(body.to_vec())]);
    let mut multipart = multer::Multipart::new(chunks, boundary);
    let mut parts = Vec::new();
    // The whole body is in memory, so every future is ready at once.
    while let Some(part) = multipart.next_field().now_or_never()?.ok()? {
        if let (Some(name), None) = (part.name(), part.file_name()) {
            let name = name.to_owned();
            let text = part.bytes().now_or_never()?.ok()?;
            parts.push((
                name.into(),
                String::from_utf8_lossy(&text).into_owned().into(),
            ));
        }
    }
    Some(parts)
}

fn read_form<'a>(
    fields: impl IntoIterator<Item = FormField<'a>>,
    paths: &[String],
    decode: Decode,
) -> Vec<FieldValue<'static>> {
    let names: Vec<_> = paths.iter().map(|path| form_name(path)).collect();
    let mut values = vec![FieldValue::Missing; paths.len()];
    let mut payload = None;
    for (name, text) in fields {
        for (index, value) in values.iter_mut().enumerate() {
            if paths[index] == name || names[index].as_deref() == Some(&*name) {
                *value = FieldValue::Text(text.to_string().into());
            }
        }
        if name == PAYLOAD && is_document(&text) {
            payload = Some(text);
        }
    }

    if let Some(payload) = payload {
        let nested = json::read(&payload, paths, decode)
            .unwrap_or_else(|| vec![FieldValue::Unreadable(BodyError::Malformed); paths.len()]);
        for (value, nested) in values.iter_mut().zip(nested) {
            if *value == FieldValue::Missing {
                *value = nested;
            }
        }
    }

    // Decoding replaces bytes that are not UTF-8, which would make distinct ids equal.
    for value in &mut values {
        if value
            .as_text()
            .is_some_and(|text| text.contains(char::REPLACEMENT_CHARACTER))
        {
            *value = FieldValue::Unreadable(BodyError::Malformed);
        }
    }
    values
}

/// The conventional name of a nested form field: `data[id]` for `data.id`.
fn form_name(path: &str) -> Option<String> {
    let mut segments = path::parse(path).ok()?.into_iter();
    let first = segments.next()?.into_owned();
    Some(segments.fold(first, |name, segment| format!("{name}[{segment}]")))
}
