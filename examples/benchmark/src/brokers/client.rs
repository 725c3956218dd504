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
    /// A loop of async-nats or rdkafka with the same guarantees
    Native,
    /// That client's usual prefetching consumer
    Prefetching,
}

impl Client {
    pub(super) fn runs_in(self, case: Case) -> bool {
        self != Self::Prefetching || case.workload().consumes()
    }

    async fn run(self, job: &Arc<Job>) -> Result<(), Failure> {
        match (self, job.workload.broker, job.workload.consumes()) {
            (Self::Plugin, _, false) => plugin::send(job).await,
            (Self::Plugin, _, true) => plugin::consume(job).await,
            (_, Broker::Nats, false) => nats::send(job).await,
            (_, Broker::Nats, true) => nats::consume(job, self == Self::Prefetching).await,
            #[cfg(feature = "kafka")]
            (_, Broker::Kafka, false) => super::kafka::send(job).await,
            #[cfg(feature = "kafka")]
            (Self::Native, Broker::Kafka, true) => super::kafka::consume(job).await,
            #[cfg(feature = "kafka")]
            (Self::Prefetching, Broker::Kafka, true) => super::kafka::prefetch(job).await,
        }
    }
}

impl Choice for Client {
    fn title(self) -> String {
        String::from(match self {
            Self::Plugin => "Plugin",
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

    // As under `#[tokio::main]`.
    tokio::runtime::Runtime::new()?
        .block_on(async { tokio::time::timeout(limit, options.client.run(&job)).await })
        .map_err(|_| format!("the client did not finish within {limit:?}"))??;

    let trial = Trial {
        steady: job.measured()?,
        peak_rss_mib: process::peak_rss_mib(std::process::id())?,
    };
    println!("{}", serde_json::to_string(&trial)?);
    Ok(())
}
