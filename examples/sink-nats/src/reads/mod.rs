//! Tells a connection reset from a message that the client cannot parse.
//!
//! The client reports both as the same event. However, it disconnects in the same poll in which it
//! reads the end of such a message. Any data that another task of its thread sees on an open
//! connection is therefore harmless, and only later data can have ended that connection.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_nats::Statistics;
use tokio::time::sleep;

/// The interval at which [`Reads::follow`] accounts for pings, which the client does not report.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The incoming data of one connection. It must be used on the thread that runs the client.
#[derive(Default)]
pub(crate) struct Reads(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Connecting,
    Open {
        statistics: Arc<Statistics>,
        /// The number of bytes that the client has read without disconnecting.
        harmless: u64,
    },
    /// The connection ended without further data, so no message was the cause.
    Reset,
    /// The connection ended with new data, which may have been unreadable.
    EndedOnData,
}

impl Reads {
    pub(crate) fn record_open(&self, statistics: Arc<Statistics>) {
        *self.state() = State::Open {
            harmless: bytes_received(&statistics),
            statistics,
        };
    }

    /// Records that the data so far was harmless, unless the connection has ended.
    pub(crate) fn record_progress(&self) {
        if let State::Open {
            statistics,
            harmless,
        } = &mut *self.state()
        {
            *harmless = bytes_received(statistics);
        }
    }

    /// Records the progress periodically.
    pub(crate) async fn follow(&self) -> Infallible {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.record_progress();
        }
    }

    /// Records the end of an open connection. This must be called in the poll in which the client
    /// disconnects, or else an unreadable message could be recorded as progress.
    pub(crate) fn record_end(&self) {
        let mut state = self.state();
        if let State::Open {
            statistics,
            harmless,
        } = &*state
        {
            *state = match bytes_received(statistics) == *harmless {
                true => State::Reset,
                false => State::EndedOnData,
            };
        }
    }

    pub(crate) fn ended_on_data(&self) -> bool {
        matches!(*self.state(), State::EndedOnData)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn bytes_received(statistics: &Statistics) -> u64 {
    statistics.in_bytes.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests;
