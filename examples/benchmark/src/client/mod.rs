//! The clients that send. Each keeps 8 requests in flight on one thread.

#[cfg(feature = "peers")]
pub(crate) mod sdk;
pub(crate) mod sender;
mod sink;

use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;

use clap::ValueEnum;
use dispatch_api::Sender;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::Failure;
use crate::meter::Meter;
use crate::workload::Workload;

pub(crate) use self::sink::sink;

/// How many requests every client has in flight.
pub(crate) const IN_FLIGHT: usize = 8;

/// The keys of every client. The server knows none.
pub(crate) const KEY_ID: &str = "AKIDBENCHMARK0000001";
/// See [`KEY_ID`].
pub(crate) const SECRET: &str = "benchmarkSecretNotReal/00000000000000001";
/// The region of every client.
pub(crate) const REGION: &str = "us-east-1";

/// A client that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// sink-sqs as a dispatcher uses it
    SinkBatched,
    /// sink-sqs with `batch = false`
    SinkSingle,
    /// aws-sdk-sqs, batches filled by hand
    SdkBatched,
    /// aws-sdk-sqs, one message per request
    SdkSingle,
    /// A Sender over sink-sqs, with the same messages
    SenderHooks,
    /// A Sender over sink-sqs, with plain payloads
    Sender,
    /// aws-sdk-sqs with plain payloads, batches filled by hand
    SdkPlain,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::SinkBatched => "sink-sqs, batched",
            Self::SinkSingle => "sink-sqs, single",
            Self::SdkBatched => "aws-sdk-sqs, batches by hand",
            Self::SdkSingle => "aws-sdk-sqs, single",
            Self::SenderHooks => "Sender, the same messages",
            Self::Sender => "Sender, plain payloads",
            Self::SdkPlain => "aws-sdk-sqs, plain payloads in batches",
        })
    }
}

impl Kind {
    /// Whether it is in builds with the feature `peers` only.
    pub(crate) fn is_peer(self) -> bool {
        matches!(self, Self::SdkBatched | Self::SdkSingle | Self::SdkPlain)
    }

    /// The client that sends the same payloads in batches of the SDK.
    pub(crate) fn reference(self) -> Self {
        match self {
            Self::Sender | Self::SdkPlain => Self::SdkPlain,
            _ => Self::SdkBatched,
        }
    }
}

/// What a client is given.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) addr: SocketAddr,
    pub(crate) tls: bool,
    pub(crate) size: usize,
    pub(crate) workload: Arc<Workload>,
    pub(crate) meter: Arc<Meter>,
}

impl Job {
    /// Where requests go.
    pub(crate) fn endpoint(&self) -> String {
        endpoint(self.addr, self.tls)
    }

    /// The queue.
    pub(crate) fn queue_url(&self) -> String {
        queue_url(&self.endpoint())
    }
}

/// Where a server is asked.
pub(crate) fn endpoint(addr: SocketAddr, tls: bool) -> String {
    let scheme = if tls { "https" } else { "http" };
    format!("{scheme}://{addr}")
}

/// The queue at an endpoint.
pub(crate) fn queue_url(endpoint: &str) -> String {
    format!("{endpoint}/000000000000/hooks")
}

/// Runs one client and prints what it used.
pub(crate) async fn measure(
    kind: Kind,
    addr: SocketAddr,
    tls: bool,
    size: usize,
    messages: usize,
) -> Result<(), Failure> {
    let job = Job {
        addr,
        tls,
        size,
        workload: Workload::new(size, messages),
        meter: Meter::new(messages),
    };
    let meter = Arc::clone(&job.meter);
    match kind {
        Kind::SinkBatched => sink::run(job, true).await?,
        Kind::SinkSingle => sink::run(job, false).await?,
        Kind::SenderHooks => {
            let sender = Sender::new(sink(&job.queue_url(), true)?);
            sender::run(job, sender, |hook| Ok(hook.clone().into())).await?;
        }
        Kind::Sender => {
            let sender = sender::sender(&job.queue_url())?;
            sender::run(job, sender, sender::as_outgoing).await?;
        }
        #[cfg(feature = "peers")]
        Kind::SdkBatched => sdk::batched(job, sdk::as_message).await?,
        #[cfg(feature = "peers")]
        Kind::SdkPlain => sdk::batched(job, sdk::as_payload).await?,
        #[cfg(feature = "peers")]
        Kind::SdkSingle => sdk::single(job).await?,
        #[cfg(not(feature = "peers"))]
        other => return Err(format!("{other} requires the cargo feature `peers`").into()),
    }
    let measured = meter.measured().ok_or("too few responses to measure")?;
    println!("{}", serde_json::to_string(&measured)?);
    Ok(())
}

/// Runs `count` copies of a worker to their end.
pub(crate) async fn workers<F>(count: usize, mut worker: impl FnMut() -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let mut running = JoinSet::new();
    for _ in 0..count {
        running.spawn(worker());
    }
    while let Some(ended) = running.join_next().await {
        ended??;
    }
    Ok(())
}
