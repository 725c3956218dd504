//! The lines of JSON that the benchmark and its client exchange.

use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Starts the steady load.
    Load,
    Usage,
}

/// Tenants are reported one by one, so that their count survives a client that hangs or crashes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Event {
    /// Under a wrapper, the client is not the benchmark's own child.
    Started {
        pid: u32,
    },
    /// A tenant's first message was confirmed.
    Served,
    /// A tenant's first message failed for good.
    NotServed {
        error: String,
    },
    Loaded(Steady),
    Usage(Usage),
    /// The client's output has ended.
    Exited,
}

/// The result of the steady load.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Steady {
    pub(super) rate: f64,
    pub(super) p99_ms: Option<f64>,
    /// Includes the sends before and after the measured time.
    pub(super) confirmed: usize,
    pub(super) failed: usize,
    pub(super) error: Option<String>,
}

/// The totals since the client started.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) cpu: Duration,
    /// The messages that its consumers have handled.
    pub(super) handled: usize,
}
