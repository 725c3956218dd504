//! The host's part of the claim check: indexing, serving and deleting large bodies.

pub(crate) mod gateway;
mod gc;

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dispatch_api::Envelope;
use host_common::claim_check::{BodyIndex, ObjectClaimCheck};

use crate::http::auth::Access;
use crate::store::Store;

/// Where large bodies are kept, for how long, and who gets them where.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClaimSettings {
    /// The bodies.
    pub bodies: Arc<ObjectClaimCheck>,
    /// Where consumers get them.
    pub address: SocketAddr,
    /// Who gets them.
    pub access: Access,
    /// How long a body stays after its hook left the store.
    pub redeem_grace: Duration,
}

#[async_trait]
impl BodyIndex for Store {
    async fn add(
        &self,
        path: &str,
        envelope: &Envelope,
    ) -> Result<bool, Box<dyn Error + Send + Sync>> {
        Ok(self.backend().add_body(path, envelope).await?)
    }
}
