//! A sink behind the proxy, and the rules that hold for each of its deliveries.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::{DeliveryContext, Envelope, Sink};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::super::ledger::{Ledger, max_copies};
use crate::conformance::context::Context;
use crate::conformance::producer::{FIRST_DELIVERY, failed};
use crate::conformance::proxy::{Direction, Traffic, TransportFault};
use crate::conformance::sinks::helpers::{all_succeeded, check_retried};
use crate::conformance::{
    Capability, Checked, Clock, Destination, Failure, FaultProxy, Profile, check,
};

/// The number of concurrent deliveries, which exceeds the size of most pools.
pub(super) const WIDTH: usize = 16;
/// A number of concurrent deliveries so large that some must wait several turns for a connection.
pub(super) const CROWD: usize = 3 * WIDTH;
pub(super) const TICK: Duration = Duration::from_millis(20);
/// Added to [`Profile::recovery`] for backoff and for a busy machine.
const GRACE: Duration = Duration::from_secs(6);

/// The sink's `timeout_ms`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    /// A timeout that deliveries are expected to reach. On a busy machine it can expire without a
    /// fault.
    Short,
    /// A timeout that no delivery should reach.
    Long,
}

impl Timeout {
    pub(super) fn of(self, profile: &Profile) -> Duration {
        match self {
            Self::Short => profile.fault_timeout.unwrap_or(Duration::from_millis(500)),
            Self::Long => profile.recovery + Duration::from_secs(20),
        }
    }
}

#[derive(Clone)]
pub(super) struct Client<'c> {
    pub(super) context: &'c Context<'c>,
    pub(super) proxy: &'c FaultProxy,
    pub(super) sink: Arc<dyn Sink>,
    pub(super) timeout: Timeout,
    /// The traffic of the first delivery, including the handshake.
    pub(super) first: Traffic,
    pub(super) destination: Destination,
    ledger: Rc<Ledger>,
    /// The ids of concurrent, successful deliveries with one key, in the order of their start.
    sequences: Rc<RefCell<Vec<Vec<String>>>>,
}

impl<'c> Client<'c> {
    pub(super) async fn connect(context: &'c Context<'c>, timeout: Timeout) -> Checked<Self> {
        let proxy = context.fixture.proxy();
        let proxy = proxy.filter(|_| context.profile.clock == Clock::Real);
        let proxy = proxy.ok_or_else(|| of_proxy("it needs Fixture::proxy and Clock::Real"))?;
        proxy.use_small_buffers().await.map_err(of_proxy)?;

        let destination = context.destination().await?;
        let mut client = Self {
            context,
            proxy,
            sink: build(context, &destination, timeout)?,
            timeout,
            first: Traffic::default(),
            destination,
            ledger: Rc::default(),
            sequences: Rc::default(),
        };

        client.recover(1).await?;
        client.first = proxy.traffic();
        match client.first.bytes(Direction::Request) {
            0 => Err(of_proxy("the sink does not connect through Fixture::proxy")),
            _ => Ok(client),
        }
    }

    pub(super) fn with_new_sink(&self) -> Checked<Self> {
        Ok(Self {
            sink: build(self.context, &self.destination, self.timeout)?,
            ..self.clone()
        })
    }

    pub(super) async fn inject(&self, fault: TransportFault) -> Checked {
        self.proxy.set_fault(Some(fault)).await.map_err(of_proxy)
    }

    pub(super) async fn heal(&self) -> Checked {
        self.proxy.set_fault(None).await.map_err(of_proxy)
    }

    /// Whether the first delivery after a broken connection must succeed. If not, the rule is
    /// recorded as not proved.
    pub(super) fn must_recover_at_once(&self) -> bool {
        let backs_off = !self.context.profile.recovery.is_zero();
        if backs_off {
            self.context.unchecked(FIRST_DELIVERY);
        }
        !backs_off
    }

    pub(super) fn envelopes(&self, count: usize, bytes: usize) -> Vec<Envelope> {
        // A delivery's timeout may start only after the earlier deliveries with the same key have
        // completed.
        let per_key = if self.timeout == Timeout::Long { 2 } else { 1 };
        let envelope = |index| {
            let name = format!("berth-{}", index / per_key);
            // The period is prime, so that a repeated or skipped buffer changes the body.
            let mut body = self
                .context
                .random_bytes(bytes.min(251))
                .repeat(bytes.div_ceil(251));
            body.truncate(bytes);
            self.context.envelope_from(Some(&name), &name, body)
        };
        (0..count).map(envelope).collect()
    }

    /// Makes `count` concurrent attempts with new, small messages.
    pub(super) async fn send(&self, count: usize) -> Checked<Vec<Answer>> {
        let ctx = self.context.first_attempt();
        self.deliver(&self.envelopes(count, 16), &ctx).await
    }

    /// Makes concurrent attempts. Fails if an attempt takes too long, panics or returns an error
    /// that would dead-letter its message.
    pub(super) async fn deliver(
        &self,
        envelopes: &[Envelope],
        ctx: &DeliveryContext,
    ) -> Checked<Vec<Answer>> {
        let all = envelopes
            .iter()
            .map(|it| self.ledger.deliver(&*self.sink, it, ctx));
        let began = Instant::now();
        let results = self.in_time("a delivery", join_all(all)).await?;
        // `in_time` ends long before this timeout, unless its timer cannot run or the machine is
        // very busy.
        if self.timeout == Timeout::Long
            && began.elapsed() >= self.timeout.of(self.context.profile)
            && let Some(Err(error)) = results.iter().find(|it| it.is_err())
        {
            let observed = "a blocked runtime until the sink's timeout";
            let failure = Failure::new("a delivery", "other tasks to keep running", observed);
            return Err(failure.with_error(error).timing());
        }

        let mut by_key: HashMap<&str, Vec<String>> = HashMap::new();
        for (envelope, result) in envelopes.iter().zip(&results) {
            if result.is_ok() {
                let sequence = by_key.entry(envelope.source_id()).or_default();
                sequence.push(envelope.id().to_string());
            } else {
                let step = "a network fault";
                check_retried(step, &failed(step, result.clone())?)?;
            }
        }
        self.sequences.borrow_mut().extend(by_key.into_values());
        Ok(results)
    }

    /// Waits for a call that must end by a short timeout, or well before a long one.
    pub(super) async fn in_time<T>(&self, step: &str, call: impl Future<Output = T>) -> Checked<T> {
        let profile = self.context.profile;
        // A batch's timeout starts when it is sent.
        let turns = profile.batching.as_ref().map_or(1, |it| {
            1 + CROWD.div_ceil(it.max_entries.saturating_mul(it.max_inflight).max(1)) as u32
        });
        let (limit, expected) = match self.timeout {
            Timeout::Short => (
                self.timeout.of(profile) * turns + profile.margin() * 6,
                "a result by the timeout",
            ),
            Timeout::Long => (
                profile.recovery + GRACE,
                "a result without waiting for the timeout",
            ),
        };

        self.context.step(step);
        tokio::select! {
            biased;
            value = call => Ok(value),
            () = self.expiry(limit) => {
                let observed = format!("still running after {limit:?}");
                Err(Failure::new(step, expected, observed).timing())
            }
        }
    }

    /// Sleeps in ticks, so that a stall of the whole process, however long, uses up only one tick.
    ///
    /// With a long timeout, the limit counts from the proxy's last delay, because a sink cannot be
    /// faster than the proxy that slows its bytes down.
    async fn expiry(&self, limit: Duration) {
        let delays = || self.proxy.traffic().delays;
        let mut waited = Duration::ZERO;
        while waited < limit {
            let before = delays();
            sleep(TICK).await;
            waited = match self.timeout {
                Timeout::Long if delays() > before => Duration::ZERO,
                _ => waited + TICK,
            };
        }
    }

    /// Repeats a probe until its verdict is `Ok`, for as long as the sink may take to recover. An
    /// error of the probe itself ends the wait.
    pub(super) async fn eventually(&self, probe: impl AsyncFn() -> Checked<Checked>) -> Checked {
        const MIN_PROBES: u32 = 10;
        let deadline = Instant::now() + self.context.profile.recovery + GRACE;
        let mut probes = 0;
        loop {
            match probe().await? {
                Err(_) if probes < MIN_PROBES || Instant::now() < deadline => {}
                verdict => return verdict,
            }
            sleep(TICK * probes.min(MIN_PROBES)).await;
            probes += 1;
        }
    }

    /// Waits until `count` concurrent deliveries all succeed.
    pub(super) async fn recover(&self, count: usize) -> Checked {
        let probe = async || Ok(all_succeeded("recovery", self.send(count).await?));
        self.recover_by(count, probe).await
    }

    /// Like [`Client::eventually`], for a probe of `count` concurrent deliveries.
    ///
    /// On a busy machine, a short timeout can be too short for a handshake and a delivery. A failed
    /// probe therefore counts only if a new sink has just succeeded under the same conditions.
    async fn recover_by(&self, count: usize, probe: impl AsyncFn() -> Checked<Checked>) -> Checked {
        const CONFIRMATIONS: usize = 3;
        const ROUNDS: usize = 10;
        let timeout = self.timeout.of(self.context.profile);
        let has_timed_out = Cell::new(false);
        let timed_probe = async || {
            let began = Instant::now();
            let verdict = probe().await?;
            has_timed_out.set(verdict.is_err() && began.elapsed() >= timeout);
            Ok(verdict)
        };

        let Err(failure) = self.eventually(&timed_probe).await else {
            return Ok(());
        };
        if self.timeout == Timeout::Long || !has_timed_out.get() {
            return Err(failure);
        }

        let mut confirmed = 0;
        for _ in 0..ROUNDS {
            let control = self.with_new_sink()?.send(count).await?;
            if probe().await?.is_ok() {
                return Ok(());
            }

            confirmed += usize::from(control.iter().all(Result::is_ok));
            if confirmed == CONFIRMATIONS {
                return Err(failure.with_note(&format!(
                    "a new sink delivers within the same timeout, {timeout:?} \
                     (Profile::fault_timeout)"
                )));
            }
        }

        // New sinks can share the broken state. The timeout is to blame only if a longer one helps.
        if !self.delivers_with_long_timeout(count).await {
            return Err(failure.with_note("a new sink fails too, even with a long timeout"));
        }
        self.verify().await?;
        let reason = format!("recovery within {timeout:?} (raise Profile::fault_timeout)");
        Err(Failure::unproved(reason))
    }

    async fn delivers_with_long_timeout(&self, count: usize) -> bool {
        let timeout = Timeout::Long;
        let Ok(sink) = build(self.context, &self.destination, timeout) else {
            return false;
        };
        let patient = Self {
            sink,
            timeout,
            ..self.clone()
        };

        let probe = async || Ok(all_succeeded("recovery", patient.send(count).await?));
        patient.eventually(probe).await.is_ok()
    }

    /// Waits until every connection of a pool works.
    pub(super) async fn recover_fully(&self) -> Checked {
        let probe = async || {
            let verdict = all_succeeded("recovery", self.send(WIDTH).await?);
            if verdict.is_ok() || self.timeout == Timeout::Long {
                return Ok(verdict);
            }
            // On a busy machine, the concurrent deliveries together may exceed the timeout, so try
            // them one at a time.
            for _ in 0..WIDTH {
                if self.send(1).await?.iter().any(Result::is_err) {
                    return Ok(verdict);
                }
            }
            Ok(Ok(()))
        };
        self.recover_by(1, probe).await
    }

    pub(super) async fn verify(&self) -> Checked {
        let (context, profile) = (self.context, self.context.profile);
        let copies = max_copies(context);
        let stored = self
            .ledger
            .verify(context, context.fixture, &self.destination, copies)
            .await?;

        if !profile.has(Capability::PipelinedOrder) {
            return Ok(());
        }
        // Iterate in reverse, so that the map keeps the position of a message's first copy.
        let positions = stored.iter().enumerate().rev();
        let positions: HashMap<_, _> = positions.map(|(at, it)| (it.envelope_id(), at)).collect();
        let is_ordered = |ids: &Vec<String>| ids.is_sorted_by_key(|id| positions.get(id));
        let holds = self.sequences.borrow().iter().all(is_ordered);
        check(
            holds,
            "successful deliveries of one key",
            "their order",
            "another order",
        )
    }
}

fn build(context: &Context<'_>, to: &Destination, timeout: Timeout) -> Checked<Arc<dyn Sink>> {
    let mut options = context.fixture.options(to);
    options["timeout_ms"] = (timeout.of(context.profile).as_millis() as u64).into();
    // A new sink must connect, and a dropped one must close its connections.
    context.isolated_sink(&options)
}

fn of_proxy(problem: impl ToString) -> Failure {
    Failure::of_kit("Capability::Proxy", problem.to_string())
}
