//! Listens for connections, bounds them, and lets them end when the host stops.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use dispatch_api::dispatch::Stop;
use dispatch_api::plugin::{HostServices, RateLimitedLog};
use dispatch_api::routes::TenantRoutes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use super::connection::Server;
use super::service::Ingest;
use super::settings::HttpSettings;
use super::sources::Sources;
use crate::health::Health;
use crate::open_files;
use crate::store::Store;

/// A listener for [`Ingest`], with connection limits, health checks and graceful shutdown.
pub struct Capture {
    listener: TcpListener,
    ingest: Ingest,
    health: Health,
}

impl std::fmt::Debug for Capture {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Capture").field(&self.listener).finish()
    }
}

impl Capture {
    /// Binds the listener. Connections are not accepted until [`run`](Self::run) is called.
    ///
    /// `sources` and `routes` may be swapped at any time; swap the routes first, so that no source
    /// exists before its sinks. Install the metrics recorder before calling this function.
    ///
    /// # Errors
    ///
    /// Returns an error if the address cannot be bound.
    pub async fn bind(
        settings: HttpSettings,
        sources: Arc<ArcSwap<Sources>>,
        routes: Arc<TenantRoutes>,
        store: Store,
        services: HostServices,
        health: Health,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(settings.address).await?;
        let ingest = Ingest::with_shared_sources(settings, sources, routes, store, services);
        Ok(Self {
            listener,
            ingest,
            health,
        })
    }

    /// Returns the service behind this listener.
    #[must_use]
    pub fn ingest(&self) -> Ingest {
        self.ingest.clone()
    }

    /// Returns the bound address.
    ///
    /// # Errors
    ///
    /// Returns an error if the operating system cannot report the address.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves requests until `stop` is requested, then shuts down gracefully.
    ///
    /// During [`HttpSettings::drain_delay`], `/ready` fails and every response closes its
    /// connection. The listener then closes, and requests in flight have until the deadline of
    /// `stop` to finish.
    pub async fn run(self, stop: Stop) {
        let Self {
            listener,
            ingest,
            health,
        } = self;
        let drain_delay = ingest.0.settings.drain_delay;
        let most = most_connections(ingest.0.settings.max_connections, &ingest.0.services);
        let server = Arc::new(Server {
            ingest,
            health,
            stop: stop.clone(),
            closing: Stop::new(),
            is_full: AtomicBool::new(false),
            eviction: Notify::new(),
        });

        let slots = Arc::new(Semaphore::new(most as usize));
        let accept = async {
            loop {
                let stream = accept(&listener).await;
                let slot = free_slot(&slots, &server).await;
                let served = Arc::clone(&server).serve(stream);
                tokio::spawn(async move {
                    served.await;
                    drop(slot);
                });
            }
        };

        let drained = async {
            stop.requested().await;
            tokio::select! {
                () = sleep(drain_delay) => {}
                () = stop.deadline_passed() => {}
            }
        };
        tokio::select! {
            () = accept => {}
            () = drained => {}
        }

        drop(listener);
        server.closing.by(Instant::now());
        // Every connection has given its slot back. Nobody closes the semaphore.
        let _ = slots.acquire_many(most).await;
    }
}

/// At the limit, this takes the slot of an idle connection or of the next one that responds.
async fn free_slot(slots: &Arc<Semaphore>, server: &Server) -> Option<OwnedSemaphorePermit> {
    if let Ok(slot) = Arc::clone(slots).try_acquire_owned() {
        return Some(slot);
    }
    server.is_full.store(true, Ordering::Relaxed);
    server.eviction.notify_one();
    let slot = Arc::clone(slots).acquire_owned().await;
    server.is_full.store(false, Ordering::Relaxed);
    slot.ok()
}

/// As many as wanted, if the process may open that many files beside those of the store and the
/// sinks.
fn most_connections(wanted: usize, services: &HostServices) -> u32 {
    // A program that embeds the listener may not have raised the limit.
    open_files::raise_limit();
    let most = wanted.min(open_files::listener_share(services.file_limit()));
    u32::try_from(most).unwrap_or(u32::MAX)
}

async fn accept(listener: &TcpListener) -> TcpStream {
    static REFUSED: RateLimitedLog = RateLimitedLog::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                if let Some(count) = REFUSED.due() {
                    tracing::warn!(%error, count, "cannot accept connections");
                }
                // Without a pause, a lack of files would keep this loop busy.
                sleep(Duration::from_millis(50)).await;
            }
        }
    }
}
