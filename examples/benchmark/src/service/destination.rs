//! The mock queue or HTTP endpoint of a trial.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use hyper::{Request, Response};
use tokio::sync::oneshot;

use super::ledger::Ledger;
use super::plan::{Case, Protocol};
use super::traffic::ID_HEADER;
use crate::Failure;
use crate::client::{endpoint, queue_url};
use crate::listener::{self, Handler};
use crate::server::Queue;

/// A server on a thread of this process. It stops when dropped.
pub(super) struct Destination {
    pub(super) protocol: Protocol,
    pub(super) addr: SocketAddr,
    _stop: oneshot::Sender<()>,
}

impl Destination {
    pub(super) fn start(case: Case, ledger: Arc<Ledger>) -> Result<Self, Failure> {
        let (addr, stop) = listener::spawn(Mock {
            case,
            queue: Queue::new(),
            ledger,
        })?;
        Ok(Self {
            protocol: case.protocol(),
            addr,
            _stop: stop,
        })
    }

    pub(super) fn url(&self) -> String {
        match self.protocol {
            Protocol::Sqs => queue_url(&endpoint(self.addr, false)),
            Protocol::Http => format!("http://{}/hooks", self.addr),
        }
    }
}

struct Mock {
    case: Case,
    queue: Queue,
    ledger: Arc<Ledger>,
}

impl Handler for Mock {
    async fn handle(&self, request: Request<Bytes>) -> Response<Bytes> {
        if !self.case.latency().is_zero() {
            tokio::time::sleep(self.case.latency()).await;
        }
        match self.case.protocol() {
            Protocol::Sqs => {
                let response = self.queue.respond(&request);
                if response.status().is_success() {
                    self.ledger.deliver(request.body());
                }
                response
            }
            Protocol::Http => {
                if let Some(id) = request.headers().get(ID_HEADER) {
                    self.ledger.deliver(id.as_bytes());
                }
                Response::default()
            }
        }
    }
}
