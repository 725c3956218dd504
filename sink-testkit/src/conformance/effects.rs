//! Verifies that a fixture's fault took place. If it did not, the case passes, but proves nothing.

use super::context::Context;
use super::failure::{Checked, Failure};
use super::fixture::Fixture;
use super::stored::Destination;

/// The signs of a broken connection, as they were before a fault.
#[derive(Clone, Copy)]
pub(super) struct Watch {
    method: &'static str,
    errors: usize,
    connections: usize,
}

impl Context<'_> {
    /// Starts to watch for the effect of a fixture's method that breaks connections.
    pub(super) fn watch(&self, method: &'static str) -> Watch {
        Watch {
            method,
            errors: self.errors.count(),
            connections: self.connections(),
        }
    }

    /// Records the rule as not proved, unless the plugin has since returned an error, or opened a
    /// connection through the proxy. Without a proxy, a silent reconnection looks like no fault.
    pub(super) fn expect_effect(&self, watch: Watch) {
        if self.errors.count() == watch.errors && self.connections() == watch.connections {
            self.unchecked(Failure::without_effect(watch.method).to_string());
        }
    }

    fn connections(&self) -> usize {
        self.fixture.proxy().map_or(0, |it| it.traffic().accepted)
    }

    /// Deletes a destination at this server. Ends the case as not proved if the fixture cannot.
    pub(super) async fn delete(&self, server: &dyn Fixture, destination: &Destination) -> Checked {
        let list = || self.of_fixture("list the destinations", server.destinations());
        let delete = async |destination: &Destination| {
            let before = list().await?;
            self.of_fixture("delete a destination", server.delete(destination))
                .await?;
            Ok(move |now: &Vec<String>| {
                before.is_empty() || before.iter().any(|it| !now.contains(it))
            })
        };

        let is_deleted = delete(destination).await?;
        if is_deleted(&list().await?) {
            return Ok(());
        }

        // The list may lag, or the plugin may have created the destination again. It cannot do that
        // to a destination that it does not know.
        let name = self.unique_name("spare");
        let spare = self.of_fixture("create a destination", server.create(&name));
        let is_deleted = delete(&spare.await?).await?;
        match is_deleted(&self.poll_until(list, &is_deleted).await?) {
            true => Ok(()),
            false => Err(Failure::without_effect("delete")),
        }
    }

    /// Ends the case as not proved if a destination that should reject writes has more than `count`
    /// messages. It then accepts writes again, because its server may outlive the case.
    pub(super) async fn expect_rejected(&self, destination: &Destination, count: usize) -> Checked {
        match self.stored(destination).await {
            Ok(stored) if stored.len() > count => {}
            Ok(_) => return Ok(()),
            // Some fixtures have to write to their server in order to read from it.
            Err(_) => {
                self.unchecked(
                    "a rejected write (Fixture::stored fails while writes are rejected)",
                );
                return Ok(());
            }
        }

        self.set_writable(destination, true).await?;
        Err(Failure::without_effect("set_writable"))
    }
}
