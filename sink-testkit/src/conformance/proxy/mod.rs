//! `FaultProxy`: injects faults between a plugin and its server.
//!
//! A connection passes through the byte relay, and then through the frame relay if there is a
//! [`Wire`].

mod frames;
mod network;
mod outstanding;
mod port;
mod relay;
#[cfg(test)]
mod tests;

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

pub use self::frames::{FrameOrder, FrameReader, Wire};
use self::network::Network;
pub(super) use self::network::{Break, Direction, Traffic, TransportFault};
use self::port::{Buffers, Port};
use super::FaultScript;
use super::script::Script;

/// A TCP proxy that injects faults between a plugin and its server, until it is dropped.
///
/// Transport faults work with any protocol: return the proxy from
/// [`Fixture::proxy`](super::Fixture::proxy). Faults in single requests need a [`Wire`].
///
/// It has its own runtime, so it keeps running while a case's runtime is blocked.
pub struct FaultProxy {
    port: Port,
    upstream: String,
    network: Arc<Network>,
    script: Arc<Script>,
    /// `None` without a [`Wire`].
    order: Option<FrameOrder>,
    listener: Tasks,
    connections: Tasks,
    handle: Handle,
    /// This is `Some` until the proxy is dropped.
    runtime: Option<Runtime>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

const fn order_of<W: Wire>(_: &W) -> FrameOrder {
    W::ORDER
}

impl FaultProxy {
    /// Starts a proxy on a local port that forwards bytes to `server`, such as `127.0.0.1:4222`.
    /// It injects only transport faults, so its [`script`](Self::script) has no effect.
    ///
    /// # Errors
    ///
    /// Fails if no port is free, or if the proxy's runtime cannot be started.
    pub fn tcp(server: impl Into<String>) -> io::Result<Self> {
        let port = Port::reserve()?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;

        let proxy = Self {
            port,
            upstream: server.into(),
            network: Arc::default(),
            script: Arc::default(),
            order: None,
            listener: Tasks::default(),
            connections: Tasks::default(),
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        };
        proxy.listen(Buffers::Default)?;
        Ok(proxy)
    }

    /// Like [`FaultProxy::tcp`], but also injects faults into the requests that `wire` identifies.
    ///
    /// # Errors
    ///
    /// Fails if no port is free, or if the proxy's runtime cannot be started.
    pub fn start(server: impl Into<String>, wire: impl Wire) -> io::Result<Self> {
        // A `Wire` reads from a socket, so the frame relay needs a port of its own.
        let port = Port::reserve()?;
        let mut proxy = Self::tcp(port.address().to_string())?;
        proxy.order = Some(order_of(&wire));
        let _inside = proxy.handle.enter();
        let (server, script) = (server.into(), Arc::clone(&proxy.script));
        let serve =
            move |client| frames::serve(client, server.clone(), wire.clone(), Arc::clone(&script));
        let listener = port.listen(Buffers::Default)?;
        tokio::spawn(proxy.connections.clone().accept(listener, serve));
        Ok(proxy)
    }

    /// Returns the proxy's address as `host:port`, for the plugin's options.
    #[must_use]
    pub fn address(&self) -> String {
        self.port.address().to_string()
    }

    /// Closes every connection, and waits until all are closed.
    pub async fn cut(&self) {
        self.connections.stop().await;
    }

    /// Returns the fault injector, for [`Fixture::faults`](super::Fixture::faults).
    #[must_use]
    pub fn script(&self) -> &dyn FaultScript {
        &*self.script
    }

    /// Returns the name of the credentials of the first request that carried this envelope, for
    /// [`StoredMessage::sent_by`](super::StoredMessage::sent_by).
    #[must_use]
    pub fn sender(&self, envelope_id: &str) -> Option<String> {
        self.script.sender(envelope_id)
    }

    /// Whether an injected response can overtake the server's responses.
    pub(super) fn can_reorder(&self) -> bool {
        self.order.is_some_and(|order| order != FrameOrder::Both)
    }

    pub(super) fn traffic(&self) -> Traffic {
        *self.network.traffic()
    }

    /// Breaks the open connections. Later ones are not affected.
    pub(super) async fn break_all(&self, how: Break) {
        self.network.break_all(how).await;
    }

    /// Makes large writes on new connections block, as they do on a real network.
    pub(super) async fn use_small_buffers(&self) -> io::Result<()> {
        self.listener.stop().await;
        self.listen(Buffers::Small)
    }

    /// Replaces the current transport fault. Broken connections stay broken.
    pub(super) async fn set_fault(&self, fault: Option<TransportFault>) -> io::Result<()> {
        use TransportFault::{DropSyn, Refuse};
        match (self.network.replace_fault(fault), fault) {
            (_, Some(Refuse)) => self.listener.stop().await,
            (_, Some(DropSyn)) => {
                self.listener.stop().await;
                let _inside = self.handle.enter();
                self.listener.spawn(self.port.congest()?);
            }
            (Some(Refuse | DropSyn), _) => self.use_small_buffers().await?,
            _ => {}
        }
        Ok(())
    }

    fn listen(&self, buffers: Buffers) -> io::Result<()> {
        let _inside = self.handle.enter();
        let (upstream, network) = (self.upstream.clone(), Arc::clone(&self.network));
        let serve = move |client| relay::serve(client, upstream.clone(), Arc::clone(&network));
        let listener = self.port.listen(buffers)?;
        self.listener
            .spawn(self.connections.clone().accept(listener, serve));
        Ok(())
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for FaultProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultProxy")
            .field("address", &self.port.address())
            .finish_non_exhaustive()
    }
}

/// Tasks that own sockets, and are stopped together.
#[derive(Clone, Default)]
struct Tasks(Arc<Mutex<JoinSet<()>>>);

impl Tasks {
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = lock(&self.0);
        while tasks.try_join_next().is_some() {}
        tasks.spawn(task);
    }

    async fn stop(&self) {
        let mut tasks = std::mem::take(&mut *lock(&self.0));
        tasks.shutdown().await;
    }

    async fn accept<F>(self, listener: TcpListener, serve: impl Fn(TcpStream) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        loop {
            match listener.accept().await {
                Ok((client, _)) => {
                    // This fails only if the connection has already ended.
                    let _ = client.set_nodelay(true);
                    self.spawn(serve(client));
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(_) => return,
            }
        }
    }
}

/// Connects without Nagle's algorithm, which would add a delay at every hop.
async fn connect(server: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(server).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
