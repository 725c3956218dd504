//! Decides which of a route's new sinks succeed its old ones.
//!
//! Old and new sinks are paired one to one: first by id, then by name and destination, then by
//! destination, and finally by name. A new sink that is left without a pair has *joined* the route.
//!
//! A source's list of sinks and a tenant's own list have separate histories. If a tenant has
//! switched from one list to the other, the list that it left is paired with its current one.

use std::cell::OnceCell;
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

use super::route::{Member, Successors, may_be_equal};
use crate::model::SinkId;

/// The one-to-one pairs of two lists of sinks.
pub(crate) struct Pairing<'a> {
    old: &'a [Member],
    new: &'a [Member],
    /// For each old sink, the index of its new one.
    pairs: Vec<Option<usize>>,
    /// The indexes of the new sinks without an old one, ascending.
    joined: Vec<usize>,
    /// The index of the first old sink with each id.
    by_id: OnceCell<HashMap<&'a SinkId, usize>>,
}

impl<'a> Pairing<'a> {
    /// Pairs by name and destination, then by destination, then by name.
    pub(crate) fn by_definition(old: &'a [Member], new: &'a [Member]) -> Self {
        Self::unpaired(old, new).then_by_definition()
    }

    /// The same for stored sinks, which are first paired by id.
    pub(crate) fn of_stored(old: &'a [Member], new: &'a [Member]) -> Self {
        Self::unpaired(old, new)
            .then_by(|sink| Some(&sink.id), |_, _| true)
            .then_by_definition()
    }

    fn unpaired(old: &'a [Member], new: &'a [Member]) -> Self {
        Self {
            old,
            new,
            pairs: vec![None; old.len()],
            joined: (0..new.len()).collect(),
            by_id: OnceCell::new(),
        }
    }

    fn then_by_definition(self) -> Self {
        self.then_by(|sink| Some(&sink.name), Member::is_same_sink)
            .then_by(|sink| sink.destination.as_ref(), |_, _| true)
            .then_by(|sink| Some(&sink.name), |_, _| true)
    }

    /// Gives each unpaired old sink, in order, the first unpaired new one that has its key and fits.
    fn then_by<K: Eq + Hash>(
        mut self,
        key: impl Fn(&'a Member) -> Option<K>,
        fits: fn(&Member, &Member) -> bool,
    ) -> Self {
        let (old, new) = (self.old, self.new);
        if self.joined.is_empty() || self.pairs.iter().all(Option::is_some) {
            return self;
        }

        let mut candidates = HashMap::<_, VecDeque<usize>>::new();
        for &index in &self.joined {
            candidates
                .entry(key(&new[index]))
                .or_default()
                .push_back(index);
        }

        for (sink, pair) in old.iter().zip(&mut self.pairs) {
            if pair.is_none()
                && let key @ Some(_) = key(sink)
                && let Some(indexes) = candidates.get_mut(&key)
                && let Some(first) = indexes.iter().position(|&index| fits(sink, &new[index]))
            {
                *pair = indexes.remove(first);
            }
        }

        self.joined = candidates.into_values().flatten().collect();
        self.joined.sort_unstable();
        self
    }

    /// Each old sink with its new one.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&'a Member, Option<&'a Member>)> {
        let new = self
            .pairs
            .iter()
            .map(|pair| pair.map(|index| &self.new[index]));
        self.old.iter().zip(new)
    }

    /// The new sinks without an old one.
    pub(crate) fn joined(&self) -> impl Iterator<Item = &'a Member> {
        self.joined.iter().map(|&index| &self.new[index])
    }

    /// Where the backlog of an old sink goes.
    pub(crate) fn successors(&self, id: &SinkId) -> Successors {
        let by_id = self.by_id.get_or_init(|| {
            let sinks = self.old.iter().enumerate().rev();
            sinks.map(|(index, sink)| (&sink.id, index)).collect()
        });
        let Some(&index) = by_id.get(id) else {
            return Successors::default();
        };

        let (old, pair) = (
            &self.old[index],
            self.pairs[index].map(|new| &self.new[new]),
        );
        let keeps_destination = pair
            .is_some_and(|pair| may_be_equal(old.destination.as_ref(), pair.destination.as_ref()));
        let heirs = self.joined().take_while(|_| !keeps_destination);
        Successors {
            pair: pair.map(|pair| pair.id.clone()),
            heirs: heirs.map(|sink| sink.id.clone()).collect(),
        }
    }

    /// Where a backlog goes whose successors were among the old sinks.
    pub(crate) fn follow(&self, earlier: &Successors) -> Successors {
        let mut next = match &earlier.pair {
            Some(pair) => self.successors(pair),
            None => Successors::default(),
        };
        for heir in &earlier.heirs {
            for id in self.successors(heir).all() {
                if next.all().all(|known| known != id) {
                    next.heirs.push(id.clone());
                }
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a=1 b=2`: the sinks `a` and `b`, with the destinations 1 and 2.
    fn sinks(text: &str) -> Vec<Member> {
        let sinks = text.split_whitespace().map(|sink| {
            let (name, destination) = sink.split_once('=').unwrap();
            Member {
                id: name.into(),
                name: name.into(),
                destination: Some(destination.into()),
                ..Member::default()
            }
        });
        sinks.collect()
    }

    #[test]
    fn the_destination_counts_before_the_name() {
        for (old, new, pair, heirs) in [
            ("a=1", "a=1 b=2", Some("a"), ""),
            ("a=1", "b=1 c=2", Some("b"), ""),
            ("a=1", "b=1 a=1", Some("a"), ""),
            ("a=1 b=2", "a=2 b=1", Some("b"), ""),
            ("a=1 b=2", "b=1 c=2", Some("b"), ""),
            ("a=1", "a=2 b=3", Some("a"), "b"),
            ("a=1 b=2", "a=2", None, ""),
            ("a=1 b=2", "c=2 d=3 e=4", None, "de"),
            ("b=1 a=1", "c=1 d=1", Some("d"), ""),
        ] {
            let (before, after) = (sinks(old), sinks(new));
            let found = Pairing::by_definition(&before, &after).successors(&"a".into());
            let found = (
                found.pair.as_ref().map(SinkId::as_str),
                String::from_iter(found.heirs.iter().map(SinkId::as_str)),
            );
            assert_eq!(found, (pair, heirs.to_owned()), "{old} to {new}");
        }
    }

    /// The rules as they are specified, each tried on all pairs.
    fn pairs_by_search(old: &[Member], new: &[Member], is_stored: bool) -> Vec<Option<usize>> {
        let rules: [fn(&Member, &Member) -> bool; 4] = [
            |old, new| old.id == new.id,
            Member::is_same_sink,
            Member::has_destination_of,
            |old, new| old.name == new.name,
        ];
        let mut pairs = vec![None; old.len()];
        for rule in &rules[usize::from(!is_stored)..] {
            for (index, sink) in old.iter().enumerate() {
                let fits = |it: &usize| !pairs.contains(&Some(*it)) && rule(sink, &new[*it]);
                let first = (0..new.len()).find(fits);
                pairs[index] = pairs[index].or(first);
            }
        }
        pairs
    }

    #[test]
    fn the_lookup_by_key_finds_the_pairs_of_a_full_search() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut list = || {
            let count = random.usize(..7);
            let sink = |_| Member {
                id: SinkId::first_named(&random.u8(..9).to_string().into()),
                name: random.u8(..6).to_string().into(),
                destination: Some(random.u8(..5))
                    .filter(|number| *number > 0)
                    .map(|number| number.to_string().into()),
                ..Member::default()
            };
            Vec::from_iter((0..count).map(sink))
        };
        for case in 0..crate::test_size::sized(500, 4_000) {
            let (old, new, is_stored) = (list(), list(), case % 2 == 0);
            let found = match is_stored {
                true => Pairing::of_stored(&old, &new),
                false => Pairing::by_definition(&old, &new),
            };
            let pairs = pairs_by_search(&old, &new, is_stored);
            let joined = Vec::from_iter((0..new.len()).filter(|it| !pairs.contains(&Some(*it))));
            assert_eq!(
                (found.pairs, found.joined),
                (pairs, joined),
                "{old:?} to {new:?}"
            );
        }
    }
}
