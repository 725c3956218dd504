//! The process that consumes during a trial.

use std::net::SocketAddr;
use std::num::NonZeroUsize;

use clap::{Args, ValueEnum};
use dispatch_api::consume::{
    Consumer, ConsumerSettings, Received, Settlement, Source as _, Stop, SubscriptionPlan,
};
use dispatch_api::plugin::HostServices;
use sink_sqs::{QueueOptions, SqsQueue};

use super::case::{Case, Workload};
use crate::Failure;
use crate::client::{KEY_ID, REGION, SECRET, endpoint};
use crate::compare::Choice;
use crate::meter::process_cpu;

/// A consumer that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum Client {
    /// sink-sqs with `batch_settlement = true`
    Batched,
    /// sink-sqs with one request per settlement
    Each,
    /// aws-sdk-sqs: tasks that each receive, handle and delete a batch
    Sdk,
}

impl Choice for Client {
    fn title(self) -> String {
        String::from(match self {
            Self::Batched => "`batch_settlement = true`",
            Self::Each => "Default settlement",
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

/// Consumes until the standard input ends. Responds to each line with the process's CPU time in
/// nanoseconds.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    std::thread::spawn(|| {
        for _ in std::io::stdin().lines() {
            println!("{}", process_cpu().as_nanos());
        }
        std::process::exit(0);
    });
    let endpoint = endpoint(options.addr, false);
    let workload = options.case.workload();
    let client = options.client;
    let consuming = async move {
        match client {
            Client::Batched => consume(&endpoint, workload, true).await,
            Client::Each => consume(&endpoint, workload, false).await,
            #[cfg(feature = "peers")]
            Client::Sdk => super::sdk::consume(&endpoint, workload).await,
            #[cfg(not(feature = "peers"))]
            Client::Sdk => Err("the SDK loop requires the cargo feature `peers`".into()),
        }
    };
    // As under `#[tokio::main]`.
    tokio::runtime::Runtime::new()?.block_on(consuming)
}

async fn consume(endpoint: &str, workload: Workload, in_batches: bool) -> Result<(), Failure> {
    let options = QueueOptions {
        access_key_id: Some(KEY_ID.to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        batch_settlement: Some(in_batches),
        ..QueueOptions::new(workload.queue_url(endpoint), REGION)
    };
    let queue = SqsQueue::new(options, &HostServices::new())?.fifo_batches(workload.fifo_batches);
    let subscription = queue.open(&SubscriptionPlan::default()).await?;
    let mut settings = ConsumerSettings::default();
    settings.concurrency = NonZeroUsize::new(workload.handlers).ok_or("a case has handlers")?;
    let handler = move |_: Received| async move {
        workload.handle().await;
        Settlement::Ack
    };
    Consumer::new(settings)
        .run(subscription, handler, Stop::new())
        .await;
    Ok(())
}
