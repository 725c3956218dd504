//! State that all connections of a server share.

use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use tokio::sync::watch;

use super::clock::{Clock, Timestamp};
use super::fault::FaultList;
use super::queue_url::Site;
use super::realism::Treatment;
use super::record::RequestLog;
use super::signature::Credentials;
use super::state::State;

pub(crate) struct Shared {
    pub(crate) site: Site,
    pub(crate) clock: Clock,
    pub(crate) verify_signatures: bool,
    /// The treatment of HTTP requests.
    pub(crate) treatment: Treatment,
    pub(crate) state: Mutex<State>,
    /// Wakes waiting receives, so that they check their queues again.
    pub(crate) changes: watch::Sender<()>,
    pub(crate) credentials: Mutex<Vec<Credentials>>,
    pub(crate) faults: Mutex<FaultList>,
    pub(crate) records: Mutex<RequestLog>,
    pub(crate) date_header: Mutex<DateHeader>,
    /// The number of connections opened since the server started.
    pub(crate) connections: AtomicU64,
    pub(crate) open_connections: watch::Sender<usize>,
    pub(crate) idle_limit: watch::Sender<Option<Duration>>,
    /// Signals all open connections to close.
    pub(crate) cuts: watch::Sender<()>,
    pub(crate) stop: watch::Sender<bool>,
}

/// The value of the `Date` header in responses.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum DateHeader {
    /// The header is omitted.
    Absent,
    /// Always this time.
    Fixed(SystemTime),
    /// The time on the server's clock.
    #[default]
    FollowsClock,
}

impl Shared {
    /// Locks the state of all queues.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.clock.timestamp()
    }

    pub(crate) fn date(&self) -> Option<String> {
        let time = match *lock(&self.date_header) {
            DateHeader::Absent => return None,
            DateHeader::Fixed(time) => Timestamp::from_system(time).to_system(),
            DateHeader::FollowsClock => self.clock.now(),
        };
        // An HTTP date cannot have a five-digit year, and formatting one would panic.
        let last = Timestamp::from_seconds(253_402_300_799).to_system();
        Some(httpdate::fmt_http_date(time.min(last)))
    }

    /// Waits for the stop signal.
    pub(crate) async fn stopped(&self) {
        let mut stop = self.stop.subscribe();
        // `self` owns the sender, so the wait cannot fail.
        let _ = stop.wait_for(|stop| *stop).await;
    }
}

/// Locks a mutex, ignoring poisoning. A panic leaves the state no worse than a lost request does.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
