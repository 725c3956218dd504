//! One measurement of one client: a cold start, a steady load and an idle time.

use std::process::Command;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::case::Case;
use super::child::{Child, Resources};
use super::plan::Plan;
use super::protocol::{Event, Steady};
use super::server::Server;
use crate::Failure;
use crate::compare::Measurement;
use crate::table::number;

/// How long after the limit a failed send may still report its error.
const ERROR_WAIT: Duration = Duration::from_secs(2);
/// Lets the last responses and timers of the load pass before the idle time.
const SETTLING_TIME: Duration = Duration::from_millis(500);

/// A figure that was not measured is NaN.
#[derive(Debug, Default)]
pub(super) struct Trial {
    tenants: usize,
    served: usize,
    /// The time until the last tenant was served, if all were.
    cold_start: Option<Duration>,
    /// The first error of the cold start.
    error: Option<String>,
    steady: Option<Steady>,
    cpu_us: Option<f64>,
    idle_cpu_ms: Option<f64>,
    /// After the cold start, and after the load.
    samples: Vec<Resources>,
    /// Whether the client crashed or hung.
    is_unresponsive: bool,
}

impl Trial {
    pub(super) async fn run(client: Command, case: Case, plan: Plan) -> Result<Self, Failure> {
        let server = Server::start(case, plan).await?;
        let mut child = Child::start(client, &server, plan).await?;

        let mut trial = Self::await_cold_start(&mut child, plan).await;
        // The rate of some of the tenants could not be compared with that of all.
        if trial.cold_start.is_some() {
            trial.is_unresponsive = trial.measure(&mut child, plan).await.is_none();
        }
        let usage = child.usage().await;
        trial.is_unresponsive |= usage.is_none();
        child.stop().await?;

        // A retry can store a message twice, so more may arrive than were confirmed.
        let confirmed = trial.served + trial.steady.as_ref().map_or(0, |it| it.confirmed);
        match server.stored().await?.or(usage.map(|it| it.handled)) {
            Some(arrived) if arrived < confirmed => {
                Err(format!("only {arrived} of {confirmed} confirmed messages arrived").into())
            }
            _ => Ok(trial),
        }
    }

    async fn await_cold_start(child: &mut Child, plan: Plan) -> Self {
        let began = Instant::now();
        let mut trial = Self {
            tenants: plan.tenants,
            ..Self::default()
        };

        for _ in 0..plan.tenants {
            match child.next_event(began + plan.limit() + ERROR_WAIT).await {
                Some(Event::Served) => trial.served += usize::from(began.elapsed() <= plan.limit()),
                Some(Event::NotServed { error }) => drop(trial.error.get_or_insert(error)),
                _ => break,
            }
        }

        trial.cold_start = (trial.served == plan.tenants).then(|| began.elapsed());
        trial.samples.extend(child.resources());
        trial
    }

    /// Measures the steady load and the idle time. Returns `None` if the client stops responding.
    async fn measure(&mut self, child: &mut Child, plan: Plan) -> Option<()> {
        if !plan.steady_time().is_zero() {
            let before = child.usage().await?.cpu;
            let confirmed = self.steady.insert(child.load(plan).await?).confirmed;
            let cpu = child.usage().await?.cpu - before;
            self.cpu_us = (confirmed > 0).then(|| cpu.as_secs_f64() * 1e6 / confirmed as f64);
            self.samples.extend(child.resources());
        }

        if !plan.idle_time().is_zero() {
            sleep(SETTLING_TIME + plan.round_trip()).await;
            let (before, began) = (child.usage().await?.cpu, Instant::now());
            sleep(plan.idle_time()).await;
            let cpu = child.usage().await?.cpu - before;
            self.idle_cpu_ms = Some(cpu.div_duration_f64(began.elapsed()) * 1e3);
        }
        Some(())
    }

    pub(super) fn served(&self) -> f64 {
        self.served as f64
    }

    pub(super) fn cold_start_s(&self) -> f64 {
        self.cold_start.map_or(f64::NAN, |it| it.as_secs_f64())
    }

    pub(super) fn p99_ms(&self) -> f64 {
        let p99_ms = self.steady.as_ref().and_then(|it| it.p99_ms);
        p99_ms.unwrap_or(f64::NAN)
    }

    pub(super) fn cpu_us(&self) -> f64 {
        self.cpu_us.unwrap_or(f64::NAN)
    }

    pub(super) fn idle_cpu_ms(&self) -> f64 {
        self.idle_cpu_ms.unwrap_or(f64::NAN)
    }

    pub(super) fn threads(&self) -> f64 {
        self.largest(|it| it.threads as f64)
    }

    pub(super) fn files(&self) -> f64 {
        self.largest(|it| it.files as f64)
    }

    pub(super) fn peak_mib(&self) -> f64 {
        self.largest(|it| it.peak_mib)
    }

    fn largest(&self, figure: fn(&Resources) -> f64) -> f64 {
        self.samples.iter().map(figure).fold(f64::NAN, f64::max)
    }
}

impl Measurement for Trial {
    const SUBCOMMAND: &'static str = "tenant-client";
    const HAS_REFERENCE: bool = true;

    fn rate(&self) -> f64 {
        self.steady.as_ref().map_or(f64::NAN, |it| it.rate)
    }

    /// Shows every failure, because a median can hide a bad round.
    fn summary(&self) -> String {
        let mut parts = vec![match self.cold_start {
            Some(time) => format!("all served in {time:.1?}"),
            None => format!(
                "{} served, {} NOT SERVED",
                self.served,
                self.tenants - self.served
            ),
        }];
        parts.extend(self.error.clone());

        if let Some(steady) = &self.steady {
            parts.push(format!("{} messages/s", number(steady.rate)));
            if let Some(error) = &steady.error {
                parts.push(format!("{} sends FAILED: {error}", steady.failed));
            }
        }
        if self.is_unresponsive {
            parts.push("the client CRASHED OR HUNG".to_owned());
        }
        parts.join("; ")
    }
}
