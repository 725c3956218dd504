//! Divides the process's open files among the cases that run at once.

use std::sync::{Condvar, Mutex, PoisonError};

use super::profile::{Clock, Profile};

/// A case makes about 50 deliveries at once. Each can have a connection through both stages of a
/// proxy to a server in this process, which takes six sockets.
const OF_SINK: usize = 320;
/// A source has few connections, and a fixture on a paused clock has none.
const OF_OTHERS: usize = 56;

static RESERVED: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// The files that one case may open, until this is dropped.
pub(super) struct Reservation(usize);

/// Blocks until the limit has room for a case, or until no other case runs.
pub(super) fn reserve(profile: &Profile) -> Reservation {
    let files = match (profile.plugin, profile.clock) {
        (Some(_), Clock::Real) => OF_SINK,
        _ => OF_OTHERS,
    };
    let limit = crate::file_limit::raise().unwrap_or(usize::MAX);
    let is_full = |reserved: &mut usize| *reserved > 0 && *reserved + files > limit;

    let reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    *RELEASED
        .wait_while(reserved, is_full)
        .unwrap_or_else(PoisonError::into_inner) += files;
    Reservation(files)
}

impl Drop for Reservation {
    fn drop(&mut self) {
        *RESERVED.lock().unwrap_or_else(PoisonError::into_inner) -= self.0;
        RELEASED.notify_all();
    }
}
