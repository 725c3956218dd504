//! The conformance suites against the real brokers in `KAFKA_BROKERS`, on temporary topics.
//! With the variables of `scripts/with_kafka.sh`, the sink is also tested over `SASL_SSL`.
//!
//! Without brokers no case runs, and `REQUIRE_LIVE=1` makes that a failure.
#![allow(
    clippy::panic,
    clippy::unwrap_used,
    dead_code,
    reason = "shared with the suite on brokers in this process"
)]

#[path = "../conformance/adapter.rs"]
mod adapter;
#[path = "../conformance/brokers.rs"]
mod brokers;
mod clients;
#[path = "../conformance/consuming.rs"]
mod consuming;
mod failing_key;
#[path = "../conformance/fixture.rs"]
mod fixture;
mod link;
#[path = "../conformance/listener.rs"]
mod listener;
mod neighbors;
mod outage;
#[path = "../conformance/producing.rs"]
mod producing;
mod recreated;
mod settings;
#[path = "../../../../sink-testkit/tests/shared/size.rs"]
mod size;
mod swaps;
mod topic;
#[path = "../conformance/topics.rs"]
mod topics;
mod until_empty;
#[path = "../../../../sink-testkit/tests/shared/wait.rs"]
mod wait;
#[path = "../conformance/wire.rs"]
mod wire;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use libtest_mimic::Arguments;
use sink_testkit::conformance::{self, Adapter, Capability, Fixture, FixtureError, Profile};

use crate::fixture::TopicFixture;
use crate::listener::Listener;
use crate::topics::Topics;

const PLAINTEXT: &str = "plaintext";
const SASL_SSL: &str = "sasl-ssl";
const MIN_SINK_CASES: usize = 35;
const MIN_SOURCE_CASES: usize = 30;

struct Live {
    topics: Arc<Topics>,
    secure: Option<Listener>,
}

#[async_trait]
impl Adapter for Live {
    fn name(&self) -> &str {
        "sink-kafka-live"
    }

    fn profiles(&self) -> Vec<Profile> {
        let mut profiles = vec![of_sink(PLAINTEXT), of_source()];
        profiles.extend(self.secure.is_some().then(|| of_sink(SASL_SSL)));
        profiles
    }

    fn unavailable(&self) -> Option<String> {
        let is_unset = self.topics.brokers().is_empty();
        is_unset.then(|| "KAFKA_BROKERS is not set".to_owned())
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let listener = match &self.secure {
            Some(secure) if profile.mode == SASL_SSL => secure.clone(),
            _ => Listener::plaintext(self.topics.brokers()),
        };
        let topics = Arc::clone(&self.topics);
        Ok(Box::new(
            TopicFixture::live(topics, listener, profile).await?,
        ))
    }
}

fn of_sink(mode: &str) -> Profile {
    let mut profile = adapter::anywhere(mode).with_capabilities([Capability::Deletion]);
    // No case waits for this timeout, so it can be generous.
    profile.timeout = Duration::from_secs(25);
    // A record for a deleted topic fails only when it times out.
    profile.fault_timeout = Some(Duration::from_secs(3));
    profile
}

fn of_source() -> Profile {
    let mut profile = adapter::of_source();
    profile.faults.clear();
    profile.capabilities.remove(&Capability::Restart);
    profile.capabilities.remove(&Capability::Forbidden);
    // The mock cluster cannot delete a topic.
    profile.capabilities.insert(Capability::Deletion);
    profile
}

fn main() -> ExitCode {
    // Otherwise OpenSSL frees its state at the exit, while librdkafka's threads use it.
    openssl_sys::init();

    let topics = Topics::at(std::env::var("KAFKA_BROKERS").unwrap_or_default());
    let adapter = Live {
        topics: Arc::clone(&topics),
        secure: Listener::secure(),
    };
    if adapter.unavailable().is_none() {
        let mut trials = until_empty::trials(&topics, adapter.secure.as_ref());
        trials.extend(recreated::trials(&topics));
        trials.extend(clients::trials(&topics, adapter.secure.as_ref()));
        trials.push(neighbors::trial(&topics));
        trials.push(failing_key::trial(&topics));
        trials.push(outage::trial(&topics));
        trials.extend(swaps::trial(&topics));
        trials.extend(settings::trials(&topics, adapter.secure.as_ref()));
        if libtest_mimic::run(&Arguments::from_args(), trials).has_failed() {
            return topics.gone_after(ExitCode::FAILURE);
        }
    }
    let sink_modes = if adapter.secure.is_some() { 2 } else { 1 };
    let minimum = sink_modes * MIN_SINK_CASES + MIN_SOURCE_CASES;
    topics.gone_after(conformance::main(adapter, minimum))
}
