//! Listens for connections, bounds them, and lets them end when the host stops.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use dispatch_api::dispatch::Stop;
use dispatch_api::plugin::{HostServices, RateLimitedLog};
use dispatch_api::routes::TenantRoutes;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::body::Memory;
use super::http::Intake;
use super::meters::Meters;
use super::settings::HttpSettings;
use super::sources::Sources;
use crate::health::Health;
use crate::store::Store;

const MOST_HEADERS: usize = 64;
/// Of the request line and all headers together.
const MOST_HEADER_BYTES: usize = 32 << 10;
/// What one connection reads at once.
const READ_BUFFER: usize = 64 << 10;

/// How long answers may stay unread.
#[cfg(target_os = "linux")]
const UNREAD_MS: u32 = 30_000;

/// Takes hooks over HTTP into a store.
pub struct Capture {
    listener: TcpListener,
    intake: Intake,
}

impl std::fmt::Debug for Capture {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Capture").field(&self.listener).finish()
    }
}

impl Capture {
    /// Listens. Connections wait until [`run`](Self::run).
    ///
    /// `sources` and `routes` may be swapped at any time; swap the routes first, so that no source
    /// is there before its sinks. Install the recorder of metrics before.
    ///
    /// # Errors
    ///
    /// When nothing can listen at the address.
    pub async fn bind(
        settings: HttpSettings,
        sources: Arc<ArcSwap<Sources>>,
        routes: Arc<TenantRoutes>,
        store: Store,
        services: HostServices,
        health: Health,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(settings.address).await?;
        let intake = Intake {
            settings,
            sources,
            routes,
            store,
            services,
            health,
            memory: Memory::default(),
            meters: Meters::new(),
            stop: Stop::new(),
        };
        Ok(Self { listener, intake })
    }

    /// Where it listens.
    ///
    /// # Errors
    ///
    /// When the system does not say.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Answers until the host is told to stop. Then `/ready` says so for a while, listening ends,
    /// and what runs has until the deadline.
    pub async fn run(self, stop: Stop) {
        let Self { listener, intake } = self;
        let drain_delay = intake.settings.drain_delay;
        let intake = Arc::new(Intake {
            stop: stop.clone(),
            ..intake
        });
        let most = most_connections(intake.settings.max_connections);
        let slots = Arc::new(Semaphore::new(most as usize));
        let closing = watch::Sender::new(false);
        let accept = async {
            loop {
                let slot = Arc::clone(&slots).acquire_owned().await;
                let stream = accept(&listener).await;
                let served = serve(stream, Arc::clone(&intake), closing.subscribe());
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
        closing.send_replace(true);
        // Every connection has given its slot back. Nobody closes the semaphore.
        let _ = slots.acquire_many(most).await;
    }
}

/// As many as wanted, if the process may open that many files beside those of the store and the
/// sinks.
fn most_connections(wanted: usize) -> u32 {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    let files = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limit.maximum,
        Err(_) => limit.current,
    };
    let most = files.map_or(u64::MAX, |files: u64| files - files.min(512) / 2);
    u32::try_from(most.min(wanted as u64)).unwrap_or(u32::MAX)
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

/// Serves one connection. Its faults are its sender's.
async fn serve(stream: TcpStream, intake: Arc<Intake>, mut closing: watch::Receiver<bool>) {
    let _ = stream.set_nodelay(true);
    // Ends a connection whose sender never reads its answers.
    #[cfg(target_os = "linux")]
    let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, UNREAD_MS);
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        // Who ends its own half still waits for the answer.
        .half_close(true)
        .header_read_timeout(intake.settings.read_timeout)
        .max_headers(MOST_HEADERS)
        .max_header_size(MOST_HEADER_BYTES)
        .max_buf_size(READ_BUFFER);
    let stop = intake.stop.clone();
    let service = service_fn(move |request| {
        let intake = Arc::clone(&intake);
        async move { Ok::<_, Infallible>(intake.answer(request).await) }
    });
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        biased;
        _ = connection.as_mut() => return,
        _ = closing.wait_for(|closing| *closing) => {}
    }
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        _ = connection => {}
        () = stop.deadline_passed() => {}
    }
}
