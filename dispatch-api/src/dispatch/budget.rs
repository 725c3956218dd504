//! Limits the number and size of the deliveries that slow or failing lanes may claim together.
//!
//! A *lane* is the deliveries of one tenant at one sink. The scheduler gives each lane a *class* by
//! its latency and its failures. To *claim* deliveries is to take them from the outbox, and a *claim*
//! is one such call. Neither has to do with claim checks.
//!
//! Failing lanes may hold an eighth of the claimed deliveries. Slow and hanging lanes may hold half
//! together, and hanging lanes alone a quarter. Three eighths therefore remain for fast lanes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use crate::routes::SinkRef;

/// The estimated size of a hook without its body.
const HOOK_BYTES: usize = 1_024;

/// A number of deliveries and their total size.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Load {
    /// The number of deliveries.
    pub deliveries: usize,
    /// Their estimated size in bytes.
    pub bytes: usize,
}

impl Load {
    /// Returns the load of one delivery with a body of this size.
    pub(super) fn of(body: usize) -> Self {
        Self {
            deliveries: 1,
            bytes: body + HOOK_BYTES,
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.deliveries += other.deliveries;
        self.bytes += other.bytes;
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.deliveries = self.deliveries.saturating_sub(other.deliveries);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }

    pub(super) fn min(self, other: Self) -> Self {
        Self {
            deliveries: self.deliveries.min(other.deliveries),
            bytes: self.bytes.min(other.bytes),
        }
    }

    /// Treats the load as free capacity, and returns how many deliveries fit into it. While any
    /// bytes are free, a delivery of any size fits.
    pub(super) fn fitting(self) -> usize {
        if self.bytes == 0 { 0 } else { self.deliveries }
    }

    /// Returns the part of `max` that a sink may still claim. The sink's own deliveries are
    /// subtracted twice, as part of `held` and as `held_by_sink`. A sink therefore never holds more
    /// capacity than remains free for all other sinks.
    pub(super) fn room(max: Self, held: Self, held_by_sink: Self) -> Self {
        let mut room = max;
        room.subtract(held);
        room.subtract(held_by_sink);
        room
    }
}

/// A cap on the deliveries and bytes that one group of slow or failing lanes may hold together.
///
/// An outbox serves lanes in an order of its own, and would give all capacity that becomes free to
/// the first lanes in that order. To prevent this, while a sink has no room in the budget, each of
/// its lanes is served once before any lane is served again.
#[derive(Debug, Default)]
pub(super) struct Budget {
    max: Load,
    held: Load,
    sinks: HashMap<SinkRef, Load>,
    /// For each sink whose share is exhausted, the tenants that have been served and must wait for
    /// the others.
    served: HashMap<SinkRef, HashSet<Arc<str>>>,
    /// The sink and tenant of each delivery that the current claim has added.
    serving: Vec<(SinkRef, Arc<str>)>,
}

impl Budget {
    /// Creates a budget of `eighths` / 8 of `total`.
    pub(super) fn new(total: Load, eighths: usize) -> Self {
        Self {
            max: Load {
                deliveries: (total.deliveries.saturating_mul(eighths) / 8).max(1),
                bytes: (total.bytes.saturating_mul(eighths) / 8).max(1),
            },
            ..Self::default()
        }
    }

    /// Resets the held load, because the classes of the lanes may have changed. The caller must
    /// then count the claimed deliveries again with [`Budget::hold`].
    pub(super) fn begin_claim(&mut self) {
        self.held = Load::default();
        self.sinks.clear();
    }

    pub(super) fn hold(&mut self, sink: &SinkRef, load: Load) {
        self.held.add(load);
        self.sinks.entry(sink.clone()).or_default().add(load);
    }

    /// Counts a newly claimed delivery, and records that its lane has been served.
    pub(super) fn take(&mut self, sink: &SinkRef, tenant: &Arc<str>, load: Load) {
        self.hold(sink, load);
        self.serving.push((sink.clone(), Arc::clone(tenant)));
    }

    pub(super) fn room(&self, sink: &SinkRef, tenant: &str) -> Load {
        let served = self.served.get(sink);
        match served.is_some_and(|served| served.contains(tenant)) {
            true => Load::default(),
            false => self.room_at(sink),
        }
    }

    fn room_at(&self, sink: &SinkRef) -> Load {
        let held_by_sink = self.sinks.get(sink).copied().unwrap_or_default();
        Load::room(self.max, self.held, held_by_sink)
    }

    /// Ends a claim. Returns whether a lane that had to wait may now be served.
    pub(super) fn end_claim(&mut self) -> bool {
        let mut served = std::mem::take(&mut self.served);
        let sinks = served.len();
        served.retain(|sink, _| self.room_at(sink).fitting() == 0);
        let has_freed = served.len() < sinks;
        for (sink, tenant) in std::mem::take(&mut self.serving) {
            if self.room_at(&sink).fitting() == 0 {
                served.entry(sink).or_default().insert(tenant);
            }
        }
        self.served = served;
        has_freed
    }

    /// Whether the lanes of any sink are taking turns for lack of room.
    pub(super) fn is_exhausted(&self) -> bool {
        !self.served.is_empty()
    }
}
