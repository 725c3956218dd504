//! A fixture for the reference source that has only the methods which the guide teaches, and
//! optionally a limitation that must not fail a correct source.

mod bounded;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::consume::Source;
use sink_testkit::conformance::{
    Adapter, Capability, Destination, Fixture, FixtureError, Profile, SourceOptions, StoredMessage,
};
use sink_testkit::reference::ReferenceAdapter;

use self::bounded::Bounded;

/// The size limit of a broker with [`Limitation::CountsHeader`], and the size of its header.
const MAX_BYTES: usize = 4_096;
const HEADER_BYTES: usize = 8;
const MAX_UNSETTLED: usize = 25;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limitation {
    RejectsBinary,
    PanicsOnBinary,
    ReplacesBinary,
    /// A header counts towards the broker's size limit.
    CountsHeader,
    /// The source has no option for the lease.
    FixedLease,
    /// The source rejects a longer wait than that of the profile.
    ShortWait,
    /// A subscription delivers nothing while about [`MAX_UNSETTLED`] of its deliveries exist.
    FewUnsettled,
}

pub(crate) struct BasicAdapter(pub(crate) ReferenceAdapter, pub(crate) Option<Limitation>);

#[async_trait]
impl Adapter for BasicAdapter {
    fn name(&self) -> &str {
        "basic"
    }

    fn profiles(&self) -> Vec<Profile> {
        let mut profiles = self.0.profiles();
        profiles.retain(|profile| profile.plugin.is_none());

        for profile in &mut profiles {
            profile.faults.clear();
            for capability in [
                Capability::Expire,
                Capability::Forbidden,
                Capability::IdleClose,
                Capability::InFlight,
                Capability::Deletion,
            ] {
                profile.capabilities.remove(&capability);
            }
            if self.1 == Some(Limitation::CountsHeader) {
                profile.guarantees.max_message_bytes = Some(MAX_BYTES);
            }
        }
        profiles
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        Ok(Box::new(BasicFixture {
            inner: self.0.fixture(profile).await?,
            limitation: self.1,
            lease: profile.lease,
            wait: profile.wait,
        }))
    }
}

struct BasicFixture {
    inner: Box<dyn Fixture>,
    limitation: Option<Limitation>,
    lease: Duration,
    wait: Duration,
}

#[async_trait]
impl Fixture for BasicFixture {
    async fn create(&self, name: &str) -> Result<Destination, FixtureError> {
        self.inner.create(name).await
    }

    fn missing(&self) -> Destination {
        self.inner.missing()
    }

    async fn stored(&self, destination: &Destination) -> Result<Vec<StoredMessage>, FixtureError> {
        self.inner.stored(destination).await
    }

    async fn destinations(&self) -> Result<Vec<String>, FixtureError> {
        self.inner.destinations().await
    }

    async fn restart(&self) -> Result<(), FixtureError> {
        self.inner.restart().await
    }

    fn accounted(&self, message: &StoredMessage) -> usize {
        HEADER_BYTES + self.inner.accounted(message)
    }

    fn source(
        &self,
        destination: &Destination,
        options: &SourceOptions,
    ) -> Result<Arc<dyn Source>, String> {
        let mut options = options.clone();
        match self.limitation {
            Some(Limitation::FixedLease) => options.lease = self.lease,
            Some(Limitation::ShortWait) if options.wait > self.wait => {
                return Err("the wait is too long".to_owned());
            }
            Some(Limitation::FewUnsettled) => {
                let inner = self.inner.source(destination, &options)?;
                return Ok(Arc::new(Bounded::new(inner, MAX_UNSETTLED)));
            }
            _ => {}
        }
        self.inner.source(destination, &options)
    }

    async fn put(
        &self,
        destination: &Destination,
        messages: &[StoredMessage],
    ) -> Result<(), FixtureError> {
        let mut messages = messages.to_vec();
        for message in &mut messages {
            let is_binary = std::str::from_utf8(&message.body).is_err();
            match self.limitation {
                Some(Limitation::RejectsBinary) if is_binary => {
                    return Err(FixtureError::new("the body is not text"));
                }
                // Unlike `panic!`, this prints nothing.
                Some(Limitation::PanicsOnBinary) if is_binary => {
                    std::panic::resume_unwind(Box::new("the body is not text"));
                }
                Some(Limitation::ReplacesBinary) => {
                    message.body = String::from_utf8_lossy(&message.body).into_owned().into();
                }
                Some(Limitation::CountsHeader) if self.accounted(message) > MAX_BYTES => {
                    return Err(FixtureError::new("the message is too large"));
                }
                _ => {}
            }
        }
        self.inner.put(destination, &messages).await
    }

    async fn unsettled(
        &self,
        destination: &Destination,
        group: &str,
    ) -> Result<usize, FixtureError> {
        self.inner.unsettled(destination, group).await
    }
}
