//! The modes of the reference plugin.

use super::broker::{Alphabet, QueueKind};

/// A combination of guarantees that the reference sink or source offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The mode that declares the most guarantees.
    OrderedBatched,
    OrderedSingle,
    /// A message's key is its tenant, and does not imply an order.
    FairBatched,
    PlainBatched,
    /// In this mode, the source has consumer groups.
    PlainSingle,
    /// Returns before the broker has confirmed the message.
    NotDurable,
    /// Accepts only ASCII attributes and text bodies, and sends one request at a time.
    TextOnly,
    /// Accepts every character, and has no receipts, description, telemetry or faults.
    Bare,
    /// A source that commits in order and retries by publishing a copy.
    Log,
    /// A source without leases, to which the broker pushes messages in advance.
    Push,
}

impl Mode {
    pub(super) const OF_SINK: [Self; 8] = [
        Self::OrderedBatched,
        Self::OrderedSingle,
        Self::FairBatched,
        Self::PlainBatched,
        Self::PlainSingle,
        Self::NotDurable,
        Self::TextOnly,
        Self::Bare,
    ];

    pub(super) const OF_SOURCE: [Self; 4] = [
        Self::OrderedBatched,
        Self::PlainSingle,
        Self::Log,
        Self::Push,
    ];

    /// The prefix of the mode's test names.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::OrderedBatched => "ordered-batched",
            Self::OrderedSingle => "ordered-single",
            Self::FairBatched => "fair-batched",
            Self::PlainBatched => "plain-batched",
            Self::PlainSingle => "plain-single",
            Self::NotDurable => "not-durable",
            Self::TextOnly => "text-only",
            Self::Bare => "bare",
            Self::Log => "log",
            Self::Push => "push",
        }
    }

    pub(super) const fn is_ordered(self) -> bool {
        matches!(self, Self::OrderedBatched | Self::OrderedSingle)
    }

    pub(super) const fn is_batched(self) -> bool {
        matches!(
            self,
            Self::OrderedBatched | Self::FairBatched | Self::PlainBatched
        )
    }

    pub(super) const fn queue_kind(self) -> QueueKind {
        match self {
            Self::Log => QueueKind::Log,
            _ if self.is_ordered() => QueueKind::Ordered,
            _ => QueueKind::Plain,
        }
    }

    /// The characters that a destination accepts in attribute values.
    pub(super) const fn alphabet(self) -> Alphabet {
        match self {
            Self::TextOnly => Alphabet::Ascii,
            Self::Bare => Alphabet::Any,
            _ => Alphabet::Text,
        }
    }
}
