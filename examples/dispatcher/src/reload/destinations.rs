//! Adds the destinations to the preview of a change, in which a sink may keep its name.

use super::Live;
use crate::config::SinkInfo;
use crate::routing::BacklogMove;

impl Live {
    /// `new_sinks` are those that the change defines. Call this before it is applied.
    pub(super) fn add_destinations(&self, moves: &mut [BacklogMove], new_sinks: &[SinkInfo]) {
        let describe = |sink: SinkInfo| format!("{} {}", sink.kind, sink.to).trim_end().to_owned();
        let future = |name: &String| {
            let new = new_sinks.iter().find(|sink| sink.name == *name).cloned();
            new.or_else(|| self.sink(name)).map(describe)
        };
        for backlog in moves {
            backlog.from_destination = self.sink(&backlog.from).map(describe);
            let destinations = backlog.to.iter().map(future);
            backlog.to_destinations = destinations.map(Option::unwrap_or_default).collect();
        }
    }
}
