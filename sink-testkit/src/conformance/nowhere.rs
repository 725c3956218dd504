//! Addresses at which no server responds.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

use dispatch_api::Outcome;
use serde_json::Value;
use tokio::net::TcpSocket;

/// An address whose host name never resolves.
const UNRESOLVABLE: &str = "nobody.invalid:9";

/// Options of a sink whose server cannot be reached.
#[derive(Clone)]
#[non_exhaustive]
pub struct Unreachable {
    /// A description of why the server is unreachable.
    pub what: &'static str,
    /// The options. The case sets `timeout_ms` in them.
    pub options: Value,
    /// The outcome that a delivery's error must have.
    pub outcome: Outcome,
}

impl Unreachable {
    /// Describes a server to which no message can be sent. The expected outcome is `NotStored`.
    #[must_use]
    pub const fn new(what: &'static str, options: Value) -> Self {
        Self {
            what,
            options,
            outcome: Outcome::NotStored,
        }
    }

    /// Changes the expected outcome to `Unknown`, for a server to which the message may have been
    /// sent.
    #[must_use]
    pub const fn after_a_request(mut self) -> Self {
        self.outcome = Outcome::Unknown;
        self
    }
}

impl fmt::Debug for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unreachable")
            .field("what", &self.what)
            .field("outcome", &self.outcome)
            .finish_non_exhaustive()
    }
}

/// Local addresses at which no server can be reached, for
/// [`Fixture::unreachable`](super::Fixture::unreachable). They stay reserved until this value is
/// dropped.
#[derive(Debug)]
pub struct Nowhere {
    /// A socket that reserves a port but does not listen on it.
    closed: TcpSocket,
    /// A listener whose backlog holds one connection, and is filled by `_only`.
    full: tokio::net::TcpListener,
    _only: TcpStream,
    /// A listener that never calls `accept`. The kernel still completes connections and buffers
    /// their data.
    silent: TcpListener,
}

impl Nowhere {
    /// Reserves the addresses. It must be called within a Tokio runtime, as is the case when a
    /// fixture is built.
    ///
    /// # Errors
    ///
    /// Fails if no ports are available.
    pub fn open() -> io::Result<Self> {
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let bound = || {
            let socket = TcpSocket::new_v4()?;
            socket.bind(any)?;
            io::Result::Ok(socket)
        };
        let full = bound()?.listen(0)?;
        Ok(Self {
            closed: bound()?,
            _only: TcpStream::connect(full.local_addr()?)?,
            full,
            silent: TcpListener::bind(any)?,
        })
    }

    /// Returns servers to which a connection cannot be established.
    ///
    /// These are a closed port, an unresolvable host and, on Linux, a listener whose backlog is
    /// full, so that connecting never completes. `options` returns the options of a sink whose
    /// server is at the given address.
    ///
    /// # Errors
    ///
    /// Fails if the system cannot report the sockets' addresses.
    pub fn without_a_connection(
        &self,
        options: impl Fn(&str) -> Value,
    ) -> io::Result<Vec<Unreachable>> {
        let at = |what, address: &str| Unreachable::new(what, options(address));
        let mut all = vec![
            at("a closed port", &self.closed.local_addr()?.to_string()),
            at("an unresolvable host", UNRESOLVABLE),
        ];
        // On other systems, even the smallest backlog holds more than one connection.
        if cfg!(target_os = "linux") {
            let full = self.full.local_addr()?.to_string();
            all.push(at("a listener that accepts no connection", &full));
        }
        Ok(all)
    }

    /// Returns a server that accepts data and never responds.
    ///
    /// If the client sends first in its protocol, the message may have been sent; use
    /// [`Unreachable::after_a_request`].
    ///
    /// # Errors
    ///
    /// Fails if the system cannot report the socket's address.
    pub fn silent(&self, options: impl Fn(&str) -> Value) -> io::Result<Unreachable> {
        let address = self.silent.local_addr()?.to_string();
        let what = "a server that accepts data and never responds";
        Ok(Unreachable::new(what, options(&address)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_not_in_debug() {
        let shown = format!("{:?}", Unreachable::new("a test", Value::from("s3cret")));
        assert!(!shown.contains("s3cret"), "{shown}");
    }
}
