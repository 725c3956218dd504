//! Starts the server and the clients, and compares what the clients used.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use clap::Args;
use serde::de::DeserializeOwned;

use crate::Failure;
use crate::client::Kind;
use crate::latency::Latency;
use crate::machine::Machine;
use crate::meter::Measured;
use crate::report::{self, Series};
use crate::tls::Certificate;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// A smoke run: one size, one round, few messages
    #[arg(long)]
    quick: bool,
    /// How often every client runs
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The sizes of hooks' bodies in bytes
    #[arg(long, value_delimiter = ',', default_values_t = [256, 1_024, 16_384, 262_144])]
    sizes: Vec<usize>,
    /// The sizes that are measured with TLS too, by default two: what it adds to a request
    /// and what to its bytes
    #[arg(long, value_delimiter = ',', default_values_t = [1_024, 16_384])]
    tls_sizes: Vec<usize>,
    /// Only these clients
    #[arg(long, value_delimiter = ',')]
    clients: Vec<Kind>,
}

const SENDERS: [Kind; 7] = [
    Kind::SinkBatched,
    Kind::SinkSingle,
    Kind::SdkBatched,
    Kind::SdkSingle,
    Kind::SenderHooks,
    Kind::Sender,
    Kind::SdkPlain,
];

impl Options {
    fn rounds(&self) -> usize {
        if self.quick { 1 } else { self.rounds.max(1) }
    }

    /// Those of `kinds` that are asked for.
    fn asked<const N: usize>(&self, kinds: [Kind; N]) -> Vec<Kind> {
        let asked = |kind: &Kind| self.clients.is_empty() || self.clients.contains(kind);
        let is_here = |kind: &Kind| cfg!(feature = "peers") || !kind.is_peer();
        kinds.into_iter().filter(asked).filter(is_here).collect()
    }

    fn messages(&self, kind: Kind, size: usize) -> usize {
        messages(kind, size) / if self.quick { 5 } else { 1 }
    }
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let senders = options.asked(SENDERS);
    let server = Server::start(None)?;
    println!(
        "{}; medians of {} rounds.",
        Machine::this(),
        options.rounds()
    );
    send(options, &server, &senders)
}

fn measure(
    options: &Options,
    server: &Server,
    clients: &[Kind],
    size: usize,
) -> Result<Series, Failure> {
    let mut series = Series::new(size, server.is_tls());
    for round in 1..=options.rounds() {
        for &kind in clients {
            let measured = client(kind, server, size, options.messages(kind, size))?;
            eprintln!(
                "{}, round {round}: {kind:<42} {:>9.1} µs {:>9.0} messages/s",
                series.title(),
                measured.cpu_us(),
                measured.rate(),
            );
            series.add(kind, measured);
        }
    }
    Ok(series)
}

fn send(options: &Options, server: &Server, clients: &[Kind]) -> Result<(), Failure> {
    let (sizes, tls_sizes) = match options.quick {
        true => (&[1_024][..], &[1_024][..]),
        false => (&*options.sizes, &*options.tls_sizes),
    };
    let tls_server = Server::start(Some(Certificate::create()?))?;
    let plain = sizes.iter().map(|&size| (size, server));
    let tls = tls_sizes.iter().map(|&size| (size, &tls_server));
    let mut series = Vec::new();
    for (size, server) in plain.chain(tls) {
        series.push(measure(options, server, clients, size)?);
    }
    report::print_clients(clients, &series);

    let mut latencies = Vec::new();
    let seconds = if options.quick { 2 } else { 10 };
    for _ in 0..options.rounds() {
        let latency: Latency = output(
            own()?
                .args(["latency", "--addr", &server.addr.to_string()])
                .args(["--seconds", &seconds.to_string()]),
        )?;
        latencies.push(latency);
    }
    report::print_latency(&latencies);
    Ok(())
}

/// How many messages make about a second of work.
fn messages(kind: Kind, size: usize) -> usize {
    // What a message costs beside its bytes, and per KiB, in microseconds.
    let (own, per_kib) = match kind {
        Kind::SinkBatched | Kind::SenderHooks | Kind::Sender | Kind::SdkPlain => (15, 12),
        Kind::SdkBatched => (40, 16),
        Kind::SinkSingle => (60, 14),
        Kind::SdkSingle => (200, 16),
    };
    (1_500_000 / (own + per_kib * size.div_ceil(1_024))).max(100)
}

fn client(kind: Kind, server: &Server, size: usize, messages: usize) -> Result<Measured, Failure> {
    let name = clap::ValueEnum::to_possible_value(&kind).ok_or("a client has a name")?;
    let addr = server.addr.to_string();
    let mut command = own()?;
    command
        .args(["client", name.get_name(), "--addr", &addr])
        .args(["--size", &size.to_string()])
        .args(["--messages", &messages.to_string()])
        .args(server.is_tls().then_some("--tls"));
    if let Some(certificate) = &server.certificate {
        certificate.trust(&mut command);
    }
    output(&mut command)
}

fn own() -> Result<Command, Failure> {
    Ok(Command::new(std::env::current_exe()?))
}

/// Runs a command and reads the line that it prints.
fn output<T: DeserializeOwned>(command: &mut Command) -> Result<T, Failure> {
    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(format!("{command:?}: {}", output.status).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The server's process, which ends with its standard input.
pub(crate) struct Server {
    process: Child,
    pub(crate) addr: SocketAddr,
    /// What it shows; none where it speaks plainly.
    certificate: Option<Certificate>,
}

impl Server {
    pub(crate) fn start(certificate: Option<Certificate>) -> Result<Self, Failure> {
        let mut command = own()?;
        command.arg("server");
        if let Some(certificate) = &certificate {
            command.arg("--tls").arg(certificate.directory());
        }
        let mut process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut line = String::new();
        let output = process.stdout.take().ok_or("the server has an output")?;
        BufReader::new(output).read_line(&mut line)?;
        let addr = line.trim().parse()?;
        Ok(Self {
            process,
            addr,
            certificate,
        })
    }

    fn is_tls(&self) -> bool {
        self.certificate.is_some()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        // It ends on its own: there is nobody to tell how.
        let _ = self.process.wait();
    }
}
