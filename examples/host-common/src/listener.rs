//! Serves an axum router in the background.

use std::net::SocketAddr;

use axum::Router;
use tokio::net::TcpListener;

/// Serves `router` in the background until the process exits, and returns the bound address.
///
/// # Errors
///
/// Fails if the address cannot be bound.
pub async fn listen(address: SocketAddr, router: Router) -> Result<SocketAddr, String> {
    let listener = BoundListener::bind(address).await?;
    let bound = listener.address();
    listener.serve(router);
    Ok(bound)
}

/// A listener whose address is known, and whose connections wait until it serves them.
#[derive(Debug)]
pub struct BoundListener {
    listener: TcpListener,
    address: SocketAddr,
}

impl BoundListener {
    /// Binds the address.
    ///
    /// # Errors
    ///
    /// Fails if the address cannot be bound.
    pub async fn bind(address: SocketAddr) -> Result<Self, String> {
        let failed = |error| format!("cannot listen at {address}: {error}");
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        Ok(Self {
            address: listener.local_addr().map_err(failed)?,
            listener,
        })
    }

    /// The bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves `router` in the background until the process exits.
    pub fn serve(self, router: Router) {
        tokio::spawn(async move {
            if let Err(error) = axum::serve(self.listener, router).await {
                tracing::error!(%error, "the listener at {} failed", self.address);
            }
        });
    }
}
