//! Runs the conformance suites against the reference plugin, which must pass every case that its
//! profiles declare.

#[path = "shared/size.rs"]
mod test_size;

use std::process::ExitCode;

use async_trait::async_trait;
use sink_testkit::conformance::{self, Adapter, Fixture, FixtureError, Profile};
use sink_testkit::reference::ReferenceAdapter;

use self::test_size::{first_or_all, sized};

/// At the small size, the sink and the source each have only their first mode.
struct SelectedModes(ReferenceAdapter);

#[async_trait]
impl Adapter for SelectedModes {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn profiles(&self) -> Vec<Profile> {
        let profiles = self.0.profiles().into_iter();
        let (sinks, sources): (Vec<_>, Vec<_>) = profiles.partition(|it| it.plugin.is_some());
        first_or_all(1, sinks)
            .chain(first_or_all(1, sources))
            .collect()
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        self.0.fixture(profile).await
    }
}

fn main() -> ExitCode {
    conformance::main(SelectedModes(ReferenceAdapter::honest()), sized(149, 742))
}
