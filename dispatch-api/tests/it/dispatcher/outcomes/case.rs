//! The inputs of the table: hooks, and the ways in which their destination fails. Times are seconds.

use std::fmt;
use std::num::NonZeroU32;

use dispatch_api::dispatch::DispatchSettings;

use crate::support::default_settings;

/// How a request fails.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Error,
    /// An error after this time.
    Late(f64),
    Hang,
    Throttle(f64),
    Config,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Hook {
    pub(super) at: f64,
    pub(super) tenant: usize,
    pub(super) key: usize,
    /// How its first `failures` attempts fail.
    pub(super) fault: Fault,
    pub(super) failures: u32,
}

pub(super) const GOOD: Hook = Hook {
    at: 0.0,
    tenant: 0,
    key: 0,
    fault: Fault::Error,
    failures: 0,
};

impl Hook {
    pub(super) fn poison(fault: Fault) -> Self {
        GOOD.failing(fault, u32::MAX)
    }

    pub(super) fn failing(self, fault: Fault, failures: u32) -> Self {
        Self {
            fault,
            failures,
            ..self
        }
    }

    pub(super) fn at(self, at: f64) -> Self {
        Self { at, ..self }
    }

    pub(super) fn of(self, tenant: usize) -> Self {
        Self { tenant, ..self }
    }

    pub(super) fn key(self, key: usize) -> Self {
        Self { key, ..self }
    }

    pub(super) fn is_good(self) -> bool {
        self.failures < u32::MAX
    }
}

pub(super) fn many(count: usize, hook: impl Fn(usize) -> Hook) -> Vec<Hook> {
    (0..count).map(hook).collect()
}

/// Hooks that arrive evenly between two times.
pub(super) fn stream(
    from: f64,
    to: f64,
    per_second: f64,
    hook: impl Fn(usize) -> Hook,
) -> Vec<Hook> {
    let count = ((to - from) * per_second) as usize;
    many(count, |n| hook(n).at(from + n as f64 / per_second))
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Endpoint {
    Plain,
    /// Accepts this many requests in each second, and throttles the rest for a second.
    Quota(usize),
    /// Has one worker, which also completes abandoned requests, and has other work at first.
    OneWorker {
        needs: f64,
        busy_until: f64,
    },
}

/// Every request fails during this time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    pub(super) fault: Fault,
    pub(super) from: f64,
    pub(super) until: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Order {
    None,
    PerKey,
    Strict,
}

#[derive(Clone, Debug)]
pub(super) struct Case {
    name: String,
    pub(super) hooks: Vec<Hook>,
    pub(super) outage: Option<Outage>,
    pub(super) endpoint: Endpoint,
    pub(super) order: Order,
    /// Whether each tenant has its own destination.
    pub(super) is_template: bool,
    /// Whether the sink limits its own concurrency, as one that sends batches does.
    pub(super) limits_itself: bool,
    max_attempts: Option<NonZeroU32>,
    /// When the run ends at the latest.
    pub(super) horizon: f64,
}

pub(super) fn case(name: impl Into<String>, parts: impl IntoIterator<Item = Vec<Hook>>) -> Case {
    let mut hooks = Vec::from_iter(parts.into_iter().flatten());
    hooks.sort_by(|a, b| a.at.total_cmp(&b.at));
    Case {
        name: name.into(),
        hooks,
        outage: None,
        endpoint: Endpoint::Plain,
        order: Order::None,
        is_template: false,
        limits_itself: false,
        max_attempts: None,
        horizon: 25_000.0,
    }
}

impl Case {
    pub(super) fn down(self, fault: Fault, until: f64) -> Self {
        self.down_between(fault, 0.0, until)
    }

    pub(super) fn down_between(mut self, fault: Fault, from: f64, until: f64) -> Self {
        self.outage = Some(Outage { fault, from, until });
        self
    }

    pub(super) fn behind(self, endpoint: Endpoint) -> Self {
        Self { endpoint, ..self }
    }

    pub(super) fn ordered(self, order: Order) -> Self {
        Self { order, ..self }
    }

    pub(super) fn template(mut self) -> Self {
        self.is_template = true;
        self
    }

    pub(super) fn batching(mut self) -> Self {
        self.limits_itself = true;
        self
    }

    pub(super) fn attempts(mut self, attempts: u32) -> Self {
        self.max_attempts = NonZeroU32::new(attempts);
        self
    }

    pub(super) fn until(self, horizon: f64) -> Self {
        Self { horizon, ..self }
    }

    pub(super) fn settings(&self) -> DispatchSettings {
        let mut settings = default_settings();
        settings.retry.max_attempts = self.max_attempts;
        settings
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            Some(self.name.clone()),
            (self.order != Order::None).then(|| format!("{:?}", self.order)),
            self.is_template.then(|| "template".to_owned()),
            self.limits_itself.then(|| "batching".to_owned()),
            self.max_attempts.map(|it| format!("{it} attempts")),
        ];
        f.pad(&Vec::from_iter(parts.into_iter().flatten()).join(", "))
    }
}
