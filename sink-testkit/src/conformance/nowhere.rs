//! Addresses at which no server answers.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};

use dispatch_api::Outcome;
use serde_json::Value;
use tokio::net::TcpSocket;

/// A name that no resolver has an address for.
const NAMELESS: &str = "nobody.invalid:9";

/// Options of a sink whose server cannot be reached.
#[derive(Clone)]
#[non_exhaustive]
pub struct Unreachable {
    /// What is wrong, in words.
    pub what: &'static str,
    /// The options. The case sets `timeout_ms` in them.
    pub options: Value,
    /// What a delivery has to say of its message.
    pub outcome: Outcome,
}

impl Unreachable {
    /// A server to which no message can leave.
    #[must_use]
    pub const fn new(what: &'static str, options: Value) -> Self {
        Self {
            what,
            options,
            outcome: Outcome::NotStored,
        }
    }

    /// One to which a message may have left, so that the sink cannot know what became of it.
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

/// Addresses of this machine at which no server can be reached, for
/// [`Fixture::unreachable`](super::Fixture::unreachable). They stay so until it is
/// dropped.
#[derive(Debug)]
pub struct Nowhere {
    /// Has a port, and does not listen at it.
    closed: TcpSocket,
    /// Takes one connection, and has it.
    full: tokio::net::TcpListener,
    _only: TcpStream,
    /// Accepts nothing; its system takes what comes all the same.
    silent: TcpListener,
}

impl Nowhere {
    /// Takes the addresses. Called within a runtime, as fixtures are built.
    ///
    /// # Errors
    ///
    /// When the machine has no ports left.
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

    /// The servers to which no connection comes about: a port that nobody listens at, a host
    /// without an address and, on Linux, a listener with no room for another connection, so
    /// that connecting never ends. `options` are those of a sink whose server is at the address
    /// that it is given.
    ///
    /// # Errors
    ///
    /// When the system does not say which ports they are.
    pub fn without_a_connection(
        &self,
        options: impl Fn(&str) -> Value,
    ) -> io::Result<Vec<Unreachable>> {
        let at = |what, address: &str| Unreachable::new(what, options(address));
        let mut all = vec![
            at("a closed port", &self.closed.local_addr()?.to_string()),
            at("an unresolvable host", NAMELESS),
        ];
        // Elsewhere the shortest queue of connections has room for more.
        if cfg!(target_os = "linux") {
            let full = self.full.local_addr()?.to_string();
            all.push(at("a listener that accepts no connection", &full));
        }
        Ok(all)
    }

    /// A server that takes what it is sent and never says anything. Where the client speaks
    /// first, a message may have left: [`Unreachable::after_a_request`].
    ///
    /// # Errors
    ///
    /// When the system does not say which port it is.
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
