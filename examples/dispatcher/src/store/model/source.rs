//! API-managed sources.

use serde_json::{Map, Value};

/// A source of one tenant, as the API was given it.
#[derive(Clone, PartialEq)]
pub(crate) struct MadeSource {
    /// Whose it is.
    pub(crate) tenant: String,
    /// Its name among the sources of this tenant.
    pub(crate) name: String,
    /// Keys as under `[sources.NAME]`; its sinks stand in it, with `type` in the place of `kind`.
    pub(crate) spec: Map<String, Value>,
}

/// Its secrets are not shown.
impl std::fmt::Debug for MadeSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MadeSource").field(&self.id()).finish()
    }
}

impl MadeSource {
    /// What names it in URLs and messages.
    pub(crate) fn id(&self) -> String {
        format!("{}.{}", self.tenant, self.name)
    }
}
