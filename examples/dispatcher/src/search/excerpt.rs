//! Describes a match by its surroundings in the body.

use std::ops::Range;

use crate::model::Excerpt;

/// On each side of the match.
const CONTEXT_CHARS: usize = 40;
const MAX_MATCH_CHARS: usize = 200;

pub(super) fn excerpt(body: &str, found: &Range<usize>) -> Excerpt {
    let before = one_line(body[..found.start].chars().rev(), CONTEXT_CHARS);
    Excerpt {
        before: before.chars().rev().collect(),
        text: one_line(body[found.clone()].chars(), MAX_MATCH_CHARS),
        after: one_line(body[found.end..].chars(), CONTEXT_CHARS),
        whole: is_whole(body, found),
    }
}

/// Up to `limit` characters and an ellipsis, with one space for each run of white space.
fn one_line(text: impl Iterator<Item = char>, limit: usize) -> String {
    let mut line = Vec::new();
    for character in text.map(|it| if it.is_ascii_whitespace() { ' ' } else { it }) {
        if character == ' ' && line.last() == Some(&' ') {
            continue;
        }
        if line.len() == limit {
            line.push('…');
            break;
        }
        line.push(character);
    }
    line.into_iter().collect()
}

/// Whether the match is not part of a longer word, number or id.
pub(super) fn is_whole(body: &str, found: &Range<usize>) -> bool {
    let (before, text) = (&body[..found.start], &body[found.clone()]);
    let extends_left = !ends_with_escaped_separator(before)
        && continues(text.chars().next(), before.chars().rev());
    !extends_left && !continues(text.chars().next_back(), body[found.end..].chars())
}

/// Whether a value continues from the match's outermost character into those beyond it.
fn continues(edge: Option<char>, mut beyond: impl Iterator<Item = char>) -> bool {
    let next = match beyond.next() {
        Some('-' | '_' | '.') => beyond.next(),
        next => next,
    };
    edge.is_some_and(char::is_alphanumeric) && next.is_some_and(char::is_alphanumeric)
}

/// As in `\n` or `%20`, whose last character is not part of a word.
fn ends_with_escaped_separator(text: &str) -> bool {
    matches!(
        text.as_bytes(),
        [.., b'\\', b'n' | b'r' | b't'] | [.., b'%', b'0'..=b'3', _]
    )
}
