//! Windows, which limit how many deliveries one claim may add to each lane (one tenant at one
//! sink).
//!
//! A lane claims enough deliveries to refill its slots until the next claim. A busy sink holds
//! three eighths of `dispatch.max_inflight`, so that setting must be raised if a sink's requests in flight
//! carry more than about 750 hooks.

use std::collections::HashMap;
use std::sync::Arc;

use super::reading::End;
use super::slots::Class;

/// How many deliveries a lane claims before its throughput is known.
pub(in crate::dispatch) const PREFETCH: usize = 8;

/// The limit on one lane in the next claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::dispatch) struct Window {
    /// The number of deliveries that the claim may still add.
    pub(in crate::dispatch) size: usize,
    pub(in crate::dispatch) class: Class,
    /// The end of the lane's backlog from which the claim should read.
    pub(in crate::dispatch) end: End,
    /// The kind of probe that the lane's deliveries count as. It is set only while the breaker of
    /// the whole sink is open.
    pub(in crate::dispatch) probe: Option<Probe>,
    /// Whether the adaptive limit of the lane's destination has risen above its initial value.
    pub(in crate::dispatch) is_raised: bool,
}

impl Window {
    pub(in crate::dispatch) fn of(size: usize) -> Self {
        Self {
            size,
            ..Self::default()
        }
    }
}

/// The kinds of lane that probe a sink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dispatch) enum Probe {
    /// The lane is untried, its last request succeeded, or its hooks are overdue.
    Fresh,
    /// The lane is failing, and follows the pace of the sink.
    Suspect,
}

/// The windows of a sink's lanes.
#[derive(Debug)]
pub(in crate::dispatch) struct Windows {
    pub(in crate::dispatch) tenants: HashMap<Arc<str>, Window>,
    /// The window of each tenant that is not in `tenants`.
    pub(in crate::dispatch) default: Window,
    /// The number of deliveries that all lanes with [`Probe::Fresh`] may add together.
    pub(in crate::dispatch) fresh_probes: usize,
    /// The number of deliveries that all lanes with [`Probe::Suspect`] may add together.
    pub(in crate::dispatch) suspect_probes: usize,
}

impl Windows {
    pub(in crate::dispatch) fn uniform(size: usize) -> Self {
        Self {
            tenants: HashMap::new(),
            default: Window::of(size),
            fresh_probes: 0,
            suspect_probes: 0,
        }
    }

    pub(in crate::dispatch) fn of(&self, tenant: &str) -> Window {
        *self.tenants.get(tenant).unwrap_or(&self.default)
    }

    /// Gives one lane the window of a healthy sink, even if all others are closed.
    pub(super) fn open(&mut self, tenant: &Arc<str>) {
        // A default size of zero closes the whole sink, so the lack of probes closes the others.
        if self.default.size == 0 {
            self.default = Window {
                probe: Some(Probe::Fresh),
                ..Window::of(1)
            };
        }
        let window = Window::of(self.default.size.max(PREFETCH));
        self.tenants.insert(Arc::clone(tenant), window);
    }

    pub(in crate::dispatch) fn probes_left(&self, window: Window) -> Option<usize> {
        window.probe.map(|probe| match probe {
            Probe::Fresh => self.fresh_probes,
            Probe::Suspect => self.suspect_probes,
        })
    }

    /// Counts a claimed delivery, and returns what remains of its lane's window.
    pub(in crate::dispatch) fn take(&mut self, tenant: &Arc<str>) -> Window {
        let window = self.tenants.entry(Arc::clone(tenant));
        let window = window.or_insert(self.default);
        window.size = window.size.saturating_sub(1);
        match window.probe {
            Some(Probe::Fresh) => self.fresh_probes = self.fresh_probes.saturating_sub(1),
            Some(Probe::Suspect) => self.suspect_probes = self.suspect_probes.saturating_sub(1),
            None => {}
        }
        *window
    }
}
