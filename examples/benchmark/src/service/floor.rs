//! The floor: a server that forwards requests from memory, with no store and no verification.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use clap::Args;
use dispatch_api::message::HeaderField;
use dispatch_api::plugin::HostServices;
use dispatch_api::{Envelope, Sink as _};
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use sink_sqs::{SinkOptions, SqsSink};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use super::plan::Protocol;
use crate::client::{KEY_ID, REGION, SECRET};
use crate::listener::{self, Handler};
use crate::{Failure, workload};

/// Requests in flight to the destination: enough for 25,000 per second at 20 ms.
const CONCURRENCY: usize = 512;
const SQS_BATCH: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The address to listen on
    #[arg(long)]
    listen: SocketAddr,
    /// The kind of destination
    protocol: Protocol,
    /// The URL of the queue or endpoint
    url: String,
}

pub(crate) fn run(options: Options) -> Result<(), Failure> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let (output, hooks) = match options.protocol {
            Protocol::Sqs => (Output::sqs(&options.url)?, CONCURRENCY * SQS_BATCH),
            Protocol::Http => (Output::http(&options.url)?, CONCURRENCY),
        };
        let floor = Floor {
            output: Arc::new(output),
            slots: Arc::new(Semaphore::new(hooks)),
        };
        listener::serve(TcpListener::bind(options.listen).await?, None, floor).await
    })
}

struct Floor {
    output: Arc<Output>,
    /// One for each hook in memory.
    slots: Arc<Semaphore>,
}

impl Handler for Floor {
    async fn handle(&self, request: Request<Bytes>) -> Response<Bytes> {
        let slot = Arc::clone(&self.slots).acquire_owned().await;
        let output = Arc::clone(&self.output);
        tokio::spawn(async move {
            if let Err(error) = output.forward(request).await {
                eprintln!("ERROR a hook was lost: {error}");
            }
            drop(slot);
        });
        Response::default()
    }
}

enum Output {
    Sqs {
        sink: Box<SqsSink>,
        services: HostServices,
    },
    Http {
        client: Box<Client<HttpConnector, Full<Bytes>>>,
        url: hyper::Uri,
    },
}

impl Output {
    fn sqs(url: &str) -> Result<Self, Failure> {
        let options = SinkOptions {
            access_key_id: Some(KEY_ID.to_owned()),
            secret_access_key: Some(SECRET.to_owned()),
            batch_max_inflight: Some(CONCURRENCY as u64),
            batch_queue_tenant_max: Some((CONCURRENCY * SQS_BATCH) as u64),
            ..SinkOptions::new(url, REGION)
        };
        let services = HostServices::new();
        let sink = Box::new(SqsSink::new(options, &services)?);
        Ok(Self::Sqs { sink, services })
    }

    fn http(url: &str) -> Result<Self, Failure> {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Ok(Self::Http {
            client: Box::new(Client::builder(TokioExecutor::new()).build(connector)),
            url: url.parse()?,
        })
    }

    async fn forward(&self, mut request: Request<Bytes>) -> Result<(), Failure> {
        match self {
            Self::Sqs { sink, services } => {
                let (head, body) = request.into_parts();
                let now = UNIX_EPOCH.elapsed()?.as_millis().try_into()?;
                let headers = head.headers.iter();
                let headers = headers
                    .map(|(name, value)| HeaderField::from_bytes(name.as_str(), value.as_bytes()));
                let hook = Envelope::new(services.new_envelope_id(), "github", now, body)
                    .with_request(head.method.as_str(), head.uri.path())
                    .with_headers(headers);
                sink.deliver(&hook, &workload::context()).await?;
            }
            Self::Http { client, url } => {
                *request.uri_mut() = url.clone();
                let response = client.request(request.map(Full::new)).await?;
                if !response.status().is_success() {
                    return Err(format!("status {}", response.status()).into());
                }
                response.into_body().collect().await?;
            }
        }
        Ok(())
    }
}
