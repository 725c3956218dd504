//! Draws the steps in which a source's secret changes under traffic, by a rotation or by the reuse of
//! its tenant's name.

use fastrand::Rng;

use super::model::{Entry, Name, Order, Sink, Time};
use super::scenario::{Action, DESTINATIONS, Scenario, Slot, Step, Traffic};

const TENANT: Name = "acme";
const SOURCE: Name = "acme.own";
/// The time between two requests.
const GAP: Time = 80;

impl Scenario {
    /// Appends these steps. The last node gets the requests, and may lag behind the changes.
    pub(super) fn add_reuse(&mut self) {
        let mut rng = Rng::with_seed(self.seed.rotate_left(32));
        let (slot, receiver) = (rng.usize(..self.nodes), self.nodes - 1);
        let start = self.steps.last().map_or(0, |step| step.at) + 1_000;
        let mut steps = Vec::from(create(slot, rng.u8(..DESTINATIONS), 0));

        let lasts = rng.i64(1_000..5_000);
        let (tenant, sinks) = ("globex", None);
        match rng.u8(..4) {
            0 => {}
            1 => steps.push((
                1_500,
                Action::Freeze {
                    slot: receiver,
                    lasts,
                },
            )),
            _ => steps.extend([
                (
                    1_000,
                    Action::SlowBuild {
                        slot: receiver,
                        lasts,
                    },
                ),
                (
                    1_000,
                    Action::Put {
                        slot,
                        tenant,
                        sinks,
                    },
                ),
            ]),
        }

        let (tenant, source) = (TENANT, SOURCE);
        if rng.u8(..3) == 0 {
            steps.push((1_600, Action::Rotate { slot, source }));
        } else {
            steps.push((1_600, Action::Delete { slot, tenant }));
            let (slot, destination) = (rng.usize(..self.nodes), rng.u8(..DESTINATIONS));
            steps.extend(create(slot, destination, rng.i64(1_700..3_500)));
        }

        let traffic = Traffic {
            source,
            tenant,
            is_enqueued: false,
            slot: Some(receiver),
            count: 70,
            gap: GAP,
        };
        steps.push((1_000, Action::Traffic(traffic)));

        self.steps
            .extend(steps.into_iter().map(|(at, action)| Step {
                at: start + at,
                action,
            }));
        self.steps.sort_by_key(|step| step.at);
    }
}

/// Creates the tenant and its source.
pub(super) fn create(slot: Slot, destination: u8, at: Time) -> [(Time, Action); 2] {
    let sink = Sink {
        name: format!("{TENANT}.a"),
        destination,
        filter: None,
        order: Order::Strict,
    };
    let (tenant, source, sinks) = (TENANT, SOURCE, Some(vec![Entry::Inline(sink)]));
    [
        (
            at,
            Action::Put {
                slot,
                tenant,
                sinks,
            },
        ),
        (at + 500, Action::Follow { slot, source }),
    ]
}
