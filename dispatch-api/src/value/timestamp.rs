//! Reads points in time as unix milliseconds.

use std::ops::RangeInclusive;

use jiff::civil::date;
use jiff::fmt::temporal::Pieces;

use super::{ValueError, duration, integer, number};

/// Plausible times in other units. The ranges leave out the constants that clients use for
/// "always" and "never", such as 0, 2^53 - 1 and `i64::MAX`.
const OTHER_UNITS: [(&str, RangeInclusive<i64>); 4] = [
    ("a date without hyphens", 20_000_101..=20_991_231),
    ("seconds", 1_000_000_000..=9_999_999_999),
    (
        "microseconds",
        1_000_000_000_000_001..=9_000_000_000_000_000,
    ),
    (
        "nanoseconds",
        1_000_000_000_000_000_001..=4_000_000_000_000_000_000,
    ),
];

/// Validates a time in unix milliseconds.
///
/// # Errors
///
/// The number is negative, or looks like a time in another unit.
pub fn unix_ms(millis: i64) -> Result<i64, ValueError> {
    match OTHER_UNITS
        .iter()
        .find(|(_, range)| range.contains(&millis))
    {
        Some((unit, _)) => Err(ValueError::TimeUnit(unit)),
        None if millis < 0 => Err(ValueError::Time),
        None => Ok(millis),
    }
}

/// Reads a time as unix milliseconds. Accepts unix milliseconds, ISO 8601, the SQL form
/// `2026-01-01 12:00:00+00`, and a date alone, which means midnight UTC.
///
/// # Errors
///
/// The text is not a time, lacks a time zone, or is rejected by [`unix_ms`].
pub fn time(text: &str) -> Result<i64, ValueError> {
    if let Ok(millis) = integer(text) {
        return unix_ms(millis);
    }
    if let Ok(fractional) = number(text) {
        return Err(unix_ms(fractional as i64).err().unwrap_or(ValueError::Time));
    }
    calendar_time(text.trim())
}

/// Like [`time()`], and also accepts `now` and a duration before `now_ms`: `2h`, `2h ago` or `-2h`.
///
/// # Errors
///
/// The text is neither a time nor a duration.
pub fn time_or_ago(text: &str, now_ms: i64) -> Result<i64, ValueError> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("now") {
        return Ok(now_ms);
    }
    time(text).or_else(|error| {
        let ago = text.strip_suffix("ago").or(text.strip_prefix('-'));
        match duration(ago.unwrap_or(text)) {
            Ok(ago) => {
                let ago = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
                Ok(now_ms.saturating_sub(ago).max(0))
            }
            Err(ambiguous @ ValueError::MinutesOrMonths) => Err(ambiguous),
            Err(_) => Err(error),
        }
    })
}

/// Like [`time_or_ago`], but a date or a time means the last millisecond of its smallest unit.
///
/// # Errors
///
/// The text is neither a time nor a duration.
pub fn latest_time_or_ago(text: &str, now_ms: i64) -> Result<i64, ValueError> {
    let (text, start) = (text.trim(), time_or_ago(text, now_ms)?);
    if number(text).is_ok() || calendar_time(text).is_err() {
        return Ok(start);
    }

    let (_, clock) = text.split_once(['T', 't', ' ']).unwrap_or_default();
    let clock = clock.split(['Z', 'z', '+', '-', ' ', '[']).next();
    let digits = clock.unwrap_or_default().matches(char::is_numeric).count();
    let unit_ms = match digits {
        0 => 86_400_000,
        2 => 3_600_000,
        4 => 60_000,
        6 => 1_000,
        _ => 1,
    };
    Ok(start + unit_ms - 1)
}

fn calendar_time(text: &str) -> Result<i64, ValueError> {
    // Exports of BigQuery and Rails put a space before the zone, which ISO 8601 does not allow.
    let text = text
        .replace(" UTC", "Z")
        .replace(" +", "+")
        .replace(" -", "-");
    let pieces = Pieces::parse(&text).map_err(|_| match text.rsplit_once(' ') {
        // The name of a zone, or an offset whose `+` became a space in a URL.
        Some((local, _)) if local.contains(':') => ValueError::TimeZone,
        _ => ValueError::Time,
    })?;

    let is_date = pieces.time().is_none() && pieces.time_zone_annotation().is_none();
    let offset_ms = match pieces.to_numeric_offset() {
        Some(offset) => i64::from(offset.seconds()) * 1_000,
        None if is_date => 0,
        None => return Err(ValueError::TimeZone),
    };

    // A `Timestamp` cannot hold 9999-12-31, which clients use for "never".
    let local = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    Ok(local.duration_since(date(1970, 1, 1).into()).as_millis() as i64 - offset_ms)
}
