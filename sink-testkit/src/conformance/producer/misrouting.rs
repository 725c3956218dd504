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
        let search = timeout(self.profile.patience(), holders(server, id));
        let holders = search.await.unwrap_or_default();
        match holders.first() {
            Some(other) if !holders.contains(destination) => {
                Err(misrouted(id, destination.name(), other.name()))
            }
            _ => result,
        }
    }
}

/// Returns the destinations that store this message.
async fn holders(server: &dyn Fixture, id: &str) -> Vec<Destination> {
    let mut holders = Vec::new();
    for name in server.destinations().await.unwrap_or_default() {
        let destination = Destination::new(name);
        let stored = server.stored(&destination).await.unwrap_or_default();
        if stored.iter().any(|message| message.envelope_id() == id) {
            holders.push(destination);
        }
    }
    holders
}
