//! Asks the leaders of partitions where those end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult};
use tokio::task::spawn_blocking;

use super::partitions::{list, offsets};
use crate::client::Client;
use crate::client_config::TopicClient;

/// A client that is created on first use. The group member's own connections will not do: a broker
/// enforces a fetch quota by ignoring them for a while, which looks like an outage.
#[derive(Default)]
pub(super) struct Leaders(Mutex<Option<Client<BaseConsumer>>>);

impl Leaders {
    /// Returns the offset after each partition's last record. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if a leader does not respond within the source's timeout.
    pub(super) async fn ends(
        &self,
        settings: &TopicClient,
        partitions: &BTreeSet<i32>,
    ) -> KafkaResult<BTreeMap<i32, i64>> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        let (idle, config, timeout) = (self.idle().take(), settings.end_reader(), settings.timeout);
        let (topic, partitions) = (settings.topic.clone(), partitions.clone());
        let reading = spawn_blocking(move || {
            let client = idle.map_or_else(|| config.create().map(Client::new), Ok)?;
            let ends = read_ends(&*client, &topic, &partitions, timeout)?;
            Ok((client, ends))
        });

        // A client that failed is dropped, along with its metadata and its unread error events.
        let (client, ends) = reading.await.unwrap_or(Err(KafkaError::Canceled))?;
        *self.idle() = Some(client);
        Ok(ends)
    }

    pub(super) fn disconnect(&self) {
        self.idle().take();
    }

    fn idle(&self) -> MutexGuard<'_, Option<Client<BaseConsumer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Asks the leaders through this client, and blocks until they respond.
pub(super) fn read_ends<C: ConsumerContext>(
    client: &impl Consumer<C>,
    topic: &str,
    partitions: &BTreeSet<i32>,
    timeout: Duration,
) -> KafkaResult<BTreeMap<i32, i64>> {
    let mut requested = list(topic, partitions);
    requested.set_all_offsets(Offset::End)?;
    let ends = client.offsets_for_times(requested, timeout)?;
    ends.elements().iter().try_for_each(|it| it.error())?;
    Ok(offsets(&ends))
}
