//! Compares the CPU time of `dispatcher send` with that of a program which fills the batches of
//! aws-sdk-sqs by hand. Both send the same messages, and each whole process is measured.

use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clap::Args;
use serde_json::json;

use crate::client::{KEY_ID, REGION, SECRET, endpoint, queue_url};
use crate::machine::Machine;
use crate::run::Server;
use crate::table::{Table, median, number};
use crate::workload::Workload;
use crate::{Failure, process};

const BODY_BYTES: usize = 1_024;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// The dispatchers to measure
    #[arg(required = true, value_name = "PATH")]
    dispatchers: Vec<PathBuf>,
    /// The number of rounds
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// The number of hooks
    #[arg(long, default_value_t = 60_000)]
    hooks: usize,
    /// The directory for the configuration and the input
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/target/send"))]
    directory: PathBuf,
}

struct Program {
    title: String,
    command: Command,
    /// Per hook, in each round.
    cpu_us: Vec<f64>,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let server = Server::start(None)?;
    write_files(&options.directory, &server, options.hooks)?;
    let mut sdk = Command::new(std::env::current_exe()?);
    sdk.args(["client", "sdk-batched", "--addr", &server.addr.to_string()])
        .args(["--messages", &options.hooks.to_string()]);
    let mut programs = vec![Program::new("aws-sdk-sqs, batches by hand", sdk)];
    for dispatcher in &options.dispatchers {
        let path = dispatcher.canonicalize();
        let mut send = Command::new(path.map_err(|error| format!("{dispatcher:?}: {error}"))?);
        send.args([
            "send",
            "--json",
            "-c",
            "send.toml",
            "--input",
            "hooks.jsonl",
        ])
        .current_dir(&options.directory);
        programs.push(Program::new(&dispatcher.display().to_string(), send));
    }
    for _ in 0..options.rounds {
        for program in &mut programs {
            program.measure(options.hooks)?;
        }
    }

    println!("{}; medians of {} rounds.", Machine::this(), options.rounds);
    let mut table = Table::new(&["Program"], ["CPU per hook, µs", "÷ the SDK"]);
    let of_sdk = median(programs[0].cpu_us.iter().copied());
    for Program { title, cpu_us, .. } in &programs {
        let cpu = median(cpu_us.iter().copied());
        let ratio = cpu.zip(of_sdk).map(|(own, sdk)| own / sdk);
        table.add(
            &[title],
            [cpu.map(number), ratio.map(|it| format!("{it:.2} ×"))],
        );
    }
    table.print("Hooks of 1 KiB with event ids, without a store:");
    Ok(())
}

impl Program {
    fn new(title: &str, command: Command) -> Self {
        Self {
            title: title.to_owned(),
            command,
            cpu_us: Vec::new(),
        }
    }

    fn measure(&mut self, hooks: usize) -> Result<(), Failure> {
        let before = process::cpu(std::process::id())?;
        process::output(self.command.stdout(Stdio::null()))?;
        let cpu = process::cpu(std::process::id())? - before;
        self.cpu_us.push(cpu.as_secs_f64() * 1e6 / hooks as f64);
        Ok(())
    }
}

fn write_files(directory: &Path, server: &Server, hooks: usize) -> Result<(), Failure> {
    fs::create_dir_all(directory)?;
    let queue_url = queue_url(&endpoint(server.addr, false));
    let config = format!(
        r#"sources.github.sinks = ["main"]

[sinks.main]
kind = "sqs"
queue_url = "{queue_url}"
region = "{REGION}"
access_key_id = "{KEY_ID}"
secret_access_key = "{SECRET}"
"#
    );
    fs::write(directory.join("send.toml"), config)?;
    let mut input = BufWriter::new(File::create(directory.join("hooks.jsonl"))?);
    for hook in Workload::new(BODY_BYTES, hooks).take_some(hooks) {
        let headers = hook.headers().iter();
        let headers = headers.map(|it| [it.name(), it.value()]);
        let line = json!({
            "source_id": hook.source_id(),
            "tenant_id": hook.tenant_id(),
            "dedupe_key": hook.dedupe_key(),
            "headers": Vec::from_iter(headers),
            "body": str::from_utf8(hook.body())?,
        });
        writeln!(input, "{line}")?;
    }
    Ok(input.flush()?)
}
