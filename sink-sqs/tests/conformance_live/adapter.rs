//! Declares what the SQS sink and source support on an emulator or on AWS.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use sink_testkit::conformance::{Adapter, Divergence, Fixture, FixtureError, Profile};

use crate::divergences;
use crate::fixture::LiveFixture;
use crate::profiles::{MODES, sink_profile, source_profile};
use crate::queues::Queues;
use crate::service::{Kind, Service};

/// The largest message that the emulators accept.
const MAX_MESSAGE_BYTES: usize = 262_144;
/// Long enough for a slow emulator to complete an extension in half of it.
const LEASE: Duration = Duration::from_secs(6);
/// An emulator may serve all cases on one core, and a case delivers dozens of messages at once.
const SEND_TIMEOUT: Duration = Duration::from_secs(25);

/// The default has no service, and reports the suite as unavailable.
#[derive(Default)]
pub(crate) struct Live {
    queues: Option<Arc<Queues>>,
}

impl Live {
    pub(crate) fn new(queues: Arc<Queues>) -> Self {
        Self {
            queues: Some(queues),
        }
    }
}

#[async_trait]
impl Adapter for Live {
    fn name(&self) -> &str {
        "sink-sqs-live"
    }

    fn profiles(&self) -> Vec<Profile> {
        let mut profiles = MODES.map(of_sink).to_vec();
        if let Some(queues) = &self.queues {
            profiles.extend(MODES.map(|mode| of_source(mode, &queues.service)));
        }
        profiles
    }

    fn unavailable(&self) -> Option<String> {
        let reason = "neither SQS_EMULATOR_URL nor SQS_TEST_AWS_REGION is set";
        self.queues.is_none().then(|| reason.to_owned())
    }

    fn divergences(&self, profile: &Profile) -> Vec<Divergence> {
        let Some(queues) = &self.queues else {
            return Vec::new();
        };
        let has_token = queues.service.credentials.session_token().is_some();
        match &queues.service.kind {
            Kind::Emulator(emulator) => divergences::of(emulator, &profile.mode),
            Kind::Aws if has_token => vec![Divergence {
                case: "wrong_options_are_refused_at_their_place",
                reason: "the sink treats a blank session_token as unset",
            }],
            Kind::Aws | Kind::Realistic => Vec::new(),
        }
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let queues = self.queues.clone().expect("no case runs without a service");
        Ok(Box::new(LiveFixture::new(queues, profile).await?))
    }
}

fn of_sink(mode: &str) -> Profile {
    let mut profile = sink_profile(mode, MAX_MESSAGE_BYTES);
    // The in-process suite covers trimming; reading a backlog back takes too long here.
    profile.backlog = 0;
    profile.timeout = SEND_TIMEOUT;
    profile
}

fn of_source(mode: &str, service: &Service) -> Profile {
    let mut profile = source_profile(mode, MAX_MESSAGE_BYTES);
    profile.lease = LEASE;
    profile.count_lag = service.count_lag();
    profile.delivers_inexactly = !service.is_exact() && !mode.starts_with("fifo");
    profile
}
