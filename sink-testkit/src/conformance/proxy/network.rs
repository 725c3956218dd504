//! The transport faults, and the state that a proxy's connections share.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use super::lock;

/// A fault that a network or a server can cause in connections of any protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::conformance) enum TransportFault {
    /// Nothing listens on the port.
    Refuse,
    /// Attempts to connect get no response.
    DropSyn,
    /// New connections break before their first byte.
    OnAccept(Break),
    /// New connections are reset while the given number of connections is open.
    Limit(usize),
    /// Responses arrive in pieces, down to single bytes.
    Split,
    /// Responses are delayed, and those that accumulate arrive together.
    Latency(Duration),
    /// The server reads slowly, so that large writes are partial.
    SlowRead,
    /// Responses arrive at one byte per interval.
    Drip(Duration),
    /// Responses stall for the given time whenever the given number of bytes has been forwarded.
    Stutter(Duration, NonZeroUsize),
    /// Each connection forwards the given number of further bytes, and then stalls until the fault
    /// ends.
    Stall(Direction, usize),
    /// Each connection forwards the given number of further bytes, and then breaks.
    Cut(Direction, usize, Break),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::conformance) enum Direction {
    Request,
    Response,
}

/// A way in which a connection fails permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::conformance) enum Break {
    Close,
    Reset,
    /// The client reads the end of the stream, but its writes still succeed.
    HalfClose,
    /// The client's writes succeed, but the client never receives anything.
    BlackHole,
}

impl TransportFault {
    /// Whether the proxy can count how often the fault takes effect. The proxy cannot see a failed
    /// attempt to connect, because the kernel handles the attempt.
    pub(in crate::conformance) fn is_observable(self) -> bool {
        !matches!(self, Self::Refuse | Self::DropSyn)
    }

    /// Returns the byte offset of a fault that has one.
    pub(in crate::conformance) fn offset(self) -> Option<usize> {
        match self {
            Self::Stall(_, offset) | Self::Cut(_, offset, _) => Some(offset),
            _ => None,
        }
    }
}

/// Describes the fault without its offset.
impl fmt::Display for TransportFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refuse => f.write_str("connections are refused"),
            Self::DropSyn => f.write_str("attempts to connect get no response"),
            Self::OnAccept(how) => write!(f, "new connections are {how}"),
            Self::Limit(limit) => write!(f, "connections above a limit of {limit} are reset"),
            Self::Split => f.write_str("responses arrive in pieces"),
            Self::Latency(delay) => write!(f, "responses are delayed by {delay:?}"),
            Self::SlowRead => f.write_str("the server reads slowly"),
            Self::Drip(interval) => write!(f, "responses arrive at one byte per {interval:?}"),
            Self::Stutter(stall, _) => write!(f, "responses stall repeatedly for {stall:?}"),
            Self::Stall(direction, _) => write!(f, "a {direction} stalls"),
            Self::Cut(direction, _, how) => write!(f, "a connection is {how} in a {direction}"),
        }
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Request => "request",
            Self::Response => "response",
        })
    }
}

impl fmt::Display for Break {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Close => "closed",
            Self::Reset => "reset",
            Self::HalfClose => "half-closed",
            Self::BlackHole => "silenced",
        })
    }
}

/// The counters of a proxy.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::conformance) struct Traffic {
    pub(in crate::conformance) accepted: usize,
    pub(in crate::conformance) open: usize,
    /// The open connections that are broken and have lost data.
    pub(in crate::conformance) dead: usize,
    /// The number of times that a fault has slowed, stalled or broken a connection.
    pub(in crate::conformance) hits: usize,
    /// Those of the `hits` that only slowed bytes down.
    pub(in crate::conformance) delays: usize,
    pub(super) bytes: [usize; 2],
}

impl Traffic {
    pub(super) const fn count_delay(&mut self) {
        self.hits += 1;
        self.delays += 1;
    }

    /// Returns the number of bytes forwarded.
    pub(in crate::conformance) fn bytes(&self, direction: Direction) -> usize {
        self.bytes[direction as usize]
    }
}

#[derive(Default)]
pub(super) struct Network {
    fault: watch::Sender<Option<TransportFault>>,
    /// Signals the open connections to break. Each connection holds a receiver until it breaks or
    /// closes, so `break_all` can wait for all of them.
    break_signal: Mutex<watch::Sender<Option<Break>>>,
    traffic: Mutex<Traffic>,
}

impl Network {
    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        lock(&self.traffic)
    }

    pub(super) fn fault(&self) -> watch::Receiver<Option<TransportFault>> {
        self.fault.subscribe()
    }

    pub(super) fn replace_fault(&self, fault: Option<TransportFault>) -> Option<TransportFault> {
        self.fault.send_replace(fault)
    }

    pub(super) fn breaker(&self) -> watch::Receiver<Option<Break>> {
        lock(&self.break_signal).subscribe()
    }

    pub(super) async fn break_all(&self, how: Break) {
        let signal = std::mem::take(&mut *lock(&self.break_signal));
        signal.send_replace(Some(how));
        signal.closed().await;
    }
}
