//! The last request of each group of rejections.
//!
//! A node holds its samples in memory. In a cluster it publishes them with its reports.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sha2::{Digest as _, Sha256};

use super::{Recorder, Recording};
use crate::database::Statement;
use crate::model::{Rejection, RejectionSample, Rejections, Result};

/// A further sample replaces the oldest. Those of unknown sources, which scanners cause, go first.
const MAX_SAMPLES: usize = 200;

/// By [`key`].
type ByGroup = BTreeMap<Arc<str>, Arc<RejectionSample>>;

#[derive(Default)]
pub(super) struct Samples(Mutex<BTreeMap<Arc<str>, Entry>>);

struct Entry {
    is_source_known: bool,
    sample: Arc<RejectionSample>,
}

impl Samples {
    pub(super) fn add(&self, rejection: &Rejection, sample: RejectionSample) {
        let key = key(&rejection.source, &rejection.tenant, rejection.reason);
        let mut samples = self.lock();
        let entry = Entry {
            is_source_known: rejection.reason != "unknown_source",
            sample: Arc::new(sample),
        };
        samples.insert(key, entry);
        if samples.len() > MAX_SAMPLES {
            let entries = samples.iter();
            let oldest = entries.min_by_key(|(_, entry)| (entry.is_source_known, entry.sample.at));
            if let Some(key) = oldest.map(|(key, _)| Arc::clone(key)) {
                samples.remove(&key);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A digest, so that a published sample does not keep the name of an erased tenant.
fn key(source: &str, tenant: &str, reason: &str) -> Arc<str> {
    let digest = Sha256::digest(format!("{source:?}{tenant:?}{reason}"));
    hex::encode(&digest[..16]).into()
}

impl Recorder {
    pub(crate) fn samples(&self) -> ByGroup {
        let samples = self.samples.lock();
        let entries = samples.iter();
        entries
            .map(|(key, entry)| (Arc::clone(key), Arc::clone(&entry.sample)))
            .collect()
    }
}

/// Gives each group the latest sample that any node has of it.
pub(super) async fn attach<D: Recording>(db: &D, groups: &mut [Rejections]) -> Result<()> {
    let keys = Vec::from_iter(groups.iter().map(|group| {
        let source = group.source_id.as_deref().unwrap_or_default();
        let tenant = group.tenant_id.as_deref().unwrap_or_default();
        key(source, tenant, &group.reason)
    }));

    let mut samples = db.recorder().samples();
    if let Some(published) = D::PUBLISHED_SAMPLES.filter(|_| !keys.is_empty()) {
        let keys = keys.join("', '");
        let sql = format!("SELECT * FROM ({published}) samples WHERE key IN ('{keys}')");
        for row in db.read(Statement::new(sql, Vec::new())).await? {
            let sample: RejectionSample =
                serde_json::from_str(&row.get::<String>("sample")?).unwrap_or_default();
            let known = samples.entry(row.get("key")?).or_default();
            if sample.at > known.at {
                *known = Arc::new(sample);
            }
        }
    }

    for (group, key) in groups.iter_mut().zip(keys) {
        let sample = samples.get(&key).filter(|it| it.at >= group.first_at);
        group.sample = sample.map(|sample| RejectionSample::clone(sample));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_samples_of_known_sources_are_kept() {
        let samples = Samples::default();
        for at in 0..1_000 {
            let rejection = Rejection {
                source: "shared".to_owned(),
                tenant: at.to_string(),
                reason: if at < 900 {
                    "no_match"
                } else {
                    "unknown_source"
                },
                status: 401,
                is_quarantined: false,
            };
            let sample = RejectionSample {
                at,
                ..RejectionSample::default()
            };
            samples.add(&rejection, sample);
        }
        let mut kept = Vec::from_iter(samples.lock().values().map(|entry| entry.sample.at));
        kept.sort_unstable();
        assert_eq!(kept, Vec::from_iter(700..900));
    }
}
