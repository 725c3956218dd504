//! Declares what the SQS sink and source support on an emulator.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sink_testkit::conformance::{Adapter, Divergence, Fixture, FixtureError, Profile};

use crate::divergences;
use crate::emulator::EmulatorFixture;
use crate::plain::{Named, Queues};
use crate::profiles::{MODES, sink_profile, source_profile};

/// What emulators take at most.
const MAX_MESSAGE_BYTES: usize = 262_144;
/// Half of it is what an emulator that answers slowly has for an extension.
const LEASE: Duration = Duration::from_secs(6);

/// The plugin on an emulator.
pub(crate) struct Live {
    pub(crate) named: Named,
    pub(crate) queues: Arc<Queues>,
}

#[async_trait]
impl Adapter for Live {
    fn name(&self) -> &str {
        "sink-sqs-live"
    }

    fn profiles(&self) -> Vec<Profile> {
        let of_sink = MODES.map(of_sink);
        of_sink.into_iter().chain(MODES.map(of_source)).collect()
    }

    fn unavailable(&self) -> Option<String> {
        self.named.unavailable()
    }

    fn divergences(&self, profile: &Profile) -> Vec<Divergence> {
        divergences::of(&self.named.emulator, &profile.mode)
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let queues = Arc::clone(&self.queues);
        Ok(Box::new(EmulatorFixture::new(queues, profile)?))
    }
}

fn of_sink(mode: &str) -> Profile {
    let mut profile = sink_profile(mode, MAX_MESSAGE_BYTES);
    // The in-process suite covers trimming; reading a backlog back takes too long here.
    profile.backlog = 0;
    profile
}

fn of_source(mode: &str) -> Profile {
    let mut profile = source_profile(mode, MAX_MESSAGE_BYTES);
    profile.lease = LEASE;
    profile
}
