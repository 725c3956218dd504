//! Tracks the frames that the server has yet to respond to, so that the proxy's own responses do
//! not overtake the server's.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::conformance::Gate;

/// How long a frame without a key stays outstanding. The proxy cannot tell whether it has a
/// response at all.
const UNKEYED_TIMEOUT: Duration = Duration::from_secs(1);

/// The outstanding frames of a connection whose server responds in order.
#[derive(Default)]
pub(super) struct Outstanding(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// The key of each frame, oldest first. Empty for a frame without one.
    keys: VecDeque<String>,
    is_response_held: bool,
}

impl Outstanding {
    /// Records a frame that was forwarded to the server.
    pub(super) fn push(&self, key: String) {
        self.0.send_modify(|state| state.keys.push_back(key));
    }

    /// Records a response that was forwarded to the client.
    pub(super) fn settle(&self, key: &str) {
        self.0.send_modify(|State { keys, .. }| {
            match keys.iter().position(|it| it == key) {
                // Responses arrive in order, so the earlier frames will get no response.
                Some(position) if !key.is_empty() => drop(keys.drain(..=position)),
                _ if keys.front().is_some_and(String::is_empty) => drop(keys.pop_front()),
                _ => {}
            }
        });
    }

    /// Holds a response at the gate.
    pub(super) async fn hold(&self, gate: &Gate) {
        self.0.send_modify(|state| state.is_response_held = true);
        gate.pass().await;
        self.0.send_modify(|state| state.is_response_held = false);
    }

    /// Waits until no frame is outstanding.
    pub(super) async fn drained(&self) {
        let mut changes = self.0.subscribe();
        while !changes.borrow_and_update().keys.is_empty() {
            if timeout(UNKEYED_TIMEOUT, changes.changed()).await.is_err() {
                self.0.send_modify(|state| {
                    if !state.is_response_held {
                        state.keys.retain(|key| !key.is_empty());
                    }
                });
            }
        }
    }
}
