//! The state of each queue, for `/health` and the gauges `ankusa_worker_queue_*`.

use axum::http::StatusCode;
use dispatch_api::consume::ConsumerHealth;
use metrics::gauge;
use serde_json::{Map, json};
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueState {
    /// Not opened yet, or its receives fail.
    Down,
    /// Never opened, because of an error that needs an operator, such as denied access.
    Rejected,
    Consuming,
    /// Open, but its handler or its settlements keep failing.
    Failing(ConsumerHealth),
    /// Emptied or stopped.
    Finished,
}

impl QueueState {
    fn is_healthy(self) -> bool {
        matches!(self, Self::Consuming | Self::Finished)
    }
}

impl From<ConsumerHealth> for QueueState {
    fn from(health: ConsumerHealth) -> Self {
        match health {
            ConsumerHealth::Ok => Self::Consuming,
            ConsumerHealth::NotConsuming => Self::Down,
            problem => Self::Failing(problem),
        }
    }
}

/// The name and state of every queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health(watch::Sender<Vec<(String, QueueState)>>);

impl Health {
    /// Adds a queue that is not consumed yet.
    pub(crate) fn add(&self, name: &str) -> QueueHealth {
        let queue = QueueHealth {
            all: self.clone(),
            index: self.0.borrow().len(),
        };
        let entry = (name.to_owned(), QueueState::Down);
        self.0.send_modify(|queues| queues.push(entry));
        queue
    }

    /// The status and JSON body of `/health`.
    pub(crate) fn response(&self) -> (StatusCode, String) {
        let queues = self.0.borrow();
        let failing: Vec<_> = queues
            .iter()
            .filter(|(_, state)| !state.is_healthy())
            .map(|(name, _)| name)
            .collect();
        if failing.is_empty() {
            return (StatusCode::OK, json!({"status": "ok"}).to_string());
        }

        let problems: Map<_, _> = queues
            .iter()
            .filter_map(|(name, state)| match state {
                QueueState::Failing(problem) => Some((name.clone(), problem.as_str().into())),
                _ => None,
            })
            .collect();
        let mut body = json!({"status": "unavailable", "queues": failing});
        if !problems.is_empty() {
            body["problems"] = problems.into();
        }
        (StatusCode::SERVICE_UNAVAILABLE, body.to_string())
    }
}

/// One queue's part of the [`Health`].
#[derive(Clone, Debug)]
pub(crate) struct QueueHealth {
    all: Health,
    index: usize,
}

impl QueueHealth {
    pub(crate) fn state(&self) -> QueueState {
        self.all.0.borrow()[self.index].1
    }

    pub(crate) fn set(&self, new: QueueState) {
        self.all.0.send_modify(|queues| {
            let (name, state) = &mut queues[self.index];
            *state = new;
            let is_open = u8::from(matches!(
                new,
                QueueState::Consuming | QueueState::Failing(_)
            ));
            gauge!("ankusa_worker_queue_open", "queue" => name.clone()).set(is_open);
            let is_healthy = u8::from(new.is_healthy());
            gauge!("ankusa_worker_queue_healthy", "queue" => name.clone()).set(is_healthy);
        });
    }

    /// Returns when every queue is rejected, so that the worker has nothing to do.
    pub(crate) async fn all_rejected(&self) {
        let is_rejected = |(_, state): &(String, QueueState)| *state == QueueState::Rejected;
        let mut queues = self.all.0.subscribe();
        // `self` keeps the channel open.
        let _ = queues
            .wait_for(|queues| queues.iter().all(is_rejected))
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_partition_is_named_until_it_continues() {
        let health = Health::default();
        let queue = health.add("hooks/workers");

        queue.set(ConsumerHealth::PartitionBlocked.into());
        let (status, body) = health.response();
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(
            body.contains(r#""hooks/workers":"partition_blocked""#),
            "{body}"
        );

        queue.set(ConsumerHealth::Ok.into());
        assert_eq!(health.response().0, StatusCode::OK);
    }
}
