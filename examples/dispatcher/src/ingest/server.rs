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
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use super::response::Response;
use super::service::Ingest;
use super::settings::HttpSettings;
use super::sources::Sources;
use crate::health::Health;
use crate::http::error::json_text_response;
use crate::store::Store;

const MOST_HEADERS: usize = 64;
/// Of the request line and all headers together.
const MOST_HEADER_BYTES: usize = 32 << 10;
/// What one connection reads at once.
const READ_BUFFER: usize = 64 << 10;

/// How long answers may stay unread.
#[cfg(target_os = "linux")]
const UNREAD_MS: u32 = 30_000;

/// A listener for [`Ingest`], with connection limits, health checks and graceful shutdown.
pub struct Capture {
    listener: TcpListener,
    ingest: Ingest,
    health: Health,
}

/// The state that all connections share.
struct Server {
    ingest: Ingest,
    health: Health,
    stop: Stop,
}

impl Server {
    async fn respond(&self, request: Request<Incoming>) -> Response {
        if matches!(*request.method(), Method::GET | Method::HEAD)
            && let Some((status, text)) = self.health.answer(request.uri().path())
        {
            return json_text_response(status, text);
        }
        self.ingest.0.respond(request).await
    }
}

impl std::fmt::Debug for Capture {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Capture").field(&self.listener).finish()
    }
}

impl Capture {
    /// Binds the listener. Connections wait until [`run`](Self::run).
    ///
    /// `sources` and `routes` may be swapped at any time; swap the routes first, so that no source
    /// exists before its sinks. Install the metrics recorder first.
    ///
    /// # Errors
    ///
    /// If the address cannot be bound.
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

    /// The service behind this listener.
    #[must_use]
    pub fn ingest(&self) -> Ingest {
        self.ingest.clone()
    }

    /// The bound address.
    ///
    /// # Errors
    ///
    /// If the operating system cannot report it.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves requests until `stop`. `/ready` then fails for the drain delay, the listener closes,
    /// and requests in flight have until the deadline.
    pub async fn run(self, stop: Stop) {
        let Self {
            listener,
            ingest,
            health,
        } = self;
        let drain_delay = ingest.0.settings.drain_delay;
        let most = most_connections(ingest.0.settings.max_connections);
        let server = Arc::new(Server {
            ingest,
            health,
            stop: stop.clone(),
        });
        let slots = Arc::new(Semaphore::new(most as usize));
        let closing = watch::Sender::new(false);
        let accept = async {
            loop {
                let slot = Arc::clone(&slots).acquire_owned().await;
                let stream = accept(&listener).await;
                let served = serve(stream, Arc::clone(&server), closing.subscribe());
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
async fn serve(stream: TcpStream, server: Arc<Server>, mut closing: watch::Receiver<bool>) {
    let _ = stream.set_nodelay(true);
    // Ends a connection whose sender never reads its answers.
    #[cfg(target_os = "linux")]
    let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, UNREAD_MS);
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        // Who ends its own half still waits for the answer.
        .half_close(true)
        .header_read_timeout(server.ingest.0.settings.read_timeout)
        .max_headers(MOST_HEADERS)
        .max_header_size(MOST_HEADER_BYTES)
        .max_buf_size(READ_BUFFER);
    let stop = server.stop.clone();
    let ingest = server.ingest.clone();
    let service = service_fn(move |request| {
        let server = Arc::clone(&server);
        async move { Ok::<_, Infallible>(server.respond(request).await) }
    });
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        biased;
        ended = connection.as_mut() => {
            if let Err(error) = ended {
                ingest.0.report_connection_error(&error);
            }
            return;
        }
        _ = closing.wait_for(|closing| *closing) => {}
    }
    connection.as_mut().graceful_shutdown();
    tokio::select! {
        _ = connection => {}
        () = stop.deadline_passed() => {}
    }
}
