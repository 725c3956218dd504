//! Output of a run: JSON lines, the progress bar, the summary.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use dispatch_api::dispatch::DueDelivery;
use dispatch_api::plugin::shown;
use dispatch_api::{Envelope, Receipt, SinkError};
use indicatif::{HumanFloatCount, ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};
use serde::Serialize;

use crate::cli::plural::counted;
use crate::store::{Key, Sqlite, reason};

/// One delivery, as `--json` prints it.
#[derive(Default, Serialize)]
struct DeliveryLine<'a> {
    id: String,
    source_id: &'a str,
    tenant_id: Option<&'a str>,
    sink: Option<&'a str>,
    outcome: &'static str,
    class: Option<&'static str>,
    code: Option<&'a str>,
    attempts: u32,
    provider_id: Option<&'a str>,
}

impl<'a> DeliveryLine<'a> {
    fn new(hook: &'a Envelope, outcome: &'static str) -> Self {
        Self {
            id: hook.id().to_string(),
            source_id: hook.source_id(),
            tenant_id: hook.tenant_id(),
            outcome,
            ..Self::default()
        }
    }

    fn encode(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers are JSON") + "\n"
    }
}

/// The line for a hook that no sink selects.
pub(crate) fn filtered_line(hook: &Envelope) -> String {
    DeliveryLine::new(hook, "filtered").encode()
}

/// One delivery as a line of JSON, with its end.
pub(crate) fn json_line(
    delivery: &DueDelivery<Key>,
    result: Result<&Receipt, &SinkError>,
) -> String {
    let error = result.err();
    let outcome = match error {
        Some(_) => "dead_lettered",
        None => "delivered",
    };
    let line = DeliveryLine {
        sink: Some(&*delivery.sink).filter(|sink| !sink.is_empty()),
        class: error.map(|error| error.class().as_str()),
        code: error.map(SinkError::code),
        attempts: delivery.tries.attempts,
        provider_id: result
            .ok()
            .and_then(|receipt| receipt.provider_id.as_deref()),
        ..DeliveryLine::new(&delivery.envelope, outcome)
    };
    line.encode()
}

/// How many tenants the summary tells apart.
const MOST_TENANTS: usize = 1_000;

/// What the intake found in the input.
#[derive(Clone, Debug, Default)]
pub(crate) struct Read {
    pub(crate) hooks: u64,
    /// Lines that were no hooks.
    pub(crate) bad_lines: u64,
    /// Hooks that repeated another.
    pub(crate) repeats: u64,
    /// The line after which no more was read, when the host was told to stop.
    pub(crate) stopped_after_line: Option<u64>,
    /// Why the input ended before its end.
    pub(crate) fault: Option<String>,
}

/// What came of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) read: Read,
    /// Hooks that no sink selected.
    pub(crate) filtered: u64,
    /// Deliveries that wait in the store for the next run.
    pub(crate) waiting: u64,
    /// Failed deliveries that only the store knows of. They have no output line.
    pub(crate) unreported: u64,
    /// Deliveries by sink and tenant; beyond 1,000 of these by sink alone.
    delivered: BTreeMap<(String, String), u64>,
    /// Dead letters by sink, class and code, with the first reason.
    dead: BTreeMap<(String, &'static str, String), (u64, String)>,
    /// Dead letters that could not be written to their file.
    pub(crate) lost_letters: u64,
    /// Dead letters for which no file was named.
    pub(crate) letters_kept_nowhere: u64,
    /// Why writing to standard output failed.
    pub(crate) output_fault: Option<String>,
}

impl Summary {
    pub(crate) fn add(
        &mut self,
        delivery: &DueDelivery<Key>,
        result: Result<&Receipt, &SinkError>,
    ) {
        let sink = match &*delivery.sink {
            "" => "-".to_owned(),
            sink => shown(sink, 64),
        };
        match result {
            Ok(_) => {
                let tenant = shown(delivery.envelope.tenant_id().unwrap_or("-"), 64);
                let mut place = (sink, tenant);
                if self.delivered.len() >= MOST_TENANTS && !self.delivered.contains_key(&place) {
                    place.1 = "(others)".to_owned();
                }
                *self.delivered.entry(place).or_default() += 1;
            }
            Err(error) => {
                let key = (sink, error.class().as_str(), error.code().to_owned());
                self.dead.entry(key).or_insert_with(|| (0, reason(error))).0 += 1;
            }
        }
    }

    /// How many deliveries were made.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.values().sum()
    }

    /// How many deliveries were given up.
    pub(crate) fn dead_lettered(&self) -> u64 {
        self.dead.values().map(|(count, _)| count).sum()
    }

    /// Whether all was read, every line was a hook, every hook reached every sink, and
    /// all of that was told.
    pub(crate) fn is_complete(&self) -> bool {
        self.dead.is_empty()
            && self.read.bad_lines == 0
            && self.read.stopped_after_line.is_none()
            && self.read.fault.is_none()
            && self.output_fault.is_none()
            && self.waiting == 0
            && self.unreported == 0
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self
            .delivered
            .keys()
            .map(|(sink, _)| sink)
            .chain(self.dead.keys().map(|(sink, ..)| sink))
            .map(|sink| sink.chars().count())
            .max()
            .unwrap_or(0);

        for ((sink, tenant), count) in &self.delivered {
            writeln!(f, "{sink:<width$}  delivered {count:>6}  tenant {tenant}")?;
        }
        for ((sink, class, code), (count, reason)) in &self.dead {
            writeln!(
                f,
                "{sink:<width$}  dead      {count:>6}  {class}: {code}: {reason}"
            )?;
        }

        write!(
            f,
            "{}: {} delivered, {} dead-lettered",
            counted(self.read.hooks, "hook"),
            self.delivered(),
            self.dead_lettered()
        )?;
        if self.letters_kept_nowhere > 0 {
            write!(f, " (not saved: use --dead-letters FILE)")?;
        }
        if self.filtered > 0 {
            write!(f, ", {} filtered", self.filtered)?;
        }
        if self.read.bad_lines > 0 {
            write!(f, ", {} invalid", self.read.bad_lines)?;
        }
        if self.lost_letters > 0 {
            write!(
                f,
                ", {} could not be written",
                counted(self.lost_letters, "dead letter")
            )?;
        }
        if self.read.repeats > 0 {
            write!(f, ", {}", counted(self.read.repeats, "duplicate"))?;
        }
        if self.unreported > 0 {
            write!(
                f,
                "; {} more failed in the store without an attempt",
                self.unreported
            )?;
        }
        if self.waiting > 0 {
            let waiting = self.waiting;
            write!(f, "; {waiting} pending in the store: run again to resume")?;
        }
        if let Some(line) = self.read.stopped_after_line {
            write!(f, "; stopped after line {line}, the rest was not read")?;
        }
        if let Some(fault) = &self.read.fault {
            write!(f, "; {fault}")?;
        }
        if let Some(fault) = &self.output_fault {
            write!(f, "; writing to standard output failed: {fault}")?;
        }
        Ok(())
    }
}

/// A progress bar on standard error; none where that is no terminal.
pub(crate) fn progress_bar(hidden: bool, store: Sqlite) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(
        None,
        if hidden {
            ProgressDrawTarget::hidden()
        } else {
            ProgressDrawTarget::stderr()
        },
    );

    if let Ok(style) =
        ProgressStyle::with_template("{spinner} deliveries: {pos}, {rate}, {elapsed}{waiting}")
    {
        // A bar that cannot be drawn harms no delivery.
        let rate = |state: &ProgressState, out: &mut dyn fmt::Write| {
            let _ = out.write_str(&rate(state.per_sec()));
        };
        let waiting = move |_: &ProgressState, out: &mut dyn fmt::Write| {
            let count = store.counts().pending;
            let _ = (count > 0).then(|| write!(out, ", {count} waiting"));
        };
        bar.set_style(style.with_key("rate", rate).with_key("waiting", waiting));
    }

    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// A rate as people read it: a decimal only where it says something.
fn rate(per_second: f64) -> String {
    match per_second < 10.0 {
        true => format!("{per_second:.1}/s"),
        false => format!("{:.0}/s", HumanFloatCount(per_second)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_has_no_more_digits_than_it_is_good_for() {
        assert_eq!([0.25, 12_468.777_2].map(rate), ["0.2/s", "12,469/s"]);
    }
}
