//! One measurement: one system in one case.

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::destination::Destination;
use super::expiry::Expiry;
use super::ledger::Ledger;
use super::load::{self, Extent, Load};
use super::node::{Config, DEFAULT_KEEP, Node};
use super::plan::Case;
use super::program::Program;
use super::store::Store;
use super::traffic::Traffic;
use super::{bento, wrk};
use crate::Failure;
use crate::process::{self, Process};

const WARM_UP: Duration = Duration::from_millis(500);
/// The size of a backlog for each second of the trial's duration.
const BACKLOG_PER_SECOND: u64 = 12_500;
/// How long nothing may be delivered while hooks are pending.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Trial<'a> {
    case: Case,
    /// Receives the system's configuration and log.
    directory: &'a Path,
    connections: usize,
    uses_wrk: bool,
    duration: Duration,
    /// A shell command that runs during the measurement.
    attach: Option<&'a str>,
    ledger: Arc<Ledger>,
    traffic: Arc<Traffic>,
    destination: Destination,
}

/// The result of a trial. CPU times are per hook.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// Hooks accepted and delivered per second.
    pub(super) rate: f64,
    pub(super) cpu_us: f64,
    pub(super) postgres_cpu_us: Option<f64>,
    /// The senders and the destination.
    pub(super) harness_cpu_us: f64,
    /// Requests to the destination.
    pub(super) requests_per_hook: f64,
    pub(super) p99_ms: f64,
    pub(super) peak_rss_mib: f64,
    pub(super) rejected: u64,
    pub(super) written_per_body: Option<f64>,
    /// Known only if the store was empty.
    pub(super) stored_per_body: Option<f64>,
    /// Deletions by retention per second, in a full store.
    pub(super) deleted_hooks: Option<f64>,
    pub(super) deleted_keys: Option<f64>,
}

/// The CPU time used so far.
struct Cpu {
    system: Duration,
    postgres: Duration,
    harness: Duration,
}

impl Cpu {
    fn read(program: &Program, postgres: Option<u32>) -> Result<Self, Failure> {
        Ok(Self {
            system: process::cpu(program.pid())?,
            postgres: postgres.map_or(Ok(Duration::ZERO), process::cpu_with_children)?,
            harness: process::cpu(std::process::id())?,
        })
    }
}

struct Measurement {
    sample: Sample,
    body_bytes: u64,
    elapsed: Duration,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        options: &'a super::Options,
        case: Case,
        duration: Duration,
    ) -> Result<Self, Failure> {
        let ledger = Arc::new(Ledger::default());
        Ok(Self {
            case,
            directory: &options.directory,
            connections: options.connections.get(),
            uses_wrk: options.wrk,
            duration,
            attach: options.attach.as_deref(),
            traffic: Arc::new(Traffic::new(case, options.tenants.get())?),
            destination: Destination::start(case, Arc::clone(&ledger))?,
            ledger,
        })
    }

    pub(super) fn run_bento(&self, bento: &Path, buffer: Option<&Path>) -> Result<Sample, Failure> {
        let program = bento::start(
            bento,
            self.directory,
            &self.destination,
            self.connections,
            buffer,
        )?;

        self.warm_up(&program)?;
        let load = || self.apply_load(&program);
        Ok(self.measure(&program, None, load)?.sample)
    }

    pub(super) fn run_dispatcher(
        &self,
        dispatcher: &Path,
        store: &Store,
    ) -> Result<Sample, Failure> {
        let postgres = store.server_pid()?;
        let expiry = (self.case == Case::Full)
            .then(|| Expiry::resume(store, self.duration))
            .transpose()?;
        store.checkpoint()?;
        let config = Config {
            store,
            keep: expiry.as_ref().map_or(DEFAULT_KEEP, |expiry| expiry.keep),
            destination: &self.destination,
            tenants: self.traffic.tenants,
        };
        let node = Node::start(dispatcher, self.directory, &config)?;
        let program = &node.program;
        let warm_up = self.warm_up(program)?;

        let mut backlog = None;
        if self.case == Case::Backlog {
            node.control_sink("pause")?;
            let hooks = BACKLOG_PER_SECOND * self.duration.as_secs();
            backlog = Some(self.generate(program, Extent::Backlog(hooks))?);
            store.checkpoint()?;
        }

        let remaining = || expiry.as_ref().map(Expiry::remaining).transpose();
        let written_before = store.written(program.pid())?;
        let rows_before = remaining()?;
        let Measurement {
            mut sample,
            body_bytes,
            elapsed,
        } = self.measure(program, postgres, || match backlog {
            Some(load) => node.control_sink("resume").map(|()| load),
            None => self.apply_load(program),
        })?;
        let rows_after = remaining()?;
        let written = store.written(program.pid())? - written_before;
        await_settlement(store)?;

        sample.written_per_body = Some(written as f64 / body_bytes as f64);
        if let Some((before, after)) = rows_before.zip(rows_after) {
            let per_second = |rows: u64| Some(rows as f64 / elapsed.as_secs_f64());
            sample.deleted_hooks = per_second(before.hooks.saturating_sub(after.hooks));
            sample.deleted_keys = per_second(before.keys.saturating_sub(after.keys));
        } else {
            let body_bytes = warm_up.body_bytes + body_bytes;
            sample.stored_per_body = Some(store.bytes()? as f64 / body_bytes as f64);
        }
        Ok(sample)
    }

    fn generate(&self, program: &Program, extent: Extent) -> Result<Load, Failure> {
        load::generate(&self.sender(program), self.connections, extent)
    }

    /// The load that is measured.
    fn apply_load(&self, program: &Program) -> Result<Load, Failure> {
        match self.uses_wrk {
            true => wrk::generate(
                &self.sender(program),
                self.connections,
                self.duration,
                self.directory,
            ),
            false => self.generate(program, Extent::Time(self.duration)),
        }
    }

    fn sender(&self, program: &Program) -> load::Sender {
        load::Sender {
            addr: program.addr,
            traffic: Arc::clone(&self.traffic),
            ledger: Arc::clone(&self.ledger),
        }
    }

    fn warm_up(&self, program: &Program) -> Result<Load, Failure> {
        let load = self.generate(program, Extent::Time(WARM_UP))?;
        self.drain()?;
        Ok(load)
    }

    /// Measures from the call of `apply_load` to the last delivery.
    fn measure(
        &self,
        program: &Program,
        postgres: Option<u32>,
        apply_load: impl FnOnce() -> Result<Load, Failure>,
    ) -> Result<Measurement, Failure> {
        let attached = self.attach.map(|line| attach(line, program)).transpose()?;
        let before = Cpu::read(program, postgres)?;
        let requests_before = self.ledger.requests();
        let start = Instant::now();
        let load = apply_load()?;
        self.drain()?;
        let elapsed = start.elapsed();
        let after = Cpu::read(program, postgres)?;
        if let Some(mut attached) = attached {
            attached.interrupt()?;
        }

        let accepted = load.accepted as f64;
        let per_hook = |of: fn(&Cpu) -> Duration| {
            of(&after).saturating_sub(of(&before)).as_secs_f64() * 1e6 / accepted
        };
        let sample = Sample {
            rate: accepted / elapsed.as_secs_f64(),
            cpu_us: per_hook(|cpu| cpu.system),
            postgres_cpu_us: postgres.map(|_| per_hook(|cpu| cpu.postgres)),
            harness_cpu_us: per_hook(|cpu| cpu.harness),
            requests_per_hook: (self.ledger.requests() - requests_before) as f64 / accepted,
            p99_ms: load.p99.ok_or("no hook was accepted")?.as_secs_f64() * 1e3,
            peak_rss_mib: process::peak_rss_mib(program.pid())?,
            rejected: load.rejected,
            ..Sample::default()
        };
        Ok(Measurement {
            sample,
            body_bytes: load.body_bytes,
            elapsed,
        })
    }

    /// Waits until every accepted hook has been delivered.
    fn drain(&self) -> Result<(), Failure> {
        let mut undelivered = self.ledger.undelivered();
        let mut last_progress = Instant::now();
        while undelivered > 0 {
            sleep(Duration::from_millis(2));
            let remaining = self.ledger.undelivered();
            if remaining < undelivered {
                undelivered = remaining;
                last_progress = Instant::now();
            } else if last_progress.elapsed() > STALL_TIMEOUT {
                return Err(format!("accepted hooks were not delivered: {undelivered}").into());
            }
        }
        Ok(())
    }
}

/// Waits until the store has recorded every delivery, so that a later trial repeats none.
fn await_settlement(store: &Store) -> Result<(), Failure> {
    let start = Instant::now();
    while store.number("SELECT count(*) FROM deliveries WHERE state = 0")? > 0 {
        if start.elapsed() > STALL_TIMEOUT {
            return Err("the store still has pending deliveries".into());
        }
        sleep(Duration::from_millis(50));
    }
    Ok(())
}

fn attach(line: &str, program: &Program) -> Result<Process, Failure> {
    let child = Command::new("sh")
        .args(["-c", &format!("exec {line}")])
        .env("PID", program.pid().to_string())
        .spawn()?;
    Ok(Process(child))
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6.0} hooks/s, CPU {:.0} µs", self.rate, self.cpu_us)?;
        if let Some(cpu) = self.postgres_cpu_us {
            write!(f, " + PostgreSQL {cpu:.0}")?;
        }
        write!(
            f,
            " + harness {:.0}, p99 {:.1} ms, RSS {:.0} MiB",
            self.harness_cpu_us, self.p99_ms, self.peak_rss_mib
        )?;
        if let Some(written) = self.written_per_body {
            write!(f, ", written {written:.1} ×")?;
        }
        if let (Some(hooks), Some(keys)) = (self.deleted_hooks, self.deleted_keys) {
            write!(f, ", deleted {hooks:.0} hooks/s and {keys:.0} keys/s")?;
        }
        if self.rejected > 0 {
            write!(f, ", rejected {}", self.rejected)?;
        }
        Ok(())
    }
}
