//! Logs failed deliveries and circuit breaker changes, with a rate limit for each kind of event.

use std::collections::HashMap;
use std::sync::Arc;

use super::outbox::{DueDelivery, End};
use crate::contract::error::{ErrorChain, SinkError};
use crate::plugin::shown;
use crate::support::rate_limited_log::RateLimitedLog;

/// The maximum number of kinds of failure that are tracked at once.
const MAX_KINDS: usize = 1_024;

/// Logs each kind of failure of a sink at once, and then at most once a minute.
#[derive(Default)]
pub(super) struct FailureLog {
    /// The rate limit of each kind of event. The key is the `sink`, `code` and `then` of `due`.
    kinds: HashMap<(Arc<str>, String, &'static str), RateLimitedLog>,
    /// Limits how often `kinds` is cleared when it is full.
    resets: RateLimitedLog,
    /// A shortage of files affects all sinks alike, so they share one limit.
    out_of_files: RateLimitedLog,
}

impl FailureLog {
    /// Logs a delivery that ended with an error. Other ends are ignored.
    pub(super) fn failed<K>(&mut self, delivery: &DueDelivery<K>, end: &End) {
        let (error, pause, then) = match end {
            End::Retry(pause, error) => (error, Some(*pause), "retrying"),
            End::Dead(error) => (error, None, "dead-lettered"),
            End::Moved(_, error) => (error, None, "moved to its successors"),
            End::Delivered(_) | End::NotTried => return,
        };

        let (sink, tenant) = (&delivery.sink, delivery.envelope.tenant_id());
        let hook = delivery.envelope.id();
        let text = || {
            let causes = std::error::Error::source(error).map(ErrorChain);
            let causes = causes.map_or_else(String::new, |causes| format!(": {causes}"));
            shown(&format!("{}{causes}", error.text()), 1_000)
        };

        if let Some(count) = self.due(sink, error.code(), then) {
            let pause_ms = pause.map(|pause| pause.as_millis() as u64);
            let class = error.class().as_str();
            tracing::warn!(
                sink = &**sink,
                tenant,
                %hook,
                class,
                code = error.code(),
                pause_ms,
                count,
                "{}; {then}",
                text()
            );
        }
    }

    /// Logs a delivery that waits for a sink which the routes lack.
    pub(super) fn waits<K>(&mut self, delivery: &DueDelivery<K>) {
        let text =
            "the routes lack this sink or tenant; deliveries stay pending for route_patience";
        let (sink, tenant) = (&delivery.sink, delivery.envelope.tenant_id());
        if let Some(count) = self.due(sink, "", text) {
            tracing::warn!(sink = &**sink, tenant, count, "{text}");
        }
    }

    pub(super) fn out_of_files(&self, sink: &str, error: &SinkError) {
        if let Some(count) = self.out_of_files.due() {
            let (code, text) = (error.code(), error.text());
            tracing::warn!(sink, code, count, "{text}; deliveries stay pending");
        }
    }

    pub(super) fn breaker_changed(&mut self, sink: &Arc<str>, tenant: Option<&str>, is_open: bool) {
        let text = match is_open {
            true => "circuit breaker opened; deliveries stay pending",
            false => "circuit breaker closed",
        };
        let scope = tenant.map_or("sink", |_| "tenant");
        if let Some(count) = self.due(sink, scope, text) {
            tracing::warn!(sink = &**sink, tenant, count, "{text}");
        }
    }

    pub(super) fn moved_to_strict(&mut self, from: &str, sink: &Arc<str>) {
        let text = "a claimed delivery moved to a sink with `ordered = true`; later hooks may have overtaken it";
        if let Some(count) = self.due(sink, from, text) {
            tracing::warn!(sink = &**sink, from, count, "{text}");
        }
    }

    /// Counts an event. If a log line is due, returns the number of such events since the last one.
    ///
    /// `code` and `then` distinguish the kinds of event at one sink:
    ///
    /// | Event | `code` | `then` |
    /// |---|---|---|
    /// | Failed delivery | The error code | The next action, such as `retrying` |
    /// | Breaker change | `"sink"` or `"tenant"` | The log message |
    /// | Wait for a route | Empty | The log message |
    /// | Move to an ordered sink | The previous sink's name | The log message |
    fn due(&mut self, sink: &Arc<str>, code: &str, then: &'static str) -> Option<u64> {
        let kind = (Arc::clone(sink), code.to_owned(), then);
        if self.kinds.len() >= MAX_KINDS && !self.kinds.contains_key(&kind) {
            // Clear the map, so that old kinds do not suppress new ones forever.
            self.resets.due()?;
            self.kinds.clear();
        }
        self.kinds.entry(kind).or_default().due()
    }
}
