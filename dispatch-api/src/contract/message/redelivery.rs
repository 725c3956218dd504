//! The metadata of retry copies, which a source publishes if its broker cannot delay a message.

use std::fmt;
use std::num::NonZeroU32;

use bytes::Bytes;

use crate::support::encoding::sha256_hex;

/// The metadata of a copy that a queue source publishes to retry a message.
///
/// Every queue sink sends [`Redelivery::to_attribute`] as the attribute [`Redelivery::ATTRIBUTE`],
/// and makes the copy's deduplication id depend on it. A sink also sends the original's
/// [`attributes`](Redelivery::attributes) and [`key`](Redelivery::key) if its destination supports
/// them.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Redelivery {
    /// The delivery count of the copy. The first delivery of a message is 1.
    pub count: NonZeroU32,
    /// The earliest time at which a source delivers the copy, in unix milliseconds.
    pub not_before: Option<u64>,
    /// The only consumer group that should receive the copy, or `None` for all groups.
    pub group: Option<String>,
    /// The original's ordering key, as raw bytes because some brokers allow binary keys.
    pub key: Option<Bytes>,
    /// The original's attributes, without [`Redelivery::ATTRIBUTE`].
    pub attributes: Vec<(String, Bytes)>,
}

impl Redelivery {
    /// The name of the attribute that marks a message as a copy.
    pub const ATTRIBUTE: &'static str = "dispatch_redelivery";

    /// Creates the metadata of a copy that all groups receive immediately.
    #[must_use]
    pub const fn new(count: NonZeroU32) -> Self {
        Self {
            count,
            not_before: None,
            group: None,
            key: None,
            attributes: Vec::new(),
        }
    }

    /// Formats the attribute value from `count` and, if set, `not_before` and `group`. An example
    /// is `count=2;not_before=1767225600123;group=workers`.
    #[must_use]
    pub fn to_attribute(&self) -> String {
        let mut text = format!("count={}", self.count);
        if let Some(not_before) = self.not_before {
            text.push_str(&format!(";not_before={not_before}"));
        }
        if let Some(group) = &self.group {
            text.push_str(";group=");
            text.push_str(group);
        }
        text
    }

    /// Parses the output of [`Redelivery::to_attribute`]. Returns `None` for any other text.
    #[must_use]
    pub fn from_attribute(text: &str) -> Option<Self> {
        let (text, group) = match text.split_once(";group=") {
            Some((text, group)) => (text, Some(group.to_owned())),
            None => (text, None),
        };
        let (count, not_before) = match text.split_once(";not_before=") {
            Some((count, not_before)) => (count, Some(not_before.parse().ok()?)),
            None => (text, None),
        };
        Some(Self {
            not_before,
            group,
            ..Self::new(count.strip_prefix("count=")?.parse().ok()?)
        })
    }

    /// Returns the suffix of the copy's deduplication id. It is the same each time that a copy is
    /// published, and differs between attempts and between groups.
    pub(crate) fn deduplication_mark(&self) -> String {
        let group = self.group.as_deref().unwrap_or_default();
        let group = sha256_hex(group.as_bytes());
        format!(":retry:{}:{}", self.count, &group[..8])
    }
}

impl fmt::Debug for Redelivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.attributes.iter().map(|(name, _)| &**name).collect();
        f.debug_struct("Redelivery")
            .field("count", &self.count)
            .field("not_before", &self.not_before)
            .field("group", &self.group)
            .field("key", &self.key)
            .field("attributes", &names)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::envelope::EnvelopeId;
    use crate::contract::message::context::DeliveryContext;

    fn redelivery(count: u32, not_before: Option<u64>, group: Option<&str>) -> Redelivery {
        Redelivery {
            not_before,
            group: group.map(str::to_owned),
            ..Redelivery::new(NonZeroU32::new(count).unwrap())
        }
    }

    #[test]
    fn the_attribute_round_trips_and_other_text_is_rejected() {
        let at = 1_767_225_600_123;
        for (written, text) in [
            (redelivery(2, None, None), "count=2"),
            (
                redelivery(3, Some(at), None),
                "count=3;not_before=1767225600123",
            ),
            (
                redelivery(2, None, Some("a;group=b")),
                "count=2;group=a;group=b",
            ),
            (
                redelivery(u32::MAX, Some(0), Some("")),
                "count=4294967295;not_before=0;group=",
            ),
        ] {
            assert_eq!(written.to_attribute(), text);
            assert_eq!(Redelivery::from_attribute(text), Some(written));
        }
        for text in [
            "",
            "2",
            "count=0",
            "count=2;not_before=",
            "count=2;not_before=-1",
            "count=4294967296",
            "not_before=1;count=2",
        ] {
            assert_eq!(Redelivery::from_attribute(text), None, "{text}");
        }
    }

    #[test]
    fn a_copy_has_a_deduplication_id_of_its_own_for_each_attempt_and_group() {
        let id: EnvelopeId = "0199f3a0-4c11-7b2e-9d10-6f2a7c55e901".parse().unwrap();
        let of = |redelivery| {
            let ctx = DeliveryContext::direct().with_redelivery(redelivery);
            ctx.deduplication_id(id)
        };
        let first = of(redelivery(2, None, Some("workers")));
        assert_eq!(first, format!("{id}:retry:2:ed574aa7"));
        assert_eq!(first, of(redelivery(2, Some(7), Some("workers"))));
        assert_ne!(first, of(redelivery(3, None, Some("workers"))));
        assert_ne!(first, of(redelivery(2, None, Some("clerks"))));
        let replay = DeliveryContext::direct().with_replay_id("r1");
        assert_eq!(replay.deduplication_id(id), format!("{id}:replay:r1"));
        assert_eq!(
            DeliveryContext::direct().deduplication_id(id),
            id.to_string()
        );
    }
}
