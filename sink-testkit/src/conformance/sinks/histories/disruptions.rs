//! The steps of a history that inject a fault, while the host's other sinks keep delivering.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use dispatch_api::{Envelope, SinkError};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};

use super::super::helpers::{check_unknown, ends_by};
use super::host::Host;
use super::ledger::Ledger;
use super::step::{End, Held, Outage, Target};
use crate::conformance::producer::failed;
use crate::conformance::{Checked, Failure, Fault, FaultKind, FaultScript, Hold, Operation, Rule};

/// The number of concurrent deliveries that a fault affects.
const WAVE: usize = 5;
/// The maximum number of waves that a step sends while it waits for its fault to be injected.
const MAX_WAVES: usize = 10;

impl Host<'_> {
    /// Makes one attempt through each of these sinks.
    ///
    /// An attempt may fail, because it can share a connection with a fault. It is not retried, so
    /// that the ledger can tell whether its result was true.
    async fn attempt_each(&self, targets: impl IntoIterator<Item = Target>) -> Checked {
        let attempt = async |at| self.attempt(at, &self.context.envelope()).await;
        try_join_all(targets.into_iter().map(attempt))
            .await
            .map(drop)
    }

    async fn attempt_beside(&self, at: Target) -> Checked {
        self.attempt_each(self.others(at)).await
    }

    /// Makes concurrent attempts through `at`, interleaved with attempts to other destinations.
    /// Returns the envelopes that failed at `at`.
    async fn wave(&self, at: Target) -> Checked<Vec<Envelope>> {
        let attempts = (0..WAVE).map(async |_| {
            let envelope = self.context.envelope();
            let (result, ()) =
                tokio::try_join!(self.attempt(at, &envelope), self.attempt_beside(at))?;
            Checked::Ok(result.is_err().then_some(envelope))
        });
        Ok(try_join_all(attempts)
            .await?
            .into_iter()
            .flatten()
            .collect())
    }

    /// Sends waves until `has_hit` holds for the envelopes that have failed, and returns those. A
    /// sink that backs off, or first finds a closed connection, needs more than one wave.
    async fn waves_until(
        &self,
        at: Target,
        fault: &str,
        has_hit: impl Fn(&[Envelope]) -> bool,
    ) -> Checked<Vec<Envelope>> {
        let mut failed = Vec::new();
        for _ in 0..MAX_WAVES {
            failed.extend(self.wave(at).await?);
            if has_hit(&failed) {
                return Ok(failed);
            }
            sleep(self.context.profile.margin()).await;
        }
        self.context.unchecked(Failure::not_seen_to_hit(fault));
        Ok(failed)
    }

    async fn retry_all(&self, at: Target, envelopes: &[Envelope]) -> Checked {
        let retries = envelopes.iter().map(|it| self.retry(at, || it.clone()));
        try_join_all(retries).await.map(drop)
    }

    pub(super) async fn outage(&self, at: Target, outage: Outage) -> Checked {
        let faults = self.inject(at, Rule::new(Operation::Send, outage.fault()).always())?;
        let before = faults.played();
        let has_hit = |_: &[Envelope]| faults.played() > before;
        let failed = self.waves_until(at, outage.description(), has_hit).await?;
        faults.clear();
        self.retry_all(at, &failed).await
    }

    pub(super) async fn reject_writes(&self, at: Target) -> Checked {
        let (context, place, fixture) = (self.context, self.place(at), self.fixture(at));
        let rejecting = fixture.set_writable(&place.destination, false);
        if !context.of_fixture("reject writes", rejecting).await? {
            return Ok(());
        }
        self.set_unwritable(at, true);
        // An earlier step may have closed a connection, so one wave of errors proves nothing.
        let has_hit = |failed: &[Envelope]| failed.len() > WAVE;
        let failed = self.waves_until(at, "Fixture::set_writable", has_hit).await;
        // The server may outlive the case, so it is restored after a failure too.
        let accepting = fixture.set_writable(&place.destination, true);
        context.of_fixture("accept writes", accepting).await?;
        self.retry_all(at, &failed?).await?;
        self.deliver_all(self.others(at)).await?;
        self.set_unwritable(at, false);
        self.verify(place).await
    }

    /// Causes a failover on the server of `at`, and keeps delivering until it has ended.
    pub(super) async fn fail_over(&self, at: Target) -> Checked {
        let is_over = Cell::new(false);
        let failover = async {
            let failover = self.fixture(at).fail_over(&self.place(at).destination);
            let result = self.context.of_fixture("fail over", failover).await;
            is_over.set(true);
            result
        };

        let waves = async {
            let (mut failed, mut delay) = (self.wave(at).await?, Duration::from_millis(10));
            while !is_over.get() {
                failed.extend(self.wave(at).await?);
                sleep(delay).await;
                // A slow failover must not fill the destination.
                delay = (delay * 2).min(Duration::from_secs(1));
            }
            Checked::Ok(failed)
        };

        // `try_join` could cancel the fixture halfway through the failover.
        let (failed, failover) = tokio::join!(biased; waves, failover);
        failover?;
        self.retry_all(at, &failed?).await
    }

    pub(super) async fn misroute(&self) -> Checked {
        let (context, fixture) = (self.context, self.context.fixture);
        let Some(missing) = &self.missing else {
            return Ok(());
        };

        let (sink, ledger) = (self.sink_to(fixture, missing)?, Ledger::default());
        let attempts = (0..WAVE).map(async |index| {
            // With one ordering key, each delivery could wait for the timeouts of the others.
            let envelope = context.envelope_from(Some("quay-7"), &format!("berth-{index}"), "{}");
            let ctx = context.first_attempt();
            let delivery = context.ended("an attempt", ledger.deliver(&*sink, &envelope, &ctx));
            let (result, ()) = tokio::try_join!(delivery, self.attempt_each(Target::ALL))?;
            Checked::Ok(result)
        });

        if try_join_all(attempts).await?.iter().any(Result::is_ok) {
            ledger.verify(context, fixture, missing, usize::MAX).await?;
        }
        Ok(())
    }

    fn inject(&self, at: Target, rule: Rule) -> Checked<&dyn FaultScript> {
        let text = "the profile declares faults and the fixture has none";
        let faults = self
            .fixture(at)
            .faults()
            .ok_or_else(|| Failure::of_kit("faults", text))?;
        faults.add(&self.place(at).destination, rule);
        Ok(faults)
    }

    pub(super) async fn abandon(&self, at: Target, held: Held, end: End) -> Checked {
        let first = Hold::new();
        let fault = match held {
            Held::Request => Fault::HoldRequest(first.gate()),
            Held::Response => Fault::HoldReply(first.gate()),
        };
        let faults = self.inject(at, Rule::new(Operation::Send, fault))?;
        self.abandon_at(&first, at, end).await?;
        tokio::try_join!(
            self.attempt_beside(at),
            self.follow_abandoned(at, &first, faults)
        )
        .map(drop)
    }

    /// Starts the next delivery, and then releases the abandoned one.
    async fn follow_abandoned(
        &self,
        at: Target,
        first: &Hold,
        faults: &dyn FaultScript,
    ) -> Checked {
        let (context, profile) = (self.context, self.context.profile);
        let second = Hold::new();
        // With the next request held, only the first response can produce an `Ok`.
        if profile.plays(Operation::Send, FaultKind::HoldRequest) {
            self.inject(
                at,
                Rule::new(Operation::Send, Fault::HoldRequest(second.gate())),
            )?;
        }

        let envelope = context.envelope();
        let mut next = pin!(self.retry(at, || envelope.clone()));
        let mut result = timeout(profile.margin() / 3, &mut next).await;
        first.release();
        if result.is_err() {
            result = timeout(profile.margin() / 3, &mut next).await;
        }
        if matches!(result, Ok(Ok(()))) {
            self.verify(self.place(at)).await?;
        }

        faults.clear();
        second.release();
        match result {
            Ok(result) => result,
            Err(_) => next.await,
        }
    }

    /// Starts deliveries until one reaches the hold, and ends that one without releasing it.
    async fn abandon_at(&self, hold: &Hold, at: Target, end: End) -> Checked {
        let (context, began) = (self.context, Instant::now());
        let mut may_hold_another = self.limits.steps_overlap;
        while began.elapsed() < context.profile.patience() {
            let envelope = context.envelope();
            let mut attempt = pin!(self.attempt(at, &envelope));
            tokio::select! {
                biased;
                () = hold.arrived() => {}
                result = &mut attempt => {
                    // The sink may still be recovering from an earlier step.
                    if result?.is_ok() {
                        self.verify(self.place(at)).await?;
                    }
                    sleep(context.profile.margin()).await;
                    may_hold_another = true;
                    continue;
                }
            }

            if let (End::TimedOut, Some(limit)) = (end, self.limits.timeout) {
                let result = ends_by(context, "the time limit", limit, attempt).await??;
                // The hold may have caught an earlier request that was cancelled or timed out.
                if !may_hold_another {
                    check_unknown("the time limit", &failed("the time limit", result)?)?;
                }
            }
            return Ok(());
        }

        Err(Failure::new(
            "a delivery without a fault",
            "a request",
            "none",
        ))
    }

    pub(super) async fn recreate(&self, at: Target) -> Checked {
        let (context, place, fixture) = (self.context, self.place(at), self.fixture(at));
        let has_check = matches!(self.check(at).await?, Some(Ok(())));
        // A check may close the sink's connections, and the deletion must meet an open one. A new
        // sink must instead meet the deletion with its first delivery.
        if has_check && self.is_used(at) {
            self.retry(at, || context.envelope()).await?;
        }
        self.verify(place).await?;
        context.delete(fixture, &place.destination).await?;
        place.was_deleted.set(true);
        place.ledger.forget_acknowledgements();
        let envelope = context.envelope();
        let (result, ()) = tokio::try_join!(self.attempt(at, &envelope), self.attempt_beside(at))?;
        // A broker without missing destinations stores the message, which the ledger verifies.
        if self.missing.is_some() {
            failed("a deleted destination", result)?;
        }
        if has_check {
            // The result does not matter here, but the sink must not remember it.
            self.check(at).await?;
        }
        self.deliver_all(self.others(at)).await?;
        context
            .of_fixture("create a destination again", fixture.create(&place.name))
            .await?;
        self.retry(at, || envelope.clone()).await?;

        if !has_check {
            return Ok(());
        }
        let has_recovered =
            |result: &Option<Result<(), SinkError>>| !matches!(result, Some(Err(_)));
        match context.poll_until(|| self.check(at), has_recovered).await? {
            Some(Err(error)) => {
                let step = "check a destination that exists again";
                Err(Failure::new(step, "Ok", "an error").with_error(&error))
            }
            _ => Ok(()),
        }
    }
}
