//! The HTTP destinations, which record every request.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Router;
use axum::extract::{Json, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::model::HookId;
use super::operation::{Behaviour, URLS, Url};

/// Marks the requests that may get the 410 of [`Behaviour::Gone`].
pub(crate) const ORDERED_HEADER: &str = "x-ordered";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub hook: HookId,
    pub url: Url,
    pub status: u16,
}

pub(crate) struct Destinations {
    address: SocketAddr,
    shared: Arc<Mutex<Shared>>,
    server: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    behaviours: [Behaviour; URLS.len()],
    in_flight: [BTreeMap<HookId, usize>; URLS.len()],
    requests: Vec<Request>,
}

#[derive(Deserialize)]
struct Body {
    hook: HookId,
    #[serde(rename = "type")]
    event: String,
}

impl Destinations {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::default();
        let router = Router::new().route("/{url}", post(receive));
        let router = router.with_state(Arc::clone(&shared));
        let server = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self {
            address,
            shared,
            server,
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Changes the responses of a URL.
    ///
    /// A request may still be in flight although its delivery has since been moved, paused or
    /// dead-lettered. `in_flight` counts such requests by hook. They get the 503 that they would
    /// have got a moment earlier, so that timing does not decide their outcome. A delivery that
    /// wrongly stays at this URL is retried, and then arrives.
    pub(crate) fn set(&self, url: Url, behaviour: Behaviour, in_flight: BTreeMap<HookId, usize>) {
        let mut shared = self.lock();
        shared.behaviours[url.0] = behaviour;
        shared.in_flight[url.0].extend(in_flight);
    }

    /// Lets the next request get its URL's own response, for a delivery that is attempted only once.
    pub(crate) fn forget_in_flight(&self) {
        self.lock().in_flight = Default::default();
    }

    /// The requests from this position on, in the order of their arrival.
    pub(crate) fn requests(&self, from: usize) -> Vec<Request> {
        self.lock().requests[from..].to_vec()
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap()
    }
}

impl Drop for Destinations {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn receive(
    State(shared): State<Arc<Mutex<Shared>>>,
    Path(url): Path<usize>,
    headers: HeaderMap,
    Json(Body { hook, event }): Json<Body>,
) -> StatusCode {
    let mut shared = shared.lock().unwrap();
    let status = match shared.in_flight[url].get_mut(&hook) {
        Some(count) if *count > 0 => {
            *count -= 1;
            503
        }
        _ => match shared.behaviours[url].status(&event) {
            410 if !headers.contains_key(ORDERED_HEADER) => 503,
            status => status,
        },
    };
    shared.requests.push(Request {
        hook,
        url: Url(url),
        status,
    });
    StatusCode::from_u16(status).unwrap()
}
