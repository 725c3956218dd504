//! Passes the waiting messages of a group to the batch handler, for `Consumer::many_per_key`.
//!
//! Only a group's first delivery has a handler. When that handler starts, the consumer
//! offers the next messages of the group, its *followers*. The batch handler confirms how many of
//! them it has handled, and the consumer acknowledges those. The others wait in their group again, so
//! only a first delivery ever fails, and the ordinary rules keep the group in order.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::contract::source::delivery::Received;

pub(super) struct Followers {
    /// The largest number of messages in a call.
    pub(super) batch_size: usize,
    offers: Mutex<HashMap<Bytes, Offer>>,
}

struct Offer {
    messages: Vec<Received>,
    handled: usize,
}

impl Followers {
    pub(super) fn new(batch_size: usize) -> Self {
        Self {
            batch_size,
            offers: Mutex::default(),
        }
    }

    pub(super) fn offer(&self, group: &Bytes, messages: Vec<Received>) {
        if !messages.is_empty() {
            self.offers().insert(
                group.clone(),
                Offer {
                    messages,
                    handled: 0,
                },
            );
        }
    }

    /// Takes the followers of `first`. After a lost lease there are none, because they could repeat
    /// each other or overtake another consumer.
    pub(super) fn take(&self, first: &Received) -> Vec<Received> {
        let mut offers = self.offers();
        let offer = first.key().and_then(|group| offers.get_mut(group));
        let mut messages = offer.map_or_else(Vec::new, |it| std::mem::take(&mut it.messages));

        if messages
            .iter()
            .chain([first])
            .any(|it| it.lease().is_lost())
        {
            messages.clear();
        }
        messages
    }

    /// Records that `first` and this number of its followers have been handled.
    pub(super) fn confirm(&self, first: &Received, handled: usize) {
        let mut offers = self.offers();
        if let Some(offer) = first.key().and_then(|group| offers.get_mut(group)) {
            offer.handled = handled;
        }
    }

    /// Ends a group's offer, and returns how many of its followers have been handled.
    pub(super) fn end(&self, group: &Bytes) -> usize {
        self.offers().remove(group).map_or(0, |offer| offer.handled)
    }

    fn offers(&self) -> MutexGuard<'_, HashMap<Bytes, Offer>> {
        self.offers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
