//! Sets aside the rejections of the sources that the operator has deleted or repaired.

use super::MAX_EXAMINED_SOURCES;
use crate::model::Rejections;
use crate::status::Inspector;
use crate::status::rejections::{is_by_store, is_stray, tenant_of};
use crate::status::snapshot::{NotFound, NotesByNode, Records};
use crate::store::StoreError;

impl Inspector {
    pub(super) async fn without_outdated(
        &self,
        mut records: Records,
        notes: &NotesByNode,
        now: i64,
    ) -> Result<Records, StoreError> {
        let sources = self.live.sources().load_full();
        let quarantine = &mut records.quarantine;
        quarantine.streaks.retain(|id, _| sources.has(id));
        let deleted = quarantine.sources.iter().filter(|id| !sources.has(id));
        quarantine.deleted = deleted.cloned().collect();

        let mut queries = 0..MAX_EXAMINED_SOURCES;
        for group in std::mem::take(&mut records.rejected) {
            let path = group.source_id.as_deref().unwrap_or_default();
            let id = path.replace('/', ".");
            let cause = match (&*group.reason, tenant_of(path)) {
                ("tenant_deleted", _) => Some(NotFound::Deleted),
                ("source_unavailable", Some(_)) if !sources.has(&id) => {
                    Some(NotFound::SourceDeleted)
                }
                ("source_unavailable", Some(tenant)) => {
                    let is_broken = notes.values().any(|it| it.broken_tenants.contains(tenant));
                    (!is_broken && sources.get(None, &id).is_ok()).then_some(NotFound::Repaired)
                }
                ("unknown_source", Some(tenant))
                    if !is_stray(&group, now) && !sources.has(&id) && queries.next().is_some() =>
                {
                    // The same path can name a shared source, which the file may have lost by mistake.
                    let (store, tenant) = (self.store.backend(), self.current(tenant));
                    let own = store.last_hooks(&[&id], Some(&tenant)).await?;
                    (!own.is_empty()).then_some(NotFound::SourceDeleted)
                }
                _ if !is_by_store(&group) && self.precedes_deletion(&group) => continue,
                _ => None,
            };
            match cause {
                Some(cause) => records.not_found.entry(cause).or_default().push(group),
                None => records.rejected.push(group),
            }
        }
        Ok(records)
    }

    /// Whether its tenant, or that tenant's own source, has been deleted since.
    fn precedes_deletion(&self, group: &Rejections) -> bool {
        let (Some(id), Some(tenant)) = (&group.source_id, &group.tenant_id) else {
            return false;
        };
        !self.current(tenant).life.has_time(group.last_at)
            || tenant_of(id) == Some(tenant) && !self.live.sources().load().has(id)
    }
}
