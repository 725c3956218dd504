//! `Receipt`: the result of a successful delivery.

/// The destination's confirmation of one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The id that the destination assigned to the stored message.
    pub provider_id: Option<String>,
    /// The message's position in the destination's order, in the destination's own format.
    pub sequence: Option<String>,
}

impl Receipt {
    /// Creates a receipt without an id or a sequence.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the id that the destination assigned to the message.
    #[must_use]
    pub fn with_provider_id(mut self, id: impl Into<String>) -> Self {
        self.provider_id = Some(id.into());
        self
    }

    /// Sets the message's position in the destination's order.
    #[must_use]
    pub fn with_sequence(mut self, sequence: impl Into<String>) -> Self {
        self.sequence = Some(sequence.into());
        self
    }
}
