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
    let failed = |error| format!("cannot listen at {address}: {error}");
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    tokio::spawn(async move {
        if let Err(error) = axum::serve(listener, router).await {
            tracing::error!(%error, "the listener at {bound} failed");
        }
    });
    Ok(bound)
}
