//! Paces a job and reports its failures.

use std::fmt::Display;
use std::time::Duration;

use dispatch_api::plugin::RateLimitedLog;
use tokio::time::{Instant, sleep};

use crate::activity;
use crate::model::Result;

const MAX_THROTTLE: Duration = Duration::from_secs(15);
const MAX_BATCH_DELAY: Duration = Duration::from_secs(1);

/// The store on which a job runs.
pub(crate) trait Host: Sync {
    fn is_leader(&self) -> bool;

    /// Whether it rejects hooks.
    fn is_faulty(&self) -> bool;

    fn record_failure(&self, step: &'static str, error: &dyn Display);
}

#[derive(Clone, Copy)]
pub(crate) struct Job {
    pub(crate) interval: Duration,
    pub(super) runs_on: Nodes,
    pub(super) pace: Pace,
    pub(super) failure: Failure,
}

#[derive(Clone, Copy)]
pub(super) enum Nodes {
    All,
    Leader,
    /// A store that rejects hooks needs what room it has for settling deliveries.
    LeaderUnlessFaulty,
}

#[derive(Clone, Copy)]
pub(super) enum Pace {
    Exact,
    /// The interval varies, so that nodes do not query in step. It also varies in the paces below.
    Jittered,
    /// Its cost can grow, for example beside a long transaction, so it gets a tenth of the time.
    Throttled,
    /// While more remains, it sleeps for the time of a batch divided by this.
    Batches(u32),
}

#[derive(Clone, Copy)]
pub(super) enum Failure {
    /// Logged with this text.
    Logged(&'static str),
    /// Also counted and shown in the status, as this step of maintenance.
    Step(&'static str),
}

pub(crate) struct Runner {
    job: Job,
    log: RateLimitedLog,
    last_runs: [Duration; 2],
    has_more: bool,
}

impl Runner {
    pub(crate) fn new(job: Job) -> Self {
        Self {
            job,
            log: RateLimitedLog::new(),
            last_runs: [Duration::ZERO; 2],
            has_more: false,
        }
    }

    /// Never returns.
    pub(crate) async fn repeat<F>(job: Job, host: &(impl Host + ?Sized), batch: impl Fn() -> F)
    where
        F: Future<Output = Result<bool>>,
    {
        let mut runner = Self::new(job);
        loop {
            sleep(runner.delay()).await;
            runner.run(host, batch()).await;
        }
    }

    /// The time until the next run.
    pub(crate) fn delay(&self) -> Duration {
        let Job { interval, pace, .. } = self.job;
        match pace {
            Pace::Exact => interval,
            Pace::Throttled => jittered(interval).max(throttle(self.last_runs)),
            Pace::Batches(divisor) if self.has_more => {
                (self.last_runs[1] / divisor).min(MAX_BATCH_DELAY)
            }
            Pace::Batches(_) | Pace::Jittered => jittered(interval),
        }
    }

    /// Whether the last run has left work.
    pub(crate) fn has_more(&self) -> bool {
        self.has_more
    }

    /// Runs a batch, if the job runs on this node. A batch returns whether more work remains.
    pub(crate) async fn run(
        &mut self,
        host: &(impl Host + ?Sized),
        batch: impl Future<Output = Result<bool>>,
    ) {
        self.has_more = false;
        let runs_here = match self.job.runs_on {
            Nodes::All => true,
            Nodes::Leader => host.is_leader(),
            Nodes::LeaderUnlessFaulty => host.is_leader() && !host.is_faulty(),
        };
        if runs_here {
            let started = Instant::now();
            let result = batch.await;
            self.record(host, &result, started.elapsed());
        }
    }

    /// Takes the result of a batch that the caller has run.
    pub(crate) fn record(
        &mut self,
        host: &(impl Host + ?Sized),
        result: &Result<bool, impl Display>,
        took: Duration,
    ) {
        self.has_more = matches!(result, Ok(true));
        if result.is_ok() {
            self.last_runs = [self.last_runs[1], took];
        }
        match (result, self.job.failure) {
            (Ok(_), Failure::Logged(_)) => {}
            (Ok(_), Failure::Step(step)) => activity::maintenance_succeeded(step),
            (Err(error), Failure::Step(step)) => host.record_failure(step, error),
            (Err(error), Failure::Logged(text)) => {
                if let Some(count) = self.log.due() {
                    tracing::warn!(count, %error, "{text}; retrying");
                }
            }
        }
    }
}

/// For a job that does all of its work in one batch.
pub(crate) async fn whole(run: impl Future<Output = Result<()>>) -> Result<bool> {
    run.await.map(|()| false)
}

/// The delay that limits a job to about a tenth of the time. One slow run is a stall of the database
/// rather than the cost of the job, and must not delay the next run.
fn throttle([previous, last]: [Duration; 2]) -> Duration {
    (previous.min(last) * 10).min(MAX_THROTTLE)
}

fn jittered(interval: Duration) -> Duration {
    interval.mul_f64(0.75 + fastrand::f64() / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeatedly_slow_runs_throttle_a_job() {
        for (runs, delay) in [
            ([2, 9_000], 20),
            ([300, 400], 3_000),
            ([9_000, 9_000], 15_000),
        ] {
            assert_eq!(throttle(runs.map(Duration::from_millis)).as_millis(), delay);
        }
    }
}
