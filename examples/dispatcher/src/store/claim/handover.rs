//! A node on which an ordered lane fails leaves that lane to the other nodes.
//!
//! The owner of an ordered lane keeps all others out, so one node whose requests hang would stall it
//! again and again. Such a node takes the lane only after one delivery has stayed first and unclaimed
//! for [`HANDOVER_WAIT`]. That does not happen while a peer delivers, and always happens if none does,
//! so the node need not know why its peers take nothing.
//!
//! A node starts to yield a lane when a first attempt in it fails, and stops when one of its
//! attempts there ends as a delivery or a dead letter. To find out whether it has recovered, the
//! node competes for the lane again after one minute, and then every five minutes.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::model::{Lane, Place};

/// Two polls of the other nodes.
pub(crate) const HANDOVER_WAIT: Duration = crate::jobs::POLL_LANES.interval.saturating_mul(2);
/// After this time the node competes for the lane again, to find out whether it has recovered.
const FIRST_PERIOD: Duration = Duration::from_secs(60);
/// The same once that attempt has failed too.
const LATER_PERIOD: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(crate) struct Handovers {
    lanes: HashMap<Lane, Handover>,
}

#[derive(Debug)]
struct Handover {
    until: Instant,
    /// The lane's first unclaimed delivery, and since when the node has seen it there.
    head: Option<(Place, Instant)>,
}

/// Whether a node may claim from a lane.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Now,
    NotBefore(Instant),
    /// Only if the first delivery that it knows of is still unclaimed.
    IfUnclaimed,
}

impl Handovers {
    pub(crate) fn begin(&mut self, lane: &Lane) {
        let now = Instant::now();
        let period = match self.lanes.get(lane) {
            Some(handover) if now < handover.until => return,
            Some(handover) if now < handover.until + LATER_PERIOD => LATER_PERIOD,
            _ => FIRST_PERIOD,
        };
        let handover = Handover {
            until: now + period,
            head: None,
        };

        // Drops long-expired handovers only when the map would otherwise grow.
        if self.lanes.len() == self.lanes.capacity() {
            self.lanes
                .retain(|_, handover| now < handover.until + LATER_PERIOD);
        }
        self.lanes.insert(lane.clone(), handover);
    }

    /// Returns whether the lane had failed.
    pub(crate) fn end(&mut self, lane: &Lane) -> bool {
        self.lanes.remove(lane).is_some()
    }

    /// `first` is the lane's cursor. `is_busy`: a first attempt is in flight, and its result will show
    /// whether the node works. A retry does not count, because poison that hangs must not hold up the
    /// lane's other keys.
    pub(crate) fn turn(&mut self, lane: &Lane, first: Place, is_busy: bool) -> Turn {
        let now = Instant::now();
        let Some(handover) = self.lanes.get_mut(lane).filter(|it| now < it.until) else {
            return Turn::Now;
        };

        let since = match handover.head.take() {
            _ if is_busy => return Turn::NotBefore(now + HANDOVER_WAIT),
            Some((head, since)) if head == first => since,
            _ => now,
        };
        if now >= since + HANDOVER_WAIT {
            return Turn::IfUnclaimed;
        }
        handover.head = Some((first, since));
        Turn::NotBefore(since + HANDOVER_WAIT)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn lane() -> Lane {
        Lane::new(&"main".into(), &"acme".into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_takes_only_a_head_that_has_waited_for_the_others() {
        let mut handovers = Handovers::default();
        handovers.begin(&lane());
        for (hook, is_busy, is_taken) in [
            (1, false, false),
            (2, false, false),
            (2, false, true),
            (3, true, false),
            (3, true, false),
            (3, false, false),
            (3, false, true),
        ] {
            let turn = handovers.turn(&lane(), Place { due: 0, hook }, is_busy);
            assert_eq!(turn == Turn::IfUnclaimed, is_taken, "hook {hook}");
            advance(HANDOVER_WAIT).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_competes_again_after_one_minute_and_then_after_five() {
        let (mut handovers, head) = (Handovers::default(), Place { due: 0, hook: 1 });
        for seconds in [60, 300, 300] {
            handovers.begin(&lane());
            advance(Duration::from_secs(seconds - 1)).await;
            assert_ne!(handovers.turn(&lane(), head, false), Turn::Now);
            advance(Duration::from_secs(1)).await;
            assert_eq!(handovers.turn(&lane(), head, false), Turn::Now);
        }
    }
}
