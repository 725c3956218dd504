//! Names of revision 0e7d60a.

use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dispatch_api::claim::{ClaimCheck, ClaimError, ClaimRef};
use dispatch_api::plugin::HostServices;
use dispatch_api::{Envelope, Outcome, SinkError};
use host_common::claim_check::ObjectClaimCheck;
pub use host_common::terminal::print;
use url::Url;

pub use crate::cli::send::input::Line;

/// How long `send` drains deliveries after a signal.
pub const DRAIN_TIME: Duration = Duration::from_secs(10);

/// The longest line that `send` reads.
pub const MAX_LINE_BYTES: usize = 64 << 20;

/// Superseded by [`ObjectClaimCheck`], which uses the same folder layout.
#[derive(Debug)]
pub struct DirectoryClaimCheck(Option<ObjectClaimCheck>);

const INVALID_FOLDER: &str = "the path of the claim folder is not valid";

impl DirectoryClaimCheck {
    /// Stores bodies in `folder`, which is created on first use.
    #[must_use]
    pub fn new(folder: PathBuf, _: HostServices) -> Self {
        let folder = std::path::absolute(folder).ok();
        let url = folder.and_then(|folder| Url::from_file_path(folder).ok());
        Self(url.and_then(|url| ObjectClaimCheck::at_url(url.as_str()).ok()))
    }

    /// Returns `None` unless `url` is a `file:` URL.
    #[must_use]
    pub fn at_url(url: &str, services: &HostServices) -> Option<Self> {
        let url = Url::parse(url).ok().filter(|url| url.scheme() == "file")?;
        Some(Self::new(url.to_file_path().ok()?, services.clone()))
    }
}

#[async_trait]
impl ClaimCheck for DirectoryClaimCheck {
    async fn check_in(&self, envelope: &Envelope) -> Result<ClaimRef, SinkError> {
        let invalid =
            || SinkError::transient(Outcome::NotStored, "ClaimStoreUnavailable", INVALID_FOLDER);
        self.0
            .as_ref()
            .ok_or_else(invalid)?
            .check_in(envelope)
            .await
    }

    async fn fetch(&self, claim: &ClaimRef) -> Result<Bytes, ClaimError> {
        let invalid = || ClaimError::Unavailable(INVALID_FOLDER.into());
        self.0.as_ref().ok_or_else(invalid)?.fetch(claim).await
    }
}

#[cfg(all(doctest, feature = "nats"))]
#[doc = include_str!("../tests/compat/0e7d60a/examples.md")]
struct Examples;
