//! One measurement: one binary, one store and one case.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::expiry::{Expiry, Rows};
use super::load::{self, Extent};
use super::node::{Config, DEFAULT_KEEP, Node};
use super::store::Store;
use super::traffic::{Case, Traffic};
use crate::Failure;
use crate::process::{self, Process};
use crate::server::Queue;

const WARM_UP: Duration = Duration::from_millis(300);
/// The size of a backlog for each second of the trial's duration.
const BACKLOG_PER_SECOND: u64 = 12_500;
/// How long the queue may receive nothing while hooks are pending.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Trial<'a> {
    pub(crate) dispatcher: &'a Path,
    /// Receives the node's configuration and log.
    pub(crate) directory: &'a Path,
    pub(crate) store: &'a Store,
    pub(crate) is_seeded: bool,
    pub(crate) case: Case,
    pub(crate) connections: usize,
    pub(crate) duration: Duration,
    /// A shell command that runs during the measurement.
    pub(crate) attach: Option<&'a str>,
}

/// The result of a trial. CPU times are per hook.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    /// Hooks accepted and delivered per second.
    pub(crate) rate: f64,
    pub(crate) cpu_us: f64,
    pub(crate) p99_ms: f64,
    pub(super) postgres_cpu_us: Option<f64>,
    /// The load generator and the queue.
    pub(super) harness_cpu_us: f64,
    pub(super) written_per_body: f64,
    /// Known only if the store was empty.
    pub(super) stored_per_body: Option<f64>,
    pub(super) peak_rss_mib: f64,
    pub(super) accepted: u64,
    pub(super) rejected: u64,
    /// Hooks not yet delivered when the load ended.
    pub(super) backlog: u64,
    /// Deletions by retention per second, in a seeded store.
    pub(super) deleted_hooks: Option<f64>,
    pub(super) deleted_keys: Option<f64>,
}

/// The CPU time used so far.
struct Cpu {
    node: Duration,
    postgres: Duration,
    harness: Duration,
}

impl Cpu {
    fn read(node: &Node, server: Option<u32>) -> Result<Self, Failure> {
        Ok(Self {
            node: process::cpu(node.pid())?,
            postgres: server.map_or(Ok(Duration::ZERO), process::cpu_with_children)?,
            harness: process::cpu(std::process::id())?,
        })
    }
}

impl Trial<'_> {
    pub(crate) fn run(&self) -> Result<Sample, Failure> {
        let Self { store, case, .. } = *self;
        let traffic = Arc::new(Traffic::new(case)?);
        let queue = Queue::start(case.latency())?;
        let server = store.server_pid()?;
        let expiry = self
            .is_seeded
            .then(|| Expiry::resume(store, self.duration))
            .transpose()?;
        store.checkpoint()?;
        let remaining = || expiry.as_ref().map(Expiry::remaining).transpose();
        let config = Config {
            store,
            keep: expiry.as_ref().map_or(DEFAULT_KEEP, |expiry| expiry.keep),
            case,
            queue: queue.addr,
        };
        let node = Node::start(self.dispatcher, self.directory, &config)?;
        let generate = |extent| load::generate(node.addr, &traffic, self.connections, extent);
        let warm_up = generate(Extent::Time(WARM_UP))?;
        drain(&queue, warm_up.accepted())?;

        let mut paused_load = None;
        if case == Case::Backlog {
            node.control_sink("pause")?;
            let hooks = BACKLOG_PER_SECOND * self.duration.as_secs();
            paused_load = Some(generate(Extent::Hooks(hooks))?);
            store.checkpoint()?;
        }

        let attached = self.attach.map(|line| attach(line, &node)).transpose()?;
        let rows_before = remaining()?;
        let written_before = store.written(node.pid())?;
        let before = Cpu::read(&node, server)?;
        let start = Instant::now();
        let mut load = match paused_load {
            Some(load) => node.control_sink("resume").map(|()| load)?,
            None => generate(Extent::Time(self.duration))?,
        };
        let accepted = load.accepted();
        let total = warm_up.accepted() + accepted;
        let backlog = total.saturating_sub(queue.received());
        drain(&queue, total)?;
        let elapsed = start.elapsed();
        let after = Cpu::read(&node, server)?;
        let rows_after = remaining()?;
        let peak_rss_mib = process::peak_rss_mib(node.pid())?;

        let written = store.written(node.pid())? - written_before;
        if let Some(mut attached) = attached {
            attached.interrupt()?;
        }
        self.verify(&queue, total, warm_up.rejected + load.rejected)?;
        node.stop()?;

        let per_hook = |of: fn(&Cpu) -> Duration| {
            of(&after).saturating_sub(of(&before)).as_secs_f64() * 1e6 / accepted as f64
        };
        let deleted = |of: fn(Rows) -> u64| {
            Some(of(rows_before?).saturating_sub(of(rows_after?)) as f64 / elapsed.as_secs_f64())
        };
        let stored_per_body = store.bytes()? as f64 / (warm_up.body_bytes + load.body_bytes) as f64;
        Ok(Sample {
            rate: accepted as f64 / elapsed.as_secs_f64(),
            cpu_us: per_hook(|cpu| cpu.node),
            p99_ms: load.p99().ok_or("no hook was accepted")?.as_secs_f64() * 1e3,
            postgres_cpu_us: server.map(|_| per_hook(|cpu| cpu.postgres)),
            harness_cpu_us: per_hook(|cpu| cpu.harness),
            written_per_body: written as f64 / load.body_bytes as f64,
            stored_per_body: (!self.is_seeded).then_some(stored_per_body),
            peak_rss_mib,
            accepted,
            rejected: load.rejected,
            backlog,
            deleted_hooks: deleted(|rows| rows.hooks),
            deleted_keys: deleted(|rows| rows.keys),
        })
    }

    /// Checks that the sender, the queue and the store agree.
    fn verify(&self, queue: &Queue, accepted: u64, rejected: u64) -> Result<(), Failure> {
        let start = Instant::now();
        while self
            .store
            .number("SELECT count(*) FROM deliveries WHERE state = 0")?
            > 0
        {
            if start.elapsed() > STALL_TIMEOUT {
                return Err("the store still has pending deliveries".into());
            }
            sleep(Duration::from_millis(50));
        }
        let dead = self
            .store
            .number("SELECT count(*) FROM deliveries WHERE state = 2")?;
        let received = queue.received();
        // A request that got a 503 may have been stored all the same.
        if dead > 0 || !(accepted..=accepted + rejected).contains(&received) {
            return Err(format!(
                "{accepted} hooks accepted, {received} received, {dead} dead-lettered"
            )
            .into());
        }
        Ok(())
    }
}

fn attach(line: &str, node: &Node) -> Result<Process, Failure> {
    let child = Command::new("sh")
        .args(["-c", &format!("exec {line}")])
        .env("PID", node.pid().to_string())
        .spawn()?;
    Ok(Process(child))
}

/// Waits until the queue has received `total` messages.
fn drain(queue: &Queue, total: u64) -> Result<(), Failure> {
    let mut received = queue.received();
    let mut last_progress = Instant::now();
    while received < total {
        sleep(Duration::from_millis(2));
        if queue.received() > received {
            received = queue.received();
            last_progress = Instant::now();
        } else if last_progress.elapsed() > STALL_TIMEOUT {
            return Err(format!("only {received} of {total} accepted hooks were delivered").into());
        }
    }
    Ok(())
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.0} hooks/s, CPU {:.0} µs", self.rate, self.cpu_us)?;
        if let Some(cpu) = self.postgres_cpu_us {
            write!(f, " + PostgreSQL {cpu:.0}")?;
        }
        write!(
            f,
            " + harness {:.0}, p99 {:.1} ms, written {:.1} ×",
            self.harness_cpu_us, self.p99_ms, self.written_per_body
        )?;
        if let Some(stored) = self.stored_per_body {
            write!(f, ", stored {stored:.2} ×")?;
        }
        if let (Some(hooks), Some(keys)) = (self.deleted_hooks, self.deleted_keys) {
            write!(f, ", deleted {hooks:.0} hooks/s and {keys:.0} keys/s")?;
        }
        write!(
            f,
            ", RSS {:.0} MiB, accepted {}, rejected {}, backlog {}",
            self.peak_rss_mib, self.accepted, self.rejected, self.backlog
        )
    }
}
