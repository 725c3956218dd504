//! Keeps the client's handshakes off the thread that links share.
//!
//! Unless root certificates are configured, the client blocks while it loads those of the system.
//! It does so for every TLS connection, even if it is given a TLS configuration. Any server can ask
//! for TLS in its greeting, so no handshake is known to be harmless.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_nats::{Client, ConnectOptions, ReconnectToServer, ServerAddr};
use dispatch_api::SinkError;
use dispatch_api::plugin::{HostServices, Pool, RuntimeThread};

use crate::errors;
use crate::turns::Turns;

const THREAD: &str = "nats-handshakes";

/// DNS cannot encode a name of this length, so resolving it fails without a query.
const UNRESOLVABLE_LENGTH: usize = 300;

/// The handshakes of one link with one server.
pub(crate) struct Handshakes {
    /// Finds the host's handshake thread, which exists only while it is in use. The host's own pool
    /// would not do, because building a sink can hold its lock.
    threads: Arc<Pool>,
    pub(crate) turns: Turns,
}

impl Handshakes {
    pub(crate) fn new(server: &ServerAddr, services: &HostServices) -> Self {
        let make = || Ok::<_, Infallible>(Pool::default());
        let Ok(threads) = services.pool().get_or_try_create(THREAD, make);

        let turns = Turns::new(server, services);
        Self { threads, turns }
    }

    /// Connects a client that never reconnects, and whose socket and tasks belong to `home`. It
    /// calls `on_end` in the poll in which it disconnects or its task panics, and may call it again.
    ///
    /// # Errors
    ///
    /// See [`errors::not_connected`].
    pub(crate) async fn connect(
        &self,
        server: &ServerAddr,
        options: ConnectOptions,
        home: Arc<RuntimeThread>,
        on_end: impl Fn() + Send + Sync + 'static,
    ) -> Result<Client, SinkError> {
        let make = || Ok::<_, Infallible>(RuntimeThread::new(THREAD));
        let Ok(thread) = self.threads.get_or_try_create(THREAD, make);

        // A read that hangs keeps the thread in the pool, so that retries do not start more.
        let kept = Arc::clone(&thread);
        let connecting = connect_once(server.clone(), options, on_end);
        let handshake = async move {
            let _kept = kept;
            // This future owns `home`, because a timer panics if its runtime ends during a poll.
            let (runtime, mut connecting) = (home.handle()?, Box::pin(connecting));
            let connected = poll_fn(|cx| {
                let _entered = runtime.enter();
                connecting.as_mut().poll(cx)
            });
            connected.await
        };
        thread.run(handshake).await
    }
}

/// Calls a function when it is dropped.
struct OnDrop<F: Fn()>(F);

impl<F: Fn()> OnDrop<F> {
    fn call_early(&self) {
        (self.0)();
    }
}

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// The client always attempts one reconnection, and does so in its own task, where a handshake
/// would block. That attempt therefore gets an unresolvable name, which makes the client stop and
/// discard its queued messages.
async fn connect_once(
    server: ServerAddr,
    options: ConnectOptions,
    on_end: impl Fn() + Send + Sync + 'static,
) -> Result<Client, SinkError> {
    let nowhere = "x".repeat(UNRESOLVABLE_LENGTH).parse::<ServerAddr>();
    let nowhere = nowhere.expect("a URL's host may have any length");
    let known = vec![server.clone(), nowhere.clone()];

    // The client's task owns the callback, and drops it however that task ends.
    let on_end = OnDrop(on_end);
    let has_connected = AtomicBool::new(false);
    let choose_server = move |_, _| {
        let addr = if has_connected.swap(true, Ordering::Relaxed) {
            on_end.call_early();
            nowhere.clone()
        } else {
            server.clone()
        };
        let delay = Some(Duration::ZERO);
        ready(Some(ReconnectToServer { addr, delay }))
    };

    let options = options
        .max_reconnects(1)
        .reconnect_to_server_callback(choose_server);
    options.connect(known).await.map_err(errors::not_connected)
}
