//! One envelope that goes to several tenants of one FIFO queue.

use std::num::NonZeroUsize;
use std::sync::Arc;

use dispatch_api::dispatch::{DispatchSettings, Dispatcher, MemoryOutbox, Stop};
use dispatch_api::message::{EnvelopeId, Message};
use dispatch_api::plugin::{BuiltSink, HostServices};
use dispatch_api::routes::{NamedSink, RouteTable, TenantRoutes};
use dispatch_api::{Envelope, Outgoing, Sender};
use futures_util::future::try_join_all;
use serde_json::json;
use sink_sqs::SqsQueue;
use sink_testkit::sqs::{Fault, SqsServer};

use crate::bench::{FIFO_QUEUE, config, ctx, sink};
use crate::by_name;
use crate::consuming::{make, options};
use crate::wait::until;

const THREE_TENANTS: &[Option<&str>] = &[Some("acme"), Some("globex"), Some("initech")];

/// The tenants to which the envelope is sent, and the number of messages for each sink.
const INPUTS: [(&[Option<&str>], usize); 4] = [
    (THREE_TENANTS, 3),
    (&[Some("acme"), Some("acme")], 1),
    (&[None, Some("acme")], 2),
    (&[None, None], 1),
];

fn event() -> Envelope {
    Envelope::new(EnvelopeId::v7(1, &[0; 10]), "harbor", 5, "{}")
}

#[derive(Clone, Copy, Debug)]
enum Target {
    Sink,
    RawSinkByName,
    Route,
    RouteOfTwoSinks,
}

impl Target {
    /// Returns a sender, and the number of its sinks.
    fn sender(self, url: &str) -> (Sender, usize) {
        let services = HostServices::new();
        let by_name = |table| by_name::sink(url, table, &services);

        match self {
            Self::Sink => (Sender::new(sink(config(url))), 1),
            Self::RawSinkByName => {
                let raw = by_name(json!({"format": "raw"}));
                (by_name::sender(raw), 1)
            }
            Self::Route => (by_name::sender(by_name(json!({}))), 1),
            Self::RouteOfTwoSinks => {
                let sinks = ["billing", "audit"].map(|name| {
                    let built = BuiltSink::new(Arc::new(sink(config(url))));
                    NamedSink::new(name, built)
                });
                let table = RouteTable::new().with_source("harbor", sinks, Default::default());
                (Sender::for_routes(TenantRoutes::new(table), "harbor"), 2)
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Tenant {
    OnOutgoing,
    OnEnvelope,
    OfReceivedMessage,
}

impl Tenant {
    fn message(self, tenant: Option<&str>) -> Outgoing {
        let Some(tenant) = tenant else {
            return event().into();
        };

        match self {
            Self::OnOutgoing => Outgoing::from(event().with_tenant("replaced")).tenant(tenant),
            Self::OnEnvelope => event().with_tenant(tenant).into(),
            Self::OfReceivedMessage => {
                let (sent, ctx) = (event().with_tenant(tenant), ctx());
                let text = Message::for_delivery(&sent, &ctx, NonZeroUsize::MAX).encode();
                let received = Message::decode(text.as_bytes()).unwrap();
                received.to_delivery(sent.body().clone()).unwrap().0.into()
            }
        }
    }
}

#[tokio::test]
async fn one_envelope_is_stored_once_for_each_tenant_and_sink() {
    let server = SqsServer::start().await.unwrap();
    let (mut queues, mut wrong) = (0.., Vec::new());

    for (target, tenant, is_concurrent) in [
        (Target::Sink, Tenant::OnOutgoing, false),
        (Target::Sink, Tenant::OnEnvelope, true),
        (Target::Sink, Tenant::OfReceivedMessage, false),
        (Target::RawSinkByName, Tenant::OnOutgoing, true),
        (Target::Route, Tenant::OnEnvelope, false),
        (Target::Route, Tenant::OnOutgoing, true),
        (Target::RouteOfTwoSinks, Tenant::OnOutgoing, false),
        (Target::RouteOfTwoSinks, Tenant::OnEnvelope, true),
    ] {
        for (tenants, copies) in INPUTS {
            let queue = format!("{}.fifo", queues.next().unwrap());
            let (sender, sinks) = target.sender(&make(&server, &queue).await);

            let sends = tenants.iter().map(|it| sender.send(tenant.message(*it)));
            if is_concurrent {
                try_join_all(sends).await.unwrap();
            } else {
                for send in sends {
                    send.await.unwrap();
                }
            }

            let stored = server.messages(&queue).unwrap().len();
            if stored != copies * sinks {
                wrong.push(format!("{target:?}, {tenant:?}, {tenants:?}: {stored}"));
            }
        }
    }

    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn a_dispatcher_and_the_routes_store_one_envelope_once_for_each_tenant() {
    for (tenants, copies) in INPUTS {
        for is_direct in [true, false] {
            let (server, services) = (SqsServer::start().await.unwrap(), HostServices::new());
            let sink = by_name::sink(&make(&server, FIFO_QUEUE).await, json!({}), &services);
            let routes = Arc::new(TenantRoutes::new(by_name::table(sink)));
            let outbox = Arc::new(MemoryOutbox::new());

            for tenant in tenants {
                let hook = tenant.map_or_else(event, |it| event().with_tenant(it));
                match is_direct {
                    true => drop(routes.deliver(&hook).await.unwrap()),
                    false => outbox.push(&hook, routes.route(&hook).unwrap().sinks),
                }
            }
            let settings = DispatchSettings::default();
            let dispatcher = Dispatcher::new(Arc::clone(&outbox), routes, services, settings);
            tokio::select! {
                _ = dispatcher.run(Stop::new()) => unreachable!(),
                () = until("the outbox is empty", async || outbox.is_empty()) => {}
            }

            let stored = server.messages(FIFO_QUEUE).unwrap().len();
            assert_eq!(stored, copies, "{tenants:?}, direct: {is_direct}");
        }
    }
}

#[tokio::test]
async fn the_copies_keep_the_envelopes_id_and_a_retry_adds_none() {
    for target in [Target::Sink, Target::Route] {
        let server = SqsServer::start().await.unwrap();
        let (sender, _) = target.sender(&make(&server, FIFO_QUEUE).await);
        server.fault(None, Fault::reset().after_storing());

        for tenant in THREE_TENANTS {
            let message = Tenant::OnOutgoing.message(*tenant);
            sender.send(message).await.unwrap();
        }

        let stored = server.messages(FIFO_QUEUE).unwrap();
        assert_eq!((stored.len(), server.pending_faults()), (3, 0));
        for (stored, tenant) in stored.iter().zip(THREE_TENANTS) {
            let message = Message::decode(stored.body.as_bytes()).unwrap();
            assert_eq!(message.tenant_id.as_deref(), *tenant);
            assert_eq!(message.id, event().id().to_string());
            assert_eq!(message.idempotency_key(), message.id);
        }
    }
}

#[tokio::test]
async fn a_queue_handle_needs_a_deduplication_id_and_scopes_it_to_the_tenant() {
    let server = SqsServer::start().await.unwrap();
    let url = make(&server, FIFO_QUEUE).await;
    let queue = SqsQueue::new(options(&url), &HostServices::new()).unwrap();

    for tenant in ["acme", "globex", "initech", "acme"] {
        let message = Outgoing::from(event()).tenant(tenant);
        let error = queue.send(message.clone()).await.unwrap_err();
        assert_eq!(error.code(), "MissingDeduplicationId");
        queue.send(message.deduplication_id("1")).await.unwrap();
    }

    assert_eq!(server.messages(FIFO_QUEUE).unwrap().len(), 3);
}
