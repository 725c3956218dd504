//! Keeps a topic's records in order when they change clients.
//!
//! librdkafka cannot remove one topic's records from a client. Those that a replaced sink or a
//! replaced client leaves can still be stored until they time out, so their successor must wait.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::{Arc, Mutex, Weak};

use super::ProducerClient;
use crate::producer::lock;

/// Stands for a group of a topic's records in a client. Each holds a reference until it is reported.
pub(in crate::producer) struct Unreported<C> {
    pub(in crate::producer) client: Arc<C>,
    /// Keeps the list in the host's pool after the topic's last sink has gone.
    _list: Arc<Leftovers<C>>,
}

/// The records that replaced sinks have left for a topic of one name, in any of the host's clients.
pub(in crate::producer) struct Leftovers<C>(Mutex<Vec<Weak<Unreported<C>>>>);

impl<C: ProducerClient> Leftovers<C> {
    pub(in crate::producer) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Whether a record that enters `client` could overtake one of these. The clusters are
    /// compared by id, because several lists of brokers can name the same cluster.
    fn could_be_overtaken_by(&self, client: &Arc<C>) -> bool {
        let mut all = lock(&self.0);
        all.retain(|records| records.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).any(|records| {
            !Arc::ptr_eq(&records.client, client)
                && records.client.cluster_id() == client.cluster_id()
        })
    }
}

/// The unreported records of a topic in one shared producer.
pub(in crate::producer) struct Groups<C> {
    /// The group that the next record joins.
    open: Weak<Unreported<C>>,
    /// Oldest first. These hold back only this producer's next client.
    closed: VecDeque<Weak<Unreported<C>>>,
    /// These hold back every other client of the host.
    leftovers: Arc<Leftovers<C>>,
}

impl<C: ProducerClient> Groups<C> {
    pub(in crate::producer) fn new(leftovers: Arc<Leftovers<C>>) -> Self {
        Self {
            open: Weak::new(),
            closed: VecDeque::new(),
            leftovers,
        }
    }

    /// Returns the reference that a record holds while it is in `client`.
    pub(in crate::producer) fn join(&mut self, client: &Arc<C>) -> Arc<Unreported<C>> {
        let has_ended = |group: &mut Weak<_>| group.strong_count() == 0;
        while self.closed.pop_front_if(has_ended).is_some() {}

        self.open.upgrade().unwrap_or_else(|| {
            let group = Arc::new(Unreported {
                client: Arc::clone(client),
                _list: Arc::clone(&self.leftovers),
            });
            self.open = Arc::downgrade(&group);
            group
        })
    }

    /// Separates the records that have entered so far from later ones.
    pub(in crate::producer) fn close(&mut self) {
        if self.open.strong_count() > 0 {
            self.closed.push_back(take(&mut self.open));
        }
    }

    /// Makes the host's other clients wait for the closed groups.
    pub(in crate::producer) fn set_aside(&mut self) {
        lock(&self.leftovers.0).extend(self.closed.drain(..));
    }

    /// Whether a record must wait before it enters `client`.
    pub(in crate::producer) fn hold_back(&self, client: &Arc<C>) -> bool {
        // No record enters a new client before those of the old one have ended, so the oldest decides.
        let oldest = self.closed.iter().find_map(Weak::upgrade);
        oldest.is_some_and(|group| !Arc::ptr_eq(&group.client, client))
            || self.leftovers.could_be_overtaken_by(client)
    }
}
