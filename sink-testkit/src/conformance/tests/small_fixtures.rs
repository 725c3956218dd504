//! Tests of the sink cases with fixtures that have only the required methods.

use std::sync::Arc;

use async_trait::async_trait;
use dispatch_api::plugin::HostServices;
use serde_json::Value;

use crate::conformance::progress::Progress;
use crate::conformance::run::{THREAD_TIMEOUT, run_case_within};
use crate::conformance::{
    Adapter, Checked, Destination, FailureKind, Fixture, FixtureError, Profile, StoredMessage,
    cases_of,
};
use crate::reference::{ReferenceAdapter, mutants};

const ARRIVES: &str = "every_envelope_arrives_as_it_is";

/// The way in which a fixture reads a message. `None` skips it.
type Read = fn(StoredMessage) -> Option<Result<StoredMessage, FixtureError>>;

/// What distinguishes a fixture from the simplest one.
#[derive(Clone, Copy)]
struct Traits {
    read: Read,
    has_put: bool,
    is_on_demand: bool,
}

const SIMPLE: Traits = Traits {
    read: |message| Some(Ok(message)),
    has_put: false,
    is_on_demand: false,
};

struct Small<T>(T, Traits);

#[async_trait]
impl Adapter for Small<ReferenceAdapter> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn profiles(&self) -> Vec<Profile> {
        let profiles = self.0.profiles().into_iter();
        profiles.filter(|it| it.mode == "bare").collect()
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let fixture = self.0.fixture(profile).await?;
        if self.1.is_on_demand {
            fixture.create(fixture.missing().name()).await?;
        }
        Ok(Box::new(Small(fixture, self.1)))
    }
}

#[async_trait]
impl Fixture for Small<Box<dyn Fixture>> {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        self.0.create(name).await
    }

    fn missing(&self) -> Destination {
        self.0.missing()
    }

    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        let stored = self.0.stored(destination).await?;
        stored.into_iter().filter_map(self.1.read).collect()
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        self.0.destinations().await
    }

    fn options(&self, destination: &Destination) -> Value {
        self.0.options(destination)
    }

    fn services(&self) -> HostServices {
        self.0.services()
    }

    async fn put(&self, to: &Destination, messages: &[StoredMessage]) -> Result<(), FixtureError> {
        match self.1.has_put {
            true => self.0.put(to, messages).await,
            false => Err(FixtureError::new("this fixture puts no messages")),
        }
    }
}

/// Runs a case, and returns the checks that did not run.
fn run(plugin: ReferenceAdapter, traits: Traits, id: &str) -> Checked<String> {
    let adapter: Arc<dyn Adapter> = Arc::new(Small(plugin, traits));
    let (profile, progress) = (adapter.profiles().remove(0), Progress::new());
    let case = cases_of(&profile)
        .into_iter()
        .find(|it| it.id == id)
        .unwrap();

    run_case_within(THREAD_TIMEOUT, &adapter, &profile, &case, 1, &progress)?;
    Ok(Vec::from_iter(progress.coverage().unchecked).join(", "))
}

#[test]
fn a_fixture_that_cannot_read_raw_payloads_passes_but_proves_less() {
    const RAW: &str = "raw payloads (the sink lost them, or Fixture::stored skips them)";
    const BINARY: &str = "binary payloads (the sink lost them, or Fixture::stored skips them)";
    const BARE: &str = "the attributes and keys of raw payloads (none were stored)";
    let decodes: Read = |it| Some(it.message().map(|_| it.clone()).map_err(FixtureError::new));
    let unwraps: Read = |it| Some(Ok(it.message().map(|_| it.clone()).unwrap()));
    let skips_others: Read = |it| it.message().is_ok().then(|| Ok(it.clone()));
    let skips_binary: Read = |it| str::from_utf8(&it.body).is_ok().then(|| Ok(it.clone()));
    let converts: Read = |mut it| {
        it.body = String::from_utf8_lossy(&it.body).into_owned().into();
        Some(Ok(it))
    };
    let has_no_attributes: Read = |it| match it.message().is_ok() {
        true => Some(Ok(it)),
        false => Some(Ok(StoredMessage::new(it.body))),
    };

    for (read, has_put, unchecked) in [
        (SIMPLE.read, false, ""),
        (has_no_attributes, false, BARE),
        (decodes, false, RAW),
        (unwraps, false, RAW),
        (skips_others, false, RAW),
        (skips_binary, false, BINARY),
        (converts, true, BINARY),
    ] {
        let traits = Traits {
            read,
            has_put,
            ..SIMPLE
        };
        let result = run(ReferenceAdapter::honest(), traits, ARRIVES);
        assert_eq!(result.as_deref(), Ok(unchecked));
    }
}

#[test]
fn the_required_methods_detect_corrupt_payloads_and_a_retried_size_rejection() {
    for fault in [
        "treats a raw payload as text",
        "classifies the broker's size rejection as transient, but not its own",
    ] {
        let mutant = mutants::all().find(|it| it.fault == fault).unwrap();
        let failure = run(mutant.adapter(), SIMPLE, mutant.case).unwrap_err();
        assert!(failure.to_string().contains(mutant.says), "{failure}");
    }
}

#[test]
fn destinations_may_exist_on_demand() {
    let traits = Traits {
        is_on_demand: true,
        ..SIMPLE
    };
    let profile = Small(ReferenceAdapter::honest(), traits)
        .profiles()
        .remove(0);

    for case in cases_of(&profile) {
        match run(ReferenceAdapter::honest(), traits, case.id) {
            Ok(unchecked) if case.id == "a_missing_destination_is_a_config_error" => {
                assert!(
                    unchecked.starts_with("a missing destination"),
                    "{unchecked}"
                );
            }
            Ok(_) => {}
            Err(failure) => assert_eq!(failure.kind(), FailureKind::NotApplicable, "{failure}"),
        }
    }
}
