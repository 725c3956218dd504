//! The limits and character sets of SQS ("Amazon SQS message quotas", "SendMessage").

use std::ops::RangeInclusive;
use std::time::Duration;

use super::answer::{ServiceError, invalid_parameter};

/// The maximum size of one message, and of all messages in a batch together.
pub(crate) const MAX_MESSAGE_BYTES: usize = 1_048_576;
pub(crate) const MAX_BATCH_ENTRIES: usize = 10;
/// The maximum number of attributes of a message.
pub(crate) const MAX_ATTRIBUTES: usize = 10;
/// The maximum length of an attribute's name, and of its type, in characters.
pub(crate) const MAX_ATTRIBUTE_NAME: usize = 256;
/// The range of a visibility timeout in seconds. The maximum also limits the total of all
/// extensions, counted from the receive.
pub(crate) const VISIBILITY: RangeInclusive<u64> = 0..=43_200;
/// The range of a delay in seconds.
pub(crate) const DELAY: RangeInclusive<u64> = 0..=900;
/// The range of a long poll's wait time in seconds.
pub(crate) const WAIT: RangeInclusive<u64> = 0..=20;
/// The range of `MaxNumberOfMessages` in a receive.
pub(crate) const RECEIVE_COUNT: RangeInclusive<u64> = 1..=10;
/// The time for which a deduplication id and a receive attempt are remembered.
pub(crate) const DEDUPLICATION_WINDOW: Duration = Duration::from_secs(300);
/// The maximum number of in-flight messages per queue.
pub(crate) const MAX_IN_FLIGHT: usize = 120_000;
/// The time until a deleted queue's name can be reused, and the minimum time between two purges.
pub(crate) const COOL_DOWN: Duration = Duration::from_secs(60);
/// The maximum difference between a signature's date and the server's clock.
pub(crate) const MAX_CLOCK_SKEW: Duration = Duration::from_secs(900);
/// The maximum size of a request body. JSON escaping can turn one byte of a full batch into six.
pub(crate) const MAX_REQUEST_BYTES: usize = 16 * 1_048_576;

/// The suffix of a FIFO queue's name.
pub(crate) const FIFO_SUFFIX: &str = ".fifo";

/// Checks that an optional numeric parameter is in its range, and returns it.
pub(crate) fn in_range(
    name: &str,
    value: Option<i64>,
    range: RangeInclusive<u64>,
) -> Result<Option<u64>, ServiceError> {
    let Some(value) = value else {
        return Ok(None);
    };
    match u64::try_from(value) {
        Ok(value) if range.contains(&value) => Ok(Some(value)),
        _ => Err(invalid_parameter(format!(
            "{name} must be between {} and {}, not {value}",
            range.start(),
            range.end()
        ))),
    }
}

/// Returns whether a message body or a text attribute may contain this character.
pub(crate) const fn is_message_char(c: char) -> bool {
    matches!(c,
        '\u{9}' | '\u{a}' | '\u{d}'
        | '\u{20}'..='\u{d7ff}'
        | '\u{e000}'..='\u{fffd}'
        | '\u{10000}'..='\u{10ffff}')
}

/// Checks a message group id, a deduplication id or a receive attempt id.
pub(crate) fn check_id(name: &str, id: Option<&str>) -> Result<(), ServiceError> {
    let is_good =
        |id: &str| (1..=128).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
    if id.is_none_or(is_good) {
        return Ok(());
    }
    Err(invalid_parameter(format!(
        "{name} must be 1 to 128 letters, digits and punctuation characters"
    )))
}

pub(crate) fn is_batch_entry_id(id: &str) -> bool {
    (1..=80).contains(&id.len()) && id.bytes().all(is_name_byte)
}

/// Returns whether `name` is a valid queue name. The FIFO suffix counts towards the length.
pub(crate) fn is_queue_name(name: &str) -> bool {
    let stem = name.strip_suffix(FIFO_SUFFIX).unwrap_or(name);
    (1..=80).contains(&name.len()) && !stem.is_empty() && stem.bytes().all(is_name_byte)
}

const fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_ids_and_names_are_those_of_the_service() {
        let all_punctuation = "abcXYZ0129!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~";
        let is_body = |text: &str| text.chars().all(is_message_char);
        let is_group = |text: &str| check_id("MessageGroupId", Some(text)).is_ok();
        type Rule<'a> = &'a dyn Fn(&str) -> bool;
        let rules: [(Rule<'_>, &[&str], &[&str]); 4] = [
            (
                &is_body,
                &["\t\n\r \u{7f}\u{9f}\u{fffd}🌊"],
                &["\0", "\u{7}", "\u{b}", "\u{1f}", "\u{fffe}", "\u{ffff}"],
            ),
            (
                &is_group,
                &[all_punctuation, "a", &"a".repeat(128)],
                &["", "a b", "é", "a\n", &"a".repeat(129)],
            ),
            (
                &is_queue_name,
                &["a", "A-b_9", "a.fifo", &"a".repeat(80)],
                &["", ".fifo", "a.b", "a b", "é", &"a".repeat(81)],
            ),
            (
                &is_batch_entry_id,
                &["0", "a-B_9", &"a".repeat(80)],
                &["", "a/b", "a b", "a.b", &"a".repeat(81)],
            ),
        ];
        for (is_good, good, bad) in rules {
            for text in good {
                assert!(is_good(text), "{text:?}");
            }
            for text in bad {
                assert!(!is_good(text), "{text:?}");
            }
        }
        assert!(is_queue_name(&format!("{}.fifo", "a".repeat(75))));
        assert!(!is_queue_name(&format!("{}.fifo", "a".repeat(76))));
    }
}
