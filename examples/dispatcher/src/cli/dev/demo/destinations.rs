//! The demo's destinations: an embedded SQS server and an HTTP endpoint.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Error, Result};
use axum::Router;
use axum::extract::State;
use axum::routing::post;
use bytes::Bytes;
use dispatch_api::message::{Content, Message};
use host_common::listen;
use serde_json::{Value, json};
use sink_testkit::sqs::SqsServer;

use super::{SWAPPED, TENANTS, Tenant};
use crate::cli::dev::sqs::make_queue;

type Posted = Arc<Mutex<Vec<Bytes>>>;

pub(super) struct Destinations {
    sqs: SqsServer,
    endpoint: SocketAddr,
    posted: Posted,
}

impl Destinations {
    pub(super) async fn start() -> Result<Self> {
        let sqs = SqsServer::start()
            .await
            .context("cannot start the embedded SQS server")?;
        for tenant in TENANTS {
            make_queue(&sqs, tenant.queue).await.map_err(Error::msg)?;
        }

        let posted = Posted::default();
        let router = Router::new()
            .route("/hooks", post(record))
            .with_state(Arc::clone(&posted));
        let endpoint = listen((Ipv4Addr::LOCALHOST, 0).into(), router)
            .await
            .map_err(Error::msg)?;
        Ok(Self {
            sqs,
            endpoint,
            posted,
        })
    }

    pub(super) fn sqs_endpoint(&self) -> String {
        self.sqs.endpoint()
    }

    /// The swapped tenant's first sink.
    pub(super) fn queue_sink(&self) -> Value {
        json!({
            "name": "out",
            "kind": "sqs",
            "queue_url": self.sqs.queue_url(SWAPPED.queue),
            "region": "us-east-1",
            "access_key_id": "test",
            "secret_access_key": "test",
        })
    }

    /// The swapped tenant's second sink.
    pub(super) fn endpoint_sink(&self) -> Value {
        json!({
            "name": "out",
            "kind": "http",
            "url": format!("http://{}/hooks", self.endpoint),
            "allow_private": true,
        })
    }

    /// How many requests the swapped tenant's second sink has received.
    pub(super) fn posted(&self) -> usize {
        self.posted
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .len()
    }

    /// The bodies at a tenant's destinations, including duplicates.
    pub(super) fn received_by(&self, tenant: &Tenant) -> Vec<Bytes> {
        let mut bodies = Vec::new();
        for stored in self.sqs.messages(tenant.queue).unwrap_or_default() {
            if let Ok(message) = Message::decode(stored.body.as_bytes())
                && let Content::Inline(body) = message.content
            {
                bodies.push(body);
            }
        }
        if tenant.name == SWAPPED.name {
            bodies.extend_from_slice(&self.posted.lock().unwrap_or_else(PoisonError::into_inner));
        }
        bodies
    }
}

async fn record(State(posted): State<Posted>, body: Bytes) {
    posted
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .push(body);
}
