//! A copy-on-write hash map. A clone copies one pointer, and a write copies one shard.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{BuildHasher as _, Hash};
use std::sync::Arc;

use foldhash::quality::FixedState;

/// The number of shards. In a map of 10,000 entries, each shard has about 40.
const SHARDS: usize = 256;

type Shard<K, V> = Arc<Vec<Entry<K, V>>>;

#[derive(Clone)]
pub(super) struct ShardedMap<K, V>(Arc<[Shard<K, V>]>);

#[derive(Clone)]
struct Entry<K, V> {
    hash: u64,
    pair: Arc<(K, V)>,
}

/// The position at which a key is, or would be inserted.
struct Location {
    hash: u64,
    shard: usize,
    index: Option<usize>,
}

/// Hashes a key with a fixed seed. The value is the same in every process of one build, but can
/// differ between builds, so it must never be stored.
pub(super) fn hash_of(key: impl Hash) -> u64 {
    FixedState::default().hash_one(key)
}

impl<K: Clone + Eq + Hash, V: Clone> ShardedMap<K, V> {
    pub(super) fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let Location { shard, index, .. } = self.locate(key);
        Some(&self.0[shard][index?].pair.1)
    }

    /// Inserts or replaces a value, or removes it with `None`.
    pub(super) fn set(&mut self, key: K, value: Option<V>) {
        let Location { hash, shard, index } = self.locate(&key);
        let shard = Arc::make_mut(&mut Arc::make_mut(&mut self.0)[shard]);
        if let Some(index) = index {
            shard.swap_remove(index);
        }
        shard.extend(value.map(|value| Entry {
            hash,
            pair: Arc::new((key, value)),
        }));
    }

    /// Changes a value in place, starting from the default.
    pub(super) fn update(&mut self, key: K, change: impl FnOnce(&mut V))
    where
        V: Default,
    {
        let Location { shard, index, .. } = self.locate(&key);
        let Some(index) = index else {
            let mut value = V::default();
            change(&mut value);
            return self.set(key, Some(value));
        };

        let shard = Arc::make_mut(&mut Arc::make_mut(&mut self.0)[shard]);
        change(&mut Arc::make_mut(&mut shard[index].pair).1);
    }

    /// Returns the keys that were written or removed since one map was cloned from the other.
    /// Shards that both maps share are skipped.
    pub(super) fn written_keys<'a>(&'a self, other: &'a Self) -> Vec<&'a K> {
        let mut keys = Vec::new();
        for (ours, theirs) in self.0.iter().zip(other.0.iter()) {
            if Arc::ptr_eq(ours, theirs) {
                continue;
            }

            let written = ours.iter().filter(|entry| {
                !theirs
                    .iter()
                    .any(|their| Arc::ptr_eq(&entry.pair, &their.pair))
            });
            let removed = theirs
                .iter()
                .filter(|entry| self.get(&entry.pair.0).is_none());
            keys.extend(written.chain(removed).map(|entry| &entry.pair.0));
        }
        keys
    }

    fn locate<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Location
    where
        K: Borrow<Q>,
    {
        let hash = hash_of(key);
        let shard = hash as usize % SHARDS;
        let index = self.0[shard]
            .iter()
            .position(|entry| entry.hash == hash && entry.pair.0.borrow() == key);
        Location { hash, shard, index }
    }
}

impl<K, V> ShardedMap<K, V> {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let entries = self.0.iter().flat_map(|shard| shard.iter());
        entries.map(|entry| (&entry.pair.0, &entry.pair.1))
    }
}

impl<K, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        Self(std::iter::repeat_n(Arc::default(), SHARDS).collect())
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for ShardedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_copies_one_shard_and_leaves_clones_unchanged() {
        let mut before = ShardedMap::default();
        (0..10_000).for_each(|key| before.set(key, Some(0)));
        let mut after = before.clone();
        after.update(1, |value| *value = 7);
        after.set(2, None);
        after.set(10_000, Some(8));

        let keys = [1, 2, 10_000];
        assert_eq!(keys.map(|key| before.get(&key)), [Some(&0), Some(&0), None]);
        assert_eq!(keys.map(|key| after.get(&key)), [Some(&7), None, Some(&8)]);
        let mut written = after.written_keys(&before);
        written.sort();
        assert_eq!(written, keys.each_ref());
        let copied = after.0.iter().filter(|shard| Arc::strong_count(shard) == 1);
        assert!(copied.count() <= keys.len());
    }
}
