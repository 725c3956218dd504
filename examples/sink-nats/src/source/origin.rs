//! Reads stream sequence and delivery count from a reply subject.

/// The metadata in the reply subject of a delivered message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    /// The number of deliveries, including this one.
    pub(super) delivered: u64,
    /// The message's sequence number in the stream.
    pub(super) sequence: u64,
    /// The number of this delivery among those to all subscribers.
    pub(super) delivery: u64,
    /// The time at which the stream stored the message, in nanoseconds since the Unix epoch.
    pub(super) stored_at: u64,
    /// The number of messages that the consumer had not yet delivered.
    pub(super) pending: u64,
}

impl Origin {
    /// Reads `$JS.ACK.<stream>.<consumer>.<delivered>.<sequence>.<consumer sequence>.<time>.
    /// <pending>`, or the longer form with a domain and an account before the stream.
    pub(super) fn parse(reply: &str) -> Option<Self> {
        let rest = reply.strip_prefix("$JS.ACK.")?;
        let first = match rest.bytes().filter(|byte| *byte == b'.').count() + 1 {
            7 => 2,
            9.. => 4,
            _ => return None,
        };
        let mut numbers = rest.split('.').skip(first).map(|it| it.parse().ok());
        Some(Self {
            delivered: numbers.next()??,
            sequence: numbers.next()??,
            delivery: numbers.next()??,
            stored_at: numbers.next()??,
            pending: numbers.next()??,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_reply_subject_are_read() {
        let expected = Origin {
            delivered: 2,
            sequence: 7,
            delivery: 9,
            stored_at: 1_767_225_600_000_000_000,
            pending: 4,
        };
        for (reply, expected) in [
            ("HOOKS.worker.2.7.9.1767225600000000000.4", Some(expected)),
            (
                "hub.Ab12.HOOKS.worker.2.7.9.1767225600000000000.4",
                Some(expected),
            ),
            (
                "hub.Ab12.HOOKS.worker.2.7.9.1767225600000000000.4.token",
                Some(expected),
            ),
            ("HOOKS.worker.2.7", None),
            ("HOOKS.worker.2.x.9.1.0", None),
        ] {
            let reply = format!("$JS.ACK.{reply}");
            assert_eq!(Origin::parse(&reply), expected, "{reply}");
        }
        assert_eq!(Origin::parse("_INBOX.a.b"), None);
    }
}
