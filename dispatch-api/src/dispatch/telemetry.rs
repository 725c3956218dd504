//! The metrics of a dispatcher.

use std::collections::HashSet;

use metrics::{counter, gauge};

use crate::envelope::Envelope;
use crate::error::{ErrorClass, SinkError};
use crate::sink::catch_recorder_panic;

/// So many deliveries are claimed.
pub(super) fn in_flight(count: usize) {
    catch_recorder_panic(|| gauge!("ankusa_dispatch_in_flight").set(count as f64));
}

/// The tenants that are counted by name.
#[derive(Default)]
pub(super) struct Tenants(HashSet<String>);

/// All later ones are `other`.
const MOST_TENANTS: usize = 1_000;

impl Tenants {
    fn label(&mut self, hook: &Envelope) -> String {
        let tenant = hook.tenant_id().unwrap_or("default");
        if !self.0.contains(tenant) {
            if self.0.len() >= MOST_TENANTS {
                return "other".to_owned();
            }
            self.0.insert(tenant.to_owned());
        }
        tenant.to_owned()
    }

    /// A sink answered.
    pub(super) fn attempted(&mut self, sink: &str, hook: &Envelope, error: Option<&SinkError>) {
        let (class, code) = match error {
            None => ("ok", ""),
            Some(error) => (error.class().as_str(), error.code()),
        };
        catch_recorder_panic(|| {
            counter!(
                "ankusa_dispatch_attempts_total",
                "sink" => sink.to_owned(),
                "class" => class,
                "code" => code.to_owned(),
            )
            .increment(1);
            if class == ErrorClass::Config.as_str() {
                self.count("ankusa_dispatch_config_errors_total", sink, hook);
            }
        });
    }

    /// The outbox knows that a delivery ended: `delivered` or `dead_lettered`.
    pub(super) fn ended(&mut self, sink: &str, hook: &Envelope, outcome: &'static str) {
        catch_recorder_panic(|| {
            counter!(
                "ankusa_dispatch_deliveries_total",
                "tenant_id" => self.label(hook),
                "sink" => sink.to_owned(),
                "outcome" => outcome,
                "result" => outcome,
            )
            .increment(1);
            if outcome == "dead_lettered" {
                self.count("ankusa_dispatch_dead_lettered_total", sink, hook);
            }
        });
    }

    fn count(&mut self, name: &'static str, sink: &str, hook: &Envelope) {
        counter!(name, "tenant_id" => self.label(hook), "sink" => sink.to_owned()).increment(1);
    }
}

/// A breaker opened or closed.
pub(super) fn breaker_changed(sink: &str, is_open: bool) {
    let (state, change) = match is_open {
        true => ("open", 1.0),
        false => ("closed", -1.0),
    };
    catch_recorder_panic(|| {
        counter!(
            "ankusa_dispatch_breaker_transitions_total",
            "sink" => sink.to_owned(),
            "state" => state,
        )
        .increment(1);
        gauge!("ankusa_dispatch_breakers_open").increment(change);
    });
}
