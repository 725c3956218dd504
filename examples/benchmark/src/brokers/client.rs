//! The process that sends or consumes during a trial.

use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::case::{Broker, Case};
use super::job::Job;
use super::trial::Trial;
use super::{nats, plugin};
use crate::compare::Choice;
use crate::{Failure, process};

/// Ends a trial that waits for a lost message. It grows with the scale.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Client {
    /// The plugin, under a Sender or a Consumer
    Plugin,
    /// The plugin, under a Consumer on a task of its own
    Spawned,
    /// A loop of async-nats or rdkafka
    Native,
    /// The usual prefetching consumer of async-nats
    Prefetching,
}

impl Client {
    pub(super) fn runs_in(self, case: Case) -> bool {
        let workload = case.workload();
        match self {
            Self::Plugin | Self::Native => true,
            Self::Spawned => workload.handler_time == Some(Duration::ZERO),
            Self::Prefetching => workload.broker == Broker::Nats && workload.consumes(),
        }
    }

    async fn run(self, job: &Arc<Job>) -> Result<(), Failure> {
        match (self, job.workload.broker, job.workload.consumes()) {
            (Self::Plugin, _, false) => plugin::send(job).await,
            (Self::Plugin, _, true) => plugin::consume(job).await,
            (Self::Spawned, ..) => {
                let job = Arc::clone(job);
                tokio::spawn(async move { plugin::consume(&job).await }).await?
            }
            (_, Broker::Nats, false) => nats::send(job).await,
            (_, Broker::Nats, true) => nats::consume(job, self == Self::Prefetching).await,
            #[cfg(feature = "kafka")]
            (_, Broker::Kafka, false) => super::kafka::send(job).await,
            #[cfg(feature = "kafka")]
            (_, Broker::Kafka, true) => super::kafka::consume(job).await,
        }
    }
}

impl Choice for Client {
    fn title(self) -> String {
        String::from(match self {
            Self::Plugin => "Plugin",
            Self::Spawned => "Plugin, spawned",
            Self::Native => "Native loop",
            Self::Prefetching => "Native, prefetching",
        })
    }

    fn has_baseline(self) -> bool {
        self == Self::Plugin
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// The client
    client: Client,
    /// The workload
    case: Case,
    /// The server's address
    addr: String,
    /// An existing stream or topic
    name: String,
    /// The number of messages
    messages: usize,
}

/// Sends or consumes the messages, and prints the trial as JSON.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let mut workload = options.case.workload();
    let limit = TIMEOUT * u32::try_from(options.messages.div_ceil(workload.messages))?;
    workload.messages = options.messages;
    let job = Job::new(workload, &options.addr, &options.name);

    let other_tenant = async {
        #[cfg(feature = "kafka")]
        if workload.has_other_tenant {
            return super::kafka::time_other_tenant(&job).await;
        }
        Ok(None)
    };
    let running = async { tokio::try_join!(options.client.run(&job), other_tenant) };
    let loopback_before = loopback_bytes()?;

    // As under `#[tokio::main]`.
    let ((), other_tenant_wait) = tokio::runtime::Runtime::new()?
        .block_on(async { tokio::time::timeout(limit, running).await })
        .map_err(|_| format!("the client did not finish within {limit:?}"))??;

    let trial = Trial {
        steady: job.measured()?,
        peak_rss_mib: process::peak_rss_mib(std::process::id())?,
        completed: job.completed(),
        loopback_bytes: loopback_bytes()? - loopback_before,
        other_tenant_wait,
    };
    println!("{}", serde_json::to_string(&trial)?);
    Ok(())
}

fn loopback_bytes() -> Result<u64, Failure> {
    let count = std::fs::read_to_string("/sys/class/net/lo/statistics/rx_bytes")?;
    Ok(count.trim().parse()?)
}
