//! Runs the conformance suites against the reference sink and source.

use async_trait::async_trait;

use super::fixture::ReferenceFixture;
use super::mode::Mode;
use super::mutants::plugin::PLUGIN;
use super::mutants::{Mutant, Seam};
use super::profiles;
use crate::conformance::{Adapter, Fixture, FixtureError, Profile};

/// The adapter for the reference plugin.
#[derive(Debug, Default)]
pub struct ReferenceAdapter {
    seam: Option<Seam>,
    has_inert_fixture: bool,
}

impl ReferenceAdapter {
    /// Creates the adapter for the correct plugin.
    #[must_use]
    pub const fn honest() -> Self {
        Self {
            seam: None,
            has_inert_fixture: false,
        }
    }

    /// Creates the adapter for the correct plugin, with a fixture whose faults do nothing.
    #[cfg(test)]
    pub(crate) const fn with_inert_fixture() -> Self {
        Self {
            seam: None,
            has_inert_fixture: true,
        }
    }
}

impl Mutant {
    /// Creates the adapter for the reference plugin with this defect.
    #[must_use]
    pub const fn adapter(&self) -> ReferenceAdapter {
        ReferenceAdapter {
            seam: Some(self.seam),
            ..ReferenceAdapter::honest()
        }
    }
}

#[async_trait]
impl Adapter for ReferenceAdapter {
    fn name(&self) -> &str {
        "reference"
    }

    fn profiles(&self) -> Vec<Profile> {
        let plugin = match self.seam {
            Some(Seam::Plugin(plugin)) => plugin,
            _ => &PLUGIN,
        };
        let sinks = Mode::OF_SINK.map(|mode| profiles::of_sink(mode, plugin));
        let sources = Mode::OF_SOURCE.map(profiles::of_source);
        sinks.into_iter().chain(sources).collect()
    }

    async fn fixture(&self, profile: &Profile) -> Result<Box<dyn Fixture>, FixtureError> {
        let mut fixture = ReferenceFixture::new(profile, self.seam)?;
        fixture.is_inert = self.has_inert_fixture;
        Ok(Box::new(fixture))
    }
}
