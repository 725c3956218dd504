//! Keeps a topic's records in order when they change producers.
//!
//! librdkafka cannot remove one topic's records from a producer. Those that a replaced sink or a
//! replaced producer leaves can still be stored until they time out, so no other producer may send
//! to that topic meanwhile.

use std::sync::{Arc, Mutex, Weak};

use super::ProducerClient;
use crate::producer::lock;

/// Stands for some of a topic's records in a producer. Each holds a reference until it is reported.
pub(in crate::producer) struct Unreported<C> {
    pub(in crate::producer) producer: Arc<C>,
    /// Keeps the list in the host's pool after the topic's last sink has gone.
    pub(in crate::producer) _list: Arc<Leftovers<C>>,
}

/// The records that were left for a topic of one name, in any of the host's producers.
pub(in crate::producer) struct Leftovers<C>(Mutex<Vec<Weak<Unreported<C>>>>);

impl<C: ProducerClient> Leftovers<C> {
    pub(in crate::producer) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(in crate::producer) fn add(&self, records: Weak<Unreported<C>>) {
        if records.strong_count() > 0 {
            lock(&self.0).push(records);
        }
    }

    /// Whether a record that enters `producer` could overtake one of these. The clusters are
    /// compared by id, because several lists of brokers can name the same cluster.
    pub(in crate::producer) fn could_be_overtaken_by(&self, producer: &Arc<C>) -> bool {
        let mut all = lock(&self.0);
        all.retain(|records| records.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).any(|records| {
            !Arc::ptr_eq(&records.producer, producer)
                && records.producer.cluster_id() == producer.cluster_id()
        })
    }
}
