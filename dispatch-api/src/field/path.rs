//! Parses paths: dotted, JSON Pointer, and the part of JSONPath that selects one value.

use std::borrow::Cow;

use super::Field;

use super::FieldError;

/// The maximum number of segments in a path, which bounds the recursion of the JSON scanner.
pub(super) const MAX_SEGMENTS: usize = 64;

/// Member names or array indexes, from the root down.
pub(super) type Segments<'p> = Vec<Cow<'p, str>>;

/// The interpretations of a path, in order of precedence.
///
/// The plain split at dots comes first, so that members named `$` (as in JSON converted from XML)
/// or `a[0]` remain reachable, and stored keys remain valid.
pub(super) fn interpretations(path: &str) -> Vec<Segments<'_>> {
    let mut all = vec![path.split('.').map(Cow::Borrowed).collect()];
    all.extend(parse(path));
    all.dedup();
    all.retain(|segments: &Segments<'_>| segments.len() <= MAX_SEGMENTS);
    all
}

pub(super) fn parse(path: &str) -> Result<Segments<'_>, FieldError> {
    let path = path.trim();
    let segments = match path.strip_prefix('/') {
        Some(pointer) => pointer
            .split('/')
            .map(|token| token.replace("~1", "/").replace("~0", "~").into())
            .collect(),
        None => parse_dotted(path)?,
    };

    if segments.is_empty() || segments.iter().any(|segment| segment.is_empty()) {
        return Err(FieldError::Path);
    }
    if segments.iter().any(|segment| segment == "*") {
        return Err(FieldError::Wildcard);
    }
    if segments.len() > MAX_SEGMENTS {
        return Err(FieldError::TooDeep);
    }
    Ok(segments)
}

fn parse_dotted(path: &str) -> Result<Segments<'_>, FieldError> {
    // `$id` is a member name; `$.id` starts at the root.
    let rooted = path
        .strip_prefix('$')
        .filter(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
    let mut rest = rooted.unwrap_or(path);

    let mut segments = Vec::new();
    while !rest.is_empty() {
        let (segment, after) =
            if let Some(inside) = rest.strip_prefix('[').or(rest.strip_prefix(".[")) {
                split_bracket(inside)?
            } else {
                let name = match rest.strip_prefix('.') {
                    Some(name) => name,
                    None if segments.is_empty() => rest,
                    None => return Err(FieldError::Path),
                };
                name.split_at(name.find(['.', '[']).unwrap_or(name.len()))
            };
        segments.push(segment.into());
        rest = after;
    }
    Ok(segments)
}

/// Splits the text after a `[` into the segment and the text after its `]`.
fn split_bracket(text: &str) -> Result<(&str, &str), FieldError> {
    for (open, close) in [("'", "']"), ("\"", "\"]")] {
        if let Some(quoted) = text.strip_prefix(open) {
            return quoted.split_once(close).ok_or(FieldError::Path);
        }
    }
    match text.split_once(']') {
        Some(("" | "*", _)) => Err(FieldError::Wildcard),
        Some((name, after)) if name.chars().all(|c| c.is_alphanumeric() || c == '_') => {
            Ok((name, after))
        }
        _ => Err(FieldError::Path),
    }
}

/// The methods that only the programs of this workspace use.
#[easy_ext::ext(FieldExt)]
pub impl Field {
    /// The member names and array indexes of a body field. Empty for a header or an invalid path.
    fn segments(&self) -> Vec<Cow<'_, str>> {
        match self {
            Self::Header(_) => Vec::new(),
            Self::Json(path) => parse(path).unwrap_or_default(),
        }
    }
}
