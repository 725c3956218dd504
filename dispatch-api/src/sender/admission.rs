//! Decides when a delivery may start at its sink: within the limits on requests, bytes and rate.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{Notify, Semaphore};
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::lock;
use crate::contract::capacity::{Capacity, Concurrency};
use crate::contract::departure::timed_out;
use crate::contract::error::SinkError;
use crate::contract::guarantees::Guarantees;
use crate::contract::sink::Sink;
use crate::plugin::check_in::DEFAULT_TIMEOUT;
use crate::plugin::services::process_file_limit;
use crate::routes::DeliveryOptions;
use crate::support::adaptive::{AdaptiveLimit, Bounds, MAX_LIMIT, Sample, Signal};
use crate::support::open_files::FileBudget;
use crate::support::rate_limit::{RateLimit, TokenBucket};

/// The bytes of one sink's deliveries. Once they are encoded, they still fit a default batch queue.
const MAX_BYTES: usize = 96 << 20;

/// The admissions of one sender. Each lasts as long as its sink, so that a limit and a rate also
/// hold for sends that do not overlap.
#[derive(Default)]
pub(super) struct Admissions {
    known: Mutex<HashMap<AdmissionId, Known>>,
}

#[derive(PartialEq, Eq, Hash)]
struct AdmissionId {
    address: usize,
    option: Option<Concurrency>,
    rate: Option<RateLimit>,
}

struct Known {
    /// Keeps the sink's address from being reused.
    sink: Weak<dyn Sink>,
    admission: Arc<Admission>,
}

pub(super) struct Admission {
    state: Mutex<State>,
    /// Held by the delivery that has waited longest. Only that one waits for `freed`.
    first: Semaphore,
    freed: Notify,
}

struct State {
    limit: Limit,
    rate: Option<TokenBucket>,
    deliveries: usize,
    bytes: usize,
}

enum Limit {
    Fixed(usize),
    Adaptive {
        limit: Box<AdaptiveLimit>,
        files: Option<FileBudget>,
    },
}

/// A delivery's place at its sink, which is freed when it is dropped.
pub(super) struct Permit<'a> {
    admission: &'a Admission,
    bytes: usize,
    /// The number of deliveries at the sink when it was admitted, including this one.
    in_flight: usize,
    usage: Usage,
}

#[derive(Clone, Copy)]
enum Usage {
    Unused,
    /// The sink has been called, but the result says nothing about its load.
    Called,
    Ended(Instant, Signal),
}

impl Admissions {
    pub(super) fn of(
        &self,
        sink: &Arc<dyn Sink>,
        guarantees: &Guarantees,
        options: Option<&DeliveryOptions>,
    ) -> Arc<Admission> {
        let id = AdmissionId {
            address: Arc::as_ptr(sink).addr(),
            option: options.and_then(DeliveryOptions::limit),
            rate: options.and_then(|it| it.rate_limit),
        };

        let mut known = lock(&self.known);
        if let Some(found) = known.get(&id) {
            return Arc::clone(&found.admission);
        }

        // Sweeping only when the map is full keeps insertion at amortized constant time.
        if known.len() == known.capacity() {
            known.retain(|_, it| it.sink.strong_count() > 0);
            let live = known.len();
            known.reserve(live);
        }

        let admission = Arc::new(Admission {
            state: Mutex::new(State {
                limit: Limit::new(guarantees, id.option),
                rate: id.rate.map(|rate| TokenBucket::new(rate, Instant::now())),
                deliveries: 0,
                bytes: 0,
            }),
            first: Semaphore::new(1),
            freed: Notify::new(),
        });
        let new = Known {
            sink: Arc::downgrade(sink),
            admission: Arc::clone(&admission),
        };
        known.insert(id, new);
        admission
    }
}

impl Limit {
    fn new(guarantees: &Guarantees, option: Option<Concurrency>) -> Self {
        match (guarantees.limit(option, None), guarantees.capacity) {
            (Some(Concurrency::Fixed(limit)), _) => Self::Fixed(limit.get()),
            (None, Capacity::Queue { total, .. }) => Self::Fixed(total.get()),
            (None, _) => Self::Fixed(usize::MAX),
            (Some(Concurrency::Auto), capacity) => {
                // The sink may not count its connections among those of its host.
                let files = guarantees.declarers.host_limits.files.clone();
                let most = files
                    .as_ref()
                    .map_or_else(|| process_file_limit() / 2, |it| it.files);
                let bounds = Bounds {
                    initial: capacity.initial_limit(),
                    max: most.min(MAX_LIMIT),
                    timeout: guarantees.timeout.unwrap_or(DEFAULT_TIMEOUT),
                };
                // A sender cannot tell one tenant's failures or latency from those of the sink.
                let mut limit = AdaptiveLimit::new(bounds, Instant::now());
                limit.set_floor(bounds.initial);

                let limit = Box::new(limit);
                Self::Adaptive { limit, files }
            }
        }
    }
}

impl Admission {
    /// Admits a delivery if it need not wait.
    pub(super) fn try_admit(&self, bytes: usize) -> Option<Permit<'_>> {
        let is_first = self.first.available_permits() > 0;
        is_first.then(|| self.admit_first(bytes).ok())?
    }

    /// Waits behind the earlier deliveries until this one may start.
    pub(super) async fn admit(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Permit<'_>, SinkError> {
        let _first = timeout_at(deadline, unconstrained(self.first.acquire())).await;
        while Instant::now() < deadline {
            match self.admit_first(bytes) {
                Ok(permit) => return Ok(permit),
                Err(token_at) => {
                    let until = token_at.map_or(deadline, |at| at.min(deadline));
                    let _ = timeout_at(until, self.freed.notified()).await;
                }
            }
        }
        Err(timed_out())
    }

    /// The error has the time of the next token, if the delivery lacks only that.
    fn admit_first(&self, bytes: usize) -> Result<Permit<'_>, Option<Instant>> {
        let mut state = lock(&self.state);
        if state.bytes >= MAX_BYTES || !state.has_request() {
            return Err(None);
        }
        if let Some(rate) = &mut state.rate {
            rate.take(Instant::now()).map_err(Some)?;
        }

        state.deliveries += 1;
        state.bytes += bytes;
        Ok(Permit {
            admission: self,
            bytes,
            in_flight: state.deliveries,
            usage: Usage::Unused,
        })
    }
}

impl State {
    fn has_request(&mut self) -> bool {
        let (limit, files) = match &mut self.limit {
            Limit::Fixed(limit) => return self.deliveries < *limit,
            Limit::Adaptive { limit, files } => (limit, files.as_ref()),
        };

        let now = Instant::now();
        limit.expire(now);
        if self.deliveries >= limit.limit() {
            limit.reached(self.deliveries, now);
        }
        self.deliveries < limit.limit_within(files)
    }
}

impl Permit<'_> {
    /// Records that the sink has been called. Until then, dropping the permit returns its token.
    pub(super) fn start(&mut self) {
        self.usage = Usage::Called;
    }

    pub(super) fn end(&mut self, started: Instant, signal: Option<Signal>) {
        self.usage = signal.map_or(Usage::Called, |signal| Usage::Ended(started, signal));
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.admission.state);
        state.deliveries -= 1;
        state.bytes -= self.bytes;

        if let (Usage::Unused, Some(rate)) = (self.usage, &mut state.rate) {
            rate.refund(1);
        }
        if let (Limit::Adaptive { limit, .. }, Usage::Ended(departed, signal)) =
            (&mut state.limit, self.usage)
        {
            let sample = Sample {
                departed,
                in_flight: self.in_flight,
                bytes: self.bytes,
            };
            limit.record(sample, signal, limit.bounds().initial, Instant::now());
        }

        drop(state);
        if self.admission.first.available_permits() == 0 {
            self.admission.freed.notify_one();
        }
    }
}
