//! Formats the numbers and names in the description of a problem.

use std::collections::BTreeSet;

use crate::store::LastError;

/// `1,200`.
pub(super) fn number(value: i64) -> String {
    match value {
        ..1_000 => value.to_string(),
        _ => format!("{},{:03}", number(value / 1_000), value % 1_000),
    }
}

/// `1 hook`, `2 hooks`.
pub(crate) fn counted(count: i64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", number(count))
}

pub(super) fn is_or_are(count: i64) -> &'static str {
    if count == 1 { "is" } else { "are" }
}

/// `2 tenants are CONDITION: acme and globex.`
pub(super) fn tenants_are(condition: &str, tenants: &BTreeSet<String>) -> String {
    let (count, list) = (tenants.len() as i64, names(tenants, tenants.len()));
    let (subject, verb) = (counted(count, "tenant"), is_or_are(count));
    format!("{subject} {verb} {condition}: {list}.")
}

pub(super) fn duration(milliseconds: i64) -> String {
    match milliseconds / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    }
}

/// `acme and main`, or `acme, main and 5 more`.
pub(crate) fn names(first: impl IntoIterator<Item: ToString>, total: usize) -> String {
    let mut names: Vec<String> = first
        .into_iter()
        .take(3)
        .map(|name| name.to_string())
        .collect();
    if total > 3 {
        names.truncate(2);
        names.push(format!("{} more", number(total as i64 - 2)));
    }
    let last = names.pop().unwrap_or_default();
    match names.is_empty() {
        true => last,
        false => format!("{} and {last}", names.join(", ")),
    }
}

/// `main: Code: reason.`
pub(super) fn cause(name: &str, error: &LastError) -> String {
    format!(
        "{name}: {}: {}.",
        error.code,
        error.reason.trim_end_matches('.')
    )
}

/// Quotes a name for a shell, if necessary.
pub(crate) fn argument(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    match name.chars().all(is_plain) {
        true => name.to_owned(),
        false => format!("'{}'", name.replace('\'', r"'\''")),
    }
}
