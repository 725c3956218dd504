//! Sinks that record what they receive, and the translation of the model into routes.

use std::sync::{Arc, LazyLock};

use async_trait::async_trait;
use dispatch_api::__private::build_keyed;
use dispatch_api::__private::prelude::*;
use dispatch_api::filter::Filter;
use dispatch_api::message::{EnvelopeId, HeaderField, HeaderForwarding};
use dispatch_api::plugin::{DrainReport, Fingerprint, Guarantees, Ordering, SinkKey};
use dispatch_api::routes::{DeliveryOptions, NamedSink, OrderingKey, RouteTable};
use dispatch_api::{DeliveryContext, Envelope, Outcome, SinkError};
use serde_json::json;
use tokio::time::Instant;

use super::history::{NodeId, Receipt};
use super::model::{File, Hook, KINDS, OPEN_SOURCE, Order, Sink, Time};
use super::world::{World, pause};
use crate::routing::table::route::Member;

pub(super) const REJECTED: &str = "Rejected";

static FILTERS: LazyLock<Vec<Filter>> = LazyLock::new(|| {
    let filter = |kind| Filter::parse(&json!({"json.kind": kind})).expect("a valid filter");
    (0..KINDS).map(filter).collect()
});

/// The envelope of a hook that was received `age` ago.
pub(super) fn envelope(world: &World, hook: Hook, age: Time) -> Envelope {
    let id = EnvelopeId::from_bytes(i128::from(world.db().next_id()).to_be_bytes());
    let body = format!(r#"{{"kind":{}}}"#, hook.kind);
    Envelope::new(id, hook.source, world.now() - age, body)
        .with_tenant(hook.tenant)
        .with_headers([HeaderField::new("key", hook.key.to_string())])
}

/// A stored sink in terms of the model.
pub(super) fn describe(member: &Member) -> Sink {
    let kind = |filter| {
        FILTERS
            .iter()
            .position(|it| it == filter)
            .expect("a filter of the pool") as u8
    };
    Sink {
        name: member.name.to_string(),
        destination: member
            .destination
            .as_ref()
            .and_then(|it| it.parse().ok())
            .expect("a numbered destination"),
        filter: member.filter.as_ref().map(kind),
        order: match (member.is_strict, member.keeps_order) {
            (true, _) => Order::Strict,
            (false, true) => Order::PerKey,
            (false, false) => Order::None,
        },
    }
}

/// Builds the sinks of one node.
pub(super) struct Builder<'a> {
    pub(super) world: &'a Arc<World>,
    pub(super) node: NodeId,
    pub(super) file: &'a File,
}

impl Builder<'_> {
    /// `revision` is zero for a sink of the file.
    pub(super) fn sink(&self, sink: &Sink, revision: i64) -> NamedSink {
        let is_fifo = sink.order == Order::PerKey;
        let secret = if revision == 0 { self.file.secret } else { 0 };
        let options = json!([sink.destination, is_fifo, secret, revision]);
        let key = SinkKey::new("simulated", &options, Fingerprint::of([]));
        let (world, node, destination) = (Arc::clone(self.world), self.node, sink.destination);
        let built = build_keyed(key, move || {
            let world = Arc::clone(&world);
            Ok(Arc::new(Recorder {
                world,
                node,
                destination,
                is_fifo,
                revision,
            }))
        });
        let built = built.expect("the closure cannot fail");
        let mut options = DeliveryOptions::default();
        options.ordered = sink.order == Order::Strict;
        options.ordering_key = (sink.order != Order::None).then(|| OrderingKey::header("key"));
        let named = NamedSink::new(&*sink.name, built)
            .with_options(options)
            .with_destination(sink.destination.to_string());
        match sink.filter {
            Some(kind) => named.with_filter(FILTERS[usize::from(kind)].clone()),
            None => named,
        }
    }

    pub(super) fn file_sinks(&self) -> Vec<NamedSink> {
        let sinks = self.file.sinks.iter();
        sinks.map(|sink| self.sink(sink, 0)).collect()
    }

    pub(super) fn file_routes(&self, sinks: &[NamedSink]) -> RouteTable {
        let list = |indexes: &[usize]| Vec::from_iter(indexes.iter().map(|&i| sinks[i].clone()));
        let mut table = RouteTable::new();
        for (&source, indexes) in &self.file.sources {
            table = table.with_source(source, list(indexes), HeaderForwarding::Default);
        }
        for (&tenant, indexes) in &self.file.tenants {
            table = match indexes {
                Some(indexes) => table.with_tenant(tenant, list(indexes)),
                None => table.with_shared_tenant(tenant),
            };
        }
        table.with_any_tenant(OPEN_SOURCE)
    }
}

struct Recorder {
    world: Arc<World>,
    node: NodeId,
    destination: u8,
    is_fifo: bool,
    revision: i64,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "d{}", self.destination)
    }
}

#[async_trait]
impl dispatch_api::Sink for Recorder {
    async fn deliver(
        &self,
        hook: &Envelope,
        ctx: &DeliveryContext,
    ) -> Result<dispatch_api::Receipt, SinkError> {
        let (destination, node) = (self.destination, self.node);
        let failure = self.world.failure_of(destination);
        let result = {
            let mut db = self.world.db();
            let number = db.numbers[&hook.id()];
            match failure {
                Some(failure) if failure.is_permanent => {
                    db.history.hook(number).rejections.insert(destination);
                    Err(SinkError::permanent(REJECTED, "rejected"))
                }
                // A strict sink must treat this error like a transient one.
                Some(_)
                    if ctx.ordering_key().is_some() && !self.is_fifo && destination % 2 == 1 =>
                {
                    Err(SinkError::config("Missing", "missing"))
                }
                Some(_) => Err(SinkError::transient(Outcome::NotStored, "Down", "down")),
                None => {
                    let receipt = Receipt {
                        at: db.now(),
                        position: db.history.lines.len(),
                        destination,
                        node,
                        revision: self.revision,
                    };
                    db.history.hook(number).receipts.push(receipt);
                    let text = format!("d{destination} receives it from node {node}");
                    db.log(Some(number), text);
                    Ok(dispatch_api::Receipt::default())
                }
            }
        };
        pause(5 + self.world.latency()).await;
        result
    }

    fn guarantees(&self) -> Guarantees {
        Guarantees::new(true).with_ordering(match self.is_fifo {
            true => Ordering::PerKeyWhenAwaited,
            false => Ordering::None,
        })
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}
