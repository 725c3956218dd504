//! The metrics of routing and delivery, with a bounded number of series.

use std::collections::{HashMap, HashSet};

use metrics::{Counter, counter, gauge};

use crate::contract::error::{ErrorClass, SinkError};
use crate::contract::panics::catch_recorder_panic;

/// The label that replaces a sink, tenant or error code once one of the limits below is reached.
const OTHER: &str = "other";
const MAX_SINKS: usize = 500;
const MAX_TENANTS: usize = 1_000;
/// The maximum number of combinations of a sink with a tenant, and of a sink with an error code.
const MAX_PAIRS: usize = 2_000;

const FILTERED: &str = "ankusa_dispatch_filtered_total";
const UNREADABLE: &str = "ankusa_dispatch_filter_unreadable_total";
const BREAKERS_OPEN: &str = "ankusa_dispatch_breakers_open";

/// Registers the series that have no labels, so that they start at zero.
pub(crate) fn start() {
    catch_recorder_panic(|| {
        counter!(FILTERED).increment(0);
        counter!(UNREADABLE).increment(0);
        gauge!(BREAKERS_OPEN).increment(0.0);
    });
}

/// Records the number of claimed deliveries.
pub(crate) fn in_flight(count: usize) {
    catch_recorder_panic(|| gauge!("ankusa_dispatch_in_flight").set(count as f64));
}

pub(super) fn filtered() {
    catch_recorder_panic(|| counter!(FILTERED).increment(1));
}

pub(super) fn unreadable() {
    catch_recorder_panic(|| counter!(UNREADABLE).increment(1));
}

/// The metrics that have a sink label. Sinks and tenants are labeled with their names until a limit
/// is reached, and with `other` after that.
#[derive(Debug, Default)]
pub(crate) struct Meters {
    sinks: HashMap<String, SinkMeters>,
    /// Each sink's counter of successful sends, so that they need no allocation.
    stored: HashMap<String, Counter>,
    tenants: HashSet<String>,
    tenant_pairs: usize,
    code_pairs: usize,
}

#[derive(Debug, Default)]
struct SinkMeters {
    tenants: HashMap<String, TenantMeters>,
    codes: HashSet<String>,
}

/// The counters of one sink and tenant. They are registered together, so that an alert sees a zero
/// before the first failure.
#[derive(Debug)]
struct TenantMeters {
    delivered: Counter,
    undelivered: Counter,
    dead_lettered: Counter,
    config_errors: Counter,
}

impl TenantMeters {
    fn register(sink: &str, tenant: &str) -> Self {
        let labels = [("tenant_id", tenant.to_owned()), ("sink", sink.to_owned())];
        let ended = |outcome: &'static str| {
            counter!(
                "ankusa_dispatch_deliveries_total",
                "tenant_id" => tenant.to_owned(),
                "sink" => sink.to_owned(),
                "outcome" => outcome,
                "result" => outcome,
            )
        };

        Self {
            delivered: ended("delivered"),
            undelivered: ended("dead_lettered"),
            dead_lettered: counter!("ankusa_dispatch_dead_lettered_total", &labels),
            config_errors: counter!("ankusa_dispatch_config_errors_total", &labels),
        }
    }
}

impl Meters {
    /// Starts the counters of a configured sink at zero.
    pub(crate) fn configured(&mut self, sink: &str, owner: Option<&str>) {
        let label = self.sink_label(sink);
        catch_recorder_panic(|| {
            breaker_transitions(label, "open").increment(0);
            // Register only the counters of the sink's owner, or of the default tenant. This saves
            // the remaining tenant labels for tenants that have traffic.
            self.of(label, if label == sink { owner } else { Some(OTHER) });
        });
    }

    pub(crate) fn attempted(
        &mut self,
        sink: &str,
        tenant: Option<&str>,
        error: Option<&SinkError>,
    ) {
        let sink = self.sink_label(sink);
        let (class, code) = match error {
            None => ("ok", ""),
            Some(error) => (error.class().as_str(), self.code_label(sink, error.code())),
        };

        catch_recorder_panic(|| {
            counter!(
                "ankusa_dispatch_attempts_total",
                "sink" => sink.to_owned(),
                "class" => class,
                "code" => code.to_owned(),
            )
            .increment(1);

            if let Some(error) = error {
                let is_config = error.class() == ErrorClass::Config;
                self.of(sink, tenant)
                    .config_errors
                    .increment(is_config.into());
            }
        });
    }

    /// Counts the final result of a sender's message at a sink. `code` is empty for a success.
    pub(crate) fn sent(&mut self, sink: &str, code: &str) {
        let register = |sink: &str, code: &str| counter!("ankusa_sender_results_total", "sink" => sink.to_owned(), "code" => code.to_owned());
        catch_recorder_panic(|| {
            if let Some(stored) = self.stored.get(sink).filter(|_| code.is_empty()) {
                return stored.increment(1);
            }

            let label = self.sink_label(sink);
            let counter = register(label, self.code_label(label, code));
            counter.increment(1);
            if code.is_empty() && label == sink {
                self.stored.insert(sink.to_owned(), counter);
            }
        });
    }

    pub(crate) fn delivered(&mut self, sink: &str, tenant: Option<&str>) {
        catch_recorder_panic(|| self.of(sink, tenant).delivered.increment(1));
    }

    pub(crate) fn dead_lettered(&mut self, sink: &str, tenant: Option<&str>) {
        catch_recorder_panic(|| {
            let meters = self.of(sink, tenant);
            meters.undelivered.increment(1);
            meters.dead_lettered.increment(1);
        });
    }

    pub(crate) fn breaker_changed(&mut self, sink: &str, is_open: bool) {
        let (state, change) = match is_open {
            true => ("open", 1.0),
            false => ("closed", -1.0),
        };
        catch_recorder_panic(|| {
            breaker_transitions(self.sink_label(sink), state).increment(1);
            gauge!(BREAKERS_OPEN).increment(change);
        });
    }

    /// Records a sink's concurrency limit. Sinks that are labeled `other` are omitted, because
    /// their limits cannot be added up.
    pub(crate) fn concurrency_limit(&mut self, sink: &str, limit: usize) {
        if self.sink_label(sink) == sink {
            let sink = sink.to_owned();
            catch_recorder_panic(|| {
                gauge!("ankusa_dispatch_concurrency_limit", "sink" => sink).set(limit as f64);
            });
        }
    }

    fn of(&mut self, sink: &str, tenant: Option<&str>) -> &TenantMeters {
        let (sink, mut tenant) = (self.sink_label(sink), tenant.unwrap_or("default"));
        let meters = &mut self.sinks.entry(sink.to_owned()).or_default().tenants;
        if !meters.contains_key(tenant) {
            let has_label = self.tenants.len() < MAX_TENANTS || self.tenants.contains(tenant);
            if has_label && self.tenant_pairs < MAX_PAIRS {
                self.tenants.insert(tenant.to_owned());
                self.tenant_pairs += 1;
            } else {
                tenant = OTHER;
            }
        }

        meters
            .entry(tenant.to_owned())
            .or_insert_with(|| TenantMeters::register(sink, tenant))
    }

    fn sink_label<'a>(&mut self, sink: &'a str) -> &'a str {
        if !self.sinks.contains_key(sink) {
            if self.sinks.len() >= MAX_SINKS {
                return OTHER;
            }
            self.sinks.insert(sink.to_owned(), SinkMeters::default());
        }
        sink
    }

    fn code_label<'a>(&mut self, sink: &str, code: &'a str) -> &'a str {
        let codes = &mut self.sinks.entry(sink.to_owned()).or_default().codes;
        if self.code_pairs < MAX_PAIRS && codes.insert(code.to_owned()) {
            self.code_pairs += 1;
        }
        if codes.contains(code) { code } else { OTHER }
    }
}

fn breaker_transitions(sink: &str, state: &'static str) -> Counter {
    counter!(
        "ankusa_dispatch_breaker_transitions_total",
        "sink" => sink.to_owned(),
        "state" => state,
    )
}

#[cfg(test)]
mod tests {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};

    use super::*;

    #[test]
    fn counters_start_at_zero_and_ten_thousand_failing_sinks_stay_under_a_megabyte() {
        let recorder = DebuggingRecorder::new();
        let _installed = metrics::set_default_local_recorder(&recorder);
        let dead_letters = || {
            let series = recorder.snapshotter().snapshot().into_vec().into_iter();
            let counts = series.filter_map(|(key, .., value)| match (key.key().name(), value) {
                ("ankusa_dispatch_dead_lettered_total", DebugValue::Counter(count)) => Some(count),
                _ => None,
            });
            counts.collect::<Vec<_>>()
        };
        let mut meters = Meters::default();
        meters.configured("main", None);
        assert_eq!(dead_letters(), [0]);

        for number in 0..10_000 {
            let (tenant, sink) = (format!("tenant-{number}"), format!("tenant-{number}:out"));
            let error = SinkError::config(format!("Code{number}"), "rejected");
            meters.configured(&sink, Some(&tenant));
            meters.attempted(&sink, Some(&tenant), Some(&error));
            meters.dead_lettered(&sink, Some(&tenant));
            meters.breaker_changed(&sink, false);
        }
        assert_eq!(dead_letters().iter().sum::<u64>(), 10_000);
        let series = recorder.snapshotter().snapshot().into_vec();
        let bytes: usize = series
            .iter()
            .map(|(key, ..)| key.key().to_string().len())
            .sum();
        assert!(bytes < 1_000_000, "{bytes}");
    }
}
