//! The case for what the sinks of a host share. If the key of a pooled connection omits an option,
//! such as the number of a database, one sink's messages go where another sink's options say.

use dispatch_api::{Envelope, Sink};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::options::{SchemaOption, ValueType, schema_options};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::{Capability, Case, Checked, Destination, Failure};

pub(super) const CASES: &[Case] = &[case!(
    sharing_changes_nothing,
    "a sink gives the same result beside a sink that differs in one bounded number as it does alone"
)
.needs(&[Capability::Durable])
.optional()];

/// What became of a delivery.
#[derive(PartialEq, Eq)]
enum Fate {
    Stored,
    Elsewhere,
    Rejected,
    Retryable,
    Pending,
}

impl Fate {
    const fn text(&self) -> &'static str {
        match self {
            Self::Stored => "a message in the fixture's destination",
            Self::Elsewhere => "Ok without a message in the fixture's destination",
            Self::Rejected => "an error that is not retryable",
            Self::Retryable => "a retryable error",
            Self::Pending => "no result",
        }
    }

    /// The other results can depend on whether a connection was already open.
    const fn is_final(&self) -> bool {
        !matches!(self, Self::Retryable | Self::Pending)
    }
}

/// The options of a sink, and the result that it gives in a host without other sinks.
struct Baseline {
    name: String,
    options: Value,
    alone: Fate,
}

/// Returns the values to try for an option: its two bounds, or none.
fn bounds(option: &SchemaOption) -> Vec<u64> {
    let ValueType::Integer {
        least,
        most: Some(most),
    } = option.value_type
    else {
        return Vec::new();
    };

    // Another port would lead to a server that does not belong to the fixture.
    let may_be_port = option.path().to_lowercase().contains("port") || most == u64::from(u16::MAX);
    // At its bounds, a time makes the result depend on the machine's speed.
    match may_be_port || option.is_time() {
        true => Vec::new(),
        false => vec![least, most],
    }
}

async fn sharing_changes_nothing(context: &Context<'_>) -> Checked {
    let destination = context.destination().await?;
    let trial = Trial {
        context,
        destination: &destination,
    };
    let options = context.fixture.options(&destination);

    let mut variants = Vec::new();
    for option in schema_options(&(context.plugin().schema)()) {
        for value in bounds(&option) {
            let changed = option.set(&options, value);
            // A bound may conflict with another option.
            if changed != options && context.build(&changed).is_ok() {
                variants.push((format!("{} = {value}", option.path()), changed));
            }
        }
    }
    if variants.is_empty() {
        let reason = "the schema has no bounded number other than times and ports";
        return Err(Failure::not_applicable(reason));
    }

    let plain = trial
        .baseline("the fixture's options".to_owned(), options)
        .await?;
    for (name, options) in variants {
        let varied = trial.baseline(name, options).await?;
        if varied.alone == Fate::Pending {
            // Each further delivery would take as long, until the case itself timed out.
            context.unchecked(format!("a sink with {} (no result)", varied.name));
            continue;
        }

        trial.in_one_host(&plain, &varied).await?;
        trial.in_one_host(&varied, &plain).await?;
    }
    Ok(())
}

struct Trial<'t> {
    context: &'t Context<'t>,
    destination: &'t Destination,
}

impl Trial<'_> {
    async fn baseline(&self, name: String, options: Value) -> Checked<Baseline> {
        let sink = self.context.isolated_sink(&options)?;
        let alone = self.deliver(&*sink).await?;
        Ok(Baseline {
            name,
            options,
            alone,
        })
    }

    /// The second sink may inherit the first one's connection, or may change it for both.
    async fn in_one_host(&self, first: &Baseline, second: &Baseline) -> Checked {
        let services = self.context.fixture.services();
        let first_sink = self.context.sink_in(&first.options, &services)?;
        self.attempt(&*first_sink, &self.context.envelope()).await;

        let second_sink = self.context.sink_in(&second.options, &services)?;
        self.compare(&*second_sink, second, first).await?;
        self.compare(&*first_sink, first, second).await
    }

    async fn compare(&self, sink: &dyn Sink, own: &Baseline, neighbour: &Baseline) -> Checked {
        let step = format!(
            "a sink with {} beside one with {}",
            own.name, neighbour.name
        );
        let beside = self.deliver(sink).await?;

        if !own.alone.is_final() || !beside.is_final() {
            self.context.unchecked(format!("{step} (no final result)"));
        } else if beside != own.alone {
            let expected = format!("the result that it gives alone, {}", own.alone.text());
            // A message that was slow to appear looks like one that went elsewhere.
            let may_lag = own.alone == Fate::Elsewhere || beside == Fate::Elsewhere;
            return Err(Failure::new(step, expected, beside.text()).timing_if(may_lag));
        }
        Ok(())
    }

    /// Returns `None` if the sink confirmed the delivery.
    async fn attempt(&self, sink: &dyn Sink, envelope: &Envelope) -> Option<Fate> {
        let context = self.context;
        context.step("deliver");
        let attempt = context.first_attempt();
        let delivery = context.delivered(sink, envelope, &attempt);

        match timeout(context.profile.patience(), delivery).await {
            Ok(Ok(_)) => None,
            Ok(Err(error)) if error.class().is_retryable() => Some(Fate::Retryable),
            Ok(Err(_)) => Some(Fate::Rejected),
            Err(_) => Some(Fate::Pending),
        }
    }

    /// Reads the destination after each delivery, because an option may limit its length.
    async fn deliver(&self, sink: &dyn Sink) -> Checked<Fate> {
        let envelope = self.context.envelope();
        if let Some(failed) = self.attempt(sink, &envelope).await {
            return Ok(failed);
        }

        let id = envelope.id().to_string();
        for may_wait in [true, false] {
            let stored = self.context.stored(self.destination).await?;
            if stored.iter().any(|message| message.envelope_id() == id) {
                return Ok(Fate::Stored);
            }
            if may_wait {
                sleep(self.context.profile.margin()).await;
            }
        }
        Ok(Fate::Elsewhere)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bounded_numbers_are_varied_but_not_times_or_ports() {
        for (name, maximum, expected) in [
            ("db", json!(15), &[1, 15][..]),
            ("db", Value::Null, &[]),
            ("timeout_ms", json!(15), &[]),
            ("adminPort", json!(9_000), &[]),
            ("listener", json!(65_535), &[]),
        ] {
            let property = json!({"type": "integer", "minimum": 1, "maximum": maximum});
            let options = schema_options(&json!({"properties": {name: property}}));
            assert_eq!(bounds(&options[0]), expected, "{name}");
        }
    }
}
