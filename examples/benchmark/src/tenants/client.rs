//! The process that sends or consumes for all tenants during a trial.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::{Args, ValueEnum};
use tokio::sync::Notify;

use super::case::Case;
#[cfg(feature = "kafka")]
use super::kafka;
use super::load::{self, Producer, Retrying};
#[cfg(feature = "nats")]
use super::nats;
use super::plan::Plan;
use super::protocol::{Event, Request, Usage};
use super::{http, plugin, sqs};
use crate::compare::Choice;
use crate::meter::process_cpu;
use crate::{Failure, process};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Client {
    /// The plugin, under a Sender or Consumers
    Plugin,
    /// reqwest, async-nats or rdkafka
    Plain,
}

impl Choice for Client {
    fn title(self) -> String {
        String::from(match self {
            Self::Plugin => "Plugin",
            Self::Plain => "Plain client",
        })
    }
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// The client
    client: Client,
    /// The tenants' destinations
    case: Case,
    /// The server's address
    addr: String,
    /// The trial's parameters, as JSON
    #[arg(value_parser = |text: &str| serde_json::from_str::<Plan>(text))]
    plan: Plan,
}

/// Starts the client, and responds to requests until the standard input ends.
pub(crate) fn run(options: Options) -> Result<(), Failure> {
    process::limit_open_files(Some(options.plan.settings.files))?;
    let job = Arc::new(Job {
        options,
        start_load: Notify::new(),
        handled: Arc::default(),
    });

    // As under `#[tokio::main]`. This thread stays free, so it responds even if the runtime hangs.
    let runtime = tokio::runtime::Runtime::new()?;
    let pid = std::process::id();
    report(Event::Started { pid });
    let running = Arc::clone(&job);
    runtime.spawn(async move {
        if let Err(error) = running.run().await {
            eprintln!("the client failed: {error}");
            std::process::exit(1);
        }
    });

    for line in std::io::stdin().lines() {
        match serde_json::from_str(&line?)? {
            Request::Load => job.start_load.notify_one(),
            Request::Usage => report(Event::Usage(Usage {
                cpu: process_cpu(),
                handled: job.handled.load(Ordering::Relaxed),
            })),
        }
    }
    // Closing thousands of sinks is slow, and is not measured.
    std::process::exit(0)
}

fn report(event: Event) {
    println!("{}", serde_json::json!(event));
}

struct Job {
    options: Options,
    start_load: Notify,
    handled: Arc<AtomicUsize>,
}

impl Job {
    async fn run(&self) -> Result<(), Failure> {
        match self.options.client {
            Client::Plugin => self.run_plugin().await,
            Client::Plain => self.run_plain().await,
        }
    }

    async fn run_plugin(&self) -> Result<(), Failure> {
        let (addr, plan) = (&self.options.addr, self.options.plan);
        match self.options.case {
            Case::SqsConsumers => plugin::consume(addr, plan, &self.handled).await,
            case => self.drive(plugin::Sinks::new(case, addr, plan)?).await,
        }
    }

    async fn run_plain(&self) -> Result<(), Failure> {
        let (addr, plan) = (&self.options.addr, self.options.plan);
        match self.options.case {
            Case::Sqs => self.drive_plain(sqs::Plain::new(addr)?).await,
            Case::Http => self.drive_plain(http::Plain::new(addr)?).await,
            #[cfg(feature = "nats")]
            case @ (Case::Nats | Case::NatsUsers) => {
                let users = nats::user_count(case, plan);
                self.drive_plain(nats::Plain::new(addr, users)).await
            }
            #[cfg(feature = "kafka")]
            Case::Kafka | Case::KafkaTemplate => self.drive_plain(kafka::Plain::new(addr)?).await,
            Case::SqsConsumers => sqs::consume(addr, plan, &self.handled).await,
        }
    }

    async fn drive_plain(&self, producer: impl Producer) -> Result<(), Failure> {
        let limit = self.options.plan.limit();
        self.drive(Retrying { producer, limit }).await
    }

    async fn drive(&self, producer: impl Producer) -> Result<(), Failure> {
        load::drive(producer, self.options.plan, &self.start_load, report).await
    }
}
