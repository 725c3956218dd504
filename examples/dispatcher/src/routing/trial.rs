//! Trial lanes hold the deliveries of routes that are not active yet.
//!
//! Such a lane has one source and one destination, so nodes that lack the route can ignore it as a
//! whole, and all nodes that have it keep one order.

use sha2::{Digest as _, Sha256};

use super::route::{Member, SinkId};

const PREFIX: &str = "(trial) ";

/// Identifies the destination of a sink among the sinks of its route.
pub(super) fn key(sinks: &[Member], sink: &Member) -> String {
    let earlier = sinks.iter().take_while(|other| other.name != sink.name);
    let twins = earlier
        .filter(|other| other.has_destination_of(sink))
        .count();
    let destination = sink.destination.as_ref().unwrap_or(&sink.name);
    format!("{}-{twins}", digest(destination))
}

fn digest(destination: &str) -> String {
    hex::encode(&Sha256::digest(destination)[..8])
}

pub(super) fn lane(source: &str, sinks: &[Member], sink: &Member) -> SinkId {
    format!("{PREFIX}{} {source}", key(sinks, sink)).into()
}

/// The parts of a trial lane's id.
#[derive(Clone, Copy)]
pub(super) struct Trial<'a> {
    pub(super) key: &'a str,
    pub(super) source: &'a str,
}

impl<'a> Trial<'a> {
    pub(super) fn parse(id: &'a str) -> Option<Self> {
        let (key, source) = id.strip_prefix(PREFIX)?.split_once(' ')?;
        Some(Self { key, source })
    }

    /// A sink without a destination is known by its name.
    pub(super) fn has_destination(self, destination: &str) -> bool {
        self.key.starts_with(&digest(destination))
    }

    /// The sink that has this lane's destination.
    pub(super) fn find(self, sinks: &[Member]) -> Option<&Member> {
        sinks.iter().find(|sink| key(sinks, sink) == self.key)
    }
}
