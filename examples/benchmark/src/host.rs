//! Measures the dispatcher as a whole: from a socket, or a file, to a queue.

use std::fmt::Write as _;
use std::fs;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::json;

use crate::Failure;
use crate::client::Kind;
use crate::machine::Machine;
use crate::process::{self, Process};
use crate::report::{HOST, PAGE, median, write_measured};
use crate::run::{Server, client};
use crate::service::{Case, Sample, Store, Trial};
use crate::workload::body;

/// So many bytes has a hook.
const SIZE: usize = 1_024;
/// A store on a disk that takes longer to sync measures the disk.
const SLOW_SYNC: Duration = Duration::from_millis(1);

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// The program, as `cargo build --release -p dispatcher` makes it
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/release/dispatcher"))]
    dispatcher: PathBuf,
    /// The number of rounds
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// How long `serve` is under load each time, in seconds
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// The number of connections
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// How many hooks `send` reads from a file
    #[arg(long, default_value_t = 60_000)]
    hooks: usize,
    /// The file whose measured part is replaced
    #[arg(long, default_value = PAGE)]
    output: PathBuf,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let folder = std::env::temp_dir().join(format!("dispatcher-{}", std::process::id()));
    fs::create_dir_all(&folder)?;
    let measured = measure(options, &folder);
    fs::remove_dir_all(&folder)?;
    let report = measured?;
    println!("{report}");
    write_measured(&options.output, HOST, &report)
}

fn measure(options: &Options, folder: &Path) -> Result<String, Failure> {
    let sync = sync_time(folder)?;
    let store = match sync > SLOW_SYNC {
        true => PathBuf::from(format!("/dev/shm/dispatcher-{}", std::process::id())),
        false => folder.to_owned(),
    };
    let place = match sync > SLOW_SYNC {
        true => "so the store is in memory",
        false => "and the store is on it",
    };
    fs::create_dir_all(&store)?;
    let server = Server::start(None)?;
    write_hooks(&folder.join("hooks.ndjson"), options.hooks)?;
    let (mut served, mut sent) = (Vec::new(), Vec::new());
    let (mut serve_ratios, mut send_ratios) = (Vec::new(), Vec::new());
    for round in 1..=options.rounds {
        let run = serve(options, folder, &store)?;
        let (per_second, cpu, p99) = (run.rate, run.cpu_us, run.p99_ms);
        eprintln!("round {round}: serve {per_second:>7.0} hooks/s {cpu:>6.1} µs  p99 {p99:.1} ms");
        served.push(run);
        let send = send(options, &server, folder)?;
        let peer = client(Kind::SdkBatched, &server, SIZE, 50_000)?.cpu_us();
        eprintln!(
            "round {round}: send {send:>6.1} µs per hook, aws-sdk-sqs batched {peer:>6.1} µs"
        );
        sent.push(send);
        send_ratios.push(send / peer);
        serve_ratios.push(cpu / peer);
    }
    if store != folder {
        fs::remove_dir_all(&store)?;
    }
    let of = |of: fn(&Sample) -> f64| median(served.iter().map(of)).unwrap_or(f64::NAN);
    let median_of = |values: Vec<f64>| median(values.into_iter()).unwrap_or(f64::NAN);
    Ok(format!(
        "{machine}, {rounds} rounds. The disk syncs in {sync:.1} ms, {place}.\n\n\
         | | hooks/s | CPU, µs per hook | × SDK batched | p99 |\n|---|---:|---:|---:|---:|\n\
         | `serve`, {connections} connections | {rate:.0} | {cpu:.0} | {serve_ratio:.1} | {p99:.0} ms |\n\
         | `send`, {hooks} hooks from a file | | {send:.0} | {ratio:.2} | |\n",
        machine = Machine::this(),
        rounds = options.rounds,
        sync = sync.as_secs_f64() * 1e3,
        connections = options.connections,
        rate = of(|run| run.rate),
        cpu = of(|run| run.cpu_us),
        p99 = of(|run| run.p99_ms),
        hooks = options.hooks,
        send = median_of(sent),
        ratio = median_of(send_ratios),
        serve_ratio = median_of(serve_ratios),
    ))
}

/// How long the disk takes to sync 4 KiB.
fn sync_time(folder: &Path) -> Result<Duration, Failure> {
    let path = folder.join("sync");
    let mut file = fs::File::create(&path)?;
    let start = Instant::now();
    for _ in 0..50 {
        file.write_all(&[0; 4_096])?;
        file.sync_data()?;
    }
    fs::remove_file(path)?;
    Ok(start.elapsed() / 50)
}

/// Puts `serve` under load until every hook that it accepted is delivered.
fn serve(options: &Options, folder: &Path, store: &Path) -> Result<Sample, Failure> {
    let store = Store::Sqlite(store.join("hooks.db"));
    store.reset(&options.dispatcher)?;
    let trial = Trial {
        dispatcher: &options.dispatcher,
        directory: folder,
        store: &store,
        is_seeded: false,
        case: Case::Small,
        connections: options.connections,
        duration: Duration::from_secs(options.seconds),
        attach: None,
    };
    trial.run()
}

/// The CPU time of `send` for a hook, in microseconds.
fn send(options: &Options, server: &Server, folder: &Path) -> Result<f64, Failure> {
    let config = write_config(folder, server)?;
    let mut command = Command::new(&options.dispatcher);
    command.args(["send", "--config"]).arg(config);
    command.arg("--input").arg(folder.join("hooks.ndjson"));
    let mut process = Process(command.stderr(Stdio::piped()).spawn()?);
    let mut told = String::new();
    let stderr = process.0.stderr.as_mut().ok_or("it has a standard error")?;
    stderr.read_to_string(&mut told)?;
    // It has ended, and nobody has waited for it yet.
    let cpu = process::cpu(process.0.id())?;
    let hooks = options.hooks;
    if !told.contains(&format!("{hooks} delivered")) {
        return Err(format!("not every hook was delivered:\n{told}").into());
    }
    Ok(cpu.as_secs_f64() * 1e6 / hooks as f64)
}

fn write_config(folder: &Path, server: &Server) -> Result<PathBuf, Failure> {
    let path = folder.join("dispatcher.toml");
    let text = format!(
        "[sources.github]\n\
         verify = {{ type = \"github\", secret = \"secret\" }}\ndedupe = \"github\"\nsinks = [\"main\"]\n\
         [sinks.main]\nkind = \"sqs\"\nqueue_url = \"http://{}/000000000000/hooks\"\n\
         region = \"us-east-1\"\naccess_key_id = \"test\"\nsecret_access_key = \"test\"\n",
        server.addr
    );
    fs::write(&path, text)?;
    Ok(path)
}

fn hook() -> String {
    let body = body(SIZE, &mut fastrand::Rng::with_seed(SIZE as u64));
    String::from_utf8_lossy(&body).into_owned()
}

fn write_hooks(path: &Path, hooks: usize) -> Result<(), Failure> {
    let (body, mut lines) = (hook(), String::new());
    for number in 0..hooks {
        let tenant = ["acme", "globex", "initech"][number % 3];
        let hook = json!({
            "source_id": "github", "tenant_id": tenant, "path": "/hooks/github",
            "headers": [["Content-Type", "application/json"], ["User-Agent", "GitHub-Hookshot/9c1f0d2"],
                ["X-GitHub-Event", "push"], ["X-GitHub-Delivery", format!("delivery-{number}")]],
            "content_type": "application/json", "body": body,
        });
        writeln!(lines, "{hook}")?;
    }
    Ok(fs::write(path, lines)?)
}
