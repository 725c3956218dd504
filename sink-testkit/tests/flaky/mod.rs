//! The reference plugin with a defect that shows only in the first attempts of a case.

use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use sink_testkit::__private::Mutant;
use sink_testkit::conformance::{Adapter, Fixture, FixtureError, Profile};
use sink_testkit::reference::ReferenceAdapter;

pub(crate) struct FlakyAdapter {
    mutant: &'static Mutant,
    broken_attempts: usize,
    attempts: AtomicUsize,
}

impl FlakyAdapter {
    pub(crate) fn new(mutant: &'static Mutant, broken_attempts: usize) -> Self {
        Self {
            mutant,
            broken_attempts,
            attempts: AtomicUsize::new(0),
        }
    }
}

#[async_trait]
impl Adapter for FlakyAdapter {
    fn name(&self) -> &str {
        "flaky"
    }

    fn profiles(&self) -> Vec<Profile> {
        ReferenceAdapter::honest().profiles()
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let adapter = match self.attempts.fetch_add(1, Ordering::SeqCst) < self.broken_attempts {
            true => self.mutant.adapter(),
            false => ReferenceAdapter::honest(),
        };
        adapter.fixture(profile).await
    }
}
