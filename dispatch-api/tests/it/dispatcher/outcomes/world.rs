//! The destinations of a case, and the record of what has happened at them.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use dispatch_api::{Outcome, SinkError};

use super::case::{Case, Endpoint, Fault, Order};
use crate::support::{SinkResult, access_denied, stored};

const LATENCY: f64 = 0.02;
pub(super) const TIMEOUT: f64 = 15.0;

pub(super) fn secs(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

#[derive(Debug)]
pub(super) struct World {
    case: Case,
    delivered_at: Vec<Option<f64>>,
    /// The good hooks that are neither delivered nor dead letters.
    open: usize,
    failures: usize,
    dead: usize,
    overtakes: usize,
    /// The last delivered hook, by tenant and key.
    last_of_key: HashMap<(usize, usize), usize>,
    quota_second: u64,
    quota_used: usize,
    worker_free_at: f64,
}

/// The result of a run, which ends with its last good hook.
#[derive(Clone, Copy, Debug)]
pub(super) struct Figures {
    /// The shortest and the longest wait of a good hook, from its arrival or the end of the outage.
    pub(super) first: f64,
    pub(super) worst: f64,
    /// Failed requests.
    pub(super) failures: usize,
    /// Settlements other than deliveries, including the releases of untried hooks.
    pub(super) writes: usize,
    /// Good hooks that became dead letters.
    pub(super) dead: usize,
    pub(super) overtakes: usize,
}

impl World {
    pub(super) fn new(case: &Case) -> Self {
        Self {
            case: case.clone(),
            delivered_at: vec![None; case.hooks.len()],
            open: case.hooks.iter().filter(|hook| hook.is_good()).count(),
            failures: 0,
            dead: 0,
            overtakes: 0,
            last_of_key: HashMap::new(),
            quota_second: 0,
            quota_used: 0,
            worker_free_at: 0.0,
        }
    }

    /// Returns the duration and the result of a request.
    pub(super) fn respond(&mut self, number: usize, attempt: u32, now: f64) -> (f64, SinkResult) {
        let hook = self.case.hooks[number];
        let outage = self
            .case
            .outage
            .filter(|it| (it.from..it.until).contains(&now));
        let own = (attempt <= hook.failures).then_some(hook.fault);
        let (took, overload) = self.serve(now);

        let Some(fault) = outage.map(|it| it.fault).or(own).or(overload) else {
            self.open -= usize::from(self.delivered_at[number].replace(now + took).is_none());
            let last = self.last_of_key.insert((hook.tenant, hook.key), number);
            self.overtakes += usize::from(self.case.order != Order::None && last > Some(number));
            return (took, stored());
        };

        self.failures += 1;
        let error = SinkError::transient(Outcome::Unknown, "Internal", "");
        match fault {
            Fault::Error => (took, Err(error.with_status(500))),
            Fault::Late(took) => (took, Err(error.with_status(500))),
            Fault::Hang => (TIMEOUT, Err(error)),
            Fault::Config => (took, access_denied()),
            Fault::Throttle(delay) => {
                let error = SinkError::retry_after(secs(delay), Outcome::NotStored, "429", "");
                (took, Err(error))
            }
        }
    }

    /// Returns how long the endpoint takes for a request, and its fault if it has too much load.
    fn serve(&mut self, now: f64) -> (f64, Option<Fault>) {
        match self.case.endpoint {
            Endpoint::Plain => (LATENCY, None),
            Endpoint::Quota(limit) => {
                if std::mem::replace(&mut self.quota_second, now as u64) != now as u64 {
                    self.quota_used = 0;
                }
                self.quota_used += 1;
                (
                    LATENCY,
                    (self.quota_used > limit).then_some(Fault::Throttle(1.0)),
                )
            }
            Endpoint::OneWorker { needs, busy_until } => {
                self.worker_free_at = self.worker_free_at.max(now).max(busy_until) + needs;
                let took = self.worker_free_at - now;
                (took, (took >= TIMEOUT).then_some(Fault::Hang))
            }
        }
    }

    pub(super) fn dead_letter(&mut self, number: usize) {
        let is_good = usize::from(self.case.hooks[number].is_good());
        self.dead += is_good;
        self.open -= is_good;
    }

    pub(super) fn is_done(&self, now: f64) -> bool {
        self.open == 0 || now > self.case.horizon
    }

    pub(super) fn figures(&self) -> Figures {
        let end = self.case.outage.map_or(0.0, |it| it.until);
        let hooks = self.case.hooks.iter().zip(&self.delivered_at);
        let waits = hooks.filter_map(|(hook, at)| Some((*at)? - hook.at.max(end)));
        let never = (self.open > 0).then_some(f64::INFINITY);
        let waits = waits.filter(|wait| *wait >= 0.0).chain(never);
        Figures {
            first: waits.clone().reduce(f64::min).unwrap_or_default(),
            worst: waits.fold(0.0, f64::max),
            failures: self.failures,
            writes: self.failures,
            dead: self.dead,
            overtakes: self.overtakes,
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "waits {:7.1} to {:7.1} s, ", self.first, self.worst)?;
        write!(
            f,
            "{:6} failed, {:6} writes, {:4} dead",
            self.failures, self.writes, self.dead
        )
    }
}
