//! Reads points in time as unix milliseconds.

use std::ops::RangeInclusive;

use time::macros::format_description;
use time::{Date, OffsetDateTime, Time, UtcOffset};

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

/// Reads a time as unix milliseconds. Accepts unix milliseconds, RFC 3339, the SQL form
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
    let time = calendar_time(&text.trim().to_ascii_uppercase())?;
    Ok(time.unix_timestamp() * 1_000 + i64::from(time.millisecond()))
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

fn calendar_time(text: &str) -> Result<OffsetDateTime, ValueError> {
    let (date, rest) = text.split_once(['T', ' ']).unwrap_or((text, "00:00Z"));
    let zone = rest.trim_start_matches(|c: char| c.is_ascii_digit() || matches!(c, ':' | '.'));
    let clock = &rest[..rest.len() - zone.len()];

    let date_format = format_description!("[year]-[month]-[day]");
    let clock_format = format_description!(
        version = 2,
        "[hour]:[minute][optional [:[second][optional [.[subsecond]]]]]"
    );
    let offset_format = format_description!(
        version = 2,
        "[offset_hour sign:mandatory][optional [[optional [:]][offset_minute]]]"
    );

    let date = Date::parse(date, date_format).map_err(|_| ValueError::Time)?;
    let clock = Time::parse(clock, clock_format).map_err(|_| ValueError::Time)?;
    let offset = match zone.trim() {
        "Z" | "UTC" | "GMT" => UtcOffset::UTC,
        zone => UtcOffset::parse(zone, offset_format).map_err(|_| ValueError::TimeZone)?,
    };
    Ok(date.with_time(clock).assume_offset(offset))
}
