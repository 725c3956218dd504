//! Runs the steps of a history, and checks the results against what the destinations store.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use dispatch_api::batch::Answer;
use dispatch_api::plugin::ErrorChain;
use dispatch_api::{Envelope, ErrorClass, Sink, SinkError};
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::super::helpers::{check_retried, poll_at_most};
use super::ledger::{Ledger, max_copies};
use super::step::{Step, Target};
use crate::conformance::context::Context;
use crate::conformance::failure::is_timeout;
use crate::conformance::producer::failed;
use crate::conformance::producer::misrouting::misrouted;
use crate::conformance::{Capability, Checked, Destination, Failure, Fixture, Profile, check};

/// The time limits of a history.
#[derive(Clone, Copy)]
pub(in crate::conformance::sinks) struct Limits {
    /// How long a delivery may keep failing. If this is zero, its first attempt must succeed.
    pub(super) recovery: Duration,
    /// Replaces the fixture's `timeout_ms`.
    pub(super) timeout: Option<Duration>,
    /// Whether a step may encounter the requests and broken connections of an earlier step.
    pub(super) steps_overlap: bool,
}

impl Limits {
    pub(in crate::conformance::sinks) fn recovering_in(recovery: Duration) -> Self {
        Self {
            recovery,
            timeout: None,
            steps_overlap: false,
        }
    }

    /// Returns the limits for a history that mixes arbitrary steps.
    pub(super) fn overlapping(profile: &Profile) -> Self {
        Self {
            steps_overlap: true,
            ..Self::recovering_in(profile.patience()).with_short_timeout(profile)
        }
    }

    /// Shortens the sink's timeout, for a history with steps that last until that timeout.
    pub(in crate::conformance::sinks) fn with_short_timeout(mut self, profile: &Profile) -> Self {
        let timeout = profile.fault_timeout.unwrap_or(Duration::from_secs(1));
        let can_stall = !profile.faults.is_empty() || profile.has(Capability::Deletion);
        self.timeout = can_stall.then_some(timeout);
        self
    }
}

/// A destination, and everything that was sent to it.
pub(super) struct Place {
    pub(super) name: String,
    pub(super) destination: Destination,
    is_remote: bool,
    pub(super) ledger: Ledger,
    pub(super) was_deleted: Cell<bool>,
    is_unwritable: Cell<bool>,
}

impl Place {
    fn label(&self) -> String {
        let server = if self.is_remote {
            " on the other server"
        } else {
            ""
        };
        format!("{}{server}", self.destination.name())
    }
}

struct Member {
    sink: Arc<dyn Sink>,
    place: usize,
    is_used: Cell<bool>,
}

/// One sink for each [`Target`], all built with the same services.
pub(super) struct Host<'c> {
    pub(super) context: &'c Context<'c>,
    pub(super) limits: Limits,
    /// A destination that does not exist, if a step needs one and the broker has any.
    pub(super) missing: Option<Destination>,
    remote: Option<Box<dyn Fixture>>,
    places: Vec<Place>,
    members: Vec<Member>,
}

impl<'c> Host<'c> {
    pub(super) async fn start(
        context: &'c Context<'c>,
        limits: Limits,
        steps: &[Step],
    ) -> Checked<Self> {
        // An earlier history may have failed in the middle of a fault.
        if let Some(faults) = context.fixture.faults() {
            faults.clear();
        }

        let needs_missing = |step: &Step| matches!(step, Step::Misroute | Step::Recreate(_));
        let missing = match steps.iter().any(needs_missing) {
            true => context.missing().await?,
            false => None,
        };
        let mut host = Self {
            context,
            limits,
            missing,
            remote: None,
            places: Vec::new(),
            members: Vec::new(),
        };
        let is_main_only = !steps.iter().any(|step| match *step {
            Step::Burst
            | Step::Recreate(_)
            | Step::Misroute
            | Step::RejectWrites(_)
            | Step::FailOver(_) => true,
            Step::Deliver(at)
            | Step::Attempt(at)
            | Step::Cancel(at, _)
            | Step::Abandon(at, ..)
            | Step::Outage(at, _)
            | Step::Rebuild(at)
            | Step::Restart(at)
            | Step::CloseIdle(at) => at != Target::Main,
        });

        let name = context.unique_name("history");
        let mut names = vec![(name.clone(), false)];
        if !is_main_only {
            names.push((format!("{name}-dead"), false));
            if context.profile.has(Capability::OtherServer) {
                let starting = context.fixture.other_server(context.profile);
                host.remote = Some(context.of_fixture("start another server", starting).await?);
                names.push((name, true));
            }
        }

        for (name, is_remote) in names {
            let creating = host.server(is_remote).create(&name);
            let destination = context.of_fixture("create a destination", creating).await?;
            host.places.push(Place {
                name,
                destination,
                is_remote,
                ledger: Ledger::default(),
                was_deleted: Cell::new(false),
                is_unwritable: Cell::new(false),
            });
        }

        for place in [0, 0, 1, 2] {
            let member = host.build(place.min(host.places.len() - 1))?;
            host.members.push(member);
        }
        Ok(host)
    }

    fn server(&self, is_remote: bool) -> &dyn Fixture {
        let remote = self.remote.as_deref().filter(|_| is_remote);
        remote.unwrap_or(self.context.fixture)
    }

    pub(super) fn place(&self, at: Target) -> &Place {
        &self.places[self.members[at as usize].place]
    }

    pub(super) fn fixture(&self, at: Target) -> &dyn Fixture {
        self.server(self.place(at).is_remote)
    }

    /// Whether the sink has had a delivery.
    pub(super) fn is_used(&self, at: Target) -> bool {
        self.members[at as usize].is_used.get()
    }

    fn build(&self, place: usize) -> Checked<Member> {
        let Place {
            destination,
            is_remote,
            ..
        } = &self.places[place];
        Ok(Member {
            sink: self.sink_to(self.server(*is_remote), destination)?,
            place,
            is_used: Cell::new(false),
        })
    }

    pub(super) fn sink_to(&self, server: &dyn Fixture, to: &Destination) -> Checked<Arc<dyn Sink>> {
        let mut options = server.options(to);
        if let Some(timeout) = self.limits.timeout {
            options["timeout_ms"] = (timeout.as_millis() as u64).into();
        }
        Ok(self.context.built(&options)?.sink)
    }

    /// Returns the sinks whose destination is not that of `at`.
    pub(super) fn others(&self, at: Target) -> impl Iterator<Item = Target> {
        let place = |it: Target| self.members[it as usize].place;
        Target::ALL
            .into_iter()
            .filter(move |it| place(*it) != place(at))
    }

    /// Records whether the server of `at` rejects writes, which can affect all its destinations.
    pub(super) fn set_unwritable(&self, at: Target, is_unwritable: bool) {
        let is_remote = self.place(at).is_remote;
        for place in self.places.iter().filter(|it| it.is_remote == is_remote) {
            place.is_unwritable.set(is_unwritable);
        }
    }

    pub(super) async fn run(&mut self, step: Step) -> Checked {
        let context = self.context;
        match step {
            Step::Deliver(at) => self.deliver_all([at]).await,
            Step::Attempt(at) => self.attempt(at, &context.envelope()).await.map(drop),
            Step::Burst => self.deliver_all([Target::ALL; 2].concat()).await,
            Step::Cancel(at, polls) => {
                let envelope = context.envelope();
                let result = poll_at_most(polls, self.attempt(at, &envelope)).await;
                result.transpose().map(drop)
            }
            Step::Abandon(at, held, end) => self.abandon(at, held, end).await,
            Step::Outage(at, outage) => self.outage(at, outage).await,
            Step::Misroute => self.misroute().await,
            Step::RejectWrites(at) => self.reject_writes(at).await,
            Step::FailOver(at) => self.fail_over(at).await,
            Step::Recreate(at) => self.recreate(at).await,
            Step::Rebuild(at) => {
                let successor = self.build(self.members[at as usize].place)?;
                let old = std::mem::replace(&mut self.members[at as usize], successor);
                let patience = context.profile.patience();
                let draining = old.sink.drain(Instant::now() + patience / 2);
                context.ended("drain", draining).await.map(drop)
            }
            Step::Restart(at) => {
                context
                    .of_fixture("restart", self.fixture(at).restart())
                    .await
            }
            Step::CloseIdle(at) => {
                context
                    .of_fixture("close idle connections", self.fixture(at).close_idle())
                    .await
            }
        }
    }

    /// Checks that every sink in use takes a new message, and what each destination stores.
    pub(super) async fn finish(&self) -> Checked {
        let used = Target::ALL.into_iter().filter(|at| self.is_used(*at));
        // A retry of the same message would hide a sink that is one response behind.
        try_join_all(used.map(|at| self.retry(at, || self.context.envelope()))).await?;
        sleep(self.context.profile.margin()).await;
        for place in &self.places {
            self.verify(place).await?;
        }
        Ok(())
    }

    /// Makes one attempt and records it. Fails if the attempt hangs, panics or returns an error
    /// that would dead-letter the message.
    pub(super) async fn attempt(&self, at: Target, envelope: &Envelope) -> Checked<Answer> {
        let (member, place) = (&self.members[at as usize], self.place(at));
        let ctx = self.context.first_attempt();
        member.is_used.set(true);
        let delivery = place.ledger.deliver(&*member.sink, envelope, &ctx);
        let result = self.context.ended("an attempt", delivery).await?;
        if result.is_err() {
            let error = failed("an attempt", result.clone())?;
            let allows_config_error = place.was_deleted.get() || place.is_unwritable.get();
            if error.class() != ErrorClass::Config || !allows_config_error {
                check_retried("an attempt", &error)?;
            }
        }
        Ok(result)
    }

    pub(super) async fn check(&self, at: Target) -> Checked<Option<Result<(), SinkError>>> {
        let deadline = Instant::now() + self.context.profile.timeout;
        let check = self.members[at as usize].sink.check(deadline);
        self.context.ended("check", check).await
    }

    /// Retries a delivery until an attempt succeeds, as a dispatcher does.
    pub(super) async fn retry(&self, at: Target, envelope: impl Fn() -> Envelope) -> Checked {
        let (profile, first) = (self.context.profile, Instant::now());
        let mut backoff = Duration::from_millis(20);
        loop {
            let began = Instant::now();
            let Err(error) = self.attempt(at, &envelope()).await? else {
                return Ok(());
            };

            // On a busy machine, a short timeout can expire without any fault.
            let limit = match self.limits.timeout {
                Some(timeout) if began.elapsed() >= timeout => profile.patience(),
                _ => self.limits.recovery,
            };
            let observed = ErrorChain(&error).to_string();
            check(
                began - first < limit,
                "a delivery without a fault",
                "Ok",
                observed,
            )
            .map_err(|it| it.timing_if(is_timeout(&error) && limit < profile.patience()))?;

            sleep(backoff).await;
            backoff = (backoff * 2).min(profile.patience() / 100);
        }
    }

    pub(super) async fn deliver_all(&self, targets: impl IntoIterator<Item = Target>) -> Checked {
        let deliveries = targets.into_iter().map(|at| {
            let envelope = self.context.envelope();
            self.retry(at, move || envelope.clone())
        });
        try_join_all(deliveries).await.map(drop)
    }

    pub(super) async fn verify(&self, place: &Place) -> Checked {
        let copies = match self.limits.steps_overlap {
            true => max_copies(self.context),
            false => 1,
        };
        let (ledger, server) = (&place.ledger, self.server(place.is_remote));
        let stored = ledger.verify(self.context, server, &place.destination, copies);
        match stored.await {
            Ok(_) => Ok(()),
            Err(failure) => Err(self.misrouting(place, &failure).await.unwrap_or(failure)),
        }
    }

    /// Reports a lost or phantom message as misrouted if another place, which may be on another
    /// server, has it or should have it.
    async fn misrouting(&self, place: &Place, failure: &Failure) -> Option<Failure> {
        let id = failure.envelope_id()?;
        if failure.step() == "phantom" {
            let intended = self.places.iter().find(|it| it.ledger.knows(id))?;
            return Some(misrouted(id, &intended.label(), &place.label()));
        } else if failure.step() != "lost" {
            return None;
        }

        for other in self.places.iter().filter(|it| !it.ledger.knows(id)) {
            let stored = self.server(other.is_remote).stored(&other.destination);
            if stored.await.ok()?.iter().any(|it| it.envelope_id() == id) {
                return Some(misrouted(id, &place.label(), &other.label()));
            }
        }
        None
    }
}
