//! A destination that keeps order gets the hooks of a key in the order of their acceptance.

use std::collections::BTreeMap;

use super::{Case, Placement, Violation, count_at};
use crate::routing::simulation::history::{Lane, Load, Receipt, Reroute, Span};
use crate::routing::simulation::model::{Order, Sink};
use crate::routing::simulation::scenario::DESTINATIONS;

struct Arrival<'a> {
    case: &'a Case<'a>,
    receipt: &'a Receipt,
}

pub(super) fn check(cases: &[Case<'_>]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for destination in 0..DESTINATIONS {
        let mut keys = BTreeMap::<_, Vec<Arrival<'_>>>::new();
        for case in cases {
            let (hook, mut receipts) = (case.accepted.hook, case.accepted.receipts.iter());
            let Some(receipt) = receipts.find(|it| it.destination == destination) else {
                continue;
            };
            if !case.is_ordered_at(destination) {
                continue;
            }
            // A received hook can be sent before an earlier enqueued one is routed.
            let is_enqueued = case.accepted.request.is_none();
            let key = (hook.source, hook.tenant, hook.key, is_enqueued);
            let (earlier, later) = (keys.entry(key).or_default(), Arrival { case, receipt });
            if let Some(overtaken) = earlier.iter().find(|it| it.is_overtaken_by(&later)) {
                violations.push(Violation {
                    rule: "order is never inverted",
                    hooks: vec![overtaken.case.number, case.number],
                    text: format!("at d{destination}"),
                });
            }
            earlier.push(later);
        }
    }
    violations
}

impl Case<'_> {
    fn is_ordered_at(&self, destination: u8) -> bool {
        let is_ordered = |sink: &Sink| sink.destination != destination || sink.order != Order::None;
        let differs = |load: &&Load| {
            let own = self.sinks(&load.routes);
            load.is_embedder && self.active().any(|sinks| sinks != own)
        };
        self.all().flatten().all(is_ordered)
            && self.applies(&[
                (self.accepted.is_replayed, "checks of order: replayed"),
                (
                    self.loads.iter().any(differs),
                    "checks of order: not promised beside an embedder with other routes",
                ),
                (
                    self.all().any(|sinks| count_at(sinks, destination) > 1),
                    "checks of order: two sinks share the destination",
                ),
            ])
    }
}

impl Arrival<'_> {
    fn is_overtaken_by(&self, later: &Self) -> bool {
        later.receipt.position < self.receipt.position
            && (self.was_stranded(later)
                || self.case.applies(&[
                    (
                        self.joined_after(later),
                        "inversions: a later change sent the earlier hook there",
                    ),
                    (
                        self.left_live_lane(later),
                        "inversions: the earlier hook came from a sibling",
                    ),
                ]))
    }

    /// Whether this hook was in a trial lane that the later one's sender had replaced.
    fn was_stranded(&self, later: &Self) -> bool {
        let case = self.case;
        let span = Span {
            from: later.case.accepted.at,
            until: later.receipt.at,
        };
        let sender = Placement {
            node: later.receipt.node,
            span,
        };
        let is_replaced = |destination| {
            case.loads_of(sender).all(|load| {
                !load.is_embedder
                    && count_at(case.sinks(&load.routes), destination) == 0
                    && case
                        .versions_in(span)
                        .all(|it| case.is_decided_by(&load.file, it))
            })
        };
        let mut moves = case
            .accepted
            .reroutes
            .iter()
            .filter(|it| it.span.until > span.until);
        moves.any(|it| {
            it.to.contains(&self.receipt.destination)
                && matches!(it.lane, Lane::Trial { destination, is_added: false } if is_replaced(destination))
        })
    }

    /// Whether the hook came from a sink that was on the route beside this destination when the later
    /// hook came to it, or was sent. That one keeps its place.
    fn left_live_lane(&self, later: &Self) -> bool {
        let (case, receipt) = (self.case, later.receipt);
        let sender = Placement {
            node: receipt.node,
            span: Span {
                from: receipt.at,
                until: receipt.at,
            },
        };
        let has = |routes, destination| count_at(case.sinks(routes), destination) > 0;
        let was_beside = |lane: &Lane, then: Placement| match lane {
            Lane::Sink(id) => case.versions_in(then.span).all(|version| {
                let mut sinks = case.sinks(&version.routes).iter();
                has(&version.routes, receipt.destination)
                    && sinks.any(|sink| {
                        sink.destination != receipt.destination
                            && version.ids[&(sink.name.clone(), sink.destination)] == *id
                    })
            }),
            Lane::Trial { destination, .. } => {
                *destination != receipt.destination
                    && case.loads_of(then).all(|load| {
                        has(&load.routes, *destination) && has(&load.routes, receipt.destination)
                    })
            }
            Lane::Unrouted => false,
        };
        let moves = later.case.accepted.reroutes.iter();
        let moves = moves.filter(|it| it.to.contains(&receipt.destination));
        let placements = later.case.placement.into_iter();
        let mut moments = placements
            .chain(moves.map(Reroute::placement))
            .chain([sender]);
        moments.any(|then| {
            case.accepted.reroutes.iter().any(|it| {
                it.span.from > then.span.until
                    && it.to.contains(&receipt.destination)
                    && was_beside(&it.lane, then)
            })
        })
    }

    /// Whether only a change after the later hook's arrival sent this one to the destination.
    fn joined_after(&self, later: &Self) -> bool {
        let (case, destination) = (self.case, self.receipt.destination);
        let versions = case.versions.iter();
        let known = versions.take_while(|it| it.span.from <= later.receipt.at);
        let mut routes = known.map(|version| case.sinks(&version.routes));
        let is_meant =
            |sink: &Sink| sink.destination == destination && sink.takes(case.accepted.hook.kind);
        let changes_later = case.versions.windows(2).any(|pair| {
            let (old, new) = (case.sinks(&pair[0].routes), case.sinks(&pair[1].routes));
            // Merely adding another destination moves nothing.
            pair[1].span.from >= later.receipt.at
                && (old.iter().any(|sink| !new.contains(sink))
                    || !old.iter().any(is_meant) && new.iter().any(is_meant))
        });
        let was_unknown = routes
            .clone()
            .all(|sinks| count_at(sinks, destination) == 0)
            && case.loads.iter().all(|it| {
                it.span.from > later.receipt.at
                    || count_at(case.sinks(&it.routes), destination) == 0
            });
        was_unknown || changes_later && !routes.all(|sinks| sinks.iter().any(is_meant))
    }
}
