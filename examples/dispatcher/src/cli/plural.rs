//! Counts in the messages of the commands.

use std::fmt::Display;

/// `1 hook`, `2 hooks`, `2 deliveries`. Scripts read these numbers, so they have no separators.
pub(super) fn counted(count: impl Display, noun: &str) -> String {
    match (count.to_string().as_str(), noun.strip_suffix("ry")) {
        ("1", _) => format!("1 {noun}"),
        (count, Some(stem)) => format!("{count} {stem}ries"),
        (count, None) => format!("{count} {noun}s"),
    }
}
