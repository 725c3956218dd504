//! One measurement of one consumer.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::case::{BULK_SIZE, Case};
use super::queue::MockQueue;
use crate::Failure;
use crate::compare::Measurement;
use crate::process::Process;

const WARM_UP: Duration = Duration::from_secs(1);

/// In a shorter trial, one batch more or less would decide the rate of slow handlers.
const MIN_HANDLER_TIMES: u32 = 10;

const BATCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The differences between the end of the warm-up and the end of the trial.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    deleted: f64,
    requests: f64,
    cpu: Duration,
    elapsed: Duration,
    in_flight_time: Duration,
    /// Includes the warm-up.
    max_in_flight: u32,
}

impl Trial {
    pub(super) fn run(mut client: Command, case: Case, length: Duration) -> Result<Self, Failure> {
        let workload = case.workload();
        let queue = MockQueue::start(workload)?;
        let child = client
            .arg(queue.addr.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot run {}: {error}", client.get_program().display()))?;
        let mut process = Process(child);
        let mut input = process.0.stdin.take().ok_or("the client has an input")?;
        let output = process.0.stdout.take().ok_or("the client has an output")?;
        let mut lines = BufReader::new(output).lines();
        let mut cpu = || -> Result<Duration, Failure> {
            writeln!(input)?;
            let line = lines.next().ok_or("the client has exited")??;
            Ok(Duration::from_nanos(line.parse()?))
        };

        sleep(WARM_UP);
        finish_batch(&queue, case)?;
        let (cpu_before, before, began) = (cpu()?, queue.counts(), Instant::now());
        sleep(length.max(workload.mean_handler_time * MIN_HANDLER_TIMES));
        finish_batch(&queue, case)?;
        let (cpu_after, after, elapsed) = (cpu()?, queue.counts(), began.elapsed());
        if after.deleted == before.deleted {
            return Err("the client deleted no message".into());
        }
        Ok(Self {
            deleted: (after.deleted - before.deleted) as f64,
            requests: (after.requests - before.requests) as f64,
            cpu: cpu_after - cpu_before,
            elapsed,
            in_flight_time: after.in_flight_time - before.in_flight_time,
            max_in_flight: after.max_in_flight,
        })
    }

    pub(super) fn requests(&self) -> f64 {
        self.requests / self.deleted
    }

    pub(super) fn cpu_us(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.deleted
    }

    pub(super) fn delete_ms(&self) -> f64 {
        self.in_flight_time.as_secs_f64() * 1e3 / self.deleted
    }

    pub(super) fn max_in_flight(&self) -> f64 {
        self.max_in_flight.into()
    }
}

/// Waits until a batch of `bulk` is deleted. One can take a second, so a partial batch would distort
/// the figures.
fn finish_batch(queue: &MockQueue, case: Case) -> Result<(), Failure> {
    let batches = || queue.counts().deleted / BULK_SIZE as u64;
    let (before, began) = (batches(), Instant::now());

    while case == Case::Bulk && batches() == before {
        if began.elapsed() > BATCH_TIMEOUT {
            return Err("the client did not finish its batch".into());
        }
        sleep(Duration::from_millis(1));
    }
    Ok(())
}

impl Measurement for Trial {
    const SUBCOMMAND: &'static str = "consumer";

    fn rate(&self) -> f64 {
        self.deleted / self.elapsed.as_secs_f64()
    }
}
