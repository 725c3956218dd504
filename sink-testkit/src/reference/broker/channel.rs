//! A channel through which the broker pushes messages, in place of leasing them on request.
//!
//! A channel numbers its deliveries from 1, and keeps them until they are settled or it ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::queue::Queue;
use super::{Broker, MAX_LEASE};
use crate::conformance::Operation;
use crate::reference::wire::{Handed, Handle, Request};

/// Why the broker has ended a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::reference) enum ChannelEnd {
    Disconnected,
    QueueDeleted,
}

/// The number of a delivery within its channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::reference) struct Tag(u64);

pub(in crate::reference) struct Channel {
    broker: Arc<Broker>,
    queue: String,
    group: String,
    /// These two tell whether the broker has restarted, or the queue was replaced.
    restarts: u64,
    queue_id: u64,
    unsettled: BTreeMap<Tag, Handle>,
    last_tag: u64,
}

impl Channel {
    /// Returns `None` if the queue does not exist.
    pub(in crate::reference) fn open(
        broker: &Arc<Broker>,
        queue: &str,
        group: &str,
    ) -> Option<Self> {
        let state = broker.state();
        Some(Self {
            broker: Arc::clone(broker),
            queue: queue.to_owned(),
            group: group.to_owned(),
            restarts: state.restarts,
            queue_id: state.queues.get(queue)?.id,
            unsettled: BTreeMap::new(),
            last_tag: 0,
        })
    }

    /// Returns up to `max` further messages.
    pub(in crate::reference) fn push(
        &mut self,
        max: usize,
    ) -> Result<Vec<(Tag, Handed)>, ChannelEnd> {
        let request = Request {
            max,
            ..self.request(Operation::Receive, MAX_LEASE)
        };
        let messages = self.on_queue(|queue| queue.receive(&request))?;

        let number = |handed: Handed| {
            self.last_tag += 1;
            self.unsettled.insert(Tag(self.last_tag), handed.handle);
            (Tag(self.last_tag), handed)
        };
        Ok(messages.into_iter().map(number).collect())
    }

    /// Acknowledges or requeues the delivery that has this number here. Returns whether there is one.
    pub(in crate::reference) fn settle(&mut self, tag: Tag, operation: Operation) -> bool {
        let request = Request {
            handles: Vec::from_iter(self.unsettled.get(&tag).copied()),
            ..self.request(operation, Duration::ZERO)
        };
        let settled = self.on_queue(|queue| queue.change(&request, None));
        settled.is_ok() && self.unsettled.remove(&tag).is_some()
    }

    fn request(&self, operation: Operation, time: Duration) -> Request {
        Request {
            operation,
            group: self.group.clone(),
            time,
            ..Request::default()
        }
    }

    fn on_queue<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> Result<T, ChannelEnd> {
        let mut state = self.broker.state();
        if state.restarts != self.restarts {
            return Err(ChannelEnd::Disconnected);
        }
        let queue = state.queues.get_mut(&self.queue);
        let queue = queue.filter(|queue| queue.id == self.queue_id);
        queue.map(change).ok_or(ChannelEnd::QueueDeleted)
    }
}

impl Drop for Channel {
    /// Requeues the unsettled messages.
    fn drop(&mut self) {
        let request = Request {
            handles: self.unsettled.values().copied().collect(),
            ..self.request(Operation::Nack, Duration::ZERO)
        };
        if let Some(queue) = self.broker.state().queues.get_mut(&self.queue) {
            queue.change(&request, None);
        }
    }
}
