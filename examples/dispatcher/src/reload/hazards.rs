//! Lists the stored definitions that are in use, although a request for them would be rejected.

use super::Live;
use crate::config::managed::source_id;

/// A stored tenant or source that is unsafe.
pub(crate) struct Hazard {
    pub(crate) tenant: String,
    /// `None` if it concerns the tenant's own sinks.
    pub(crate) source_id: Option<String>,
    /// The keys and their remedies.
    pub(crate) cause: String,
}

impl Live {
    /// In order of tenant and source.
    pub(crate) fn hazards(&self) -> Vec<Hazard> {
        let catalog = self.catalog();
        let entries = catalog.entries().iter();
        entries
            .filter(|(_, entry)| !entry.hazards.is_empty())
            .map(|(key, entry)| Hazard {
                tenant: key.tenant.clone(),
                source_id: source_id(key),
                cause: entry.hazards.join("; "),
            })
            .collect()
    }
}
