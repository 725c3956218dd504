//! The context of a running case, with helpers for destinations, envelopes, waiting and faults. The
//! helpers for sinks are in `producer.rs`, and those for sources are in `consumer.rs` and
//! `queue.rs`.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use dispatch_api::message::{EnvelopeId, HeaderField};
use dispatch_api::plugin::HostServices;
use dispatch_api::{Envelope, ErrorClass};
use tokio::time::{Instant, sleep, timeout};

use super::early::EarlyResult;
use super::failure::{Checked, Failure};
use super::fault::{FaultScript, Rule};
use super::fixture::{Fixture, FixtureError};
use super::history::History;
use super::profile::{Capability, ErrorRow, Profile};
use super::progress::{Progress, Reach, Rounds};
use super::scan::MIN_SECRET_BYTES;
use super::stored::{Destination, StoredMessage};
use super::watched::Errors;
use crate::sqs::Hold;

/// The receive time of every envelope in the suite, in milliseconds since the Unix epoch.
const RECEIVED_AT: i64 = 1_767_225_600_123;

/// The check that is impossible if destinations exist on demand.
const ON_DEMAND: &str = "a missing destination (Fixture::destinations lists Fixture::missing)";

/// The fixture, profile and state of one running case.
pub(super) struct Context<'f> {
    pub(super) fixture: &'f dyn Fixture,
    pub(super) profile: &'f Profile,
    /// The services of the case's sinks, which share one pool as in a host.
    pub(super) shared_services: OnceCell<HostServices>,
    random: RefCell<fastrand::Rng>,
    pub(super) history: RefCell<History>,
    envelopes: Cell<u64>,
    /// The destination names that the case has requested.
    destinations: RefCell<Vec<String>>,
    /// Every error that the case's sinks and sources have returned.
    pub(super) errors: Errors,
    progress: Progress,
    /// The fixture's count of injected faults at the time when the case added its first fault rule.
    faults_before: Cell<Option<u64>>,
    pub(super) began: Instant,
}

impl<'f> Context<'f> {
    /// Creates a context whose random number generator is seeded with `seed`.
    pub(super) fn new(
        fixture: &'f dyn Fixture,
        profile: &'f Profile,
        seed: u64,
        progress: &Progress,
    ) -> Self {
        Self {
            fixture,
            profile,
            shared_services: OnceCell::new(),
            random: RefCell::new(fastrand::Rng::with_seed(seed)),
            history: RefCell::default(),
            envelopes: Cell::new(0),
            destinations: RefCell::default(),
            errors: Errors::default(),
            progress: progress.clone(),
            faults_before: Cell::new(None),
            began: Instant::now(),
        }
    }

    /// Applies the rules that hold in every case to the result of this one.
    pub(super) fn conclude(&self, result: Checked) -> Checked {
        // This comes first, because another failure could quote the error.
        if self.errors.count() > 0 {
            let mut secrets = self.fixture.secrets();
            secrets.extend(self.fixture.proofs());
            secrets.retain(|secret| secret.len() >= MIN_SECRET_BYTES);
            self.errors.check_for(&secrets)?;
        }

        match result {
            Err(failure) if failure.is_unproved() => {
                self.progress.end_unproved(failure.to_string());
                Ok(())
            }
            result => result.and_then(|()| self.check_faults()),
        }
    }

    /// A random number in `0..bound`.
    pub(super) fn random(&self, bound: usize) -> usize {
        self.random.borrow_mut().usize(..bound)
    }

    pub(super) fn random_bytes(&self, count: usize) -> Vec<u8> {
        let mut random = self.random.borrow_mut();
        (0..count).map(|_| random.u8(..)).collect()
    }

    /// Records the current step, which is reported if the case hangs.
    pub(super) fn step(&self, step: impl Into<String>) {
        self.progress.step(step.into());
    }

    /// Records that time allowed only `run` of the `planned` rounds, for the summary.
    pub(super) fn count_rounds(&self, run: usize, planned: usize) {
        let skipped = planned - run;
        self.progress.count_rounds(Rounds { planned, skipped });
    }

    /// Counts a transport fault, for the summary.
    pub(super) fn count_fault(&self, reach: Reach) {
        self.progress.count_fault(reach);
    }

    /// Records a check that did not run, so that the summary does not count the rule as proved.
    pub(super) fn unchecked(&self, check: impl Into<String>) {
        self.progress.unchecked(check.into());
    }

    /// Records that a check accepts a lagging count in place of an exact one, for the summary.
    pub(super) fn lacks_exact_count(&self) {
        self.progress.lacked_exact_count();
        self.unchecked("an exact count (Profile::count_lag)");
    }

    // Destinations.

    /// Creates a new destination.
    pub(super) async fn destination(&self) -> Checked<Destination> {
        self.named_destination("hooks").await
    }

    /// Returns `name` on its first use, and `name` with a numeric suffix on later uses.
    pub(super) fn unique_name(&self, name: &str) -> String {
        let mut asked = self.destinations.borrow_mut();
        asked.push(name.to_owned());
        match asked.iter().filter(|other| *other == name).count() {
            1 => name.to_owned(),
            count => format!("{name}-{count}"),
        }
    }

    /// Creates a destination with a [unique](Context::unique_name) form of this name.
    pub(super) async fn named_destination(&self, name: &str) -> Checked<Destination> {
        let name = self.unique_name(name);
        self.of_fixture("create a destination", self.fixture.create(&name))
            .await
    }

    /// The names of all destinations.
    pub(super) async fn destinations(&self) -> Checked<Vec<String>> {
        let listed = self.fixture.destinations();
        self.of_fixture("list the destinations", listed).await
    }

    /// Returns a destination that does not exist, or `None` if the broker has every destination on
    /// demand. A fixture says so by listing its `missing` one, and the rule is then not proved.
    pub(super) async fn missing(&self) -> Checked<Option<Destination>> {
        let missing = self.fixture.missing();
        let is_listed = self
            .destinations()
            .await?
            .iter()
            .any(|it| it == missing.name());
        // If it has messages, a sink has created it, which must not excuse that sink.
        if is_listed && self.stored(&missing).await?.is_empty() {
            self.unchecked(ON_DEMAND);
            return Ok(None);
        }
        Ok(Some(missing))
    }

    /// Awaits a fixture call as the given step. An error or a hang is attributed to the fixture,
    /// not to the plugin.
    pub(super) async fn of_fixture<T>(
        &self,
        step: &str,
        what: impl Future<Output = Result<T, FixtureError>>,
    ) -> Checked<T> {
        self.step(step);
        let _fixtures = self.progress.fixture();
        let done = what.await;
        done.map_err(|error| Failure::of_kit(step, error.to_string()))
    }

    /// Reads the messages that the destination currently stores, without using the plugin.
    pub(super) async fn stored(&self, destination: &Destination) -> Checked<Vec<StoredMessage>> {
        self.of_fixture("read back", self.fixture.stored(destination))
            .await
    }

    /// Makes the broker accept or reject writes. If the fixture cannot, the case does not apply.
    pub(super) async fn set_writable(
        &self,
        destination: &Destination,
        is_writable: bool,
    ) -> Checked {
        let step = if is_writable {
            "accept writes"
        } else {
            "reject writes"
        };
        let changed = self.fixture.set_writable(destination, is_writable);
        match self.of_fixture(step, changed).await? {
            true => Ok(()),
            false => Err(Failure::not_applicable("no Fixture::set_writable")),
        }
    }

    // Envelopes.

    /// An id that no other envelope of the case has.
    pub(super) fn envelope_id(&self) -> EnvelopeId {
        let number = self.envelopes.get() + 1;
        self.envelopes.set(number);
        let mut random = [0; 10];
        random[2..].copy_from_slice(&number.to_be_bytes());
        EnvelopeId::v7(RECEIVED_AT.unsigned_abs(), &random)
    }

    /// An envelope of tenant `quay-7` and source `harbor` with a small body.
    pub(super) fn envelope(&self) -> Envelope {
        let number = self.envelopes.get() + 1;
        self.envelope_of(format!(r#"{{"parcel":{number}}}"#))
    }

    /// An envelope of tenant `quay-7` and source `harbor` with this body.
    pub(super) fn envelope_of(&self, body: impl Into<Vec<u8>>) -> Envelope {
        self.envelope_from(Some("quay-7"), "harbor", body)
    }

    pub(super) fn envelope_from(
        &self,
        tenant: Option<&str>,
        source: &str,
        body: impl Into<Vec<u8>>,
    ) -> Envelope {
        let envelope = Envelope::new(self.envelope_id(), source, RECEIVED_AT, body.into())
            .with_request("POST", "/hooks/harbor")
            .with_headers([
                HeaderField::new("X-Harbor-Event", "loaded"),
                HeaderField::new("User-Agent", "harbor/3"),
            ])
            .with_content_type("application/json");
        match tenant {
            Some(tenant) => envelope.with_tenant(tenant),
            None => envelope,
        }
    }

    // Waiting.

    /// Awaits a call to the plugin, and fails if it takes longer than the profile's `patience`.
    pub(super) async fn ended<T>(&self, step: &str, what: impl Future<Output = T>) -> Checked<T> {
        self.within(self.profile.patience(), step, what).await
    }

    /// Awaits a call to the plugin, and fails if it takes longer than `limit`.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        step: &str,
        what: impl Future<Output = T>,
    ) -> Checked<T> {
        self.step(step);
        let ended = timeout(limit, what).await;
        ended.map_err(|_| {
            let expected = format!("completion within {limit:?}");
            Failure::new(step, expected, "still running").timing_if(limit < self.profile.patience())
        })
    }

    /// Checks that a delivery stays pending for 20 polls, and then for the profile's `margin`.
    pub(super) async fn stays_open<T: EarlyResult>(
        &self,
        step: &str,
        what: &mut Pin<&mut impl Future<Output = T>>,
    ) -> Checked {
        self.step(step);
        let early = |result: T| Err(Failure::new(step, "no result yet", result.describe()));
        for _ in 0..20 {
            let polled = poll_fn(|cx| Poll::Ready(what.as_mut().poll(cx))).await;
            if let Poll::Ready(result) = polled {
                return early(result);
            }
            tokio::task::yield_now().await;
        }
        let ended = timeout(self.profile.margin(), what).await;
        ended.map_or(Ok(()), early)
    }

    /// Gives a non-durable sink's messages time to arrive, because such a sink does not wait for
    /// its destination.
    pub(super) async fn settle(&self) {
        if !self.profile.has(Capability::Durable) {
            self.step("wait for unconfirmed deliveries");
            sleep(self.profile.margin()).await;
        }
    }

    // Faults.

    /// Returns the fixture's fault script. A case that calls this must declare the faults it needs.
    pub(super) fn faults(&self) -> Checked<&dyn FaultScript> {
        let text = "the profile declares faults and the fixture has none";
        let faults = self.fixture.faults();
        faults.ok_or_else(|| Failure::of_kit("faults", text))
    }

    /// Fails if the case added fault rules but no fault was injected, because the case then proves
    /// nothing.
    pub(super) fn check_faults(&self) -> Checked {
        let played = self.fixture.faults().map_or(0, FaultScript::played);
        match self.faults_before.get() {
            Some(before) if played <= before => {
                Err(Failure::of_kit("end", "no fault was injected"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn add_fault(&self, destination: &Destination, rule: Rule) -> Checked {
        let faults = self.faults()?;
        let before = self.faults_before.get().unwrap_or_else(|| faults.played());
        self.faults_before.set(Some(before));
        faults.add(destination, rule);
        Ok(())
    }

    /// Returns the rows of the error table. Fails if there are none, because a fixture that injects
    /// these errors must declare at least one.
    pub(super) fn rows(&self) -> Checked<&[ErrorRow]> {
        let rows = &self.profile.error_table;
        match rows.is_empty() {
            true => Err(Failure::of_kit("error table", "the profile has no rows")),
            false => Ok(rows),
        }
    }

    /// Returns the first row of the error table with this class. If there is none, the case does
    /// not apply.
    pub(super) fn row_of(&self, class: ErrorClass) -> Checked<&ErrorRow> {
        let mut rows = self.profile.error_table.iter();
        let found = rows.find(|row| row.class.as_str() == class.as_str());
        let reason = || format!("the error table has no row of class {}", class.as_str());
        found.ok_or_else(|| Failure::not_applicable(reason()))
    }

    /// Polls `subject` until `count` requests are held at the gate. Fails if `subject` completes
    /// first.
    pub(super) async fn arrivals<T: EarlyResult>(
        &self,
        hold: &Hold,
        count: usize,
        subject: &mut Pin<&mut impl Future<Output = T>>,
    ) -> Checked {
        let arrived = pin!(hold.arrivals(count));
        let expected = "no result while the destination holds the request";
        let both = async {
            tokio::select! {
                biased;
                () = arrived => Ok(()),
                result = subject => Err(Failure::new("hold", expected, result.describe())),
            }
        };
        self.ended("wait for the request", both).await?
    }
}
