//! The plain NATS client, with one connection for each user.

use async_nats::{Client, ConnectOptions};
use bytes::Bytes;
use tokio::sync::OnceCell;

use super::case::Case;
use super::load::Producer;
use super::plan::{Plan, SOURCE, body, tenant_id};
use crate::Failure;
use crate::brokers::nats::check;
use crate::brokers::nats_server::PASSWORD;
use crate::headers::Headers;

pub(super) const STREAM: &str = "orders";

pub(super) fn subject(id: &str) -> String {
    format!("{STREAM}.{id}")
}

/// Users are named after the first tenants.
pub(super) fn user_count(case: Case, plan: Plan) -> usize {
    match case {
        Case::NatsUsers => plan.tenants,
        _ => 1,
    }
}

pub(super) struct Plain {
    addr: String,
    /// By user. Each connects with its first send, as a sink does.
    connections: Vec<OnceCell<Client>>,
    headers: Headers,
    body: Bytes,
}

impl Plain {
    pub(super) fn new(addr: &str, users: usize) -> Self {
        Self {
            addr: addr.to_owned(),
            connections: (0..users).map(|_| OnceCell::new()).collect(),
            headers: Headers::with_tenant(SOURCE),
            body: body().into(),
        }
    }
}

impl Producer for Plain {
    async fn send(&self, tenant: usize) -> Result<(), Failure> {
        let user = tenant % self.connections.len();
        // Boxed, because every send would otherwise have the size of this large future.
        let connect = || {
            let options = ConnectOptions::with_user_and_password(tenant_id(user), PASSWORD.into());
            Box::pin(options.connect(&self.addr))
        };
        let client = self.connections[user].get_or_try_init(connect).await?;

        let id = tenant_id(tenant);
        let (subject, headers) = (subject(&id), self.headers.for_nats(&id));
        let request = client.request_with_headers(subject, headers, self.body.clone());
        check(&request.await?)
    }
}
