//! A destination with strict order gets the hooks of a key in the order of their acceptance.

use std::collections::BTreeMap;

use super::{Case, Violation, count_at};
use crate::routing::simulation::history::Receipt;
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
        for case in cases.iter().filter(|it| it.is_strict_at(destination)) {
            let (hook, mut receipts) = (case.accepted.hook, case.accepted.receipts.iter());
            let Some(receipt) = receipts.find(|it| it.destination == destination) else {
                continue;
            };
            // An enqueued hook takes its place when it is routed.
            let is_enqueued = case.accepted.load.is_none();
            let key = (hook.source, hook.tenant, hook.key, is_enqueued);
            let (earlier, later) = (keys.entry(key).or_default(), Arrival { case, receipt });
            if let Some(overtaken) = earlier.iter().find(|it| it.is_overtaken_by(&later)) {
                violations.push(Violation {
                    rule: "strict order is never inverted",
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
    fn is_strict_at(&self, destination: u8) -> bool {
        let is_strict =
            |sink: &Sink| sink.destination != destination || sink.order == Order::Strict;
        // Such a hook joins the active route only when the embedder has gone.
        let embedder = self.accepting_load().filter(|load| load.is_embedder);
        !self.accepted.is_replayed
            && embedder.is_none_or(|load| count_at(self.sinks(&load.routes), destination) > 0)
            && self.all().flatten().all(is_strict)
            && self.all().all(|sinks| count_at(sinks, destination) <= 1)
            && !self.may_be_diverted(destination)
    }
}

impl Arrival<'_> {
    fn is_overtaken_by(&self, later: &Self) -> bool {
        later.receipt.position < self.receipt.position && !self.joined_after(later)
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
            pair[1].span.from >= later.receipt.at
                && case.sinks(&pair[0].routes) != case.sinks(&pair[1].routes)
        });
        changes_later && !routes.all(|sinks| sinks.iter().any(is_meant))
    }
}
