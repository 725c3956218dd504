//! The cold start and the steady load, which all clients share.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::plan::{Load, Plan};
use super::protocol::{Event, Steady};
use crate::Failure;

pub(super) const WARM_UP: Duration = Duration::from_secs(1);
/// The pause of a plain client after an error.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) trait Producer: Send + Sync + 'static {
    /// Sends a message for a tenant, and awaits its confirmation.
    fn send(&self, tenant: usize) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Gives a plain client the retries that a `Sender` has.
pub(super) struct Retrying<P> {
    pub(super) producer: P,
    pub(super) limit: Duration,
}

impl<P: Producer> Producer for Retrying<P> {
    async fn send(&self, tenant: usize) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            match self.producer.send(tenant).await {
                Err(_) if began.elapsed() < self.limit => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }
}

/// Runs the cold start, and then the steady load once `start_load` is notified. Returns only if a
/// task panics, because the producer must stay open while it is measured.
pub(super) async fn drive(
    producer: impl Producer,
    plan: Plan,
    start_load: &Notify,
    report: impl Fn(Event),
) -> Result<(), Failure> {
    let producer = Arc::new(producer);
    cold_start(&producer, plan.tenants, &report).await;

    start_load.notified().await;
    report(Event::Loaded(steady(&producer, plan).await?));
    pending().await
}

async fn cold_start(producer: &Arc<impl Producer>, tenants: usize, report: impl Fn(Event)) {
    let mut sends = JoinSet::new();
    for tenant in 0..tenants {
        let producer = Arc::clone(producer);
        sends.spawn(async move { producer.send(tenant).await });
    }

    while let Some(joined) = sends.join_next().await {
        report(match joined.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(()) => Event::Served,
            Err(error) => Event::NotServed {
                error: error.to_string(),
            },
        });
    }
}

async fn steady(producer: &Arc<impl Producer>, plan: Plan) -> Result<Steady, Failure> {
    let from = Instant::now() + WARM_UP;
    let run = Arc::new(Run {
        producer: Arc::clone(producer),
        plan,
        zipf: Zipf::new(plan.tenants),
        from,
        until: from + plan.steady_time(),
    });
    let mut callers = JoinSet::from_iter((0..plan.callers()).map(|it| Arc::clone(&run).call(it)));

    let mut total = Tally::default();
    while let Some(tally) = callers.join_next().await {
        total.add(tally?);
    }

    total.waits_ms.sort_unstable_by(f32::total_cmp);
    let p99_ms = total.waits_ms.get(total.waits_ms.len() * 99 / 100);
    Ok(Steady {
        rate: total.measured as f64 / plan.steady_time().as_secs_f64(),
        p99_ms: p99_ms.copied().map(f64::from),
        confirmed: total.confirmed,
        failed: total.failed,
        error: total.error,
    })
}

/// What the callers of a steady load share.
struct Run<P> {
    producer: Arc<P>,
    plan: Plan,
    zipf: Zipf,
    from: Instant,
    until: Instant,
}

impl<P: Producer> Run<P> {
    async fn call(self: Arc<Self>, caller: usize) -> Tally {
        let mut tally = Tally::default();
        let sending = self.send_all(caller, &mut tally);
        if let Err(elapsed) = timeout_at(self.until + self.plan.limit(), sending).await {
            tally.fail(&elapsed.into());
        }
        tally
    }

    async fn send_all(&self, caller: usize, tally: &mut Tally) {
        let mut random = fastrand::Rng::with_seed(caller as u64);
        while Instant::now() < self.until {
            let tenant = match self.plan.settings.load {
                Load::Zipf => self.zipf.draw(&mut random),
                Load::Each => caller % self.plan.tenants,
            };

            let began = Instant::now();
            if let Err(error) = self.producer.send(tenant).await {
                tally.fail(&error);
                // A send that fails at once would otherwise keep its thread.
                sleep(RETRY_PAUSE).await;
                continue;
            }

            let ended = Instant::now();
            tally.confirmed += 1;
            tally.measured += usize::from((self.from..self.until).contains(&ended));
            // The slowest sends end after the measured time, so they count too.
            if ended >= self.from {
                tally.waits_ms.push((ended - began).as_secs_f32() * 1e3);
            }
        }
    }
}

#[derive(Default)]
struct Tally {
    confirmed: usize,
    /// The sends that were confirmed within the measured time.
    measured: usize,
    /// A small type, because this is part of the client's memory.
    waits_ms: Vec<f32>,
    failed: usize,
    error: Option<String>,
}

impl Tally {
    fn fail(&mut self, error: &Failure) {
        self.failed += 1;
        self.error.get_or_insert_with(|| error.to_string());
    }

    fn add(&mut self, other: Self) {
        self.confirmed += other.confirmed;
        self.measured += other.measured;
        self.waits_ms.extend(other.waits_ms);
        self.failed += other.failed;
        self.error = self.error.take().or(other.error);
    }
}

/// Draws the tenant of rank n with a weight of 1/n.
struct Zipf {
    /// The sum of the weights up to each tenant.
    sums: Vec<f64>,
}

impl Zipf {
    fn new(tenants: usize) -> Self {
        let sums = (1..=tenants).scan(0.0, |sum, rank| {
            *sum += 1.0 / rank as f64;
            Some(*sum)
        });
        Self {
            sums: sums.collect(),
        }
    }

    fn draw(&self, random: &mut fastrand::Rng) -> usize {
        let point = random.f64() * self.sums.last().unwrap_or(&0.0);
        self.sums.partition_point(|&sum| sum < point)
    }
}
