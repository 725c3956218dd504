//! The server of a trial, which runs outside the client's process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hyper::{Request, Response};
use tokio::sync::oneshot;

use super::case::Case;
#[cfg(feature = "kafka")]
use super::kafka::Cluster;
use super::plan::{Plan, delay};
use super::queues::Queues;
#[cfg(feature = "nats")]
use super::{nats, plan::tenant_id};
use crate::Failure;
#[cfg(feature = "nats")]
use crate::brokers::{nats_server, proxy};
use crate::listener::{self, Handler};
use crate::server::Queue;

/// It stops when dropped.
pub(super) struct Server {
    pub(super) addr: String,
    backend: Backend,
    _stop: Option<oneshot::Sender<()>>,
}

enum Backend {
    Sqs(Arc<SqsMock>),
    Http(Arc<HttpMock>),
    Queues(Arc<Queues>),
    #[cfg(feature = "nats")]
    Nats(Box<nats_server::Server>),
    #[cfg(feature = "kafka")]
    Kafka(Cluster),
}

impl Server {
    pub(super) async fn start(case: Case, plan: Plan) -> Result<Self, Failure> {
        let round_trip = plan.round_trip();
        match case {
            Case::Sqs => {
                let queue = Queue::new();
                Self::listen(Arc::new(SqsMock { round_trip, queue }), Backend::Sqs)
            }
            Case::Http => {
                let received = AtomicUsize::new(0);
                Self::listen(
                    Arc::new(HttpMock {
                        round_trip,
                        received,
                    }),
                    Backend::Http,
                )
            }
            Case::SqsConsumers => Self::listen(Queues::new(plan), Backend::Queues),
            #[cfg(feature = "nats")]
            Case::Nats | Case::NatsUsers => Self::start_nats(case, plan).await,
            #[cfg(feature = "kafka")]
            Case::Kafka | Case::KafkaTemplate => {
                let cluster = Cluster::start(plan)?;
                Ok(Self {
                    addr: cluster.addr(),
                    backend: Backend::Kafka(cluster),
                    _stop: None,
                })
            }
        }
    }

    fn listen<H: Handler + Clone>(mock: H, backend: fn(H) -> Backend) -> Result<Self, Failure> {
        let (addr, stop) = listener::spawn(mock.clone())?;
        Ok(Self {
            addr: addr.to_string(),
            backend: backend(mock),
            _stop: Some(stop),
        })
    }

    #[cfg(feature = "nats")]
    async fn start_nats(case: Case, plan: Plan) -> Result<Self, Failure> {
        let users = Vec::from_iter((0..nats::user_count(case, plan)).map(tenant_id));
        let server = nats_server::Server::start(nats::STREAM, &users).await?;

        let mut addr = server.addr.parse()?;
        if !plan.round_trip().is_zero() {
            addr = proxy::spawn(addr, plan.round_trip()).await?;
        }
        Ok(Self {
            addr: addr.to_string(),
            backend: Backend::Nats(Box::new(server)),
            _stop: None,
        })
    }

    /// Returns the queues, if the client consumes.
    pub(super) fn queues(&self) -> Option<Arc<Queues>> {
        match &self.backend {
            Backend::Queues(queues) => Some(Arc::clone(queues)),
            _ => None,
        }
    }

    /// Returns the number of messages that have arrived, if the client sends.
    pub(super) async fn stored(&self) -> Result<Option<usize>, Failure> {
        Ok(match &self.backend {
            Backend::Sqs(mock) => Some(mock.queue.received().try_into()?),
            Backend::Http(mock) => Some(mock.received.load(Ordering::Relaxed)),
            Backend::Queues(_) => None,
            #[cfg(feature = "nats")]
            Backend::Nats(server) => Some(server.stored().await?),
            #[cfg(feature = "kafka")]
            Backend::Kafka(cluster) => Some(cluster.stored()?),
        })
    }
}

struct SqsMock {
    round_trip: Duration,
    queue: Queue,
}

impl Handler for Arc<SqsMock> {
    async fn handle(&self, request: Request<Bytes>) -> Response<Bytes> {
        delay(self.round_trip).await;
        self.queue.respond(&request)
    }
}

struct HttpMock {
    round_trip: Duration,
    received: AtomicUsize,
}

impl Handler for Arc<HttpMock> {
    async fn handle(&self, _: Request<Bytes>) -> Response<Bytes> {
        delay(self.round_trip).await;
        self.received.fetch_add(1, Ordering::Relaxed);
        Response::default()
    }
}
