//! Benchmarks of the dispatcher and of its plugins.
//!
//! `benchmark service` puts a dispatcher under load and compares it with other systems.
//!
//! `benchmark run` starts a server and, one after the other, the clients, each in a
//! process of its own, and compares the CPU that they use for one message.
//!
//! `benchmark produce` and `benchmark consume` compare the rate, the requests and the CPU time of
//! senders and of consumers, in named cases. `benchmark brokers` compares those of NATS and Kafka.
//!
//! `benchmark tenants` measures what many tenants cost one process, on each plugin.

#[cfg(feature = "nats")]
mod brokers;
mod client;
mod compare;
mod consume;
#[cfg(feature = "nats")]
mod headers;
mod latency;
mod listener;
mod machine;
mod meter;
mod process;
mod produce;
mod report;
mod run;
mod send;
mod server;
mod service;
mod table;
mod tenants;
mod tls;
mod workload;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// What went wrong, for a person at a terminal.
type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Parser)]
#[command(about = "Measures the dispatcher, and its plugins against other clients")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measures `dispatcher serve` under webhook traffic, beside Bento or a baseline
    Service(service::Options),
    /// Compares the CPU time of clients that send to SQS
    Run(run::Options),
    /// Compares a Sender with aws-sdk-sqs: few callers, bursts and bulk sends
    Produce(produce::Options),
    /// Runs one sender in one case and prints one line of JSON
    Producer(produce::client::Options),
    /// Compares clients that consume from SQS
    Consume(consume::Options),
    /// Runs one consumer until its standard input ends
    Consumer(consume::client::Options),
    /// Compares the NATS and Kafka plugins with async-nats and rdkafka, on real servers
    #[cfg(feature = "nats")]
    Brokers(brokers::Options),
    /// Runs one client of NATS or Kafka in one case and prints one line of JSON
    #[cfg(feature = "nats")]
    BrokerClient(brokers::client::Options),
    /// Compares the plugins with plain clients, for many tenants in one process
    Tenants(tenants::Options),
    /// Runs one client of `tenants` until its standard input ends
    TenantClient(tenants::client::Options),
    /// Compares `dispatcher send` with batches of aws-sdk-sqs that are filled by hand
    Send(send::Options),
    /// Runs the queue server on a free port until its standard input ends
    Server {
        /// The directory of certificate.pem and key.pem; default: plain HTTP
        #[arg(long)]
        tls: Option<PathBuf>,
    },
    /// Runs one client and prints one line of JSON
    Client {
        /// The client
        kind: client::Kind,
        /// The server's address
        #[arg(long)]
        addr: SocketAddr,
        /// Connect with TLS; SSL_CERT_FILE names the certificate to trust
        #[arg(long)]
        tls: bool,
        /// The size of a hook's body in bytes
        #[arg(long, default_value_t = 1_024)]
        size: usize,
        /// The number of hooks
        #[arg(long, default_value_t = 50_000)]
        messages: usize,
    },
    /// Measures delivery latency and prints one line of JSON
    Latency {
        /// The server's address
        #[arg(long)]
        addr: SocketAddr,
        /// How many lone messages, and how many seconds of a steady stream
        #[arg(long, default_value_t = 10)]
        seconds: u64,
    },
}

fn main() -> ExitCode {
    match execute(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn execute(arguments: Arguments) -> Result<(), Failure> {
    // One thread, whoever the client is: what is compared is work, not its distribution.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    match arguments.command {
        Command::Service(options) => service::run(&options),
        Command::Run(options) => run::run(&options),
        Command::Produce(options) => produce::run(&options),
        Command::Producer(options) => produce::client::run(&options),
        Command::Consume(options) => consume::run(&options),
        Command::Consumer(options) => consume::client::run(&options),
        #[cfg(feature = "nats")]
        Command::Brokers(options) => brokers::run(&options),
        #[cfg(feature = "nats")]
        Command::BrokerClient(options) => brokers::client::run(&options),
        Command::Tenants(options) => tenants::run(&options),
        Command::TenantClient(options) => tenants::client::run(options),
        Command::Send(options) => send::run(&options),
        Command::Server { tls } => runtime.block_on(server::serve(tls.as_deref())),
        Command::Client {
            kind,
            addr,
            tls,
            size,
            messages,
        } => runtime.block_on(client::measure(kind, addr, tls, size, messages)),
        Command::Latency { addr, seconds } => runtime.block_on(latency::measure(addr, seconds)),
    }
}
