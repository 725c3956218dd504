//! The deliveries that a node's claims pass over, and when they are examined again.
//!
//! A node passes over an unrouted hook once. It reads the hook again only when the hook's route
//! changes or its waiting time ends.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::Envelope;
use tokio::time::Instant;

use crate::model::{Delivery, Lane, Outcome, SinkId};
use crate::routing::rules::decide::Judge;

/// How often waiting deliveries are tested for expiry.
const REVIEW_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Skipped {
    /// By sink, tenant and source.
    lanes: HashMap<SinkId, HashMap<Arc<str>, BTreeMap<String, Reason>>>,
    /// The oldest generation of the view in which one was examined, and the time.
    examined: Option<(u64, Instant)>,
}

#[derive(Debug)]
enum Reason {
    /// They belong at their sink, and another node must send them.
    Abstention,
    /// They wait for as long as this one does. It is the oldest, without its request.
    Waiting(Box<Delivery>),
}

impl Skipped {
    pub(super) fn has(&self, sink: &SinkId, tenant: &str) -> bool {
        self.sources(sink, tenant).next().is_some()
    }

    pub(super) fn sources(&self, sink: &SinkId, tenant: &str) -> impl Iterator<Item = &String> {
        let sources = self.lanes.get(sink).and_then(|tenants| tenants.get(tenant));
        sources.into_iter().flat_map(BTreeMap::keys)
    }

    /// Each lane with one of its skipped sources.
    pub(super) fn all(&self) -> impl Iterator<Item = (Lane, &String)> {
        self.reasons()
            .map(|(sink, tenant, source, _)| (Lane::new(sink, tenant), source))
    }

    fn reasons(&self) -> impl Iterator<Item = (&SinkId, &Arc<str>, &String, &Reason)> {
        self.lanes.iter().flat_map(|(sink, tenants)| {
            tenants.iter().flat_map(move |(tenant, sources)| {
                let sources = sources.iter();
                sources.map(move |(source, reason)| (sink, tenant, source, reason))
            })
        })
    }

    /// `generation` is that of the view which gave the outcome.
    pub(super) fn add(&mut self, delivery: &Delivery, outcome: &Outcome, generation: u64) {
        let (oldest, _) = self.examined.get_or_insert((generation, Instant::now()));
        *oldest = generation.min(*oldest);
        let tenants = self.lanes.entry(delivery.sink.clone()).or_default();
        let sources = tenants.entry(Arc::clone(&delivery.tenant)).or_default();

        let reason = match (outcome, &delivery.envelope, sources.get(&delivery.source)) {
            (Outcome::Wait, _, Some(Reason::Waiting(known)))
                if known.key.hook < delivery.key.hook =>
            {
                return;
            }
            (Outcome::Wait, Some(hook), None | Some(Reason::Waiting(_))) => {
                let stub = Envelope::new(hook.id(), hook.source_id(), hook.received_at(), "");
                Reason::Waiting(Box::new(Delivery {
                    envelope: Some(stub.with_tenant(&*delivery.tenant)),
                    ..delivery.clone()
                }))
            }
            _ => Reason::Abstention,
        };
        sources.insert(delivery.source.clone(), reason);
    }

    /// When the waiting deliveries are next tested for expiry.
    pub(super) fn next_review(&self) -> Option<Instant> {
        self.examined.map(|(_, at)| at + REVIEW_INTERVAL)
    }

    pub(super) fn is_review_due(&self, generation: u64) -> bool {
        let is_due = |(examined, at): (u64, Instant)| {
            examined != generation || at.elapsed() >= REVIEW_INTERVAL
        };
        self.examined.is_some_and(is_due)
    }

    /// The lanes about which the node might now decide otherwise. The others are not read again.
    pub(super) fn changed(&self, judge: Judge<'_>) -> Vec<Lane> {
        let is_news = self
            .examined
            .is_some_and(|(examined, _)| examined != judge.view.generation);
        let changed = self.reasons().filter(|(_, _, _, reason)| match reason {
            Reason::Abstention => is_news,
            Reason::Waiting(oldest) => !matches!(judge.decide(oldest, None), Ok(Outcome::Wait)),
        });
        let mut lanes = Vec::from_iter(changed.map(|(sink, tenant, ..)| Lane::new(sink, tenant)));
        lanes.dedup();
        lanes
    }

    /// Lets claims find the deliveries of these lanes again.
    pub(super) fn end_review(&mut self, lanes: &[Lane], generation: u64) {
        for Lane { sink, tenant } in lanes {
            if let Some(tenants) = self.lanes.get_mut(sink) {
                tenants.remove(tenant);
            }
        }
        self.lanes.retain(|_, tenants| !tenants.is_empty());
        self.examined = (!self.lanes.is_empty()).then(|| (generation, Instant::now()));
    }
}
