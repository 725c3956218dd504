//! Tracks each hook of a trial by its delivery id, so that a duplicate cannot hide a loss.

use std::sync::{Mutex, MutexGuard, PoisonError};

use memchr::memmem;

/// The part of every delivery id that precedes its serial number.
pub(super) const ID_MARKER: &str = "-4b1d-b00c-";
const SERIAL_DIGITS: usize = 12;

#[derive(Clone, Copy)]
enum State {
    /// Not acknowledged yet, or rejected.
    Sent,
    Accepted,
    Delivered,
}

#[derive(Default)]
struct Hooks {
    /// By serial number.
    states: Vec<State>,
    undelivered: u64,
    delivered: u64,
    requests: u64,
    /// The value that `delivered` must reach, if the accepted hooks are known only by their number.
    expected: u64,
}

#[derive(Default)]
pub(super) struct Ledger(Mutex<Hooks>);

impl Ledger {
    /// Returns the serial number of a new hook.
    pub(super) fn issue(&self) -> usize {
        let mut hooks = self.lock();
        hooks.states.push(State::Sent);
        hooks.states.len() - 1
    }

    /// Returns the first of this many serial numbers.
    pub(super) fn reserve(&self, count: usize) -> usize {
        let mut hooks = self.lock();
        let first = hooks.states.len();
        hooks.states.resize(first + count, State::Sent);
        first
    }

    /// The number of different hooks that have been delivered.
    pub(super) fn delivered(&self) -> u64 {
        self.lock().delivered
    }

    /// The number of requests that have delivered hooks.
    pub(super) fn requests(&self) -> u64 {
        self.lock().requests
    }

    pub(super) fn expect_delivered(&self, total: u64) {
        self.lock().expected = total;
    }

    pub(super) fn accept(&self, serial: usize) {
        let mut hooks = self.lock();
        // The delivery can precede the response.
        if let State::Sent = hooks.states[serial] {
            hooks.states[serial] = State::Accepted;
            hooks.undelivered += 1;
        }
    }

    /// Marks every hook whose id occurs in a request's `text` as delivered.
    pub(super) fn deliver(&self, text: &[u8]) {
        self.lock().requests += 1;
        for marker in memmem::find_iter(text, ID_MARKER) {
            let mut hooks = self.lock();
            if let Some(serial) = parse_serial(&text[marker + ID_MARKER.len()..])
                && let Some(state) = hooks.states.get_mut(serial)
            {
                let earlier = std::mem::replace(state, State::Delivered);
                hooks.undelivered -= u64::from(matches!(earlier, State::Accepted));
                hooks.delivered += u64::from(!matches!(earlier, State::Delivered));
            }
        }
    }

    /// The number of accepted hooks that have not been delivered.
    pub(super) fn undelivered(&self) -> u64 {
        let hooks = self.lock();
        hooks.undelivered + hooks.expected.saturating_sub(hooks.delivered)
    }

    fn lock(&self) -> MutexGuard<'_, Hooks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse_serial(text: &[u8]) -> Option<usize> {
    let digits = str::from_utf8(text.get(..SERIAL_DIGITS)?).ok()?;
    usize::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_deliveries_do_not_make_up_for_a_lost_hook() {
        let ledger = Ledger::default();
        let id = |serial: usize| format!("00000000-0000{ID_MARKER}{serial:012x}");
        let [early, repeated, rejected, lost] = std::array::from_fn(|_| ledger.issue());
        ledger.deliver(id(early).as_bytes());
        for serial in [early, repeated, lost] {
            ledger.accept(serial);
        }
        let batch = [repeated, repeated, rejected, 99].map(id).join(" ");
        ledger.deliver(batch.as_bytes());
        assert_eq!(ledger.undelivered(), 1);
        ledger.deliver(id(lost).as_bytes());
        assert_eq!(ledger.undelivered(), 0);
    }
}
