//! What the search index records about a block of hooks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::tenant::TenantKey;
use dispatch_api::Envelope;
use sha2::{Digest as _, Sha256};

pub(crate) const BLOCK_HOOKS: usize = if cfg!(test) { 20 } else { 1_000 };
/// A lookup reads one shard of each block. Part of the stored format, like [`Term::hash`].
pub(super) const SHARDS: u8 = 16;
/// If the indexer falls further behind, it reads the hooks instead.
const MAX_RECENT_BLOCKS: usize = if cfg!(test) { 8 } else { 128 };

/// The hooks with `after < seq <= last`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Range {
    pub(crate) after: i64,
    pub(crate) last: i64,
}

#[derive(Clone, Copy)]
pub(super) enum Term<'a> {
    Key(&'a str),
    EventType(&'a str),
    Tenant(&'a str),
    Source(&'a str),
    /// An enqueued hook gets its event id and type when it is routed, so the block may have any.
    Unrouted,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TermHash {
    pub(super) shard: u8,
    pub(super) bytes: [u8; 4],
}

impl Term<'_> {
    pub(super) fn hash(self) -> TermHash {
        let (tag, text) = match self {
            Self::Key(key) => ("k", key),
            Self::EventType(name) => ("e", name),
            Self::Tenant(name) => ("t", name),
            Self::Source(name) => ("s", name),
            Self::Unrouted => ("u", ""),
        };
        let digest = Sha256::new_with_prefix(tag).chain_update(text).finalize();
        TermHash {
            shard: digest[0] % SHARDS,
            bytes: [digest[1], digest[2], digest[3], digest[4]],
        }
    }
}

/// The indexed fields of a hook.
pub(super) struct IndexedHook<'a> {
    pub(super) received_at: i64,
    pub(super) tenant: &'a str,
    pub(super) source: &'a str,
    pub(super) key: Option<&'a str>,
    pub(super) event_type: Option<&'a str>,
}

#[derive(Debug)]
pub(super) struct Summary {
    pub(super) range: Range,
    pub(super) earliest: i64,
    pub(super) latest: i64,
    hooks: usize,
    hashes: Vec<TermHash>,
}

impl Summary {
    pub(super) fn new(range: Range) -> Self {
        Self {
            range,
            earliest: i64::MAX,
            latest: i64::MIN,
            hooks: 0,
            hashes: Vec::new(),
        }
    }

    pub(super) fn add_term(&mut self, term: Term<'_>) {
        self.hashes.push(term.hash());
    }

    pub(super) fn add_hook(&mut self, hook: &IndexedHook<'_>) {
        self.hooks += 1;
        self.earliest = self.earliest.min(hook.received_at);
        self.latest = self.latest.max(hook.received_at);
        let terms = [
            Some(Term::Tenant(hook.tenant)),
            Some(Term::Source(hook.source)),
            hook.key.map(Term::Key),
            hook.event_type.map(Term::EventType),
        ];
        self.hashes
            .extend(terms.into_iter().flatten().map(Term::hash));
    }

    /// The distinct hashes of each shard, concatenated.
    pub(super) fn into_shards(mut self) -> BTreeMap<u8, Vec<u8>> {
        self.hashes.sort_unstable();
        self.hashes.dedup();
        let mut shards: BTreeMap<u8, Vec<u8>> = BTreeMap::new();
        for hash in self.hashes {
            shards.entry(hash.shard).or_default().extend(hash.bytes);
        }
        shards
    }
}

/// Summaries of the hooks that this process stored last. Reading them back would cost an eighth of
/// the service's CPU time.
#[derive(Debug, Default)]
pub(crate) struct RecentBlocks(Mutex<VecDeque<Summary>>);

impl RecentBlocks {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Summary>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Only for a store's sole writer, which must report every committed hook, in order.
    pub(crate) fn add(&self, seq: i64, envelope: &Envelope) {
        let mut blocks = self.lock();
        let open = blocks.pop_back_if(|block| block.hooks < BLOCK_HOOKS);
        let after = blocks.back().map_or(seq - 1, |block| block.range.last);
        let mut block = open.unwrap_or_else(|| Summary::new(Range { after, last: after }));
        block.range.last = seq;
        block.add_hook(&IndexedHook {
            received_at: envelope.received_at(),
            tenant: TenantKey::of_hook(envelope).name(),
            source: envelope.source_id(),
            key: envelope.dedupe_key(),
            event_type: envelope.event_type(),
        });
        blocks.push_back(block);
        if blocks.len() > MAX_RECENT_BLOCKS {
            blocks.pop_front();
        }
    }

    /// Takes a full block that continues the index. It may also describe some earlier hooks.
    pub(super) fn take(&self, indexed_to: i64) -> Option<Summary> {
        let mut blocks = self.lock();
        blocks.retain(|block| block.range.last > indexed_to);
        let mut block = blocks
            .pop_front_if(|block| block.hooks == BLOCK_HOOKS && block.range.after <= indexed_to)?;
        block.range.after = indexed_to;
        Some(block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With another hash, a search would skip the blocks that an earlier version indexed.
    #[test]
    fn the_hash_is_part_of_the_stored_format() {
        let hash = Term::Key("4711").hash();
        assert_eq!(hash.shard, 2);
        assert_eq!(hex::encode(hash.bytes), "cc2d9fc1");
    }
}
