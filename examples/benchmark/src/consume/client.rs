//! The process that consumes during a trial.

use std::future::pending;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::time::Duration;

use clap::{Args, ValueEnum};
use dispatch_api::consume::{
    Consumer, ConsumerSettings, Received, Settlement, Source as _, Stop, SubscriptionPlan,
};
use dispatch_api::plugin::HostServices;
use sink_sqs::{QueueOptions, SqsQueue};
use tokio::time::sleep;

use super::case::{BULK_SIZE, Case, Workload};
use crate::Failure;
use crate::client::{KEY_ID, REGION, SECRET, endpoint};
use crate::compare::Choice;
use crate::meter::process_cpu;

const BULK_WAIT: Duration = Duration::from_secs(1);

/// A consumer that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum Client {
    /// sink-sqs with `batch_settlement = true`
    Batched,
    /// sink-sqs with one request per settlement
    Each,
    /// sink-sqs with `Consumer::run_batches_until`, only in `bulk`
    BatchHandler,
    /// sink-sqs with a loop over `SqsQueue::receive`, only in `bulk`
    Receive,
    /// aws-sdk-sqs: tasks that each receive, handle and delete a batch
    Sdk,
}

impl Client {
    pub(super) fn runs_in(self, case: Case) -> bool {
        match self {
            Self::Batched | Self::Each => case != Case::Bulk,
            Self::BatchHandler | Self::Receive => case == Case::Bulk,
            Self::Sdk => true,
        }
    }
}

impl Choice for Client {
    fn title(self) -> String {
        String::from(match self {
            Self::Batched => "`batch_settlement = true`",
            Self::Each => "Default settlement",
            Self::BatchHandler => "Batch handler",
            Self::Receive => "`receive` loop",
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
            Client::BatchHandler => handle_batches(&endpoint, workload).await,
            Client::Receive => receive_batches(&endpoint, workload).await,
            #[cfg(feature = "peers")]
            Client::Sdk if options.case == Case::Bulk => {
                super::sdk::consume_bulk(&endpoint, workload).await
            }
            #[cfg(feature = "peers")]
            Client::Sdk => super::sdk::consume(&endpoint, workload).await,
            #[cfg(not(feature = "peers"))]
            Client::Sdk => Err("the SDK loop requires the cargo feature `peers`".into()),
        }
    };
    // As under `#[tokio::main]`.
    tokio::runtime::Runtime::new()?.block_on(consuming)
}

fn queue(endpoint: &str, workload: Workload, in_batches: bool) -> Result<SqsQueue, Failure> {
    let options = QueueOptions {
        access_key_id: Some(KEY_ID.to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        batch_settlement: Some(in_batches),
        ..QueueOptions::new(workload.queue_url(endpoint), REGION)
    };
    Ok(SqsQueue::new(options, &HostServices::new())?.fifo_batches(workload.fifo_batches))
}

async fn consume(endpoint: &str, workload: Workload, in_batches: bool) -> Result<(), Failure> {
    let queue = queue(endpoint, workload, in_batches)?;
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

async fn handle_batches(endpoint: &str, workload: Workload) -> Result<(), Failure> {
    let queue = queue(endpoint, workload, true)?;
    let handler = async move |_: Vec<Received>| {
        sleep(workload.mean_handler_time).await;
        Ok(())
    };

    Consumer::default()
        .run_batches_until(queue, BULK_SIZE, BULK_WAIT, handler, pending::<()>())
        .await?;
    Ok(())
}

async fn receive_batches(endpoint: &str, workload: Workload) -> Result<(), Failure> {
    let queue = queue(endpoint, workload, true)?;
    loop {
        let batch = queue.receive(BULK_SIZE, BULK_WAIT).await?;
        sleep(workload.mean_handler_time).await;
        batch.ack().await?;
    }
}
