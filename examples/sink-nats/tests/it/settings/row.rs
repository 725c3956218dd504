//! A row of the table: the owner's settings, and what the plugin must report about them.

use serde_json::{Value, json};

pub(super) struct Row {
    pub(super) name: &'static str,
    /// The minor version of the first NATS 2 release that supports the row.
    pub(super) since: i64,
    /// The settings of the stream `HOOKS`, to which the sink sends.
    pub(super) stream: Value,
    /// The settings of the stream `COPY`, which the groups then read instead.
    pub(super) copy: Option<Value>,
    /// The settings of the stream `DEAD`. Without it, `HOOKS` stores the dead letters.
    pub(super) dead: Option<Value>,
    /// The settings of the first group's consumer, if the owner creates it.
    pub(super) consumer: Option<Value>,
    pub(super) filters: Filters,
    pub(super) event: Event,

    /// The code with which some sends fail.
    pub(super) send_error: Option<&'static str>,
    /// A part of the error that stops a group. Its messages must still be pending then.
    pub(super) stall: Option<&'static str>,
    pub(super) warning: Option<Warning>,
    /// Whether the setting that the warning names may discard confirmed messages.
    pub(super) may_discard: bool,
}

/// The subject filters of the two groups.
#[derive(Clone, Copy)]
pub(super) enum Filters {
    None,
    Same,
    /// Each group has its own messages, as a work queue requires.
    Disjoint,
}

/// Something that must happen during the scenario for a setting to take effect.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Event {
    None,
    SendsPrecedeConsumers,
    SendsAreSpread,
    MaxDeliverIsSet,
    ConsumerExpires,
}

#[derive(Clone, Copy)]
pub(super) struct Warning {
    pub(super) by: By,
    pub(super) setting: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum By {
    Sink,
    Source,
    Both,
}

/// Returns a row with default settings, which expects no loss, warning or error.
pub(super) fn row(name: &'static str) -> Row {
    Row {
        name,
        since: 9,
        stream: json!({}),
        copy: None,
        dead: Some(json!({})),
        consumer: None,
        filters: Filters::None,
        event: Event::None,
        send_error: None,
        stall: None,
        warning: None,
        may_discard: false,
    }
}

impl Row {
    pub(super) fn since(self, since: i64) -> Self {
        Self { since, ..self }
    }

    pub(super) fn stream(self, stream: Value) -> Self {
        Self { stream, ..self }
    }

    pub(super) fn copy(mut self, settings: Value) -> Self {
        self.copy = Some(settings);
        self
    }

    pub(super) fn dead(mut self, settings: Value) -> Self {
        self.dead = Some(settings);
        self
    }

    pub(super) fn without_dead_stream(self) -> Self {
        Self { dead: None, ..self }
    }

    pub(super) fn consumer(mut self, settings: Value) -> Self {
        self.consumer = Some(settings);
        self
    }

    pub(super) fn filters(self, filters: Filters) -> Self {
        Self { filters, ..self }
    }

    pub(super) fn event(self, event: Event) -> Self {
        Self { event, ..self }
    }

    pub(super) fn rejects(mut self, code: &'static str) -> Self {
        self.send_error = Some(code);
        self
    }

    pub(super) fn stalls(mut self, error: &'static str) -> Self {
        self.stall = Some(error);
        self
    }

    pub(super) fn warns(mut self, by: By, setting: &'static str) -> Self {
        self.warning = Some(Warning { by, setting });
        self
    }

    pub(super) fn discards(mut self, warned_by: By, setting: &'static str) -> Self {
        self.may_discard = true;
        self.warns(warned_by, setting)
    }
}
