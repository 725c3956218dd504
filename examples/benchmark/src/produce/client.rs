//! The process that sends during a trial.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use dispatch_api::{Envelope, Sender};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::case::{Case, Workload};
use super::producer::{Batch, Producer};
use crate::Failure;
use crate::client::endpoint;
use crate::client::sender::{application_sink, as_outgoing, routed_sender, sender};
use crate::compare::Choice;
use crate::latency;
use crate::meter::process_cpu;
use crate::process::peak_rss_mib;
use crate::workload::github_hooks;

const TENANTS: usize = 20;

/// A sender that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Client {
    /// A Sender over `SqsSink::for_queue`
    Sender,
    /// The same with `SqsSink::plain`, which adds no attributes, as in `SqsQueue`
    Plain,
    /// The README's first program: a sink that is built by name, and 20 tenants
    Routed,
    /// aws-sdk-sqs: a task for each caller or, with batches, for each ten callers or each FIFO group
    Sdk,
}

impl Choice for Client {
    fn title(self) -> String {
        String::from(match self {
            Self::Sender => "`Sender`",
            Self::Plain => "`Sender`, plain",
            Self::Routed => "`Sender`, routed",
            Self::Sdk => "SDK loop",
        })
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// The client
    client: Client,
    /// The workload
    case: Case,
    /// The server's address
    addr: SocketAddr,
}

/// What a client measured from its first send to its last response.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Timing {
    pub(super) elapsed: Duration,
    pub(super) cpu: Duration,
    pub(super) p99_ms: f64,
    pub(super) peak_mib: f64,
}

struct Library {
    sender: Sender,
    tenants: Vec<String>,
}

impl Library {
    fn new(sender: Sender, tenants: usize) -> Self {
        let tenants = (0..tenants).map(|it| format!("tenant-{it}")).collect();
        Self { sender, tenants }
    }
}

impl Producer for Library {
    fn batch_size(&self) -> usize {
        1
    }

    async fn produce(&self, batch: Batch<'_>) -> Result<(), Failure> {
        for (number, hook) in (batch.first..).zip(batch.hooks) {
            let mut message = as_outgoing(hook)?;
            if let Some(group) = batch.group {
                message = message
                    .group(group.to_string())
                    .deduplication_id(number.to_string());
            }
            // A FIFO group belongs to one tenant.
            if let Some(index) = batch
                .group
                .unwrap_or(number)
                .checked_rem(self.tenants.len())
            {
                message = message.tenant(&self.tenants[index]);
            }
            self.sender.send(message).await?;
        }
        Ok(())
    }
}

/// Sends a case's messages, and prints the timing as JSON.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let endpoint = endpoint(options.addr, false);
    let workload = options.case.workload();
    let queue_url = workload.queue_url(&endpoint);

    // As under `#[tokio::main]`.
    let timing = tokio::runtime::Runtime::new()?.block_on(async {
        match options.client {
            Client::Sender => measure(Library::new(sender(&queue_url)?, 0), workload).await,
            Client::Plain => {
                let sink = application_sink(&queue_url)?.plain();
                measure(Library::new(Sender::new(sink), 0), workload).await
            }
            Client::Routed => {
                measure(Library::new(routed_sender(&queue_url)?, TENANTS), workload).await
            }
            #[cfg(feature = "peers")]
            Client::Sdk => measure(super::sdk::Sdk::new(&endpoint, workload), workload).await,
            #[cfg(not(feature = "peers"))]
            Client::Sdk => Err("the SDK loop requires the cargo feature `peers`".into()),
        }
    })?;

    println!("{}", serde_json::to_string(&timing)?);
    Ok(())
}

async fn measure(producer: impl Producer, workload: Workload) -> Result<Timing, Failure> {
    let tasks = match workload.groups {
        // A program that fills its own batches keeps a group's order by sending them in turn.
        Some(groups) if producer.batch_size() > 1 => groups,
        _ => workload.callers.div_ceil(producer.batch_size()),
    };
    let groups = (0..tasks).map(|task| workload.groups.map(|groups| task % groups));
    let job = Arc::new(Job::new(producer, workload)?);

    let cpu_before = process_cpu();
    let began = Instant::now();
    let callers: JoinSet<_> = groups.map(|group| Arc::clone(&job).call(group)).collect();
    let outcomes = callers.join_all().await;
    let elapsed = began.elapsed();
    let cpu = process_cpu() - cpu_before;

    let mut waits = Vec::new();
    for outcome in outcomes {
        waits.extend(outcome?);
    }
    waits.sort_unstable();
    Ok(Timing {
        elapsed,
        cpu,
        p99_ms: latency::at(&waits, 0.99),
        peak_mib: peak_rss_mib(std::process::id())?,
    })
}

/// The messages that the callers share, so that one caller's retry delays no other message.
/// On a FIFO queue, each group has its own share, so that no other group makes up for its delay.
struct Job<P> {
    producer: P,
    /// The payloads, followed by the first few again, so that every batch is a slice.
    hooks: Vec<Envelope>,
    payloads: usize,
    /// The number of messages in a share.
    share: usize,
    /// How many messages of each share the callers have taken.
    taken: Vec<AtomicUsize>,
}

impl<P: Producer> Job<P> {
    fn new(producer: P, workload: Workload) -> Result<Self, Failure> {
        let mut hooks = github_hooks(workload.max_bytes)?;
        let payloads = hooks.len();
        hooks.extend_from_within(..producer.batch_size());

        let shares = workload.groups.unwrap_or(1);
        Ok(Self {
            producer,
            hooks,
            payloads,
            share: workload.messages / shares,
            taken: (0..shares).map(|_| AtomicUsize::new(0)).collect(),
        })
    }

    fn take(&self, group: Option<usize>) -> Option<Batch<'_>> {
        let batch_size = self.producer.batch_size();
        let index = group.unwrap_or(0);
        let taken = self.taken[index].fetch_add(batch_size, Ordering::Relaxed);

        let first = index * self.share + taken;
        let count = self.share.saturating_sub(taken).min(batch_size);
        (count > 0).then(|| Batch {
            hooks: &self.hooks[first % self.payloads..][..count],
            first,
            group,
        })
    }

    /// Sends until no message is left, and returns the duration of each send.
    async fn call(self: Arc<Self>, group: Option<usize>) -> Result<Vec<Duration>, Failure> {
        let mut waits = Vec::new();
        while let Some(batch) = self.take(group) {
            let began = Instant::now();
            self.producer.produce(batch).await?;
            waits.push(began.elapsed());
        }
        Ok(waits)
    }
}
