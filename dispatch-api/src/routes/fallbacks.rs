//! Remembers the new hooks of removed tenants that were routed to a shared sink whose name the
//! tenant's own sink had too. Nothing else distinguishes their deliveries from the tenant's backlog.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::contract::envelope::EnvelopeId;

/// Beyond this number, the oldest hooks are forgotten, and their deliveries are dead-lettered.
const MAX_FALLBACKS: usize = 100_000;

/// Its clones share one set.
#[derive(Clone, Debug, Default)]
pub(super) struct Fallbacks(Arc<Mutex<BTreeSet<Fallback>>>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Fallback {
    hook: EnvelopeId,
    tenant: String,
}

impl Fallbacks {
    pub(super) fn insert(&self, hook: EnvelopeId, tenant: &str) {
        let (mut fallbacks, tenant) = (self.lock(), tenant.to_owned());
        if fallbacks.len() == MAX_FALLBACKS {
            fallbacks.pop_first();
        }
        fallbacks.insert(Fallback { hook, tenant });
    }

    pub(super) fn contains(&self, hook: EnvelopeId, tenant: &str) -> bool {
        let tenant = tenant.to_owned();
        self.lock().contains(&Fallback { hook, tenant })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<Fallback>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
