//! Tracks whether a request needs a connection, so that the host closes only idle ones.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use dispatch_api::plugin::{HostServices, PooledConnections};

tokio::task_local! {
    /// The connections that the current request has begun to open. The client gives its connector
    /// only a URI, so there is no other way to relate the two.
    static OPENED: RefCell<Vec<Use>>;
}

/// Runs a request, and keeps the connections that it opens in use until it has a response.
///
/// If a connection closes before a request is written to it, the client sends that request on
/// another connection, unless the request opened the first one itself.
pub(crate) fn keeping_opened<F: Future>(request: F) -> impl Future<Output = F::Output> {
    OPENED.scope(RefCell::default(), request)
}

/// The uses of one connection. The client attaches it to each response.
#[derive(Clone)]
pub(crate) struct Usage {
    state: Arc<Mutex<State>>,
    unwanted: Arc<Unwanted>,
}

struct State {
    uses: usize,
    /// `None` once the connection has closed.
    counted: Option<PooledConnections>,
    was_closed_idle: bool,
}

/// The host's request to close a connection.
#[derive(Default)]
struct Unwanted {
    is_set: AtomicBool,
    reader: Mutex<Option<Waker>>,
}

/// Keeps a connection open until it is dropped.
pub(crate) struct Use(Usage);

/// Counts a connection toward the host's share of open files until it is dropped.
pub(crate) struct Counted(pub(crate) Usage);

impl Counted {
    /// Counts a connection that is about to be opened. Keep the [`Use`] until it is open.
    pub(crate) fn new(services: &HostServices) -> (Self, Use) {
        let unwanted = Arc::<Unwanted>::default();
        let signal = Arc::clone(&unwanted);
        let state = State {
            uses: 0,
            counted: Some(services.pooled_connections(move || signal.set())),
            was_closed_idle: false,
        };
        let usage = Usage {
            state: Arc::new(Mutex::new(state)),
            unwanted,
        };

        // A health check has no request.
        let _ = OPENED.try_with(|opened| opened.borrow_mut().push(usage.hold()));
        let opening = usage.hold();
        (Self(usage), opening)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        lock(&self.0.state).counted = None;
    }
}

impl Usage {
    fn hold(&self) -> Use {
        self.begin_request();
        Use(self.clone())
    }

    /// Records that a request is being written. If its response is never taken, the connection
    /// stays in use until the client closes it.
    pub(crate) fn begin_request(&self) {
        let mut state = lock(&self.state);
        state.uses += 1;
        if let (1, Some(counted)) = (state.uses, &mut state.counted) {
            counted.record(1, 0);
        }
    }

    /// Takes over the use that the response's request began. Keep it while reading the body.
    pub(crate) fn into_response_use(self) -> Use {
        Use(self)
    }

    /// Completes when the connection is idle and the host wants it closed.
    pub(crate) fn poll_unwanted(&self, cx: &mut Context<'_>) -> Poll<()> {
        *lock(&self.unwanted.reader) = Some(cx.waker().clone());
        let mut state = lock(&self.state);
        state.was_closed_idle |= state.uses == 0 && self.unwanted.is_set.load(Ordering::SeqCst);
        match state.was_closed_idle {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }

    /// Whether the host has closed the connection. A request that still waits for it was not sent.
    pub(crate) fn was_closed_idle(&self) -> bool {
        lock(&self.state).was_closed_idle
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.uses = state.uses.saturating_sub(1);
        if let (0, Some(counted)) = (state.uses, &mut state.counted) {
            // A request has overtaken any earlier decision to close the connection.
            self.0.unwanted.is_set.store(false, Ordering::SeqCst);
            counted.record(0, 1);
        }
    }
}

impl Unwanted {
    fn set(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        let reader = lock(&self.reader).take();
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
