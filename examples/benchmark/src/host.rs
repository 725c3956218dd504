//! Measures the dispatcher as a whole: from a socket, or a file, to a queue.

use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde_json::json;
use sha2::Sha256;

use crate::Failure;
use crate::client::Kind;
use crate::machine::Machine;
use crate::report::{HOST, median, write_measured};
use crate::run::{Server, client};
use crate::workload::body;

/// So many bytes has a hook.
const SIZE: usize = 1_024;
const SECRET: &[u8] = b"secret";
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
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/BENCHMARKS.md"))]
    output: PathBuf,
}

/// One run of `serve` under load.
struct Served {
    hooks_per_second: f64,
    cpu_us: f64,
    /// p99 came within so many milliseconds.
    p99_ms: f64,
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
        let run = serve(options, &server, folder, &store)?;
        let (per_second, cpu, p99) = (run.hooks_per_second, run.cpu_us, run.p99_ms);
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
    let of = |of: fn(&Served) -> f64| median(served.iter().map(of)).unwrap_or(f64::NAN);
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
        rate = of(|run| run.hooks_per_second),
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
fn serve(
    options: &Options,
    server: &Server,
    folder: &Path,
    store: &Path,
) -> Result<Served, Failure> {
    let database = store.join("hooks.db");
    for ending in ["", "-wal", "-shm"] {
        let mut file = database.clone().into_os_string();
        file.push(ending);
        // It is there from the second round on.
        let _ = fs::remove_file(file);
    }
    let more = format!(
        "[http]\nip = \"127.0.0.1\"\nport = 0\n[admin]\nport = 0\n[store]\nurl = \"sqlite:{}\"\n",
        database.display()
    );
    let config = write_config(folder, server, &more)?;
    let mut command = Command::new(&options.dispatcher);
    command.args(["serve", "--config"]).arg(config);
    let mut process = Process(command.stderr(Stdio::piped()).spawn()?);
    let told = process.0.stderr.take().ok_or("it has a standard error")?;
    let (mut hooks_at, mut metrics_at) = (String::new(), String::new());
    for line in BufReader::new(told).lines() {
        let line = line?;
        if let Some(address) = line.strip_prefix("hooks    POST ") {
            hooks_at = address.replace("{source}", "github");
        } else if let Some(address) = line.strip_prefix("page     http://") {
            metrics_at = address.trim_end_matches("/metrics").to_owned();
        } else if line.starts_with("store    ") {
            break;
        }
    }

    let load = folder.join("load.lua");
    fs::write(&load, script())?;
    let (start, cpu) = (Instant::now(), process.cpu()?);
    let output = Command::new("wrk")
        .args(["--threads", "1", "--latency"])
        .args(["--connections", &options.connections.to_string()])
        .args(["--duration", &format!("{}s", options.seconds)])
        .arg("--script")
        .arg(load)
        .arg(hooks_at)
        .output()
        .map_err(|error| format!("cannot start wrk, Debian's package of that name: {error}"))?;
    let output = String::from_utf8(output.stdout)?;
    if output.contains("Non-2xx") || output.contains("Socket errors") {
        return Err(format!("not every hook was accepted:\n{output}").into());
    }
    let before = |text: &str| {
        Some(
            output
                .split_once(text)?
                .0
                .split_whitespace()
                .last()?
                .to_owned(),
        )
    };
    let accepted: f64 = before(" requests in")
        .ok_or("wrk counts requests")?
        .parse()?;
    let p99 = output.split_once("99%").ok_or("wrk tells the times")?.1;
    let p99_ms = milliseconds(p99.split_whitespace().next().unwrap_or_default())?;
    while delivered(&metrics_at)? < accepted {
        sleep(Duration::from_millis(20));
    }
    Ok(Served {
        hooks_per_second: accepted / start.elapsed().as_secs_f64(),
        cpu_us: (process.cpu()? - cpu).as_secs_f64() * 1e6 / accepted,
        p99_ms,
    })
}

/// The CPU time of `send` for a hook, in microseconds.
fn send(options: &Options, server: &Server, folder: &Path) -> Result<f64, Failure> {
    let config = write_config(folder, server, "")?;
    let mut command = Command::new(&options.dispatcher);
    command.args(["send", "--config"]).arg(config);
    command.arg("--input").arg(folder.join("hooks.ndjson"));
    let mut process = Process(command.stderr(Stdio::piped()).spawn()?);
    let mut told = String::new();
    let stderr = process.0.stderr.as_mut().ok_or("it has a standard error")?;
    stderr.read_to_string(&mut told)?;
    // It has ended, and nobody has waited for it yet.
    let cpu = process.cpu()?;
    let hooks = options.hooks;
    if !told.contains(&format!("{hooks} delivered")) {
        return Err(format!("not every hook was delivered:\n{told}").into());
    }
    Ok(cpu.as_secs_f64() * 1e6 / hooks as f64)
}

struct Process(Child);

impl Process {
    /// User and system time, from its beginning on.
    fn cpu(&self) -> Result<Duration, Failure> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0.id()))?;
        let fields = stat.rsplit_once(") ").ok_or("a process has a name")?.1;
        let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<u64>);
        let ticks: u64 = ticks.sum::<Result<_, _>>()?;
        Ok(Duration::from_secs(ticks) / rustix::param::clock_ticks_per_second() as u32)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn write_config(folder: &Path, server: &Server, more: &str) -> Result<PathBuf, Failure> {
    let path = folder.join("dispatcher.toml");
    let text = format!(
        "{more}\n[sources.github]\n\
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

/// Signed deliveries as GitHub makes them, each an event of its own.
fn script() -> String {
    let body = hook();
    let mut mac = Hmac::<Sha256>::new_from_slice(SECRET).expect("any length is a key's");
    mac.update(body.as_bytes());
    let signature = hex::encode(mac.finalize().into_bytes());
    format!(
        r#"wrk.method = "POST"
wrk.body = [==[{body}]==]
wrk.headers["Content-Type"] = "application/json"
wrk.headers["User-Agent"] = "GitHub-Hookshot/9c1f0d2"
wrk.headers["X-GitHub-Event"] = "push"
wrk.headers["X-Hub-Signature-256"] = "sha256={signature}"
local count = 0
function request()
  count = count + 1
  wrk.headers["X-GitHub-Delivery"] = "delivery-" .. count
  return wrk.format()
end
"#
    )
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

/// Reads `5.84ms`, `900.00us` and `1.20s`.
fn milliseconds(text: &str) -> Result<f64, Failure> {
    let number = text.trim_end_matches(|unit: char| unit.is_ascii_alphabetic());
    let unit = match &text[number.len()..] {
        "us" => 1e-3,
        "ms" => 1.0,
        _ => 1e3,
    };
    Ok(number.parse::<f64>()? * unit)
}

/// How many hooks the dispatcher has delivered.
fn delivered(metrics_at: &str) -> Result<f64, Failure> {
    let mut stream = TcpStream::connect(metrics_at)?;
    let request =
        format!("GET /metrics HTTP/1.1\r\nHost: {metrics_at}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics)?;
    let is_delivered = |line: &&str| {
        line.starts_with("ankusa_dispatch_deliveries_total") && line.contains("\"delivered\"")
    };
    let line = metrics.lines().find(is_delivered).unwrap_or("0");
    Ok(line.rsplit(' ').next().unwrap_or("0").parse()?)
}
