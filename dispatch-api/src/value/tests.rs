//! Tests of the readers for numbers, durations, sizes, times, names and secrets.

use super::*;

const NEW_YEAR: i64 = 1_767_225_600_000;

#[test]
fn reads_numbers() {
    for (text, expected) in [
        (" +1_000\r\n", Ok(1_000)),
        ("080", Ok(80)),
        ("5.0", Ok(5)),
        ("1.000", Err(ValueError::Integer)),
        ("1,000", Err(ValueError::Comma)),
        ("", Err(ValueError::Integer)),
        ("-1", Err(ValueError::OutOfRange)),
    ] {
        assert_eq!(integer::<u16>(text), expected, "{text}");
    }
    assert_eq!(number("1e3"), Ok(1_000.0));
    assert_eq!(number("NaN"), Err(ValueError::Number));
    assert_eq!(boolean(" OFF "), Ok(false));
    assert_eq!(boolean(""), Err(ValueError::Boolean));
}

#[test]
fn reads_durations() {
    for (text, millis) in [
        ("0", Ok(0)),
        ("250 milliseconds", Ok(250)),
        ("250MS", Ok(250)),
        ("1h30m", Ok(5_400_000)),
        ("1.5 Hours", Ok(5_400_000)),
        ("3D", Ok(259_200_000)),
        ("3", Err(ValueError::Duration)),
        ("-3s", Err(ValueError::Duration)),
        ("1,5h", Err(ValueError::Comma)),
        ("5M", Err(ValueError::MinutesOrMonths)),
        ("18446744073709551615s 1000ms", Err(ValueError::OutOfRange)),
    ] {
        assert_eq!(duration(text), millis.map(Duration::from_millis), "{text}");
    }
}

#[test]
fn reads_sizes() {
    for (text, expected) in [
        ("512 bytes", Ok(512)),
        ("10MB", Ok(10_000_000)),
        ("1.5 kib", Ok(1_536)),
        ("2Gi", Ok(2 << 30)),
        ("1.5", Err(ValueError::Size)),
        ("-1MB", Err(ValueError::Size)),
        ("99EB", Err(ValueError::OutOfRange)),
    ] {
        assert_eq!(size(text), expected, "{text}");
    }
}

#[test]
fn reads_times() {
    for (text, expected) in [
        ("1767225600000", Ok(NEW_YEAR)),
        ("2026-01-01", Ok(NEW_YEAR)),
        ("2026-01-01t00:00z", Ok(NEW_YEAR)),
        ("2026-01-01T00:00:00.123456789Z", Ok(NEW_YEAR + 123)),
        ("2026-01-01 01:00:00+01", Ok(NEW_YEAR)),
        ("2026-01-01 05:30:00 +0530", Ok(NEW_YEAR)),
        ("2025-12-31T20:30:00-03:30", Ok(NEW_YEAR)),
        ("2026-01-01 00:00:00 UTC", Ok(NEW_YEAR)),
        ("2025-12-31 19:00:00.123456-05", Ok(NEW_YEAR + 123)),
        ("2025-12-31 19:00:00 -0500", Ok(NEW_YEAR)),
        ("9999-12-31T23:59:59.999Z", Ok(253_402_300_799_999)),
        ("0", Ok(0)),
        ("9223372036854775807", Ok(i64::MAX)),
        ("now", Ok(10_000)),
        ("2s", Ok(8_000)),
        ("2 seconds ago", Ok(8_000)),
        ("100y", Ok(0)),
        ("2026-01-01T00:00:00", Err(ValueError::TimeZone)),
        ("2026-01-01T01:00:00 01:00", Err(ValueError::TimeZone)),
        ("2026-01-01 01:00:00 CET", Err(ValueError::TimeZone)),
        ("2026-01-01[Europe/Paris]", Err(ValueError::TimeZone)),
        ("2026-02-30", Err(ValueError::Time)),
        ("01/02/2026", Err(ValueError::Time)),
        ("-1", Err(ValueError::Time)),
        (
            "20260101",
            Err(ValueError::TimeUnit("a date without hyphens")),
        ),
        ("1767225600", Err(ValueError::TimeUnit("seconds"))),
        ("1767225600.25", Err(ValueError::TimeUnit("seconds"))),
        (
            "1767225600000000",
            Err(ValueError::TimeUnit("microseconds")),
        ),
        (
            "1767225600000000000",
            Err(ValueError::TimeUnit("nanoseconds")),
        ),
    ] {
        assert_eq!(time_or_ago(text, 10_000), expected, "{text}");
    }
}

#[test]
fn the_latest_time_includes_the_whole_unit() {
    for (text, added_ms) in [
        ("2026-01-01", 86_399_999),
        (" 2026-01-01T12+02", 3_599_999),
        ("2026-01-01 12:30 UTC", 59_999),
        ("20260101T1230-0500", 59_999),
        ("2026-01-01t12:30:05z", 999),
        ("2026-01-01 12:30:05+00", 999),
        ("2026-01-01T12:30:05.250Z", 0),
        ("1767225600000", 0),
        ("2 s ago", 0),
        ("now", 0),
    ] {
        let expected = time_or_ago(text, 10_000).unwrap() + added_ms;
        assert_eq!(latest_time_or_ago(text, 10_000), Ok(expected), "{text}");
    }
}

#[test]
fn a_secret_with_a_line_end_has_two_forms() {
    assert_eq!(Vec::from_iter(secret_forms("a \r\n")), ["a ", "a \r\n"]);
    assert_eq!(Vec::from_iter(secret_forms("a ")), ["a "]);
}

#[test]
fn a_valid_name_needs_no_escaping() {
    assert_eq!(name("Acme_eu-1"), Ok("Acme_eu-1"));
    for text in [
        "",
        "acme ",
        "shop/orders",
        "müller",
        "acme.com",
        &"a".repeat(65),
    ] {
        assert_eq!(name(text), Err(ValueError::Name), "{text}");
    }
}
