//! Tells a misrouted message from a lost one, by searching the case's other destinations.

use tokio::time::timeout;

use crate::conformance::context::Context;
use crate::conformance::failure::{Checked, Failure};
use crate::conformance::fixture::Fixture;
use crate::conformance::stored::Destination;

/// Returns the failure for a message that is stored at the destination `observed`.
pub(in crate::conformance) fn misrouted(id: &str, expected: &str, observed: &str) -> Failure {
    let expected = format!("the message {id} at {expected}");
    Failure::new("misrouted", expected, format!("it at {observed}"))
}

impl Context<'_> {
    /// Replaces a failure about a message that is missing from `destination`, if another destination
    /// of that server has the message.
    pub(in crate::conformance) async fn traced<T>(
        &self,
        result: Checked<T>,
        server: &dyn Fixture,
        destination: &Destination,
    ) -> Checked<T> {
        let Some(id) = result.as_ref().err().and_then(Failure::envelope_id) else {
            return result;
        };

        // The search only improves the report, so its own errors are ignored.
        let search = timeout(
            self.profile.patience(),
            find_elsewhere(server, destination, id),
        );
        match search.await {
            Ok(Some(other)) => Err(misrouted(id, destination.name(), other.name())),
            _ => result,
        }
    }
}

/// Returns another destination that stores this message, unless its own does.
async fn find_elsewhere(server: &dyn Fixture, own: &Destination, id: &str) -> Option<Destination> {
    let is_at = async |destination: &Destination| {
        let stored = server.stored(destination).await.unwrap_or_default();
        stored.iter().any(|message| message.envelope_id() == id)
    };
    if is_at(own).await {
        return None;
    }

    for name in server.destinations().await.ok()? {
        let other = Destination::new(name);
        if other != *own && is_at(&other).await {
            return Some(other);
        }
    }
    None
}
