//! Backlogs that follow a route change.

use super::lane::Scope;
use super::sink_id::SinkId;

/// A backlog that has yet to follow a route change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Transfer {
    pub(crate) from: Scope,
    pub(crate) successor: Option<SinkId>,
    /// No node claims from the sink or its successor until the transfer ends.
    pub(crate) is_ordered: bool,
}

impl Transfer {
    pub(crate) fn to(&self) -> Option<Scope> {
        Some(Scope {
            sink: self.successor.clone()?,
            tenant: self.from.tenant.clone(),
        })
    }

    pub(crate) fn holds(&self) -> impl Iterator<Item = Scope> {
        let both = self.to().into_iter().chain([self.from.clone()]);
        both.filter(|_| self.is_ordered)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct OpenTransfer {
    pub(crate) id: i64,
    /// The number of the epoch that opened it.
    pub(crate) epoch: i64,
    pub(crate) began_at: i64,
    pub(crate) transfer: Transfer,
}

/// Stored together with a requeued delivery, until routing has checked that its sink is still on its
/// route. No claim would find it while that sink is paused, or behind the head of an ordering key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequeueMarker {
    pub(crate) hook: i64,
    pub(crate) sink: SinkId,
    /// Tells it from that of a later requeue.
    pub(crate) at: i64,
}

/// The numbers of a sink's deliveries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Holdings {
    pub(crate) pending: i64,
    pub(crate) dead: i64,
}
