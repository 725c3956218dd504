//! A destination with a limited capacity, on the paused clock.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::batch::{
    AwaitedSettings, BatchEntry, BatchSender, BatchSettings, Batcher, Flush,
};
use dispatch_api::plugin::{DrainReport, Guarantees};
use dispatch_api::{DeliveryContext, Envelope, Outcome, Sink, SinkError};
use fastrand::Rng;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{SECOND, SinkResult, busy, capacity, stored};

pub(crate) const MILLI: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(15);
/// The number of workers of a destination without a limit.
pub(crate) const ANY: usize = 100_000;

#[derive(Clone, Debug)]
pub(crate) struct Model {
    /// The number of requests that it handles concurrently.
    pub(crate) workers: usize,
    pub(crate) latency: Duration,
    pub(crate) spread: Spread,
    pub(crate) excess: Excess,
    /// From second 20 on, a request takes this many times as long.
    pub(crate) slowdown: u32,
    /// From second 20 on, only this many of its workers remain.
    pub(crate) remaining: Option<usize>,
    /// The seconds in which it fails whatever its load.
    pub(crate) outage: Range<u64>,
    /// Whether requests hang during the outage, instead of failing at once.
    pub(crate) hangs: bool,
}

/// How the time to handle a request varies around its mean.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Spread {
    None,
    Exponential,
    /// One request in 20 takes nine tenths of all the time.
    Outliers,
}

/// What happens to a request that finds every worker busy.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Excess {
    /// It waits, and is handled even if its sender has given up.
    Queues,
    Fails,
    /// It is throttled for this many seconds.
    IsThrottled(u32),
    /// All requests fail, including those in progress, until this many seconds later.
    Crashes(u32),
    /// As `Queues`, but the requests of a second above `rate` are throttled for `delay` seconds.
    HasQuota {
        rate: usize,
        delay: u32,
    },
    /// As `Queues`, but a firewall refuses all requests for five minutes once more than this many
    /// have arrived in ten seconds. The refused ones count too.
    IsBanned(usize),
}

impl Model {
    pub(crate) fn new(workers: usize, millis: u32) -> Self {
        Self {
            workers,
            latency: MILLI * millis,
            spread: Spread::None,
            excess: Excess::Queues,
            slowdown: 1,
            remaining: None,
            outage: 0..0,
            hangs: false,
        }
    }

    pub(crate) fn spread(self, spread: Spread) -> Self {
        Self { spread, ..self }
    }

    pub(crate) fn excess(self, excess: Excess) -> Self {
        Self { excess, ..self }
    }

    pub(crate) fn slowing(self, slowdown: u32) -> Self {
        Self { slowdown, ..self }
    }

    pub(crate) fn shrinking(self, workers: usize) -> Self {
        let remaining = Some(workers);
        Self { remaining, ..self }
    }

    pub(crate) fn outage(self, outage: Range<u64>) -> Self {
        Self { outage, ..self }
    }

    pub(crate) fn hanging(self) -> Self {
        let hangs = true;
        Self { hangs, ..self }
    }
}

/// A running `Model`.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    model: Model,
    began: Instant,
    workers: Semaphore,
    log: Mutex<Log>,
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) responses: Vec<Response>,
    /// The number of messages that it has stored, including duplicates.
    pub(crate) stored: usize,
    pub(crate) peak: usize,
    pub(crate) crashes: usize,
    pub(crate) bans: usize,
    /// The arrivals of the last ten seconds.
    recent: VecDeque<Duration>,
    in_flight: usize,
    arrivals: u64,
    down_until: Duration,
    /// The second of the latest request, and the number of requests in it.
    quota_second: u64,
    quota_used: usize,
}

impl Log {
    /// Counts a request at the firewall.
    fn is_banned(&mut self, limit: usize, now: Duration) -> bool {
        self.recent.retain(|at| now - *at < 10 * SECOND);
        self.recent.push_back(now);
        if self.recent.len() > limit && self.down_until <= now {
            self.bans += 1;
            self.down_until = now + 300 * SECOND;
        }
        now < self.down_until
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Response {
    pub(crate) at: Duration,
    pub(crate) took: Duration,
    pub(crate) is_ok: bool,
}

impl Endpoint {
    pub(crate) fn start(model: Model) -> Self {
        let shared = Arc::new(Shared {
            workers: Semaphore::new(model.workers),
            model,
            began: Instant::now(),
            log: Mutex::default(),
        });

        if let Some(remaining) = shared.model.remaining {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move {
                sleep(20 * SECOND).await;
                let lost = u32::try_from(shared.model.workers - remaining).unwrap();
                shared.workers.acquire_many(lost).await.unwrap().forget();
            });
        }
        Self(shared)
    }

    pub(crate) fn log(&self) -> MutexGuard<'_, Log> {
        self.0.log.lock().unwrap()
    }

    /// Returns a sink whose host limits its requests.
    pub(crate) fn sink(&self) -> Arc<dyn Sink> {
        Arc::new(Client {
            endpoint: self.clone(),
            batcher: None,
        })
    }

    /// Returns a sink that sends batches, with a fixed limit of 8 or else an adaptive one.
    pub(crate) fn batching_sink(&self, is_adaptive: bool) -> Arc<dyn Sink> {
        let mut settings = batch_settings();
        settings.adaptive_inflight = is_adaptive;
        Arc::new(Client {
            endpoint: self.clone(),
            batcher: Some(Batcher::new(self.clone(), settings)),
        })
    }

    async fn request(&self, messages: usize) -> SinkResult {
        let started = Instant::now();
        let result = match self.rejection() {
            Some(rejection) => {
                sleep(MILLI).await;
                rejection
            }
            None => match timeout(TIMEOUT, self.handle(messages)).await {
                Ok(result) => result,
                Err(_) => Err(SinkError::transient(Outcome::Unknown, "Timeout", "")),
            },
        };

        self.log().responses.push(Response {
            at: self.0.began.elapsed(),
            took: started.elapsed(),
            is_ok: result.is_ok(),
        });
        result
    }

    fn rejection(&self) -> Option<SinkResult> {
        let (model, now, mut log) = (&self.0.model, self.0.began.elapsed(), self.log());
        if let Excess::IsBanned(limit) = model.excess
            && log.is_banned(limit, now)
        {
            return Some(Err(SinkError::config("Forbidden", "")
                .with_status(403)
                .with_grace_period()));
        }
        if now < log.down_until || (model.outage.contains(&now.as_secs()) && !model.hangs) {
            return Some(busy());
        }

        if std::mem::replace(&mut log.quota_second, now.as_secs()) != now.as_secs() {
            log.quota_used = 0;
        }
        log.quota_used += 1;
        let throttled =
            |delay| SinkError::retry_after(SECOND * delay, Outcome::NotStored, "429", "");
        match model.excess {
            Excess::HasQuota { rate, delay } if log.quota_used > rate => {
                Some(Err(throttled(delay)))
            }
            Excess::Queues | Excess::HasQuota { .. } | Excess::IsBanned(_) => None,
            _ if log.in_flight < model.workers => None,
            Excess::Fails => Some(busy()),
            Excess::IsThrottled(delay) => Some(Err(throttled(delay))),
            Excess::Crashes(seconds) => {
                log.crashes += 1;
                log.down_until = now + SECOND * seconds;
                Some(busy())
            }
        }
    }

    async fn handle(&self, messages: usize) -> SinkResult {
        let (model, now) = (&self.0.model, self.0.began.elapsed());
        if model.outage.contains(&now.as_secs()) {
            std::future::pending::<()>().await;
        }

        let (crashes, draw) = {
            let mut log = self.log();
            log.in_flight += 1;
            log.peak = log.peak.max(log.in_flight);
            log.arrivals += 1;
            (log.crashes, Rng::with_seed(log.arrivals).f64())
        };
        let latency = model.latency * if now > 20 * SECOND { model.slowdown } else { 1 };
        let latency = latency.mul_f64(match model.spread {
            Spread::None => 1.0,
            Spread::Exponential => -(1.0 - draw).ln(),
            Spread::Outliers if draw < 0.05 => 18.0,
            Spread::Outliers => 0.1,
        });

        let endpoint = self.clone();
        let work = tokio::spawn(async move {
            let _worker = endpoint.0.workers.acquire().await;
            sleep(latency).await;

            let mut log = endpoint.log();
            log.in_flight -= 1;
            if log.crashes > crashes {
                return busy();
            }
            log.stored += messages;
            stored()
        });
        work.await.unwrap()
    }
}

impl BatchSender for Endpoint {
    type Entry = ();

    async fn send(&self, entries: Vec<()>, _: Flush) -> Vec<SinkResult> {
        vec![self.request(entries.len()).await; entries.len()]
    }
}

fn batch_settings() -> BatchSettings {
    let mut settings = BatchSettings::default();
    settings.timeout = TIMEOUT;
    settings.awaited = Some(AwaitedSettings::default());
    settings
}

#[derive(Debug)]
struct Client {
    endpoint: Endpoint,
    batcher: Option<Batcher<Endpoint>>,
}

#[async_trait]
impl Sink for Client {
    async fn deliver(&self, hook: &Envelope, ctx: &DeliveryContext) -> SinkResult {
        let Some(batcher) = &self.batcher else {
            return self.endpoint.request(1).await;
        };
        let entry = BatchEntry::new(hook.tenant_id().unwrap(), hook.body().len(), ());
        let entry = entry.with_departure(ctx.queued().unwrap());
        batcher.submit(entry, |full| full.into_error(SECOND)).await
    }

    fn guarantees(&self) -> Guarantees {
        let capacity = match self.batcher {
            Some(_) => batch_settings().capacity(),
            None => capacity(false),
        };
        Guarantees::new(true)
            .with_timeout(TIMEOUT)
            .with_capacity(capacity)
    }

    async fn drain(&self, _: Instant) -> DrainReport {
        DrainReport::default()
    }
}
